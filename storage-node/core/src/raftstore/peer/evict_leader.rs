//! Transfers leadership away from a peer that should not lead: its data is corrupt, its disk is
//! full or stalled, its store is shutting down, or its store does not reach PD and so cannot commit transactions.
//!
//! A leader next to a halted replica is evicted too. A merge source triggers `CommitMerge` on the
//! target leader's store, which a halted replica cannot do.
//!
//! If no other voter is up to date, the peer stays the leader and rejects what it cannot serve.

use super::Peer;
use super::stale::UNRESPONSIVE_AFTER;
use std::time::Duration;
use yadkv_proto::id::{PeerId, StoreId};
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::Moment;

/// Minimum time between transfers, so that leadership does not bounce between two unhealthy stores.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The same during shutdown: about the timeout of one transfer.
const SHUTDOWN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The reasons to evict this peer's leadership.
#[derive(Debug, Default)]
pub(super) struct LeaderEviction {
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

impl Peer {
    pub fn set_corrupt(&mut self, corrupt: bool) {
        self.eviction.corrupt = corrupt;
        self.view.set_corrupt(corrupt);
    }

    pub fn set_neighbour_halted(&mut self, halted: bool) {
        self.eviction.neighbour_halted = halted;
    }

    /// Records whether the disk is nearly full or stalled.
    pub fn set_disk_unhealthy(&mut self, disk_unhealthy: bool) {
        self.eviction.disk_unhealthy = disk_unhealthy;
    }

    pub fn set_shutting_down(&mut self, shutting_down: bool) {
        self.eviction.shutting_down = shutting_down;
    }

    /// Records whether this store does not reach PD, although that of another voter does.
    pub fn set_lacks_pd(&mut self, lacks_pd: bool) {
        self.eviction.lacks_pd = lacks_pd;
    }

    /// Returns whether this peer leads, and an up-to-date voter is on a store that reaches PD. In an outage of PD
    /// there is none, and the leaders stay.
    pub fn can_hand_over_for_pd(&self, now: Moment) -> bool {
        let mut peers = self.view.region().peers.iter();
        self.is_leader()
            && peers.any(|peer| self.is_successor(peer, now) && self.reaches_pd(peer, now))
    }

    fn reaches_pd(&self, peer: &metapb::Peer, now: Moment) -> bool {
        self.liveness.reaches_pd(StoreId(peer.store_id), now)
    }

    /// Returns whether another voter, which is not being demoted, could take over now.
    fn is_successor(&self, peer: &metapb::Peer, now: Moment) -> bool {
        let stays = matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
        stays && peer.id != self.view.peer().id && self.can_become_leader(PeerId(peer.id), now)
    }

    /// Returns whether this peer is the leader and should not be.
    pub fn should_evict_leader(&self) -> bool {
        let LeaderEviction {
            corrupt,
            neighbour_halted,
            disk_unhealthy,
            shutting_down,
            lacks_pd,
            ..
        } = self.eviction;
        let reason = corrupt
            || neighbour_halted
            || disk_unhealthy
            || shutting_down
            || lacks_pd
            || self.view.is_halted();
        reason && self.is_leader()
    }

    /// Returns whether a peer is up to date and responsive. In an idle region, even a dead peer is
    /// up to date.
    pub(super) fn can_become_leader(&self, peer: PeerId, now: Moment) -> bool {
        self.node.is_caught_up(peer) && self.since_last_message(peer, now) < UNRESPONSIVE_AFTER
    }

    /// Picks a transfer target, if possible on a store that reaches PD.
    pub(super) fn transfer_target(&self, now: Moment) -> Option<metapb::Peer> {
        let mut peers = self.view.region().peers.clone();
        peers.retain(|peer| self.is_successor(peer, now));
        if peers.iter().any(|peer| self.reaches_pd(peer, now)) {
            peers.retain(|peer| self.reaches_pd(peer, now));
        }
        // Two unhealthy peers would otherwise keep choosing each other, and never the healthy third.
        let first = self.eviction.transfers.checked_rem(peers.len())?;
        peers.rotate_left(first);
        let with_age = |peer: metapb::Peer| (peer, self.since_last_message(PeerId(peer.id), now));
        self.node.choose_transferee(peers.into_iter().map(with_age))
    }

    pub(super) fn evict_leader_if_due(&mut self, now: Moment) {
        let reason = match &self.eviction {
            LeaderEviction { corrupt: true, .. } => "corrupt data",
            _ if self.view.is_halted() => "corrupt data in a merge source",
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
                self.eviction.last = None;
                self.eviction.transfers = 0;
                return;
            }
        };
        let interval = if self.eviction.shutting_down {
            SHUTDOWN_RETRY_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        let recently = |last: Moment| now.since(last) < interval;
        if !self.is_leader() || self.eviction.last.is_some_and(recently) {
            return;
        }
        if let Some(target) = self.transfer_target(now) {
            tracing::info!(
                region = self.id().0,
                to = target.id,
                "{reason}: transferring leadership"
            );
            self.eviction.last = Some(now);
            self.eviction.transfers += 1;
            self.transfer_leader(&target, now);
        }
    }
}
