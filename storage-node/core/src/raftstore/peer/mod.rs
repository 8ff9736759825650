//! A peer: one replica of a region, with its Raft node and pending requests.
//!
//! A worker owns its peers and collects their [`Effects`]. Each submodule implements one operation;
//! start with `propose` and `ready`, which form the write path.
//!
//! A peer publishes a read delegate only while it has a lease and has applied an entry of its term.
//! Every pending request is in exactly one place: the write queue, the proposals, the reads or the
//! parked requests. A full queue returns `ServerIsBusy`.

mod catch_up;
mod closed_ts;
mod compact_log;
mod conf_change;
mod consistency_check;
mod evict_leader;
mod hibernate;
mod inspect;
mod load;
mod merge;
mod park;
mod pd_heartbeat;
mod propose;
mod read_index;
mod ready;
mod send_snapshot;
mod size;
mod split;
mod stale;

pub use stale::LEADER_MISSING_TIMEOUT;

use super::message::Effects;
use super::split::size_tracker::SizeTracker;
use super::stats::RaftStats;
use crate::closed_ts::round::floor_for;
use crate::closed_ts::stamp_clock::StampClock;
use crate::config::Config;
use crate::region::records::ApplyState;
use crate::region::registry::RegionRegistry;
use crate::region::store_liveness::StoreLiveness;
use crate::region::view::RegionView;
use crate::request::region_error;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_consensus::{FIRST_INDEX, Node, Role, is_from_leader, is_read_index, is_vote_request};
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, RegionId, Term};
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb;
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, RaftMessage};

/// One replica of a region. Large, rarely used state is boxed.
pub struct Peer {
    view: Arc<RegionView>,
    node: Node,
    applied: ApplyState,
    /// The last index submitted to apply.
    submitted: Index,
    /// The commit index when this peer last became the leader.
    commit_at_election: Index,
    /// Bytes submitted to apply and not yet reported as applied.
    unapplied_bytes: u64,
    /// A copy of the published lease, so that most rounds need not touch the shared view.
    published: Option<(Term, Moment)>,
    queue: propose::Queue,
    proposals: propose::Proposals,
    reads: read_index::PendingReads,
    parked: park::Parked,
    catch_up: catch_up::CatchUpTarget,
    heartbeats: pd_heartbeat::Heartbeats,
    load: load::Load,
    size: SizeTracker,
    splitting: split::SplitState,
    merge: merge::MergeState,
    compaction: compact_log::LogCompaction,
    checks: consistency_check::Checks,
    eviction: evict_leader::LeaderEviction,
    clock_proposed: Moment,
    contacts: stale::Contacts,
    liveness: Arc<StoreLiveness>,
    stamps: Arc<StampClock>,
    closing: closed_ts::ClosingState,
    hibernation: hibernate::Hibernation,
    /// The start time of each snapshot in flight.
    snapshots_in_flight: BTreeMap<PeerId, Moment>,
    stats: RaftStats,
}

impl Peer {
    pub fn new(
        view: Arc<RegionView>,
        node: Node,
        applied: ApplyState,
        merging: Option<Merging>,
        (registry, now): (&RegionRegistry, Moment),
    ) -> Self {
        view.closed_ts()
            .on_applied(applied.index, applied.history.last_stamp);
        Self {
            view,
            node,
            applied,
            submitted: applied.index,
            commit_at_election: Index(0),
            unapplied_bytes: 0,
            published: None,
            queue: propose::Queue::default(),
            proposals: propose::Proposals::default(),
            reads: read_index::PendingReads::default(),
            parked: park::Parked::default(),
            catch_up: catch_up::CatchUpTarget::default(),
            heartbeats: pd_heartbeat::Heartbeats::new(now),
            load: load::Load::default(),
            size: SizeTracker::default(),
            splitting: split::SplitState::default(),
            merge: merge::MergeState::new(merging),
            compaction: compact_log::LogCompaction::default(),
            checks: consistency_check::Checks::default(),
            eviction: evict_leader::LeaderEviction::default(),
            clock_proposed: Moment(0),
            contacts: stale::Contacts::new(now),
            liveness: registry.liveness().clone(),
            stamps: registry.stamps().clone(),
            closing: closed_ts::ClosingState::default(),
            hibernation: hibernate::Hibernation::default(),
            snapshots_in_flight: BTreeMap::new(),
            stats: RaftStats::default(),
        }
    }

    pub fn id(&self) -> RegionId {
        self.view.id()
    }

