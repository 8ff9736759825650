//! Metrics of Raft logs, elections and workers.

use std::time::Duration;
use yadkv_metrics::{
    About, Counter, CounterVec, Error, Histogram, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Meters, about, level,
};
use yadkv_storage_core::inspect::Waiting;
use yadkv_storage_core::tally::Tally;

/// A drop reason: the receiving worker's inbox is full.
pub const WORKER_IS_BEHIND: &str = "no room before the worker";
/// A drop reason: the destination's byte budget is used up.
pub const TOO_MANY_BYTES: &str = "too many bytes wait for the store";
/// A drop reason: the destination's queue is full.
pub const TOO_MANY_MESSAGES: &str = "too many messages wait for the store";

#[derive(Clone, Debug)]
pub struct Raft {
    pub write_seconds: Histogram,
    pub sync_seconds: Histogram,
    pub written_bytes: IntCounter,
    pub batch_regions: Histogram,
    pub dropped_messages: IntCounterVec,
    proposals: IntCounter,
    put_off: IntCounter,
    commands: IntCounter,
    committed: IntCounter,
    commit_seconds: Histogram,
    elections: IntCounter,
    leaders: IntCounter,
    waiting: IntGaugeVec,
    resting: IntGauge,
    busy: CounterVec,
}

impl Raft {
    pub(super) fn new(meters: &Meters) -> Result<Self, Error> {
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
        let resting = about(
            "resting_replicas",
            "Hibernating replicas on this store.",
            "Do idle regions hibernate?",
        );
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
            put_off: meters.counter(put_off())?,
            commands,
            committed,
            commit_seconds,
            elections: meters.counter(elections)?,
            leaders: meters.counter(leaders)?,
            waiting: meters.gauges(waiting, "where")?,
            resting: meters.gauge(resting)?,
            busy: meters.seconds_by(busy, "worker")?,
        })
    }

    /// Adds the counts of a round.
    pub fn count(&self, tally: &Tally) {
        self.proposals.inc_by(tally.proposals);
        self.put_off.inc_by(tally.put_off);
        self.commands.inc_by(tally.commands);
        self.committed.inc_by(tally.committed);
        self.elections.inc_by(tally.elections);
        self.leaders.inc_by(tally.leaders);
        let times = tally.commit_times.iter().map(Duration::as_secs_f64);
        times.for_each(|time| self.commit_seconds.observe(time));
    }

    /// Returns a worker's busy time counter.
    pub fn busy(&self, worker: u64) -> Counter {
        self.busy.with_label_values(&[worker.to_string()])
    }

    /// Updates one worker's share of the gauge from `before` to `now`.
    pub fn show_resting(&self, now: usize, before: usize) {
        self.resting.add(level(now) - level(before));
    }

    /// Updates one worker's share of the gauges from `before` to `now`.
    pub fn show_waiting(&self, now: Waiting, before: Waiting) {
        let change = |place, now: usize, before: usize| {
            let gauge = self.waiting.with_label_values(&[place]);
            gauge.add(level(now) - level(before));
        };
        change("queued", now.queued, before.queued);
        change("proposed", now.proposed, before.proposed);
        change("reads", now.reads, before.reads);
        change("parked", now.parked, before.parked);
    }
}

fn writes(meters: &Meters) -> Result<(Histogram, Histogram), Error> {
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
    Ok((meters.times(write)?, meters.times(sync)?))
}

fn put_off() -> About {
    about(
        "raft_put_off_proposals_total",
        "Proposals whose append to the slowest follower was deferred (region.thrifty_from).",
        "Would writes wait if another follower stalled?",
    )
}

type Proposals = (IntCounter, IntCounter, IntCounter, Histogram);

fn proposals(meters: &Meters) -> Result<Proposals, Error> {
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
        meters.times(seconds)?,
    ))
}
