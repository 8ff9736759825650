//! A replica that should not lead, with damaged data, beside one that stands still, on a disk without room or that hangs, or on
//! a store that stops: it leads no longer than it has to.
//!
//! *Why beside*: a region that waits to become part of its neighbour has the neighbour's leader called by its replica on the
//! same store. One that stands still calls nobody.
//!
//! *Limits and failure*: while no other voter keeps up it goes on leading; what it cannot read or write it refuses. One that
//! is given leadership back (the other store may be no better off) keeps it for [`AGAIN_AFTER`], or on a store that stops for
//! [`LEAVING_AGAIN_AFTER`].
//!
//! *Next stop*: [`crate::damage`], [`crate::disk_space`], [`crate::slow_disk`].

use super::Peer;
use super::stale::SILENT_MAX;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::Moment;

/// Shorter, and leadership goes back and forth between two stores that both want to be rid of it.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// The same on a store that stops: one that goes cannot wait. About the time that an order to hand over is good for.
const LEAVING_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Why a replica should not lead.
#[derive(Debug, Default)]
pub(super) struct Handover {
    damaged: bool,
    beside_halted: bool,
    cramped: bool,
    leaving: bool,
    /// When it handed over last.
    last: Option<Moment>,
}

impl Peer {
    /// Whether some of its data may be damaged.
    pub fn set_damaged(&mut self, damaged: bool) {
        self.handover.damaged = damaged;
    }

    /// Whether a replica of a neighbour applies nothing any more here.
    pub fn set_beside_halted(&mut self, beside: bool) {
        self.handover.beside_halted = beside;
    }

    /// Whether there is little room on the disk, or it hangs.
    pub fn set_cramped(&mut self, cramped: bool) {
        self.handover.cramped = cramped;
    }

    /// Whether the store is about to stop.
    pub fn set_leaving(&mut self, leaving: bool) {
        self.handover.leaving = leaving;
    }

    /// Whether it leads, and should not.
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

    /// Whether a member keeps up and answers. In a quiet region one that is gone lacks nothing.
    pub(super) fn could_take_over(&self, peer: PeerId, now: Moment) -> bool {
        self.node.follows(peer) && self.silence(peer, now) < SILENT_MAX
    }

    /// One of the other voters that stay and could take over.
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

    /// Hands leadership over, if it has to.
    pub(super) fn hand_over_if_due(&mut self, now: Moment) {
        let reason = match &self.handover {
            Handover { damaged: true, .. } => "damaged data",
            _ if self.view.is_halted() => "damaged data of a region that becomes part of this one",
            Handover {
                beside_halted: true,
                ..
            } => "damaged data of a neighbour, which may wait for this leader",
            Handover { cramped: true, .. } => "a full or hung disk",
            Handover { leaving: true, .. } => "the store stops",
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
                "{reason}: leadership goes elsewhere"
            );
            self.handover.last = Some(now);
            self.transfer_leader(&heir, now);
        }
    }
}