    pub fn view(&self) -> &Arc<RegionView> {
        &self.view
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn applied(&self) -> ApplyState {
        self.applied
    }

    /// Returns whether apply still has entries of this region, which could for example split it.
    pub fn has_unapplied(&self) -> bool {
        self.applied.index < self.submitted && !self.view.is_halted()
    }

    pub fn is_leader(&self) -> bool {
        self.node.role() == Role::Leader
    }

    /// Returns whether the peer has work for the next round.
    pub fn wants_round(&self, config: &Config) -> bool {
        self.node.has_ready()
            || (self.is_leader() && !self.queue.is_empty() && self.may_propose(config))
            || self.reads.wants_round()
            || self.can_release_read_index()
            || self.may_truncate()
    }

    /// One tick of Raft time.
    pub fn tick(&mut self, now: Now, config: &Config, effects: &mut Effects) {
        self.node.tick(now.moment);
        self.expire_parked(now.moment, config);
        self.expire_reads(now.moment, config);
        self.proposals.expire(now.moment);
        self.expire_split_reports(now.moment);
        self.check_size_if_due(now.moment, config, effects);
        self.finish_load_split(now.moment, effects);
        self.propose_truncation(now, config);
        self.request_flush(now.moment, config, effects);
        self.propose_clock(now);
        self.expire_snapshots(now.moment);
        self.leave_joint(now);
        self.prepare_merge(now);
        self.check_if_due(now, config, effects);
        self.evict_leader_if_due(now.moment);
        self.check_stale(now.moment, effects);
        self.heartbeat_pd_if_due(now, config, effects);
        self.hibernate_if_idle(now.moment, config, effects);
        self.hibernate_if_announced(now.moment, effects);
    }

    /// Starts an election immediately, after bootstrap or a split.
    pub fn campaign(&mut self, now: Moment) {
        self.node.campaign(now);
    }

    /// Transfers leadership to `to` if it is up to date. A lagging target would block writes until
    /// the transfer times out; PD retries after the next heartbeat.
    pub fn transfer_leader(&mut self, to: &metapb::Peer, now: Moment) {
        let member = self.view.region().peers.iter().any(|peer| peer.id == to.id);
        if !member || !self.is_leader() || to.id == self.view.peer().id {
            return;
        }
        if !self.can_become_leader(PeerId(to.id), now) {
            tracing::info!(
                region = self.id().0,
                to = to.id,
                "leader transfer rejected: the target is lagging or unresponsive"
            );
            return;
        }
        if let Err(error) = self.node.transfer_leader(PeerId(to.id), now) {
            tracing::info!(region = self.id().0, to = to.id, %error, "leader transfer rejected");
        }
        self.publish_lease();
    }

    /// Steps a Raft message. `read_ts` is the highest timestamp of the sender's replica reads,
    /// or 0. An error means that the message was dropped.
    pub fn step(
        &mut self,
        message: RaftMessage,
        read_ts: u64,
        now: Moment,
    ) -> Result<(), yadkv_consensus::StepError> {
        let from = PeerId(message.from);
        let leads = is_from_leader(&message);
        if let Some(message) = self.hold_read_index(read_ts, message) {
            self.node.step(message, now)?;
        }
        self.record_message(from, leads, now);
        Ok(())
    }

    /// The transport could not reach a store.
    pub fn unreachable(&mut self, store: u64) {
        if let Some(peer) = self
            .view
            .region()
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
        {
            self.node.report_unreachable(PeerId(peer.id));
        }
    }

    /// Validates a request context in the protocol's order: peer, leader, term, epoch.
    fn check_context(
        &self,
        context: &Context,
        store: yadkv_proto::id::StoreId,
    ) -> Result<(), errorpb::Error> {
        crate::region::view::check_store(store, context)?;
        let requested = context.peer.as_ref().map_or(0, |peer| peer.id);
        if requested != self.view.peer().id {
            return Err(region_error::mismatch_peer(requested, self.view.peer().id));
        }
        if !self.is_leader() && !context.replica_read {
            return Err(self.not_leader());
        }
        if context.term != 0 && self.node.term().0 > context.term.saturating_add(1) {
            return Err(region_error::stale_command());
        }
        self.view.check(store, context)?;
        self.merging_error().map_or(Ok(()), Err)
    }

    fn not_leader(&self) -> errorpb::Error {
        region_error::not_leader(self.id(), self.leader_hint())
    }

    /// The leader, if it is known and another replica.
    fn leader_hint(&self) -> Option<metapb::Peer> {
        let leader = self.node.leader()?;
        let own = self.view.peer().id;
        self.view
            .region()
            .peers
            .iter()
            .find(|peer| peer.id == leader.0 && peer.id != own)
            .copied()
    }

    fn envelopes(&self, messages: Vec<RaftMessage>, out: &mut Vec<Envelope>) {
        let region = self.view.region();
        for message in messages {
            let Some(to) = self.address(message.to) else {
                continue;
            };
            // A store that has no replica yet needs the descriptor.
            let elects = is_vote_request(&message) && self.node.commit() <= FIRST_INDEX;
            let may_be_missing = elects || self.node.is_progress_unknown(PeerId(to.id));
            out.push(Envelope {
                region_id: region.id,
                from: Some(*self.view.peer()),
                to: Some(to),
                epoch: region.region_epoch,
                reads_at: if is_read_index(&message) {
                    self.reads.read_ts
                } else {
                    0
                },
                floor: floor_for(&message, &self.stamps),
                message: Some(message),
                region: may_be_missing.then(|| Box::new(region.clone())),
                merged: if may_be_missing {
                    self.view.merged().to_vec()
                } else {
                    Vec::new()
                },
                ..Envelope::default()
            });
        }
    }

    /// Stops the peer before it is destroyed or replaced by a snapshot, and fails all its pending
    /// requests.
    pub fn stop(mut self) {
        self.view.close();
        self.view.set_leader_term(Term(0));
        self.proposals.abandon();
        self.end_splits();
        self.abandon_merge();
        self.abandon_check();
        self.reject_all();
    }

    fn reject_all(&mut self) {
        let error = region_error::region_not_found(self.id().0);
        for responder in self.take_queued() {
            responder.reject(error.clone());
        }
        self.reject_reads(&error);
        self.reject_parked(&error);
    }
}
