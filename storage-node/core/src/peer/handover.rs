//! Transfers leadership away from a peer that should not lead: its data is corrupt, its disk is
//! full or stalled, or its store is shutting down.
//!
//! A leader next to a halted replica is evicted too. A merge source triggers `CommitMerge` on the
//! target leader's store, which a halted replica cannot do.
//!
//! If no other voter is up to date, the peer stays the leader and rejects what it cannot serve.

use super::Peer;
use super::stale::SILENT_MAX;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::Moment;

/// Minimum time between transfers, so that leadership does not bounce between two unhealthy stores.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// The same during shutdown: about the timeout of one transfer.
const LEAVING_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The reasons to evict this peer's leadership.
#[derive(Debug, Default)]
pub(super) struct Handover {
    damaged: bool,
    beside_halted: bool,
    cramped: bool,
    leaving: bool,
    /// The time of the last transfer.
    last: Option<Moment>,
}

impl Peer {
    pub fn set_damaged(&mut self, damaged: bool) {
        self.handover.damaged = damaged;
    }

    pub fn set_beside_halted(&mut self, beside: bool) {
        self.handover.beside_halted = beside;
    }

    /// Records whether the disk is nearly full or stalled.
    pub fn set_cramped(&mut self, cramped: bool) {
        self.handover.cramped = cramped;
    }

    pub fn set_leaving(&mut self, leaving: bool) {
        self.handover.leaving = leaving;
    }

    /// Returns whether this peer is the leader and should not be.
    pub fn should_hand_over(&self) -> bool {
        let Handover {
            damaged,
            beside_halted,
            cramped,
            leaving,
            ..
        } = self.handover;
        let reason = damaged || beside_halted || cramped || leaving || self.view.is_halted();
        reason && self.is_leader()
    }

    /// Returns whether a peer is up to date and responsive. In an idle region, even a dead peer is
    /// up to date.
    pub(super) fn could_take_over(&self, peer: PeerId, now: Moment) -> bool {
        self.node.follows(peer) && self.silence(peer, now) < SILENT_MAX
    }

    /// Picks a transfer target among the voters that are not being demoted.
    pub(super) fn heir(&self, now: Moment) -> Option<metapb::Peer> {
        let own = self.view.peer().id;
        let fits = |peer: &&metapb::Peer| {
            let stays = matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
            stays && peer.id != own && self.could_take_over(PeerId(peer.id), now)
        };
        let peers = self.view.region().peers.iter().filter(fits).copied();
        let silent = |peer: metapb::Peer| (peer, self.silence(PeerId(peer.id), now));
        self.node.heir(peers.map(silent))
    }

    pub(super) fn hand_over_if_due(&mut self, now: Moment) {
        let reason = match &self.handover {
            Handover { damaged: true, .. } => "corrupt data",
            _ if self.view.is_halted() => "corrupt data in a merge source",
            Handover {
                beside_halted: true,
                ..
            } => "corrupt data in a neighbour that may merge into this region",
            Handover { cramped: true, .. } => "full or stalled disk",
            Handover { leaving: true, .. } => "store is shutting down",
            _ => {
                self.handover.last = None;
                return;
            }
        };
        let pause = match self.handover.leaving {
            true => LEAVING_AGAIN_AFTER,
            false => AGAIN_AFTER,
        };
        let recently = |last: Moment| now.since(last) < pause;
        if !self.is_leader() || self.handover.last.is_some_and(recently) {
            return;
        }
        if let Some(heir) = self.heir(now) {
            tracing::info!(
                region = self.id().0,
                to = heir.id,
                "{reason}: transferring leadership"
            );
            self.handover.last = Some(now);
            self.transfer_leader(&heir, now);
        }
    }
}
