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
//! A hibernating leader does not renew its lease, so the first read after it expires needs ReadIndex. Pending
//! TTLs prevent hibernation, because the region clock must advance.
//!
//! ```text
//! leader      idle ── announces (term 6, index 40) ── hibernates ── its store dies
//! follower 2          is at (6, 40), hibernates ─────────────────── misses the store's heartbeats, campaigns
//! follower 3          is at (6, 40), hibernates ─────────────────── is woken by the vote request
//! ```
//!
//! Hibernation only withholds ticks, which Raft's safety does not depend on. The risk is a region that never
//! wakes, so every condition here asks who would notice the next problem.

use super::contacts::Contacts;
use super::peer_core::{LeaderStore, PeerCore};
use super::read_index::is_replica_read;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::{Effects, Input};
use crate::region::store_liveness::{LastHeartbeat, TIMEOUT, URGENT_TIMEOUT};
use std::time::Duration;
use yadkv_consensus::config::LEASE;
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::Moment;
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
pub(crate) struct Hibernation {
    /// The leader's recent announcement.
    announcement: Option<Announcement>,
    /// The time of the last announcement.
    announced_at: Moment,
    /// True if this peer has probed its leader since.
    has_probed: bool,
    /// The last log index and the read count at the last activity.
    last_index: Index,
    reads: u64,
    /// The time of that activity.
    since: Moment,
}

impl Hibernation {
    /// Records any activity, and returns whether this is a leader that has had none for long enough.
    pub(super) fn leader_may_hibernate(
        &mut self,
        core: &PeerCore,
        now: Moment,
        config: &Config,
    ) -> bool {
        let last_index = core.node.last_index();
        let (reads, _) = core.view.read_load().totals();
        if self.last_index != last_index || self.reads != reads {
            self.last_index = last_index;
            self.reads = reads;
            self.since = now;
        }
        let quiet = now.since(self.since) >= config.hibernate_after;
        let awake_long_enough = now.since(core.woke) >= AWAKE_MIN.min(config.hibernate_after);
        // A leader without a quorum must keep ticking, because only ticks make it step down.
        quiet && awake_long_enough && core.is_leader() && has_live_quorum(core, now)
    }

    /// Handles an announcement on a follower, or an objection or probe on the leader. Returns
    /// whether this peer must wake.
    pub(crate) fn on_message(
        &mut self,
        core: &mut PeerCore,
        from: metapb::Peer,
        message: Rest,
        now: Moment,
        effects: &mut Effects,
    ) -> bool {
        if core.is_leader() {
            let is_current = is_at(core, message);
            if !message.asks {
                // A follower objects to an announcement. If the log or the term has moved on, that is moot.
                return is_current;
            }
            if is_current && core.is_hibernating() {
                // A follower probes, and nothing has changed. A new announcement lets both hibernate on.
                effects.send.push(hibernate_message(core, from, false));
                return false;
            }
            // The follower has missed something, which only Raft messages can repair.
            return true;
        }
        let leads = core.node.leader() == Some(PeerId(from.id));
        let heartbeat = core.liveness.get(StoreId(from.store_id), now);
        // From now on only the store's heartbeats can show that the leader is gone, so they must be arriving.
        // The term and index rule out an announcement that the network has delayed.
        if let Some(heartbeat) = heartbeat.filter(|heartbeat| heartbeat.age < TIMEOUT)
            && leads
            && is_at(core, message)
        {
            // No further heartbeat comes while this peer finishes its work.
            core.node.reset_election_timer();
            self.announced_at = now;
            self.has_probed = false;
            self.announcement = Some(Announcement {
                leader: from,
                boot_id: heartbeat.boot_id,
                message,
                since: now,
                hibernated: core.is_hibernating(),
            });
        }
        false
    }

    pub(super) fn has_announcement(&self) -> bool {
        self.announcement.is_some()
    }

