//! Metrics of Raft logs, elections and workers.

use std::time::Duration;
use yadkv_metrics::{
    About, Counter, CounterVec, Error, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    MetricRegistry, about, gauge_value,
};
use yadkv_storage_core::raftstore::inspect::PendingRequests;
use yadkv_storage_core::raftstore::stats::RaftStats;

/// A drop reason: the receiving worker's inbox is full.
pub const WORKER_IS_BEHIND: &str = "no room before the worker";
/// A drop reason: the destination's byte budget is used up.
pub const TOO_MANY_BYTES: &str = "too many bytes wait for the store";
/// A drop reason: the destination's queue is full.
pub const TOO_MANY_MESSAGES: &str = "too many messages wait for the store";

#[derive(Clone, Debug)]
pub struct RaftMetrics {
    pub write_seconds: Histogram,
    pub sync_seconds: Histogram,
    pub written_bytes: IntCounter,
    pub batch_regions: Histogram,
    pub dropped_messages: IntCounterVec,
    proposals: IntCounter,
    commands: IntCounter,
    committed: IntCounter,
    commit_seconds: Histogram,
    elections: IntCounter,
    leaders: IntCounter,
    waiting: IntGaugeVec,
    hibernating: IntGauge,
    busy: CounterVec,
}

impl RaftMetrics {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        let (write_seconds, sync_seconds) = writes(meters)?;
        let (proposals, commands, committed, commit_seconds) = proposals(meters)?;
        let waiting = about(
            "raft_waiting_requests",
            "Requests that wait in their region: writes to be proposed, entries to be committed, reads to be confirmed, \
             requests parked until there is a leader.",
            "Where do requests wait?",
        );
        let busy = about(
            "worker_busy_seconds_total",
            "Busy time of each Raft worker thread.",
            "Is a worker at its limit?",
        );
        let dropped = about(
            "raft_dropped_messages_total",
            "Raft messages that were dropped, by reason.",
            "Are messages misrouted, or are queues full?",
        );
        let batch = about(
            "raft_batch_regions",
            "Regions whose entries went to the log in one write.",
            "Are the writes of many regions batched together?",
        );
        let bytes = about(
            "raft_log_written_bytes_total",
            "Bytes written to the Raft logs.",
            "What is the Raft log's write throughput?",
        );
        let elections = about(
            "raft_elections_total",
            "Elections (pre-votes) started by replicas on this store.",
            "Do followers lose their leaders?",
        );
        let leaders = about(
            "raft_leader_changes_total",
            "Elections won by replicas on this store.",
            "Is leadership unstable?",
        );
        let hibernating = about(
            "resting_replicas",
            "Hibernating replicas on this store.",
            "Do idle regions hibernate?",
        );
        meters.counter(obsolete())?;
        let dropped_messages = meters.counters(dropped, "reason")?;
        // Initialise the series that alerts use. Peers add further reasons.
        for reason in [WORKER_IS_BEHIND, TOO_MANY_BYTES, TOO_MANY_MESSAGES] {
            dropped_messages.with_label_values(&[reason]);
        }
        Ok(Self {
            write_seconds,
            sync_seconds,
            written_bytes: meters.counter(bytes)?,
            batch_regions: meters.amounts(batch)?,
            dropped_messages,
            proposals,
            commands,
            committed,
            commit_seconds,
            elections: meters.counter(elections)?,
            leaders: meters.counter(leaders)?,
            waiting: meters.gauges(waiting, "where")?,
            hibernating: meters.gauge(hibernating)?,
            busy: meters.seconds_by(busy, "worker")?,
        })
    }

    /// Adds the counts of a round.
    pub fn record(&self, stats: &RaftStats) {
        self.proposals.inc_by(stats.proposals);
        self.commands.inc_by(stats.commands);
        self.committed.inc_by(stats.committed);
        self.elections.inc_by(stats.elections);
        self.leaders.inc_by(stats.leaders);
        let times = stats.commit_times.iter().map(Duration::as_secs_f64);
        times.for_each(|time| self.commit_seconds.observe(time));
    }

    /// Returns a worker's busy time counter.
    pub fn busy(&self, worker: u64) -> Counter {
        self.busy.with_label_values(&[worker.to_string()])
    }

    /// Updates one worker's share of the gauge from `before` to `now`.
    pub fn update_hibernating(&self, now: usize, before: usize) {
        self.hibernating.add(gauge_value(now) - gauge_value(before));
    }

    /// Updates one worker's share of the gauges from `before` to `now`.
    pub fn update_pending(&self, now: PendingRequests, before: PendingRequests) {
        let change = |stage, now: usize, before: usize| {
            let gauge = self.waiting.with_label_values(&[stage]);
            gauge.add(gauge_value(now) - gauge_value(before));
        };
        change("queued", now.queued, before.queued);
        change("proposed", now.proposed, before.proposed);
        change("reads", now.reads, before.reads);
        change("parked", now.parked, before.parked);
    }
}

fn writes(meters: &MetricRegistry) -> Result<(Histogram, Histogram), Error> {
    let write = about(
        "raft_log_write_seconds",
        "Time to append a batch to the Raft log, excluding fsync.",
        "Are log appends slow?",
    );
    let sync = about(
        "raft_log_sync_seconds",
        "Duration of Raft log fsyncs.",
        "Is the disk slow?",
    );
    Ok((meters.latency(write)?, meters.latency(sync)?))
}

fn obsolete() -> About {
    about(
        "raft_put_off_proposals_total",
        "Always 0, because leaders send appends to all followers at once. It remains for existing queries.",
        "Are appends deferred?",
    )
}

type Proposals = (IntCounter, IntCounter, IntCounter, Histogram);

fn proposals(meters: &MetricRegistry) -> Result<Proposals, Error> {
    let proposals = about(
        "raft_proposals_total",
        "Command entries proposed by leaders on this store.",
        "How much goes through Raft?",
    );
    let commands = about(
        "raft_proposed_commands_total",
        "Client commands in proposed entries.",
        "How many commands are batched into one entry?",
    );
    let committed = about(
        "raft_committed_entries_total",
        "Entries committed by replicas on this store.",
        "Is Raft making progress?",
    );
    let seconds = about(
        "raft_commit_seconds",
        "Time from a proposal to its commit.",
        "Is replication slow?",
    );
    Ok((
        meters.counter(proposals)?,
        meters.counter(commands)?,
        meters.counter(committed)?,
        meters.latency(seconds)?,
    ))
}
