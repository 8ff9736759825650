//! The state that all parts of a peer borrow: its Raft node, its view and the progress of apply.

use crate::closed_ts::stamp_clock::StampClock;
use crate::raftstore::stats::RaftStats;
use crate::region::layout::FORMAT;
use crate::region::receipts::Receipts;
use crate::region::records::ApplyState;
use crate::region::store_liveness::{StoreLiveness, TIMEOUT};
use crate::region::store_state::StoreState;
use crate::region::view::RegionView;
use crate::region::wall_clock::WallClock;
use crate::request::region_error;
use prost::Message;
use std::sync::Arc;
use yadkv_consensus::{Node, Proposal, ProposeError, Role};
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, RegionId, StoreId, Term};
use yadkv_proto::metapb::{self, Region};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, RegionEntry};

/// The process whose store heartbeats stand in for a hibernating leader's.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderStore {
    pub(super) store: StoreId,
    pub(super) boot_id: u64,
}

pub(crate) struct PeerCore {
    pub(super) view: Arc<RegionView>,
    pub(super) node: Node,
    pub(super) applied: ApplyState,
    /// The last index submitted to apply.
    pub(super) submitted: Index,
    /// Bytes submitted to apply and not yet reported as applied.
    pub(super) unapplied_bytes: u64,
    /// A copy of the term in the view.
    published_term: Term,
    /// Set while the peer hibernates.
    pub(super) hibernating_under: Option<LeaderStore>,
    /// The end of the last hibernation.
    pub(super) woke: Moment,
    /// Precise enough for timeouts of many ticks. The wall clock is 0 before the first tick.
    pub(super) last_tick: Now,
    pub(super) liveness: Arc<StoreLiveness>,
    pub(super) stamps: Arc<StampClock>,
    pub(super) wall_clock: Arc<WallClock>,
    pub(super) receipts: Arc<Receipts>,
    pub(super) stats: RaftStats,
}

impl PeerCore {
    pub(super) fn new(
        view: Arc<RegionView>,
        node: Node,
        applied: ApplyState,
        store_state: &StoreState,
        now: Moment,
    ) -> Self {
        Self {
            view,
            node,
            applied,
            submitted: applied.index,
            unapplied_bytes: 0,
            published_term: Term::NONE,
            hibernating_under: None,
            woke: Moment(0),
            last_tick: Now {
                moment: now,
                wall_ms: 0,
            },
            liveness: store_state.liveness.clone(),
            stamps: store_state.stamps.clone(),
            wall_clock: store_state.wall_clock.clone(),
            receipts: store_state.receipts.clone(),
            stats: RaftStats::default(),
        }
    }

    pub(super) fn id(&self) -> RegionId {
        self.view.id()
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.role() == Role::Leader
    }

    pub(super) fn is_hibernating(&self) -> bool {
        self.hibernating_under.is_some()
    }

    /// Returns whether apply still has entries of this region, which could for example split it.
    pub(crate) fn has_unapplied(&self) -> bool {
        self.applied.index < self.submitted && !self.view.lifecycle().is_halted()
    }

    /// The leader, if it is known and another replica.
    pub(super) fn leader_hint(&self) -> Option<metapb::Peer> {
        let leader = self.node.leader()?;
        let own = self.view.peer().id;
        self.view
            .region()
            .peers
            .iter()
            .find(|peer| peer.id == leader.0 && peer.id != own)
            .copied()
    }

    pub(super) fn not_leader(&self) -> errorpb::Error {
        region_error::not_leader(self.id(), self.leader_hint())
    }

    /// Returns whether store liveness stands in for a peer's messages, during and shortly after
    /// hibernation.
    pub(super) fn is_covered_by_liveness(&self, peer: &metapb::Peer, now: Moment) -> bool {
        let hibernated = self.is_hibernating() || now.since(self.woke) < TIMEOUT;
        hibernated && self.liveness.is_alive(StoreId(peer.store_id), now)
    }

    pub(super) fn publish_term(&mut self) {
        if self.published_term != self.node.term() {
            self.published_term = self.node.term();
            self.view.raft().set_term(self.node.term());
        }
    }

    /// Builds an entry, which must be proposed before the worker handles its next input.
    pub(super) fn entry(&self, commands: Vec<Command>, now: Now) -> RegionEntry {
        RegionEntry {
            format: FORMAT,
            now_ms: self.wall_clock.now_ms(now),
            // If a closing round came between this stamp and the proposal, it could close a later timestamp at an
            // index that lacks the entry.
            ts: self.stamps.stamp(now.moment).0,
            commands,
        }
    }

    /// Proposes an entry with one command, under the current epoch version.
    pub(super) fn propose_command(
        &mut self,
        operation: Operation,
        now: Now,
    ) -> Result<Proposal, ProposeError> {
        let command = Command {
            version: self.view.version(),
            operation: Some(operation),
            ..Command::default()
        };
        let entry = self.entry(vec![command], now);
        self.node.propose(entry.encode_to_vec().into(), now.moment)
    }

    pub(super) fn reaches_pd(&self, peer: &metapb::Peer, now: Moment) -> bool {
        self.liveness.reaches_pd(StoreId(peer.store_id), now)
    }

    /// Returns the number of applied entries after `index`.
    pub(super) fn applied_after(&self, index: Index) -> u64 {
        self.applied.index.0.saturating_sub(index.0)
    }

    /// Returns whether a descriptor applied elsewhere proves that this peer was removed.
    pub(crate) fn is_removed_by(&self, region: &Region) -> bool {
        let conf_ver = |region: &Region| region.region_epoch.map_or(0, |epoch| epoch.conf_ver);
        let own = self.view.peer().id;
        // An older descriptor may lack this peer only because it was added later.
        region.id == self.view.region().id
            && conf_ver(region) > conf_ver(self.view.region())
            && region.peers.iter().all(|peer| peer.id != own)
    }
}
