//! The metrics of a front.

use crate::etcd_metrics::{self, EtcdMetrics};
use crate::method::Method;
use crate::methods;
use std::time::Instant;
use yadkv_access_server::certificates::CertificateMetrics;
use yadkv_etcd_core::{Code, Front, Statistics};
use yadkv_metrics::{
    About, Description, Error, HistogramVec, IntCounterVec, MetricRegistry, Registry, about,
    catch_up, gauge_value,
};

pub const PREFIX: &str = "yadkv_etcd";

/// A metric that is read from the core at each scrape.
struct Figure<T> {
    about: About,
    read: fn(&Statistics) -> T,
}

const fn figure<T>(about: About, read: fn(&Statistics) -> T) -> Figure<T> {
    Figure { about, read }
}

const GAUGES: [Figure<i64>; 14] = [
    figure(
        about(
            "leads",
            "1 on the front that orders the writes.",
            "Which front leads?",
        ),
        |now| now.leads.into(),
    ),
    figure(
        about(
            "has_leader",
            "1 if this front has applied a batch within 5 s.",
            "Can clients write?",
        ),
        |now| now.has_leader.into(),
    ),
    figure(
        about(
            "members",
            "Fronts that have reached the leader within 30 s.",
            "Would another front take over?",
        ),
        |now| gauge_value(now.members),
    ),
    figure(
        about(
            "revision",
            "The current revision.",
            "How fast do keys change?",
        ),
        |now| now.revision,
    ),
    figure(
        about(
            "retained_revisions",
            "Revisions since the last compaction.",
            "Does anything compact the history?",
        ),
        |now| now.retained_revisions,
    ),
    figure(
        about(
            "keys",
            "Keys in the index, including deleted ones that are not compacted yet.",
            "What fills the index?",
        ),
        |now| gauge_value(now.keys),
    ),
    figure(
        about(
            "leases",
            "Leases that have not ended.",
            "Does a client leak leases?",
        ),
        |now| gauge_value(now.leases),
    ),
    figure(
        about(
            "watchers",
            "Watchers on this front.",
            "Does a client leak watchers?",
        ),
        |now| gauge_value(now.watchers),
    ),
    figure(
        about(
            "queued_writes",
            "Writes that wait to be evaluated or forwarded.",
            "Does the leader keep up?",
        ),
        |now| gauge_value(now.queued_writes),
    ),
    figure(
        about(
            "index_bytes",
            "The size of the index.",
            "When will puts be refused?",
        ),
        |now| gauge_value(now.index_bytes),
    ),
    figure(
        about(
            "index_limit_bytes",
            "The leader's etcd.memory.",
            "When will puts be refused?",
        ),
        |now| gauge_value(now.index_bytes_max),
    ),
    figure(
        about(
            "values_bytes",
            "The size of all retained values.",
            "How much do the stores hold for these fronts?",
        ),
        |now| gauge_value(now.value_bytes),
    ),
    figure(
        about(
            "values_limit_bytes",
            "The leader's etcd.storage, or 0 without a limit.",
            "When will puts be refused?",
        ),
        |now| gauge_value(now.value_bytes_max),
    ),
    figure(
        about(
            "cache_bytes",
            "The size of the cached values.",
            "Is etcd.cache used up?",
        ),
        |now| gauge_value(now.cache_bytes),
    ),
];

const COUNTERS: [Figure<u64>; 2] = [
    figure(
        about(
            "leader_changes_total",
            "Takeovers that this front has seen.",
            "Is the leadership stable?",
        ),
        |now| now.leader_changes,
    ),
    figure(
        about(
            "cache_misses_total",
            "Values that were read from the stores.",
            "Would a larger etcd.cache help?",
        ),
        |now| now.cache_misses,
    ),
];

/// The kinds of errors, by what an operator does about them.
const ERROR_KINDS: [&str; 5] = ["unavailable", "exhausted", "denied", "corrupt", "other"];

fn error_kind(code: Code) -> &'static str {
    let [unavailable, exhausted, denied, corrupt, other] = ERROR_KINDS;
    match code {
        Code::UNAVAILABLE => unavailable,
        Code::RESOURCE_EXHAUSTED => exhausted,
        Code::PERMISSION_DENIED | Code::UNAUTHENTICATED => denied,
        Code::DATA_LOSS => corrupt,
        _ => other,
    }
}

pub(crate) struct Metrics {
    registry: MetricRegistry,
    request_seconds: HistogramVec,
    request_errors: IntCounterVec,
    pub(crate) of_etcd: EtcdMetrics,
    pub(crate) certificates: CertificateMetrics,
}

/// Returns the descriptions of all metrics.
pub fn describe() -> Result<Vec<Description>, Error> {
    Ok(Metrics::new(None)?.registry.descriptions())
}

impl Metrics {
    pub(crate) fn new(front: Option<Front>) -> Result<Self, Error> {
        let shared = Registry::new();
        let registry = MetricRegistry::within(PREFIX, shared.clone());
        let request_seconds = about(
            "request_seconds",
            "The time of the calls that have one response, apart from those that wait for a lock or an election.",
            "Are requests slow?",
        );
        let request_errors = about(
            "request_errors_total",
            "Calls that have failed before their first response.",
            "Do requests fail?",
        );
        let request_seconds = registry.latency_by(request_seconds, "call")?;
        let request_errors = registry.counters(request_errors, "kind")?;
        // A rate misses the first error unless the series has existed before.
        for kind in ERROR_KINDS {
            request_errors.with_label_values(&[kind]);
        }
        let mut gauges = Vec::new();
        for figure in GAUGES {
            gauges.push((registry.gauge(figure.about)?, figure.read));
        }
        let mut counters = Vec::new();
        for figure in COUNTERS {
            counters.push((registry.counter(figure.about)?, figure.read));
        }
        if let Some(front) = front {
            etcd_metrics::add_figures(&shared, &registry, front.clone())?;
            registry.on_scrape(move || {
                let now = front.statistics();
                for (gauge, read) in &gauges {
                    gauge.set(read(&now));
                }
                for (counter, read) in &counters {
                    catch_up(counter, read(&now));
                }
            });
        }
        yadkv_access_server::held_back::register(&registry)?;
        let certificates = CertificateMetrics::new(&registry)?;
        registry.add_process()?;
        Ok(Self {
            registry,
            request_seconds,
            request_errors,
            of_etcd: EtcdMetrics::new(&shared, &methods::all())?,
            certificates,
        })
    }

    pub(crate) fn text(&self) -> Result<String, Error> {
        self.registry.text()
    }

    pub(crate) fn observe(
        &self,
        method: &Method,
        began: Instant,
        error: Option<&yadkv_etcd_core::Error>,
    ) {
        if method.is_for_fronts {
            return;
        }
        if let Some(error) = error {
            let kind = error_kind(error.code());
            self.request_errors.with_label_values(&[kind]).inc();
        }
        if !method.is_open_ended {
            let call = method.path.rsplit('/').next().unwrap_or_default();
            let seconds = self.request_seconds.with_label_values(&[call]);
            seconds.observe(began.elapsed().as_secs_f64());
        }
    }
}
