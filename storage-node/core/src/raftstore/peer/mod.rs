//! A peer: one replica of a region, with its Raft node and pending requests.
//!
//! A worker owns its peers and collects their [`Effects`](super::message::Effects). A peer has
//! three layers:
//!
//! | layer | modules | job |
//! |---|---|---|
//! | [`Peer`] | [`requests`], [`ready`], [`tick`], [`admin`], [`pd_heartbeat`], [`inspect`] | Handles the events that concern several parts. |
//! | its parts | all others | Each owns the state of one job, such as [`Writes`] or [`Hibernation`]. |
//! | [`PeerCore`] | [`peer_core`] | Has the Raft node, the view and the apply state, which every part borrows. |
//!
//! Start with [`requests`], [`propose`] and [`ready`], which form the write path.
//!
//! A peer publishes a read delegate only while it has a lease and has applied an entry of its term.
//! Every pending request is in exactly one place: the write queue, the proposals, the reads or the
//! parked requests. A full queue returns `ServerIsBusy`.

mod admin;
mod catch_up;
mod compact_log;
mod conf_change;
mod consistency_check;
mod contacts;
mod copies;
mod evict_leader;
pub(super) mod hibernate;
mod inspect;
mod lease;
mod load;
mod load_report;
mod merge;
mod park;
mod pd_heartbeat;
mod peer_core;
mod propose;
mod read_index;
mod ready;
mod recording;
mod requests;
mod send_snapshot;
mod split;
mod tick;

pub use contacts::LEADER_MISSING_TIMEOUT;

use super::split::size_tracker::SizeTracker;
use crate::closed_ts::replica::ClosedAtIndex;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::region::records::ApplyState;
use crate::region::store_state::StoreState;
use crate::region::view::RegionView;
use crate::request::region_error;
use catch_up::CatchUpTarget;
use compact_log::LogCompaction;
use consistency_check::Checks;
use contacts::Contacts;
use evict_leader::LeaderEviction;
use hibernate::Hibernation;
use lease::PublishedLease;
use load::Load;
use merge::MergeState;
use park::Parked;
use peer_core::PeerCore;
use propose::Writes;
use read_index::PendingReads;
use recording::HistoryRecording;
use send_snapshot::OutgoingSnapshots;
use split::SplitState;
use std::sync::Arc;
use yadkv_consensus::{Node, is_from_leader};
use yadkv_proto::id::{PeerId, RegionId, Term};
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::RaftMessage;

/// One replica of a region. Large, rarely used state is boxed.
///
/// The worker passes an input that concerns only one part directly to that part.
pub struct Peer {
    pub(super) core: PeerCore,
    lease: PublishedLease,
    writes: Writes,
    reads: PendingReads,
    parked: Parked,
    heartbeats: pd_heartbeat::Heartbeats,
    pub(super) splitting: SplitState,
    pub(super) merge: MergeState,
    pub(super) size: SizeTracker,
    pub(super) load: Load,
    pub(super) compaction: LogCompaction,
    pub(super) snapshots: OutgoingSnapshots,
    pub(super) contacts: Contacts,
    pub(super) hibernation: Hibernation,
    pub(super) eviction: LeaderEviction,
    pub(super) checks: Checks,
    pub(super) recording: HistoryRecording,
    pub(super) catch_up: CatchUpTarget,
}

impl Peer {
    pub fn new(
        view: Arc<RegionView>,
        node: Node,
        applied: ApplyState,
        merging: Option<Merging>,
        store_state: &StoreState,
        now: Moment,
    ) -> Self {
        view.closed_ts()
            .on_applied(applied.index, applied.history.last_stamp);
        Self {
            core: PeerCore::new(view, node, applied, store_state, now),
            lease: PublishedLease::default(),
            writes: Writes::default(),
            reads: PendingReads::default(),
            parked: Parked::default(),
            heartbeats: pd_heartbeat::Heartbeats::new(now),
            splitting: SplitState::default(),
            merge: MergeState::new(merging),
            size: SizeTracker::default(),
            load: Load::default(),
            compaction: LogCompaction::default(),
            snapshots: OutgoingSnapshots::default(),
            contacts: Contacts::new(now),
            hibernation: Hibernation::default(),
            eviction: LeaderEviction::default(),
            checks: Checks::default(),
            recording: HistoryRecording::default(),
            catch_up: CatchUpTarget::default(),
        }
    }

