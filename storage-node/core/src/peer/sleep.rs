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
use super::read_index::of_any_replica;
use crate::beats::{Beat, SILENT_MAX, SILENT_MAX_ASKED};
use crate::config::Config;
use crate::inspect::Waiting;
use crate::message::{Effects, Input};
use crate::planted::{self, Planted};
use std::time::Duration;
use yadkv_consensus::config::LEASE;
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, Rest};

/// Minimum time awake, so that a region woken for its lease can use it.
const AWAKE_MIN: Duration = Duration::from_secs(2);
/// A log with this many applied entries must be compacted before hibernation.
const ENTRIES_MAX: u64 = 64;
/// The time that a follower gets to become idle before it wakes the leader. It is below the
/// election timeout.
const FINISH_MAX: Duration = Duration::from_millis(400);
/// A hibernating follower probes its leader after this multiple of `region.rest_after`, in case it
/// has missed its own removal.
const ASK_AFTER: u32 = 60;
/// The follower wakes if the probe is not answered within this time.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// A peer that sent a Raft message this recently, without store heartbeats, runs an older release
/// that cannot hibernate.
const SPOKE_MAX: Duration = Duration::from_secs(5);

/// A leader's announcement of hibernation.
#[derive(Clone, Copy, Debug)]
struct Asked {
    leader: metapb::Peer,
    /// The boot id of the leader's store. A restart invalidates the announcement.
    life: u64,
    rest: Rest,
    since: Moment,
    /// True if this peer has hibernated since. A heartbeat in flight may have woken it again.
    rested: bool,
}

#[derive(Debug, Default)]
pub(super) struct Sleep {
    /// The leader's store and boot id, while this peer hibernates.
    on: Option<(StoreId, u64)>,
    /// The leader's recent announcement.
    asked: Option<Asked>,
    /// The time of the last announcement, and whether this peer has probed since.
    told: (Moment, bool),
    /// The last log index and the read count at the last activity.
    seen: (Index, u64),
    /// The time of that activity.
    since: Moment,
    woke: Moment,
}

impl Peer {
    pub fn rests(&self) -> bool {
        self.sleep.on.is_some()
    }

    /// Hibernates the leader of an idle region.
    pub(super) fn rest_if_due(&mut self, now: Moment, config: &Config, effects: &mut Effects) {
        let seen = (self.node.last_index(), self.view.reads().sum().0);
        if self.sleep.seen != seen {
            (self.sleep.seen, self.sleep.since) = (seen, now);
        }
        let quiet = now.since(self.sleep.since) >= config.rest_after;
        let paced = now.since(self.sleep.woke) >= AWAKE_MIN.min(config.rest_after);
        if !quiet || !paced || !self.is_leader() {
            return;
        }
        if !self.has_majority(now) || !self.has_nothing_to_do() || !self.is_size_settled(config) {
            return;
        }
        let Some(others) = self.who_rests(now) else {
            return;
        };
        let messages = others.into_iter().map(|to| self.tell_of_rest(to, false));
        effects.send.extend(messages);
        self.sleep.on = Some((StoreId(self.view.peer().store_id), 0));
    }

