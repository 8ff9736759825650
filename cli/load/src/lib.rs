//! The load generator behind `yadkv bench`, with yadkv's own targets.
//!
//! [`run`] drives a [`targets::Target`] according to [`Options`] and returns a [`report::Report`].
//! It preloads the records if the [`workload`] reads, warms up, and then measures. Each client has
//! one request in flight. In a closed loop it sends the next request as soon as it has a response.
//! In an open loop requests follow a fixed schedule, and latency is measured from the scheduled
//! start, which avoids coordinated omission.
//!
//! Every target gets the same key distribution, incompressible values and number of clients. An
//! operation counts only if its response contains the expected records. Latencies are recorded from
//! 1 µs to 60 s.

mod cpu_time;
pub mod data_set;
mod keys;
pub mod load;
mod pace;
pub mod ports;
pub mod proc_file;
pub mod report;
mod scrape;
pub mod targets;
mod values;
pub mod workload;
pub mod write_timings;

pub use keys::{Keys, is_record_key, record_range};

use std::sync::Arc;
use std::time::Duration;
use workload::{Shape, Workload};

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    pub workload: Workload,
    pub shape: Shape,
    /// Writes all records before a read workload. If false, they must exist already.
    pub preload: bool,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The total operations per second of an open loop, or `None` for a closed loop.
    pub rate: Option<f64>,
    /// The unmeasured time at the start of the run.
    pub warm_up: Duration,
    /// The measured time.
    pub time: Duration,
}

/// A failure to run a benchmark.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A server could not be started or reached.
    #[error("{target}: {reason}")]
    Target { target: String, reason: String },
    /// The pacing thread of an open loop could not be spawned.
    #[error("cannot start the open loop's pacing thread: {0}")]
    Schedule(String),
}

/// Measures one target.
pub async fn run(
    target: Arc<dyn targets::Target>,
    options: Options,
) -> Result<report::Report, Error> {
    if !target.supports(options.workload) {
        return Err(Error::Target {
            target: target.name().into(),
            reason: format!("does not support workload {}", options.workload.name()),
        });
    }
    load::run(target, options).await
}
