//! Hibernation: the peers of an idle region get no ticks and exchange no messages.
//! [`crate::region::store_liveness`] replaces their heartbeats.
//!
//! 1. Once the region has been idle for `region.rest_after` and every live peer is up to date, the
//!    leader announces hibernation (`Rest` on the wire) and hibernates. Peers on dead stores do not
//!    prevent this.
//! 2. Each follower hibernates when it is idle too. If that takes too long, it wakes the leader.
//! 3. A request or message wakes a peer. So does a timeout or restart of the leader's store.
//!
//! The announcement needs no acknowledgement. A follower that misses it starts an election after
//! about a second, which wakes the others but does not depose their leader.
//!
//! A hibernating leader has no lease, so the first read needs ReadIndex. Pending TTLs prevent
//! hibernation, because the region clock must advance.

use super::Peer;
use super::read_index::is_replica_read;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::inspect::PendingRequests;
use crate::raftstore::message::{Effects, Input};
use crate::region::store_liveness::{LastHeartbeat, TIMEOUT, URGENT_TIMEOUT};
use std::time::Duration;
use yadkv_consensus::config::LEASE;
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, Rest};

/// Minimum time awake, so that a region woken for its lease can use it.
const AWAKE_MIN: Duration = Duration::from_secs(2);
/// The time that a follower gets to become idle before it wakes the leader. It is below the
/// election timeout.
const IDLE_TIMEOUT: Duration = Duration::from_millis(400);
/// A hibernating follower probes its leader after this multiple of `region.rest_after`, in case it
/// has missed its own removal.
const PROBE_AFTER: u32 = 60;
/// The follower wakes if the probe is not answered within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that sent a Raft message this recently, without store heartbeats, runs an older release
/// that cannot hibernate.
const LEGACY_PEER_WINDOW: Duration = Duration::from_secs(5);

/// A leader's announcement of hibernation.
#[derive(Clone, Copy, Debug)]
struct Announcement {
    leader: metapb::Peer,
    /// The boot id of the leader's store. A restart invalidates the announcement.
    boot_id: u64,
    message: Rest,
    since: Moment,
    /// True if this peer has hibernated since. A heartbeat in flight may have woken it again.
    hibernated: bool,
}

#[derive(Debug, Default)]
pub(super) struct Hibernation {
    /// The leader's store and boot id, while this peer hibernates.
    leader_store: Option<(StoreId, u64)>,
    /// The leader's recent announcement.
    announcement: Option<Announcement>,
    /// The time of the last announcement, and whether this peer has probed since.
    announced: (Moment, bool),
    /// The last log index and the read count at the last activity.
    activity: (Index, u64),
    /// The time of that activity.
    since: Moment,
    woke: Moment,
}

impl Peer {
    pub fn is_hibernating(&self) -> bool {
        self.hibernation.leader_store.is_some()
    }

    /// Hibernates the leader of an idle region.
    pub(super) fn hibernate_if_idle(
        &mut self,
        now: Moment,
        config: &Config,
        effects: &mut Effects,
    ) {
        let activity = (self.node.last_index(), self.view.read_load().totals().0);
        if self.hibernation.activity != activity {
            self.hibernation.activity = activity;
            self.hibernation.since = now;
        }
        let quiet = now.since(self.hibernation.since) >= config.hibernate_after;
        let awake_long_enough =
            now.since(self.hibernation.woke) >= AWAKE_MIN.min(config.hibernate_after);
        if !quiet || !awake_long_enough || !self.is_leader() {
            return;
        }
        if !self.has_live_quorum(now) || !self.is_idle() || !self.is_size_current(config) {
            return;
        }
        // A hibernating leader would report the change only with its next periodic heartbeat.
        if self.has_fence_changed() {
            return;
        }
        let Some(others) = self.peers_to_hibernate(now) else {
            return;
        };
        let messages = others
            .into_iter()
            .map(|to| self.hibernate_message(to, false));
        effects.send.extend(messages);
        self.hibernation.leader_store = Some((StoreId(self.view.peer().store_id), 0));
    }

    fn hibernate_message(&self, to: metapb::Peer, asks: bool) -> Envelope {
        let region = self.view.region();
        Envelope {
            region_id: region.id,
            from: Some(*self.view.peer()),
            to: Some(to),
            epoch: region.region_epoch,
            rest: Some(Rest {
                term: self.node.term().0,
                index: self.node.last_index().0,
                asks,
            }),
            ..Envelope::default()
        }
    }