    /// Follows the leader into hibernation once this peer is idle.
    pub(super) fn follow_announcement(
        &mut self,
        core: &mut PeerCore,
        is_idle: bool,
        now: Moment,
        effects: &mut Effects,
    ) {
        let Some(announcement) = self.announcement else {
            return;
        };
        let late = now.since(announcement.since) >= IDLE_TIMEOUT;
        let heartbeat = core
            .liveness
            .get(StoreId(announcement.leader.store_id), now);
        let is_same_process =
            heartbeat.is_some_and(|heartbeat| heartbeat.boot_id == announcement.boot_id);
        // A restarted store has forgotten that it leads, and a new entry or term means that the region is awake.
        let is_obsolete = !is_same_process || !is_at(core, announcement.message);
        // An announcement outlives its first use only to absorb the heartbeats that were still in flight.
        // Whatever wakes this peer later has a reason.
        let is_used_up = late && announcement.hibernated;
        if is_obsolete || is_used_up {
            self.announcement = None;
        } else if is_idle {
            self.announcement = Some(Announcement {
                hibernated: true,
                ..announcement
            });
            core.hibernating_under = Some(LeaderStore {
                store: StoreId(announcement.leader.store_id),
                boot_id: announcement.boot_id,
            });
        } else if late {
            // This peer still needs ticks, and would start an election without heartbeats. It objects first.
            self.announcement = None;
            effects
                .send
                .push(hibernate_message(core, announcement.leader, false));
        }
    }

    /// Returns the time at which a follower probes its leader or, after that, gives up on the
    /// reply.
    pub(super) fn probe_deadline(&self, config: &Config) -> Moment {
        let timeout = if self.has_probed {
            PROBE_TIMEOUT
        } else {
            Duration::ZERO
        };
        let probe_at = self
            .announced_at
            .after(config.hibernate_after.saturating_mul(PROBE_AFTER));
        probe_at.after(timeout)
    }

    /// Probes the leader if it is time to. Returns true if this follower must wake instead, because it knows
    /// no leader or the probe has not been answered.
    pub(super) fn probe_if_due(
        &mut self,
        core: &PeerCore,
        now: Moment,
        config: &Config,
        effects: &mut Effects,
    ) -> bool {
        if core.is_leader() || now < self.probe_deadline(config) {
            return false;
        }
        let Some(leader) = core.leader_hint().filter(|_| !self.has_probed) else {
            return true;
        };
        effects.send.push(hibernate_message(core, leader, true));
        self.has_probed = true;
        false
    }
}

/// Hibernates an idle leader and tells its followers, unless one of them lags.
pub(super) fn announce(core: &mut PeerCore, now: Moment, effects: &mut Effects) {
    assert_eq!(
        core.applied.index,
        core.node.last_index(),
        "a leader hibernates only after applying its whole log"
    );
    let Some(others) = peers_to_hibernate(core, now) else {
        return;
    };
    let messages = others
        .into_iter()
        .map(|to| hibernate_message(core, to, false));
    effects.send.extend(messages);
    // The published lease may stay. It ends in real time, as does the followers' vote suppression, so neither needs
    // ticks.
    core.hibernating_under = Some(LeaderStore {
        store: StoreId(core.view.peer().store_id),
        boot_id: 0,
    });
}

fn hibernate_message(core: &PeerCore, to: metapb::Peer, asks: bool) -> Envelope {
    let region = core.view.region();
    Envelope {
        region_id: region.id,
        from: Some(*core.view.peer()),
        to: Some(to),
        epoch: region.region_epoch,
        rest: Some(Rest {
            term: core.node.term().0,
            index: core.node.last_index().0,
            asks,
        }),
        ..Envelope::default()
    }
}

/// Returns the other peers on live stores, or `None` if one lags.
fn peers_to_hibernate(core: &PeerCore, now: Moment) -> Option<Vec<metapb::Peer>> {
    let own = core.view.peer().id;
    let others = core.view.region().peers.iter();
    let mut peers = Vec::new();
    for peer in others.filter(|peer| peer.id != own) {
        let id = PeerId(peer.id);
        if core.liveness.is_alive(StoreId(peer.store_id), now) {
            // Without ticks, the leader would never send the missing entries again.
            if !core.node.has_whole_log(id) {
                return None;
            }
            peers.push(*peer);
        } else if planted::is(Planted::HibernationNeedsAllStores) {
            return None;
        }
    }
    Some(peers)
}

