//! Prometheus metrics that carry their own documentation.
//!
//! Each server and the SDK has one [`MetricRegistry`] registry. The metrics reference is generated from its
//! [descriptions](MetricRegistry::descriptions), and the dashboards and alert rules are checked against
//! them.
//!
//! Names follow Prometheus's "Metric and label naming": they start with the component and end in
//! the unit, which is seconds or bytes. Labels have a fixed set of values, and never contain keys,
//! addresses or region ids.

mod describe;
mod process;
#[cfg(feature = "tokio")]
mod runtime;

pub use describe::{Description, Kind};
pub use prometheus::{
    Counter, CounterVec, Error, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    IntGaugeVec, Registry,
};

use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{HistogramOpts, Opts, TextEncoder, exponential_buckets};
use std::sync::Arc;
use std::time::Duration;

/// A metric's name and documentation.
#[derive(Clone, Copy, Debug)]
pub struct About {
    /// The name without the component's prefix.
    pub name: &'static str,
    /// The help text.
    pub what: &'static str,
    /// The operator's question that the metric answers. Every metric must have one.
    pub question: &'static str,
}

pub const fn about(name: &'static str, what: &'static str, question: &'static str) -> About {
    About {
        name,
        what,
        question,
    }
}

type Refresh = Box<dyn Fn() + Send + Sync>;

/// The metrics registry of one component. It is cheap to clone.
///
/// Registration fails if a name is malformed or already taken, which shows at the first start.
#[derive(Clone)]
pub struct MetricRegistry {
    prefix: &'static str,
    registry: Registry,
    described: Arc<Mutex<Vec<Description>>>,
    refreshes: Arc<Mutex<Vec<Refresh>>>,
}

impl MetricRegistry {
    /// Creates a registry whose names start with `prefix` and an underscore.
    pub fn new(prefix: &'static str) -> Self {
        Self::within(prefix, Registry::new())
    }

    /// Uses an existing Prometheus registry.
    pub fn within(prefix: &'static str, registry: Registry) -> Self {
        Self {
            prefix,
            registry,
            described: Arc::default(),
            refreshes: Arc::default(),
        }
    }

    pub fn counter(&self, about: About) -> Result<IntCounter, Error> {
        self.add(
            Kind::Counter,
            about,
            None,
            IntCounter::with_opts(self.opts(about))?,
        )
    }

    pub fn counters(&self, about: About, label: &'static str) -> Result<IntCounterVec, Error> {
        let made = IntCounterVec::new(self.opts(about), &[label])?;
        self.add(Kind::Counter, about, Some(label), made)
    }

    /// Registers a counter of fractional seconds.
    pub fn seconds(&self, about: About) -> Result<Counter, Error> {
        self.add(
            Kind::Counter,
            about,
            None,
            Counter::with_opts(self.opts(about))?,
        )
    }

    pub fn seconds_by(&self, about: About, label: &'static str) -> Result<CounterVec, Error> {
        let made = CounterVec::new(self.opts(about), &[label])?;
        self.add(Kind::Counter, about, Some(label), made)
    }

    pub fn gauge(&self, about: About) -> Result<IntGauge, Error> {
        self.add(
            Kind::Gauge,
            about,
            None,
            IntGauge::with_opts(self.opts(about))?,
        )
    }

    pub fn gauges(&self, about: About, label: &'static str) -> Result<IntGaugeVec, Error> {
        let made = IntGaugeVec::new(self.opts(about), &[label])?;
        self.add(Kind::Gauge, about, Some(label), made)
    }

    /// Registers a latency histogram with 22 doubling buckets from 10 µs to 21 s.
    pub fn latency(&self, about: About) -> Result<Histogram, Error> {
        let opts = self.histogram(about, times()?);
        self.add(Kind::Histogram, about, None, Histogram::with_opts(opts)?)
    }

    pub fn latency_by(&self, about: About, label: &'static str) -> Result<HistogramVec, Error> {
        let made = HistogramVec::new(self.histogram(about, times()?), &[label])?;
        self.add(Kind::Histogram, about, Some(label), made)
    }

