//! The metrics that etcd's alerts and dashboard read, under etcd's names.
//!
//! Those of its disk and its peers are missing, because a front has neither.

use crate::method::Method;
use prometheus::core::Collector;
use prometheus::{HistogramOpts, Opts};
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::time::Instant;
use yadkv_etcd_core::{Code, Front, Statistics};
use yadkv_metrics::{
    Error, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, MetricRegistry, Registry,
    catch_up, gauge_value,
};

/// The names that Go gives gRPC's status codes, in their order.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const CANCELLED: Code = Code(1);

struct Figure {
    name: &'static str,
    help: &'static str,
    read: fn(&Statistics) -> i64,
}

const fn figure(name: &'static str, help: &'static str, read: fn(&Statistics) -> i64) -> Figure {
    Figure { name, help, read }
}

const GAUGES: [Figure; 11] = [
    figure("etcd_server_has_leader", "1 if a front leads.", |now| {
        now.has_leader.into()
    }),
    figure("etcd_server_is_leader", "1 if this front leads.", |now| {
        now.leads.into()
    }),
    figure(
        "etcd_server_quota_backend_bytes",
        "The nearer of etcd.memory and etcd.storage.",
        |now| fill(now).limit,
    ),
    figure(
        "etcd_mvcc_db_total_size_in_bytes",
        "The size that this quota limits.",
        |now| fill(now).used,
    ),
    figure(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "The same size, because nothing is fragmented.",
        |now| fill(now).used,
    ),
    figure(
        "etcd_server_proposals_pending",
        "Writes that wait for the leader.",
        |now| gauge_value(now.queued_writes),
    ),
    figure(
        "etcd_server_proposals_committed_total",
        "The rows of the log so far.",
        |now| gauge_value(now.position),
    ),
    figure(
        "etcd_server_proposals_applied_total",
        "The rows that this front has applied.",
        |now| gauge_value(now.position),
    ),
    figure(
        "etcd_debugging_mvcc_current_revision",
        "The current revision.",
        |now| now.revision,
    ),
    figure(
        "etcd_debugging_mvcc_keys_total",
        "The keys in the index.",
        |now| gauge_value(now.keys),
    ),
    figure(
        "etcd_debugging_mvcc_watcher_total",
        "The watchers on this front.",
        |now| gauge_value(now.watchers),
    ),
];

struct Fill {
    used: i64,
    limit: i64,
}

/// etcd has one quota, which stands for the limit that puts will reach first.
fn fill(now: &Statistics) -> Fill {
    let index = Fill {
        used: gauge_value(now.index_bytes),
        limit: gauge_value(now.index_bytes_max),
    };
    let values = Fill {
        used: gauge_value(now.value_bytes),
        limit: gauge_value(now.value_bytes_max),
    };
    let share = |fill: &Fill| fill.used as f64 / fill.limit as f64;
    if values.limit > 0 && share(&values) > share(&index) {
        values
    } else {
        index
    }
}

pub(crate) struct EtcdMetrics {
    by_path: FxHashMap<&'static str, Arc<MethodMetrics>>,
    pub(crate) received_bytes: IntCounter,
}

struct MethodMetrics {
    /// The type, the service and the method.
    labels: [&'static str; 3],
    started: IntCounter,
    succeeded: IntCounter,
    handled: IntCounterVec,
    /// It is absent for the calls that may last for ever.
    seconds: Option<Histogram>,
    sent_bytes: IntCounter,
}

/// One gRPC call, which counts as handled when this is dropped.
pub(crate) struct CallRecord {
    /// It is absent for the calls between fronts.
    metrics: Option<Arc<MethodMetrics>>,
    began: Instant,
    code: Code,
}

fn add<C: Collector + Clone + 'static>(
    registry: &Registry,
    made: Result<C, Error>,
) -> Result<C, Error> {
    let collector = made?;
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}

