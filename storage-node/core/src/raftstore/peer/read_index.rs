//! ReadIndex reads, for followers and for a leader without a lease (Raft thesis, section 6.4).
//!
//! All reads of a round share one ReadIndex request. It is issued after they arrive, so its index
//! covers every write acknowledged before them. They are served once that index is applied, after a
//! second check of the epoch version. If a leader change loses the request, it is issued again.
//!
//! Without `replica_read`, only the leader serves a read; when it steps down, such reads are
//! rejected or parked. A replica read may return a write that the leader has committed but not
//! applied, which a later lease read can still miss. Reads of the same kind are monotonic.
//!
//! At most `parked_max` reads wait. One fails after `region.park_time` if no ReadIndex request could be issued
//! for it, and otherwise after [`READ_WAIT`].

use super::peer_core::PeerCore;
use crate::config::Config;
use crate::mvcc::reader::read_ts;
use crate::raftstore::message::Effects;
use crate::raftstore::read::ConfirmedRead;
use crate::raftstore::task::ReadTask;
use crate::request::stage::Stage;
use crate::request::{describe, region_error};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use yadkv_consensus::{ReadReady, ReadToken};
use yadkv_proto::id::Index;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::RaftMessage;

/// The ReadIndex timeout. It is below the clients' 2 s RPC timeout.
const READ_WAIT: Duration = Duration::from_millis(1800);

/// Maximum follower requests that wait for in-memory locks.
const HELD_MAX: usize = 256;

struct Confirmed {
    index: Index,
    tasks: Vec<ReadTask>,
}

struct Held {
    read_ts: Ts,
    message: RaftMessage,
}

#[derive(Default)]
pub(super) struct PendingReads {
    /// Reads without a ReadIndex request yet.
    fresh: Vec<ReadTask>,
    /// Reads that wait for their index.
    requested: BTreeMap<ReadToken, Vec<ReadTask>>,
    /// Confirmed, waiting until the index is applied.
    confirmed: Vec<Confirmed>,
    /// The highest MVCC timestamp of any registered read.
    pub(super) read_ts: Ts,
    /// ReadIndex requests of followers that wait for in-memory locks, with their read timestamps.
    held: VecDeque<Held>,
}

impl PendingReads {
    pub(super) fn wants_round(&self) -> bool {
        !self.fresh.is_empty()
    }

    pub(super) fn has_held_requests(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        let requested: usize = self.requested.values().map(Vec::len).sum();
        let confirmed: usize = self.confirmed.iter().map(|reads| reads.tasks.len()).sum();
        self.fresh.len() + requested + confirmed
    }

    /// Queues a read whose context is valid.
    pub(super) fn push(&mut self, task: ReadTask, config: &Config) {
        if self.len() >= config.parked_max {
            let error = region_error::busy("the region has too many unconfirmed reads");
            return task.responder.reject(error);
        }
        task.responder.enter(Stage::Replication);
        self.fresh.push(task);
    }

    /// Asks for one index that covers all reads that came in.
    pub(super) fn register(&mut self, core: &mut PeerCore, now: Moment) {
        if self.fresh.is_empty() {
            return;
        }
        // This fails without a leader, or before it has committed in its term. The reads then wait
        // for a later round.
        if let Ok(token) = core.node.read_index(now) {
            let tasks = std::mem::take(&mut self.fresh);
            let latest = tasks.iter().filter_map(|task| read_ts(&task.request));
            // Every ReadIndex message carries this timestamp, so that the leader's later 1PC and async commits lie
            // above these reads. It never falls, because the message of an earlier read may be sent again.
            self.read_ts = latest.max().unwrap_or(Ts::ZERO).max(self.read_ts);
            self.requested.insert(token, tasks);
        }
    }

    /// Returns the message, unless in-memory locks block the follower's read timestamp. It is then
    /// held until they are applied. If too many are held, it is dropped and the follower resends
    /// it.
    pub(super) fn hold_read_index(
        &mut self,
        core: &PeerCore,
        read_ts: Ts,
        message: RaftMessage,
    ) -> Option<RaftMessage> {
        // The follower cannot see in-memory locks. An index from before such a lock's entry would let its read miss
        // a commit at or below its timestamp.
        if read_ts == Ts::ZERO || core.view.concurrency_manager().is_clear(read_ts) {
            return Some(message);
        }
        if self.held.len() < HELD_MAX {
            self.held.push_back(Held { read_ts, message });
        }
        None
    }