    pub fn id(&self) -> RegionId {
        self.core.id()
    }

    pub fn is_leader(&self) -> bool {
        self.core.is_leader()
    }

    pub fn is_hibernating(&self) -> bool {
        self.core.is_hibernating()
    }

    pub fn view(&self) -> &Arc<RegionView> {
        &self.core.view
    }

    pub fn node(&self) -> &Node {
        &self.core.node
    }

    pub fn applied(&self) -> ApplyState {
        self.core.applied
    }

    /// Returns whether the peer has work for the next round.
    pub fn wants_round(&self, config: &Config) -> bool {
        self.core.node.has_ready()
            || (self.is_leader()
                && self.writes.has_proposal(&self.core)
                && self.may_propose(config))
            || self.reads.wants_round()
            || self.reads.can_release_read_index(&self.core)
            || self.compaction.may_truncate(&self.core)
    }

    /// Starts an election immediately, after bootstrap or a split.
    pub fn campaign(&mut self, now: Moment) {
        self.core.node.campaign(now);
    }

    /// Steps a Raft message. `read_ts` is the highest timestamp of the sender's replica reads,
    /// or 0. An error means that the message was dropped.
    pub fn step(
        &mut self,
        message: RaftMessage,
        read_ts: Ts,
        now: Moment,
    ) -> Result<(), yadkv_consensus::StepError> {
        let from = PeerId(message.from);
        let leads = is_from_leader(&message);
        if let Some(message) = self.reads.hold_read_index(&self.core, read_ts, message) {
            self.core.node.step(message, now)?;
        }
        self.contacts.record_message(&self.core, from, leads, now);
        Ok(())
    }

    /// The transport could not reach a store.
    pub fn unreachable(&mut self, store: u64) {
        if let Some(peer) = self
            .core
            .view
            .region()
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
        {
            self.core.node.report_unreachable(PeerId(peer.id));
        }
    }

    /// Stops the peer before it is destroyed or replaced by a snapshot, and fails all its pending
    /// requests.
    pub fn stop(mut self) {
        self.core.view.stop();
        self.core.view.set_leader_term(Term(0));
        // The other replicas may still commit the proposals, so their outcome is unknown. The requests that get a
        // definite error below have never entered the log.
        self.writes.proposals.abandon();
        self.splitting.end();
        self.merge.abandon();
        self.checks.abandon(&self.core);

        let error = region_error::region_not_found(self.id().0);
        for responder in self.writes.take_queued() {
            responder.reject(error.clone());
        }
        self.reads.reject_all(&error);
        self.parked.reject_all(&error);
    }

    /// Returns what this leader can promise once a quorum confirms its term. The floor must be at
    /// least `ts`.
    pub(crate) fn prepare_promise(&self, ts: Ts) -> Option<ClosedAtIndex> {
        assert!(
            self.core.stamps.floor() >= ts,
            "later entries must be stamped above {ts}"
        );
        // After a split, merge or membership change, another quorum can elect a leader for the keys.
        // Until an entry of this term is applied, the log may also hold an earlier leader's split or merge, of
        // which `holds_writes` knows nothing.
        let is_stable = self.core.applied.term == self.core.node.term()
            && (!self.holds_writes() || planted::is(Planted::ClosesDuringMerge))
            && !self.core.node.has_pending_conf_change()
            && !self.core.node.is_joint();
        is_stable.then(|| {
            // A prewrite with an in-memory lock has chosen its commit timestamp, but may not be in the log
            // yet. The promise stays below it.
            let clear = self.core.view.concurrency_manager().clear_up_to(ts);
            let ts = if planted::is(Planted::ClosingIgnoresMemoryLocks) {
                ts
            } else {
                clear
            };
            ClosedAtIndex {
                ts,
                // The commit index would miss the entries in flight, whose stamps may be below `ts`.
                index: self.core.node.last_index(),
            }
        })
    }
}