    /// Returns the other peers on live stores, or `None` if one lags or cannot hibernate.
    fn peers_to_hibernate(&self, now: Moment) -> Option<Vec<metapb::Peer>> {
        let own = self.view.peer().id;
        let others = self.view.region().peers.iter();
        let mut peers = Vec::new();
        for peer in others.filter(|peer| peer.id != own) {
            let id = PeerId(peer.id);
            match self.liveness.is_alive(StoreId(peer.store_id), now) {
                true if self.node.has_whole_log(id) => peers.push(*peer),
                true => return None,
                false if self.since_last_message(id, now) < LEGACY_PEER_WINDOW => return None,
                false if planted::is(Planted::RestsWithAllOnly) => return None,
                false => {}
            }
        }
        Some(peers)
    }

    /// Returns whether nothing pending needs ticks.
    fn is_idle(&self) -> bool {
        let expires = self.applied.latest_expiry_ms > self.applied.clock_ms;
        self.node.is_idle()
            && self.applied.index == self.node.last_index()
            && self.applied.term == self.node.term()
            && self.pending_requests() == PendingRequests::default()
            && self.snapshots_in_flight.is_empty()
            && self.gone_since().is_none()
            && !self.reads.has_held_requests()
            && self.is_log_idle()
            && (!expires || planted::is(Planted::RestsWhileValuesExpire))
            && !self.size.is_checking()
            && !self.is_comparing()
            && !self.is_splitting()
            && !self.holds_writes()
            && !self.should_evict_leader()
            && self.view.latches().is_idle()
    }

    /// Handles an announcement on a follower, or an objection or probe on the leader. Returns
    /// whether this peer must wake.
    pub fn on_hibernate_message(
        &mut self,
        from: metapb::Peer,
        message: Rest,
        now: Moment,
        effects: &mut Effects,
    ) -> bool {
        if self.is_leader() {
            let agrees = self.is_at(message);
            if message.asks && agrees && self.is_hibernating() {
                effects.send.push(self.hibernate_message(from, false));
                return false;
            }
            return message.asks || agrees;
        }
        let leads = self.node.leader() == Some(PeerId(from.id));
        let heartbeat = self.liveness.get(StoreId(from.store_id), now);
        if let Some(heartbeat) = heartbeat.filter(|heartbeat| heartbeat.age < TIMEOUT)
            && leads
            && self.is_at(message)
        {
            self.node.reset_election_timer();
            self.hibernation.announced = (now, false);
            self.hibernation.announcement = Some(Announcement {
                leader: from,
                boot_id: heartbeat.boot_id,
                message,
                since: now,
                hibernated: self.is_hibernating(),
            });
        }
        false
    }

    /// Returns whether the message matches the local term and last index.
    fn is_at(&self, message: Rest) -> bool {
        (message.term, message.index) == (self.node.term().0, self.node.last_index().0)
    }

    /// Follows the leader into hibernation once this peer is idle.
    pub(super) fn hibernate_if_announced(&mut self, now: Moment, effects: &mut Effects) {
        let Some(announcement) = self.hibernation.announcement else {
            return;
        };
        let late = now.since(announcement.since) >= IDLE_TIMEOUT;
        let heartbeat = self
            .liveness
            .get(StoreId(announcement.leader.store_id), now);
        let same = heartbeat.is_some_and(|heartbeat| heartbeat.boot_id == announcement.boot_id);
        if !same || !self.is_at(announcement.message) || late && announcement.hibernated {
            self.hibernation.announcement = None;
        } else if self.is_idle() {
            let hibernated = true;
            self.hibernation.announcement = Some(Announcement {
                hibernated,
                ..announcement
            });
            self.hibernation.leader_store =
                Some((StoreId(announcement.leader.store_id), announcement.boot_id));
        } else if late {
            self.hibernation.announcement = None;
            effects
                .send
                .push(self.hibernate_message(announcement.leader, false));
        }
    }

    /// Wakes the peer and returns whether it was hibernating.
    pub fn wake(&mut self, now: Moment) -> bool {
        if !self.is_hibernating() {
            return false;
        }
        let gone = self.has_lost_leader(URGENT_TIMEOUT, now);
        self.hibernation.leader_store = None;
        self.hibernation.woke = now;
        self.node.wake(gone, now);
        let members = self.view.region().peers.iter();
        let alive = members.filter(|peer| self.liveness.is_alive(StoreId(peer.store_id), now));
        let alive: Vec<_> = alive.map(|peer| PeerId(peer.id)).collect();
        self.reset_contacts(&alive, now);
        true
    }

