//! Transfers leadership away from a peer that should not lead: its data is corrupt, its disk is
//! full or stalled, its store is shutting down, or its store does not reach PD and so cannot commit transactions.
//!
//! A leader next to a halted replica is evicted too. A merge source triggers `CommitMerge` on the
//! target leader's store, which a halted replica cannot do.
//!
//! If no other voter is up to date, the peer stays the leader and rejects what it cannot serve.

use super::contacts::Contacts;
use super::peer_core::PeerCore;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb;
use yadkv_proto::time::Moment;

/// Minimum time between transfers, so that leadership does not bounce between two unhealthy stores.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The same during shutdown: about the timeout of one transfer.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The reasons to evict this peer's leadership.
#[derive(Debug, Default)]
pub(crate) struct LeaderEviction {
    corrupt: bool,
    neighbour_halted: bool,
    disk_unhealthy: bool,
    shutting_down: bool,
    lacks_pd: bool,
    /// The time of the last transfer.
    last: Option<Moment>,
    /// The number of transfers since there has been a reason.
    transfers: usize,
}

impl LeaderEviction {
    pub(crate) fn set_corrupt(&mut self, core: &PeerCore, corrupt: bool) {
        self.corrupt = corrupt;
        core.view.lifecycle().set_corrupt(corrupt);
    }

    pub(crate) fn set_neighbour_halted(&mut self, halted: bool) {
        self.neighbour_halted = halted;
    }

    /// Records whether the disk is nearly full or stalled.
    pub(crate) fn set_disk_unhealthy(&mut self, disk_unhealthy: bool) {
        self.disk_unhealthy = disk_unhealthy;
    }

    pub(crate) fn set_shutting_down(&mut self, shutting_down: bool) {
        self.shutting_down = shutting_down;
    }

    /// Records whether this store does not reach PD, although that of another voter does.
    pub(crate) fn set_lacks_pd(&mut self, lacks_pd: bool) {
        self.lacks_pd = lacks_pd;
    }

    /// Returns whether this peer is the leader and should not be.
    pub(crate) fn should_evict_leader(&self, core: &PeerCore) -> bool {
        let LeaderEviction {
            corrupt,
            neighbour_halted,
            disk_unhealthy,
            shutting_down,
            lacks_pd,
            ..
        } = *self;
        let reason = corrupt
            || neighbour_halted
            || disk_unhealthy
            || shutting_down
            || lacks_pd
            || core.view.lifecycle().is_halted();
        reason && core.is_leader()
    }

    /// Picks a transfer target, if possible on a store that reaches PD.
    pub(super) fn transfer_target(
        &self,
        core: &PeerCore,
        contacts: &Contacts,
        now: Moment,
    ) -> Option<metapb::Peer> {
        let mut peers = core.view.region().peers.clone();
        peers.retain(|peer| contacts.is_successor(core, peer, now));
        if peers.iter().any(|peer| core.reaches_pd(peer, now)) {
            peers.retain(|peer| core.reaches_pd(peer, now));
        }
        // Two unhealthy peers would otherwise keep choosing each other, and never the healthy third.
        let first = self.transfers.checked_rem(peers.len())?;
        peers.rotate_left(first);
        let with_age = |peer: metapb::Peer| {
            (
                peer,
                contacts.since_last_message(core, PeerId(peer.id), now),
            )
        };
        core.node.choose_transferee(peers.into_iter().map(with_age))
    }

    /// Returns the peer to which leadership must be transferred now.
    pub(super) fn due_transfer(
        &mut self,
        core: &PeerCore,
        contacts: &Contacts,
        now: Moment,
    ) -> Option<metapb::Peer> {
        let reason = match &*self {
            LeaderEviction { corrupt: true, .. } => "corrupt data",
            _ if core.view.lifecycle().is_halted() => "corrupt data in a merge source",
            LeaderEviction {
                neighbour_halted: true,
                ..
            } => "corrupt data in a neighbour that may merge into this region",
            LeaderEviction {
                disk_unhealthy: true,
                ..
            } => "full or stalled disk",
            LeaderEviction {
                shutting_down: true,
                ..
            } => "store is shutting down",
            LeaderEviction { lacks_pd: true, .. } => "the store does not reach PD",
            _ => {
                self.last = None;
                self.transfers = 0;
                return None;
            }
        };
        let interval = if self.shutting_down {
            SHUTDOWN_RETRY_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        let recently = |last: Moment| now.since(last) < interval;
        if !core.is_leader() || self.last.is_some_and(recently) {
            return None;
        }
        let target = self.transfer_target(core, contacts, now)?;
        tracing::info!(
            region = core.id().0,
            to = target.id,
            "{reason}: transferring leadership"
        );
        self.last = Some(now);
        self.transfers += 1;
        Some(target)
    }
}
