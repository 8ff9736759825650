//! The clients that a server holds back, as a metric and as sentences for `yadkv ctl doctor`.

use yadkv_metrics::{Error, MetricRegistry, about, gauge_value};
use yadkv_tls::{HeldBack, held_back};

/// The number of clients that a server names in a report.
const REPORTED_MAX: usize = 3;

pub fn register(meters: &MetricRegistry) -> Result<(), Error> {
    let times = about(
        "held_back",
        "Times that a client has had to wait, was refused or was closed because it had its full share. It is listed until a minute after the last.",
        "Which client is too greedy or too slow?",
    );
    let times = meters.gauges(times, "client")?;
    meters.on_scrape(move || {
        times.reset();
        // Without a series, a healthy server would look like one that lacks the metric.
        times.with_label_values(&["none"]).set(0);
        for one in held_back() {
            times
                .with_label_values(&[one.client()])
                .set(gauge_value(one.count));
        }
    });
    Ok(())
}

pub fn report() -> Vec<String> {
    Vec::from_iter(
        held_back()
            .iter()
            .take(REPORTED_MAX)
            .map(HeldBack::describe),
    )
}