    /// Returns whether the store of a hibernating follower's leader has timed out or restarted.
    pub fn has_lost_leader(&self, timeout: Duration, now: Moment) -> bool {
        let Some((store, boot_id)) = self.hibernation.leader_store.filter(|_| !self.is_leader())
        else {
            return false;
        };
        let heartbeat = self.liveness.get(store, now);
        let has_restarted = |heartbeat: LastHeartbeat| {
            heartbeat.boot_id != boot_id && !planted::is(Planted::RestartUnnoticed)
        };
        heartbeat.is_none_or(|heartbeat| heartbeat.age >= timeout || has_restarted(heartbeat))
    }

    /// Returns whether store liveness requires a wake-up: a follower has lost its leader, a leader
    /// has lost its quorum, or a peer that lacks entries has returned.
    pub fn must_wake(&self, now: Moment) -> bool {
        if !self.is_leader() {
            return self.has_lost_leader(TIMEOUT, now);
        }
        // A store that has missed a split has no peer which could wake this one.
        let has_returned = |peer: &metapb::Peer| {
            peer.id != self.view.peer().id
                && self.liveness.is_alive(StoreId(peer.store_id), now)
                && !self.node.has_whole_log(PeerId(peer.id))
        };
        self.is_hibernating()
            && (!self.has_live_quorum(now)
                || self.view.region().peers.iter().any(has_returned)
                || planted::is(Planted::SilenceWakesAll))
    }

    /// Returns whether a quorum of voters is on live stores.
    fn has_live_quorum(&self, now: Moment) -> bool {
        let own = self.view.peer().id;
        let peers = self.view.region().peers.iter();
        let voters = peers.filter(|peer| peer.role() != PeerRole::Learner);
        let alive = |peer: &&metapb::Peer| {
            peer.id == own || self.liveness.is_alive(StoreId(peer.store_id), now)
        };
        2 * voters.clone().filter(alive).count() > voters.count()
            || planted::is(Planted::RestsCutOff)
    }

    /// Returns whether a request must wake this peer. A follower can redirect without waking,
    /// unless it is a replica read or the leader is gone.
    pub fn must_wake_for(&self, input: &Input, now: Moment) -> bool {
        let any_replica = match input {
            Input::Read(task) => is_replica_read(task),
            _ => false,
        };
        self.is_leader() || any_replica || self.has_lost_leader(URGENT_TIMEOUT, now)
    }

    /// Returns the time of the next periodic task during hibernation.
    pub fn next_hibernated_tick(&self, config: &Config) -> Moment {
        let asks = (!self.is_leader()).then(|| self.probe_deadline(config));
        let due = self.next_check().into_iter().chain(asks);
        due.fold(self.next_pd_heartbeat(config), Moment::min)
    }

    /// Returns the time at which a follower probes its leader or, after that, gives up on the
    /// reply.
    fn probe_deadline(&self, config: &Config) -> Moment {
        let (announced_at, probed) = self.hibernation.announced;
        let timeout = if probed {
            PROBE_TIMEOUT
        } else {
            Duration::ZERO
        };
        let probe_at = announced_at.after(config.hibernate_after.saturating_mul(PROBE_AFTER));
        probe_at.after(timeout)
    }

    /// Runs the periodic tasks of a hibernating peer. Returns whether it must wake.
    pub fn hibernated_tick(&mut self, now: Now, config: &Config, effects: &mut Effects) -> bool {
        self.expire_check_snapshot(now.moment);
        if !self.is_leader() && self.probe_deadline(config) <= now.moment {
            match self.leader_hint().filter(|_| !self.hibernation.announced.1) {
                Some(leader) => effects.send.push(self.hibernate_message(leader, true)),
                None => return true,
            }
            self.hibernation.announced.1 = true;
        }
        self.heartbeat_pd_if_due(now, config, effects);
        self.next_check().is_some_and(|due| due <= now.moment)
    }

    /// An injected bug: renews the lease from store liveness alone.
    pub fn renew_lease_by_liveness(&self, now: Moment) {
        if self.is_leader() && !self.must_wake(now) {
            self.view.publish_lease(self.node.term(), now.after(LEASE));
        }
    }

    /// Returns whether store liveness stands in for a peer's messages, during and shortly after
    /// hibernation.
    pub(super) fn is_covered_by_liveness(&self, peer: &metapb::Peer, now: Moment) -> bool {
        let hibernated = self.is_hibernating() || now.since(self.hibernation.woke) < TIMEOUT;
        hibernated && self.liveness.is_alive(StoreId(peer.store_id), now)
    }
}
