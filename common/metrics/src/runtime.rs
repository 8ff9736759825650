//! Metrics of the tokio runtime.

use crate::{Error, MetricRegistry, about, catch_up_micros, gauge_value};
use tokio::runtime::Handle;

impl MetricRegistry {
    /// Registers the current runtime's task count, queue depth and busy time. They stay 0 outside a
    /// runtime.
    pub fn add_runtime(&self) -> Result<(), Error> {
        let tasks = self.gauge(about(
            "runtime_tasks",
            "Tasks of the asynchronous runtime.",
            "Do connections or calls pile up?",
        ))?;
        let queue = self.gauge(about(
            "runtime_queue_length",
            "Tasks that wait for a thread of the runtime.",
            "Is network handling short of CPU?",
        ))?;
        let busy = self.seconds(about(
            "runtime_busy_seconds_total",
            "Time in which threads of the runtime ran tasks.",
            "How much CPU does network handling use?",
        ))?;
        let Ok(runtime) = Handle::try_current() else {
            return Ok(());
        };
        self.on_scrape(move || {
            let now = runtime.metrics();
            tasks.set(gauge_value(now.num_alive_tasks()));
            queue.set(gauge_value(now.global_queue_depth()));
            let times = (0..now.num_workers()).map(|one| now.worker_total_busy_duration(one));
            let micros = times.map(|time| time.as_micros()).sum::<u128>();
            catch_up_micros(&busy, u64::try_from(micros).unwrap_or(u64::MAX));
        });
        Ok(())
    }
}