    /// Registers a histogram of counts with 15 doubling buckets from 1 to 16,384.
    pub fn amounts(&self, about: About) -> Result<Histogram, Error> {
        let opts = self.histogram(about, exponential_buckets(1.0, 2.0, 15)?);
        self.add(Kind::Histogram, about, None, Histogram::with_opts(opts)?)
    }

    /// Registers a callback that updates metrics before each scrape. It must not block.
    pub fn on_scrape(&self, refresh: impl Fn() + Send + Sync + 'static) {
        self.refreshes.lock().push(Box::new(refresh));
    }

    /// Renders all metrics in Prometheus's text format.
    pub fn text(&self) -> Result<String, Error> {
        self.refreshes.lock().iter().for_each(|refresh| refresh());
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }

    /// Returns the descriptions in registration order.
    pub fn descriptions(&self) -> Vec<Description> {
        self.described.lock().clone()
    }

    fn full(&self, about: About) -> String {
        format!("{}_{}", self.prefix, about.name)
    }

    fn opts(&self, about: About) -> Opts {
        Opts::new(self.full(about), about.what)
    }

    fn histogram(&self, about: About, buckets: Vec<f64>) -> HistogramOpts {
        HistogramOpts::new(self.full(about), about.what).buckets(buckets)
    }

    fn add<C: Collector + Clone + 'static>(
        &self,
        kind: Kind,
        about: About,
        label: Option<&'static str>,
        collector: C,
    ) -> Result<C, Error> {
        self.registry.register(Box::new(collector.clone()))?;
        self.described.lock().push(Description {
            name: self.full(about),
            kind,
            label,
            what: about.what,
            question: about.question,
        });
        Ok(collector)
    }
}

/// Returns the upper bound of each bucket of a histogram, and the count up to it. The last bound is infinite.
pub fn buckets(histogram: &Histogram) -> Vec<(f64, u64)> {
    let metric = prometheus::core::Metric::metric(histogram);
    let counts = metric.get_histogram();
    let finite = counts
        .get_bucket()
        .iter()
        .map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()));
    finite
        .chain([(f64::INFINITY, counts.get_sample_count())])
        .collect()
}

fn times() -> Result<Vec<f64>, Error> {
    exponential_buckets(0.000_01, 2.0, 22)
}

/// Converts a number to a gauge value, saturating at `i64::MAX`.
pub fn gauge_value(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

/// Advances a counter to a total that is kept elsewhere. It is not atomic, so call it only from
/// scrape callbacks, which run one at a time.
pub fn catch_up(counter: &IntCounter, total: u64) {
    counter.inc_by(total.saturating_sub(counter.get()));
}

/// Advances a counter of seconds to a total in microseconds.
pub fn catch_up_micros(counter: &Counter, total: u64) {
    let seconds = Duration::from_micros(total).as_secs_f64();
    counter.inc_by((seconds - counter.get()).max(0.0));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_exported_and_described() {
        let meters = MetricRegistry::new("yadkv_test");
        let put = about("puts_total", "Puts.", "What is asked for?");
        let puts = meters.counters(put, "end").expect("a new name");
        let depth = about("depth", "Puts that wait.", "Is there too much to do?");
        let depth = meters.gauge(depth).expect("a new name");
        puts.with_label_values(&["ok"]).inc_by(2);
        meters.on_scrape(move || depth.set(7));
        let text = meters.text().expect("text");
        assert!(
            text.contains("yadkv_test_puts_total{end=\"ok\"} 2"),
            "{text}"
        );
        assert!(text.contains("yadkv_test_depth 7"), "{text}");
        let described = meters.descriptions();
        let names: Vec<_> = described.iter().map(|one| one.name.as_str()).collect();
        assert_eq!(names, ["yadkv_test_puts_total", "yadkv_test_depth"]);
        assert_eq!(described[0].label, Some("end"));
        assert!(meters.counters(put, "end").is_err(), "the name is taken");
    }

    #[test]
    fn a_process_shows_what_it_uses() {
        let meters = MetricRegistry::new("yadkv_test");
        meters.add_process().expect("new names");
        let text = meters.text().expect("text");
        for one in meters.descriptions() {
            assert!(text.contains(&one.name), "{} is not in {text}", one.name);
        }
    }
}
