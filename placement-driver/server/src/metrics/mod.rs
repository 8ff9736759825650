//! The metrics of every PD member. [`cluster`] adds those that only the leader has.
//!
//! Names start with `yadkv_pd_` and end in their unit, and times are in seconds. Label values here
//! come from closed sets.

mod backup;
mod clock;
pub mod cluster;

use clock::Clock;
use yadkv_access_server::certificates::CertificateMetrics;
use yadkv_metrics::{
    Description, Error, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge,
    MetricRegistry, about, gauge_value,
};
use yadkv_placement_core::Member;
use yadkv_proto::api::PdRequest;

/// The drop reason for an incoming Raft message when the driver's inbox is full.
pub const INBOX_FULL: &str = "inbox_full";
/// The drop reason for an outgoing Raft message when the destination's queue is full.
pub const QUEUE_FULL: &str = "queue_full";

pub const PREFIX: &str = "yadkv_pd";

/// A member's metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    pub request_seconds: HistogramVec,
    pub refused: IntCounterVec,
    pub access_refusals: IntCounter,
    pub certificates: CertificateMetrics,
    pub forwarded: IntCounterVec,
    pub log_write_seconds: Histogram,
    pub dropped_messages: IntCounterVec,
    pub state_transfers: IntCounterVec,
    pub leader_changes: IntCounter,
    tso_batch: Histogram,
    leads: IntGauge,
    term: IntGauge,
    waiting: IntGauge,
    log_entries: IntGauge,
    map_stores: IntGauge,
    map_regions: IntGauge,
    clock: Clock,
}

impl Metrics {
    pub fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        yadkv_access_server::held_back::register(meters)?;
        let gauge = |name, what, question| meters.gauge(about(name, what, question));
        let state_transfers = meters.counters(
            about(
                "state_transfers_total",
                "Raft snapshots for lagging PD members, by outcome.",
                "Does a member fall behind repeatedly, or fail to catch up?",
            ),
            "outcome",
        )?;
        for result in ["sent", "failed", "installed"] {
            state_transfers.with_label_values(&[result]);
        }
        let (request_seconds, refused, forwarded) = calls(meters)?;
        Ok(Self {
            request_seconds,
            refused,
            access_refusals: meters.counter(about(
                "access_refusals_total",
                "Requests that the access policy has refused, or would refuse in audit mode.",
                "Does a client lack a grant?",
            ))?,
            certificates: CertificateMetrics::new(meters)?,
            forwarded,
            state_transfers,
            clock: Clock::new(meters)?,
            log_write_seconds: meters.latency(about(
                "log_write_seconds",
                "Time to write a batch of log entries, with its fsync.",
                "Is the disk slow?",
            ))?,
            dropped_messages: dropped(meters)?,
            leader_changes: meters.counter(about(
                "leader_changes_total",
                "Changes of leader or term seen by this member.",
                "Is PD leadership unstable?",
            ))?,
            tso_batch: meters.amounts(about(
                "tso_batch",
                "Timestamps per TSO request.",
                "Do clients ask for timestamps in batches?",
            ))?,
            leads: gauge(
                "leads",
                "1 while this member is the serving leader.",
                "Is there exactly one leader?",
            )?,
            term: gauge("term", "Raft term.", "Are elections frequent?")?,
            waiting: gauge(
                "waiting_calls",
                "Requests waiting for a lease, a timestamp or a leader.",
                "Is there no leader, or is it overloaded?",
            )?,
            log_entries: gauge(
                "log_entries",
                "Applied entries in the Raft log.",
                "Does the log grow beyond log.keep_entries?",
            )?,
            map_stores: gauge(
                "map_stores",
                "Stores that this member knows of.",
                "Is this member up to date?",
            )?,
            map_regions: gauge(
                "map_regions",
                "Regions in this member's map.",
                "Is this member up to date?",
            )?,
        })
    }

    /// Records the batch size of a TSO request.
    pub fn observe_request(&self, request: &PdRequest) {
        if let PdRequest::Tso(tso) = request {
            self.tso_batch.observe(tso.count.into());
        }
    }

    /// Updates the gauges from the member's state.
    pub fn update(&self, member: &Member) {
        self.leads.set(member.is_leader().into());
        self.term.set(gauge_value(member.term().0));
        self.waiting.set(gauge_value(member.waiting()));
        self.log_entries.set(gauge_value(member.log_entries()));
        self.clock.update(member.clock());
        let cluster = member.cluster();
        self.map_stores.set(gauge_value(cluster.stores().len()));
        self.map_regions.set(gauge_value(cluster.regions().len()));
    }
}

fn dropped(meters: &MetricRegistry) -> Result<IntCounterVec, Error> {
    let about = about(
        "raft_dropped_messages_total",
        "Raft messages that were dropped, by reason.",
        "Is a member overloaded or unreachable?",
    );
    let dropped = meters.counters(about, "reason")?;
    for reason in [INBOX_FULL, QUEUE_FULL] {
        dropped.with_label_values(&[reason]);
    }
    Ok(dropped)
}

fn calls(meters: &MetricRegistry) -> Result<(HistogramVec, IntCounterVec, IntCounterVec), Error> {
    let seconds = about(
        "request_seconds",
        "Request latency, by method. Each message on a stream counts as a request.",
        "Which PD requests are slow or frequent?",
    );
    let refused = about(
        "refused_total",
        "Failed requests, by method.",
        "Do callers go to the wrong member, or is there no leader?",
    );
    let forwarded = about(
        "forwarded_total",
        "Requests forwarded to the leader, by method.",
        "Do callers know the leader?",
    );
    let refused = meters.counters(refused, "call")?;
    let forwarded = meters.counters(forwarded, "call")?;
    for name in PdRequest::NAMES {
        refused.with_label_values(&[*name]);
        forwarded.with_label_values(&[*name]);
    }
    Ok((meters.latency_by(seconds, "call")?, refused, forwarded))
}

/// Describes all PD metrics, for the generated docs and dashboards.
pub fn describe() -> Result<Vec<Description>, Error> {
    let meters = MetricRegistry::new(PREFIX);
    Metrics::new(&meters)?;
    cluster::Cluster::new(&meters)?;
    meters.add_process()?;
    meters.add_runtime()?;
    Ok(meters.descriptions())
}