/// Returns whether the message matches the local term and last index.
fn is_at(core: &PeerCore, message: Rest) -> bool {
    message.term == core.node.term().0 && message.index == core.node.last_index().0
}

/// Wakes the peer and returns whether it was hibernating.
pub(crate) fn wake(core: &mut PeerCore, contacts: &mut Contacts, now: Moment) -> bool {
    if !core.is_hibernating() {
        return false;
    }
    // This needs the state of the hibernation, so it comes first.
    let gone = has_lost_leader(core, URGENT_TIMEOUT, now);
    core.hibernating_under = None;
    core.woke = now;
    core.node.wake(gone, now);
    // The silence of live peers was agreed. Counting it would report them to PD as down.
    let members = core.view.region().peers.iter();
    let alive = members.filter(|peer| core.liveness.is_alive(StoreId(peer.store_id), now));
    let alive: Vec<_> = alive.map(|peer| PeerId(peer.id)).collect();
    contacts.reset_contacts(&alive, now);
    true
}

/// Returns whether the store of a hibernating follower's leader has timed out or restarted.
fn has_lost_leader(core: &PeerCore, timeout: Duration, now: Moment) -> bool {
    let Some(LeaderStore { store, boot_id }) = core.hibernating_under.filter(|_| !core.is_leader())
    else {
        return false;
    };
    let heartbeat = core.liveness.get(store, now);
    // A store can restart within the timeout. It is then alive, but its peer is a follower.
    let has_restarted = |heartbeat: LastHeartbeat| {
        heartbeat.boot_id != boot_id && !planted::is(Planted::RestartUnnoticed)
    };
    heartbeat.is_none_or(|heartbeat| heartbeat.age >= timeout || has_restarted(heartbeat))
}

/// Returns whether store liveness requires a wake-up: a follower has lost its leader, a leader
/// has lost its quorum, or a peer that lacks entries has returned.
pub(crate) fn must_wake(core: &PeerCore, now: Moment) -> bool {
    if !core.is_leader() {
        return has_lost_leader(core, TIMEOUT, now);
    }
    // A store that has missed a split has no peer which could wake this one.
    let has_returned = |peer: &metapb::Peer| {
        peer.id != core.view.peer().id
            && core.liveness.is_alive(StoreId(peer.store_id), now)
            && !core.node.has_whole_log(PeerId(peer.id))
    };
    core.is_hibernating()
        && (!has_live_quorum(core, now)
            || core.view.region().peers.iter().any(has_returned)
            || planted::is(Planted::DeadStoreWakesAll))
}

/// Returns whether a quorum of voters is on live stores.
fn has_live_quorum(core: &PeerCore, now: Moment) -> bool {
    let own = core.view.peer().id;
    let peers = core.view.region().peers.iter();
    // One majority is enough to count, because a region in a joint state does not hibernate.
    let voters = peers.filter(|peer| peer.role() != PeerRole::Learner);
    let alive = |peer: &&metapb::Peer| {
        peer.id == own || core.liveness.is_alive(StoreId(peer.store_id), now)
    };
    2 * voters.clone().filter(alive).count() > voters.count()
        || planted::is(Planted::HibernatesWithoutQuorum)
}

/// Returns whether a request must wake this peer. A follower can redirect without waking,
/// unless it is a replica read or the leader is gone.
pub(crate) fn must_wake_for(core: &PeerCore, input: &Input, now: Moment) -> bool {
    let any_replica = match input {
        Input::Read(task) => is_replica_read(task),
        _ => false,
    };
    core.is_leader() || any_replica || has_lost_leader(core, URGENT_TIMEOUT, now)
}

/// An injected bug: renews the lease from store liveness alone.
pub(crate) fn renew_lease_by_liveness(core: &PeerCore, now: Moment) {
    if core.is_leader() && !must_wake(core, now) {
        core.view
            .lease()
            .publish(core.node.term(), now.after(LEASE));
    }
}