    fn tell_of_rest(&self, to: metapb::Peer, asks: bool) -> Envelope {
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
    fn who_rests(&self, now: Moment) -> Option<Vec<metapb::Peer>> {
        let own = self.view.peer().id;
        let others = self.view.region().peers.iter();
        let mut resting = Vec::new();
        for peer in others.filter(|peer| peer.id != own) {
            let id = PeerId(peer.id);
            match self.beats.lives(StoreId(peer.store_id), now) {
                true if self.node.holds_all(id) => resting.push(*peer),
                true => return None,
                false if self.silence(id, now) < SPOKE_MAX => return None,
                false if planted::is(Planted::RestsWithAllOnly) => return None,
                false => {}
            }
        }
        Some(resting)
    }

    /// Returns whether nothing pending needs ticks.
    fn has_nothing_to_do(&self) -> bool {
        let entries =
            self.applied.index.0 - self.node.truncated_index().0.min(self.applied.index.0);
        let expires = self.applied.latest_expiry_ms > self.applied.clock_ms;
        self.node.is_quiet()
            && self.applied.index == self.node.last_index()
            && self.applied.term == self.node.term()
            && self.waiting() == Waiting::default()
            && self.sending.is_empty()
            && self.vanished().is_none()
            && !self.reads.holds_questions()
            && entries < ENTRIES_MAX
            && (!expires || planted::is(Planted::RestsWhileValuesExpire))
            && !self.wants_durability()
            && !self.size.is_looked_at()
            && !self.is_comparing()
            && !self.is_being_cut()
            && !self.holds_writes()
            && !self.should_hand_over()
            && self.view.latches().is_idle()
    }

    /// Handles an announcement on a follower, or an objection or probe on the leader. Returns
    /// whether this peer must wake.
    pub fn hear_of_rest(
        &mut self,
        from: metapb::Peer,
        message: Rest,
        now: Moment,
        effects: &mut Effects,
    ) -> bool {
        if self.is_leader() {
            let agrees = self.is_at(message);
            if message.asks && agrees && self.rests() {
                effects.send.push(self.tell_of_rest(from, false));
                return false;
            }
            return message.asks || agrees;
        }
        let leads = self.node.leader() == Some(PeerId(from.id));
        let beat = self.beats.of(StoreId(from.store_id), now);
        if let Some(beat) = beat.filter(|beat| beat.silence < SILENT_MAX)
            && leads
            && self.is_at(message)
        {
            self.node.heard_leader();
            self.sleep.told = (now, false);
            self.sleep.asked = Some(Asked {
                leader: from,
                life: beat.boot_id,
                rest: message,
                since: now,
                rested: self.rests(),
            });
        }
        false
    }

    /// Returns whether the message matches the local term and last index.
    fn is_at(&self, message: Rest) -> bool {
        (message.term, message.index) == (self.node.term().0, self.node.last_index().0)
    }

    /// Follows the leader into hibernation once this peer is idle.
    pub(super) fn rest_if_asked(&mut self, now: Moment, effects: &mut Effects) {
        let Some(asked) = self.sleep.asked else {
            return;
        };
        let late = now.since(asked.since) >= FINISH_MAX;
        let beat = self.beats.of(StoreId(asked.leader.store_id), now);
        let same = beat.is_some_and(|beat| beat.boot_id == asked.life);
        if !same || !self.is_at(asked.rest) || late && asked.rested {
            self.sleep.asked = None;
        } else if self.has_nothing_to_do() {
            let rested = true;
            self.sleep.asked = Some(Asked { rested, ..asked });
            self.sleep.on = Some((StoreId(asked.leader.store_id), asked.life));
        } else if late {
            self.sleep.asked = None;
            effects.send.push(self.tell_of_rest(asked.leader, false));
        }
    }

    /// Wakes the peer and returns whether it was hibernating.
    pub fn wake(&mut self, now: Moment) -> bool {
        if !self.rests() {
            return false;
        }
        let gone = self.has_lost_leader(SILENT_MAX_ASKED, now);
        self.sleep.on = None;
        self.sleep.woke = now;
        self.node.wake(gone, now);
        let members = self.view.region().peers.iter();
        let lives = members.filter(|peer| self.beats.lives(StoreId(peer.store_id), now));
        let lives: Vec<_> = lives.map(|peer| PeerId(peer.id)).collect();
        self.hear_again(&lives, now);
        true
    }

    /// Returns whether the store of a hibernating follower's leader has timed out or restarted.
    pub fn has_lost_leader(&self, silent_max: Duration, now: Moment) -> bool {
        let Some((store, boot_id)) = self.sleep.on.filter(|_| !self.is_leader()) else {
            return false;
        };
        let beat = self.beats.of(store, now);
        let anew = |beat: Beat| beat.boot_id != boot_id && !planted::is(Planted::RestartUnnoticed);
        beat.is_none_or(|beat| beat.silence >= silent_max || anew(beat))
    }

    /// Returns whether store liveness requires a wake-up: a follower has lost its leader, or a
    /// leader its quorum.
    pub fn has_to_wake(&self, now: Moment) -> bool {
        if !self.is_leader() {
            return self.has_lost_leader(SILENT_MAX, now);
        }
        self.rests() && (!self.has_majority(now) || planted::is(Planted::SilenceWakesAll))
    }

    /// Returns whether a quorum of voters is on live stores.
    fn has_majority(&self, now: Moment) -> bool {
        let own = self.view.peer().id;
        let peers = self.view.region().peers.iter();
        let voters = peers.filter(|peer| peer.role() != PeerRole::Learner);
        let lives =
            |peer: &&metapb::Peer| peer.id == own || self.beats.lives(StoreId(peer.store_id), now);
        2 * voters.clone().filter(lives).count() > voters.count()
            || planted::is(Planted::RestsCutOff)
    }

    /// Returns whether a request must wake this peer. A follower can redirect without waking,
    /// unless it is a replica read or the leader is gone.
    pub fn is_wanted(&self, input: &Input, now: Moment) -> bool {
        let any_replica = match input {
            Input::Read(task) => of_any_replica(task),
            _ => false,
        };
        self.is_leader() || any_replica || self.has_lost_leader(SILENT_MAX_ASKED, now)
    }

    /// Returns the time of the next periodic task during hibernation.
    pub fn looked_after_at(&self, config: &Config) -> Moment {
        let asks = (!self.is_leader()).then(|| self.asks_at(config));
        let due = self.next_check().into_iter().chain(asks);
        due.fold(self.next_report(config), Moment::min)
    }

    /// Returns the time at which a follower probes its leader or, after that, gives up on the
    /// reply.
    fn asks_at(&self, config: &Config) -> Moment {
        let (announced_at, probed) = self.sleep.told;
        let patience = if probed { ANSWER_MAX } else { Duration::ZERO };
        let doubts = announced_at.after(config.rest_after.saturating_mul(ASK_AFTER));
        doubts.after(patience)
    }

    /// Runs the periodic tasks of a hibernating peer. Returns whether it must wake.
    pub fn look_after(&mut self, now: Now, config: &Config, effects: &mut Effects) -> bool {
        self.expire_view(now.moment);
        if !self.is_leader() && self.asks_at(config) <= now.moment {
            match self.leader_hint().filter(|_| !self.sleep.told.1) {
                Some(leader) => effects.send.push(self.tell_of_rest(leader, true)),
                None => return true,
            }
            self.sleep.told.1 = true;
        }
        self.report_if_due(now, config, effects);
        self.next_check().is_some_and(|due| due <= now.moment)
    }

    /// An injected bug: renews the lease from store liveness alone.
    pub fn renew_by_beats(&self, now: Moment) {
        if self.is_leader() && !self.has_to_wake(now) {
            self.view.publish(self.node.term(), now.after(LEASE));
        }
    }

    /// Returns whether store liveness stands in for a peer's messages, during and shortly after
    /// hibernation.
    pub(super) fn speaks_for(&self, peer: &metapb::Peer, now: Moment) -> bool {
        let rested = self.rests() || now.since(self.sleep.woke) < SILENT_MAX;
        rested && self.beats.lives(StoreId(peer.store_id), now)
    }
}
