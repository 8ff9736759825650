//! Follower progress, log truncation and snapshots (Raft paper, section 7; thesis, section 5.1).
//!
//! When a peer needs a truncated entry, [`crate::Ready::snapshots`] names it. The caller sends its
//! state at the applied index or later, with the Raft metadata, and always calls
//! [`Node::report_snapshot`]. Until then the peer gets no entries; afterwards it is probed before
//! any further snapshot.
//!
//! The receiving node never sees the snapshot. Its caller resets the log
//! ([`crate::LogStore::reset`]) and opens a new node.
//!
//! Only applied entries are truncated. If the caller respects [`Node::replicated_index`], the
//! entries after a snapshot stay until the peer has acknowledged its index. See the `snapshot*`
//! scripts.

use super::Node;
use crate::ready::Role;
use raft::{ProgressState, SnapshotStatus};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{Index, PeerId};

/// The lag at which a peer still counts as caught up: a few rounds of a busy region.
pub const CAUGHT_UP_LAG_MAX: u64 = 256;

/// The time that a peer has to open a delivered snapshot and respond to a heartbeat.
const SNAPSHOT_ACK_TICKS: u32 = 50;

#[derive(Debug)]
pub(super) struct DeliveredSnapshot {
    index: u64,
    ticks_left: u32,
}

/// A follower's replication mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// One append at a time, because its log is unknown or a message was lost.
    Probe,
    /// Pipelined appends.
    Stream,
    /// No appends, because a snapshot is in flight.
    Snapshot,
}

/// The leader's view of a peer's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The last index that it has persisted, or 0 if unknown.
    pub matched: Index,
    pub replication: Replication,
}

impl Node {
    /// Returns the progress of a member, including the leader. Returns `None` on other replicas.
    pub fn follower(&self, peer: PeerId) -> Option<Follower> {
        if self.role() != Role::Leader {
            return None;
        }
        let progress = self.raw.raft.prs().get(peer.0)?;
        Some(Follower {
            matched: Index(progress.matched),
            replication: match progress.state {
                ProgressState::Probe => Replication::Probe,
                ProgressState::Replicate => Replication::Stream,
                ProgressState::Snapshot => Replication::Snapshot,
            },
        })
    }

    /// Returns whether this leader pipelines to a peer that lags by at most [`CAUGHT_UP_LAG_MAX`]
    /// entries.
    pub fn is_caught_up(&self, peer: PeerId) -> bool {
        let raft = &self.raw.raft;
        if raft.state != raft::StateRole::Leader {
            return false;
        }
        raft.prs().get(peer.0).is_some_and(|progress| {
            let lag = raft.raft_log.last_index().saturating_sub(progress.matched);
            progress.state == ProgressState::Replicate && lag <= CAUGHT_UP_LAG_MAX
        })
    }

    /// Resumes pipelining to a probed peer that has the whole log. raft-rs would wait for the next
    /// entry, which an idle region may never write.
    pub(super) fn resume_pipelining(&mut self, peer: PeerId) {
        let last = self.last_index().0;
        if self.role() != Role::Leader {
            return;
        }
        let progress = self.raw.raft.mut_prs().get_mut(peer.0);
        let complete = progress
            .filter(|progress| progress.state == ProgressState::Probe && progress.matched == last);
        if let Some(progress) = complete {
            progress.become_replicate();
        }
    }

    /// Truncates the log up to `index`, which must be durably applied. An index outside the applied
    /// log is ignored. The caller must write `batch` before any other write of this node.
    pub fn truncate(&mut self, index: Index, batch: &mut WriteBatch) {
        self.assert_accepts_input();
        let inside = index > self.truncated_index() && index <= self.applied_index();
        if inside && !self.is_corrupt() {
            self.raw.mut_store().truncate(index, batch);
        }
    }

    pub fn truncated_index(&self) -> Index {
        self.raw.store().truncated_index()
    }

    /// Returns the last index that every replica has persisted or will get from a snapshot. Only
    /// the leader knows it.
    pub fn replicated_index(&self) -> Option<Index> {
        self.min_index(|_| true)
    }

    /// Returns [`Self::replicated_index`] without the peers that lag by more than `entries_max` and
    /// have no snapshot in flight.
    pub fn replicated_index_within(&self, entries_max: u64) -> Option<Index> {
        let last = self.last_index().0;
        self.min_index(|index| last.saturating_sub(index) <= entries_max)
    }

    fn min_index(&self, counts: impl Fn(u64) -> bool) -> Option<Index> {
        if self.role() != Role::Leader {
            return None;
        }
        let positions = self.raw.raft.prs().iter().filter_map(|(peer, progress)| {
            let delivered = self
                .delivered_snapshots
                .get(&PeerId(*peer))
                .map(|one| one.index);
            match progress.state {
                // The peer needs everything after the snapshot, whatever its lag.
                ProgressState::Snapshot => Some(progress.pending_snapshot),
                // The match index rises only once the peer responds. Truncating beyond its snapshot before that
                // would make it need another one.
                _ if delivered > Some(progress.matched) => delivered,
                _ => counts(progress.matched).then_some(progress.matched),
            }
        });
        positions.min().map(Index)
    }

    /// Stops retaining entries for peers that do not respond after their snapshot.
    pub(super) fn expire_delivered_snapshots(&mut self) {
        self.delivered_snapshots.retain(|_, one| {
            one.ticks_left -= 1;
            one.ticks_left > 0
        });
    }

    /// Reports the end of a snapshot transfer. It must be called once for each entry of
    /// [`crate::Ready::snapshots`], because the peer gets no appends until then.
    pub fn report_snapshot(&mut self, peer: PeerId, delivered: bool) {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return;
        }
        let progress = self.raw.raft.prs().get(peer.0);
        let pending = progress.filter(|one| delivered && one.state == ProgressState::Snapshot);
        if let Some(index) = pending.map(|one| one.pending_snapshot) {
            let ticks_left = SNAPSHOT_ACK_TICKS;
            let one = DeliveredSnapshot { index, ticks_left };
            self.delivered_snapshots.insert(peer, one);
        }
        // Report success even after a failure. Otherwise raft-rs resends at once, although the peer
        // may have installed an earlier leader's snapshot. This way it probes with an append first.
        self.raw.report_snapshot(peer.0, SnapshotStatus::Finish);
    }
}