    /// Returns whether the oldest held request is unblocked.
    pub(super) fn can_release_read_index(&self, core: &PeerCore) -> bool {
        let first = self.held.front();
        first.is_some_and(|held| core.view.concurrency_manager().is_clear(held.read_ts))
    }

    /// Steps the held requests that are unblocked.
    pub(super) fn release_read_index(&mut self, core: &mut PeerCore, now: Moment) {
        while self.can_release_read_index(core)
            && let Some(Held { message, .. }) = self.held.pop_front()
        {
            // The follower resends a request from another term.
            let _ = core.node.step(message, now);
        }
    }

    /// Processes the completed and lost ReadIndex requests.
    pub(super) fn confirm(
        &mut self,
        core: &PeerCore,
        ready: Vec<ReadReady>,
        lost: Vec<ReadToken>,
        effects: &mut Effects,
    ) {
        // Asking again is safe, because any index that is requested after a read has arrived covers it.
        for token in lost {
            let mut tasks = self.requested.remove(&token).unwrap_or_default();
            self.fresh.append(&mut tasks);
        }
        for read in ready {
            if let Some(tasks) = self.requested.remove(&read.token) {
                for task in &tasks {
                    task.responder.enter(Stage::Apply);
                }
                self.confirmed.push(Confirmed {
                    index: read.index,
                    tasks,
                });
            }
        }
        self.serve_confirmed(core, effects);
    }

    /// Hands out the reads whose index is applied.
    pub(super) fn serve_confirmed(&mut self, core: &PeerCore, effects: &mut Effects) {
        if self.confirmed.is_empty() {
            return;
        }
        let applied = core.applied.index;
        let (served, waiting): (Vec<_>, Vec<_>) = std::mem::take(&mut self.confirmed)
            .into_iter()
            .partition(|reads| reads.index <= applied);
        self.confirmed = waiting;
        for task in served.into_iter().flat_map(|reads| reads.tasks) {
            if has_changed_since(core, &task) {
                let error = region_error::epoch_not_match(core.view.current_regions());
                task.responder.reject(error);
                continue;
            }
            effects.reads.push(ConfirmedRead {
                view: core.view.clone(),
                leader_term: (!is_replica_read(&task)).then(|| core.node.term()),
                request: task.request,
                responder: task.responder,
            });
        }
    }

    /// Removes the reads that only a leader may serve.
    pub(super) fn take_leader_reads(&mut self) -> Vec<ReadTask> {
        let mut returned = Vec::new();
        let mut take = |tasks: &mut Vec<ReadTask>| {
            returned.extend(tasks.extract_if(.., |task| !is_replica_read(task)));
        };
        take(&mut self.fresh);
        self.requested.values_mut().for_each(&mut take);
        // Even the confirmed reads go. A deposed leader may apply an entry before its successor does, and return a
        // write that a later lease read there would miss.
        self.confirmed
            .iter_mut()
            .for_each(|reads| take(&mut reads.tasks));
        returned
    }

    pub(super) fn reject_all(&mut self, error: &yadkv_proto::errorpb::Error) {
        let reads = std::mem::take(self);
        let confirmed = reads.confirmed.into_iter().map(|reads| reads.tasks);
        let waiting = reads.requested.into_values().chain(confirmed).flatten();
        for task in reads.fresh.into_iter().chain(waiting) {
            task.responder.reject(error.clone());
        }
    }

    pub(super) fn expire(&mut self, core: &PeerCore, now: Moment, config: &Config) {
        let id = core.id();
        let expire = |tasks: &mut Vec<ReadTask>, wait: Duration| {
            for task in tasks.extract_if(.., |task| now.since(task.arrived) >= wait) {
                task.responder
                    .reject(region_error::read_index_not_ready(id));
            }
        };
        expire(&mut self.fresh, config.park);
        self.requested
            .values_mut()
            .for_each(|tasks| expire(tasks, READ_WAIT));
        self.confirmed
            .iter_mut()
            .for_each(|reads| expire(&mut reads.tasks, READ_WAIT));
        self.requested.retain(|_, tasks| !tasks.is_empty());
        self.confirmed.retain(|reads| !reads.tasks.is_empty());
    }
}

/// Returns whether the epoch version has changed since the read was validated. A scan could
/// then be truncated.
fn has_changed_since(core: &PeerCore, task: &ReadTask) -> bool {
    let epoch = describe(&task.request).and_then(|(_, context)| context.region_epoch);
    epoch.map_or(0, |epoch| epoch.version) != core.view.version()
}

pub(super) fn is_replica_read(task: &ReadTask) -> bool {
    describe(&task.request).is_some_and(|(_, context)| context.replica_read)
}
