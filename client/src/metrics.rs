//! An [`Observer`] that exports Prometheus metrics.
//!
//! Register it in the application's registry and set it as [`crate::Options::observer`]. All labels
//! have a fixed set of values.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use std::sync::Arc;
//! use yadkv_client::metrics::{ClientMetrics, Registry};
//! use yadkv_client::{Client, Options};
//!
//! let registry = Registry::new();
//! let options = Options {
//!     observer: Some(Arc::new(ClientMetrics::new(registry.clone())?)),
//!     ..Options::default()
//! };
//! let client = Client::connect(["127.0.0.1:2379"], options).await?;
//! # Ok(())
//! # }
//! ```

use crate::observer::Observer;
use std::time::Duration;
use yadkv_metrics::{Description, HistogramVec, IntCounterVec, MetricRegistry, about};
pub use yadkv_metrics::{Error, Registry};

/// The prefix of all client metric names.
pub const PREFIX: &str = "yadkv_client";

/// Metrics that one or more clients share.
///
/// ```
/// use yadkv_client::metrics::{ClientMetrics, Registry};
///
/// let registry = Registry::new();
/// let metrics = ClientMetrics::new(registry.clone())?;
/// assert!(ClientMetrics::new(registry).is_err(), "already registered");
/// # Ok::<(), yadkv_client::metrics::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct ClientMetrics {
    calls: HistogramVec,
    attempts: IntCounterVec,
    failures: IntCounterVec,
    requests: HistogramVec,
    problems: IntCounterVec,
}

impl ClientMetrics {
    /// Registers the metrics. Fails if the registry already has them.
    pub fn new(registry: Registry) -> Result<Self, Error> {
        Self::in_meters(&MetricRegistry::within(PREFIX, registry))
    }

    fn in_meters(meters: &MetricRegistry) -> Result<Self, Error> {
        let calls = about(
            "call_seconds",
            "Latency of SDK calls, including retries.",
            "Which calls are slow?",
        );
        let attempts = about(
            "failed_attempts_total",
            "Failed attempts, by call. Most are retried.",
            "Is the cluster rebalancing or overloaded?",
        );
        let failures = about(
            "failed_calls_total",
            "Calls that timed out or could not be retried safely.",
            "Do failures reach the application?",
        );
        let requests = about(
            "request_seconds",
            "Latency of single requests to a store or PD, by request type.",
            "Is a server or the network slow?",
        );
        let problems = about(
            "request_problems_total",
            "Requests that got a region error or no response, by kind.",
            "Why are calls retried?",
        );
        Ok(Self {
            calls: meters.latency_by(calls, "call")?,
            attempts: meters.counters(attempts, "call")?,
            failures: meters.counters(failures, "call")?,
            requests: meters.latency_by(requests, "request")?,
            problems: meters.counters(problems, "kind")?,
        })
    }
}

impl Observer for ClientMetrics {
    fn called(&self, call: &'static str, took: Duration) {
        let seconds = self.calls.with_label_values(&[call]);
        seconds.observe(took.as_secs_f64());
    }

    fn attempt_failed(&self, call: &'static str) {
        self.attempts.with_label_values(&[call]).inc();
    }

    fn gave_up(&self, call: &'static str) {
        self.failures.with_label_values(&[call]).inc();
    }

    fn requested(&self, request: &'static str, took: Duration, problem: Option<&'static str>) {
        let seconds = self.requests.with_label_values(&[request]);
        seconds.observe(took.as_secs_f64());
        if let Some(problem) = problem {
            self.problems.with_label_values(&[problem]).inc();
        }
    }
}

/// Describes every client metric.
///
/// ```
/// for metric in yadkv_client::metrics::describe()? {
///     println!("{}: {}", metric.name, metric.question);
/// }
/// # Ok::<(), yadkv_client::metrics::Error>(())
/// ```
pub fn describe() -> Result<Vec<Description>, Error> {
    let meters = MetricRegistry::new(PREFIX);
    ClientMetrics::in_meters(&meters)?;
    Ok(meters.descriptions())
}