/// Registers the figures that are read from the core before each scrape of `own`.
pub(crate) fn add_figures(
    registry: &Registry,
    own: &MetricRegistry,
    front: Front,
) -> Result<(), Error> {
    let mut gauges = Vec::new();
    for figure in GAUGES {
        gauges.push((
            add(registry, IntGauge::new(figure.name, figure.help))?,
            figure.read,
        ));
    }
    let changes = IntCounter::new(
        "etcd_server_leader_changes_seen_total",
        "Takeovers that this front has seen.",
    );
    let changes = add(registry, changes)?;
    let failed = IntCounter::new(
        "etcd_server_proposals_failed_total",
        "Writes that have timed out or lost their leader.",
    );
    let failed = add(registry, failed)?;
    own.on_scrape(move || {
        let now = front.statistics();
        for (gauge, read) in &gauges {
            gauge.set(read(&now));
        }
        catch_up(&changes, now.leader_changes);
        catch_up(&failed, now.failed_writes);
    });
    Ok(())
}

impl EtcdMetrics {
    pub(crate) fn new(registry: &Registry, methods: &[Method]) -> Result<Self, Error> {
        let names = ["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        let started = Opts::new("grpc_server_started_total", "Calls that have begun.");
        let started = add(registry, IntCounterVec::new(started, &names[..3]))?;
        let handled = Opts::new("grpc_server_handled_total", "Calls that have ended.");
        let handled = add(registry, IntCounterVec::new(handled, &names))?;
        let seconds = HistogramOpts::new("grpc_server_handling_seconds", "The time of calls.");
        let seconds = add(registry, HistogramVec::new(seconds, &names[..3]))?;
        let sent = IntCounter::new(
            "etcd_network_client_grpc_sent_bytes_total",
            "The size of responses.",
        );
        let sent_bytes = add(registry, sent)?;
        let received = IntCounter::new(
            "etcd_network_client_grpc_received_bytes_total",
            "The size of requests.",
        );
        let mut by_path = FxHashMap::default();
        for method in methods.iter().filter(|method| !method.is_for_fronts) {
            let kind = match (method.streams_requests, method.streams_responses) {
                (true, _) => "bidi_stream",
                (false, true) => "server_stream",
                (false, false) => "unary",
            };
            let (service, name) = method.path[1..].split_once('/').unwrap_or_default();
            let labels = [kind, service, name];
            let metrics = MethodMetrics {
                labels,
                started: started.with_label_values(&labels),
                succeeded: handled.with_label_values(&[kind, service, name, CODES[0]]),
                handled: handled.clone(),
                seconds: (!method.is_open_ended).then(|| seconds.with_label_values(&labels)),
                sent_bytes: sent_bytes.clone(),
            };
            by_path.insert(method.path, Arc::new(metrics));
        }
        Ok(Self {
            by_path,
            received_bytes: add(registry, received)?,
        })
    }

    pub(crate) fn begin(&self, method: &Method) -> CallRecord {
        let metrics = self.by_path.get(method.path).cloned();
        if let Some(metrics) = &metrics {
            metrics.started.inc();
        }
        CallRecord {
            metrics,
            began: Instant::now(),
            code: CANCELLED,
        }
    }
}

impl CallRecord {
    pub(crate) fn on_sent(&self, bytes: u32) {
        if let Some(metrics) = &self.metrics {
            metrics.sent_bytes.inc_by(bytes.into());
        }
    }

    pub(crate) fn end_with(&mut self, code: Code) {
        self.code = code;
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        let Some(metrics) = &self.metrics else {
            return;
        };
        if let Some(seconds) = &metrics.seconds {
            seconds.observe(self.began.elapsed().as_secs_f64());
        }
        if self.code.0 == 0 {
            return metrics.succeeded.inc();
        }
        let [kind, service, name] = metrics.labels;
        let code = CODES.get(self.code.0 as usize).unwrap_or(&"Unknown");
        metrics
            .handled
            .with_label_values(&[kind, service, name, code])
            .inc();
    }
}
