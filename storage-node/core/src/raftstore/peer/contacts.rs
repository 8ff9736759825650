//! Tracks contact with the other peers, and detects a stale peer that has missed its own removal.
//!
//! A peer that hears from no leader for [`LEADER_MISSING_TIMEOUT`] looks its region up in PD. An
//! applied descriptor with a higher `conf_ver` that lacks the peer proves its removal, permanently,
//! because peer ids are never reused. If PD no longer knows the region, the worker checks whether
//! it was merged.
//!
//! A message from a later epoch causes the same lookup at once. Neither is enough to delete the data: the lookup
//! must also find the replica [superseded](crate::region::lifecycle::Lifecycle::is_superseded).

use super::peer_core::PeerCore;
use crate::raftstore::message::{Effects, RegionLookup};
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{self, PeerRole};
use yadkv_proto::time::Moment;

/// The time without a leader before, and between, PD lookups.
pub const LEADER_MISSING_TIMEOUT: Duration = Duration::from_secs(10);
/// The time without a message after which a peer is unresponsive: a few heartbeats plus a disk
/// stall.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(2);
/// The time after a snapshot's installation in which its peer is reopened, and then holds its vote like a restarted one.
const REOPENING_TIME: Duration = Duration::from_millis(1500);
/// The minimum time between the lookups that messages cause.
const SUSPICION_INTERVAL: Duration = Duration::from_secs(3);
/// The time for which a follower must have missed a split or merge. Every follower does so for a moment.
const BEHIND_MIN: Duration = Duration::from_millis(200);
/// Maximum remembered peers from a newer membership.
const NEWER_MEMBERS_MAX: usize = 4;

pub(crate) struct Contacts {
    /// The time of the last leader message or PD lookup.
    leader: Moment,
    /// The time since which PD has reported the region gone. A leader's message clears it.
    gone_since: Option<Moment>,
    /// The earliest time at which a message may cause another lookup.
    next_suspicion: Moment,
    /// The time of the next lookup, while the leader's messages have a later version of the region.
    behind_lookup: Option<Moment>,
    /// Senders from a newer membership than the local one.
    newer_members: Vec<metapb::Peer>,
    /// The time of each peer's last message. A vector is fastest for so few entries.
    members: Vec<(PeerId, Moment)>,
    /// The time from which a leader expects messages from each peer: its election, or the peer's
    /// addition. Empty on followers.
    expected: BTreeMap<PeerId, Moment>,
    /// The peer that has last installed a snapshot from this one, and when.
    installed: Option<(PeerId, Moment)>,
}

impl Contacts {
    pub(super) fn new(now: Moment) -> Self {
        Self {
            leader: now,
            gone_since: None,
            next_suspicion: now,
            behind_lookup: None,
            newer_members: Vec::new(),
            members: Vec::new(),
            expected: BTreeMap::new(),
            installed: None,
        }
    }

    fn last_message(&self, member: PeerId) -> Option<&Moment> {
        let found = self.members.iter().find(|one| one.0 == member);
        found.map(|(_, since)| since)
    }

    pub(super) fn record_message(
        &mut self,
        core: &PeerCore,
        from: PeerId,
        from_leader: bool,
        now: Moment,
    ) {
        if from_leader {
            self.leader = now;
            // A leader may still send this replica a `CommitMerge`, so its neighbours must wait for it again.
            if self.gone_since.take().is_some() {
                core.view.lifecycle().set_gone_since(None);
            }
        }
        if let Some((_, since)) = self.members.iter_mut().find(|one| one.0 == from) {
            *since = now;
        } else if self.address(core, from.0).is_some() {
            let members = &core.view.region().peers;
            let member = |peer: &PeerId| members.iter().any(|member| member.id == peer.0);
            self.members.retain(|(peer, _)| member(peer));
            self.members.push((from, now));
        }
    }

    /// Returns whether a peer has been in contact recently. This peer always has.
    pub(super) fn is_responsive(&self, core: &PeerCore, peer: PeerId, now: Moment) -> bool {
        let since = self.last_message(peer);
        let member = core.view.region().peers.iter().find(|one| one.id == peer.0);
        peer.0 == core.view.peer().id
            || since.is_some_and(|since| now.since(*since) < UNRESPONSIVE_AFTER)
            || member.is_some_and(|member| core.is_covered_by_liveness(member, now))
    }

    /// Returns the time since the leader heard from a peer. Returns zero on followers and for peers
    /// just added.
    pub(super) fn since_last_message(
        &self,
        core: &PeerCore,
        peer: PeerId,
        now: Moment,
    ) -> Duration {
        let Some(expected) = self.expected.get(&peer) else {
            return Duration::ZERO;
        };
        let members = core.view.region().peers.iter();
        let is_hibernating = core.is_hibernating();
        if members
            .filter(|one| is_hibernating && one.id == peer.0)
            .any(|one| core.is_covered_by_liveness(one, now))
        {
            return Duration::ZERO;
        }
        let heard = self.last_message(peer).unwrap_or(expected);
        now.since(*heard.max(expected))
    }

    /// Returns whether a peer is up to date and responsive. In an idle region, even a dead peer is
    /// up to date.
    pub(super) fn can_become_leader(&self, core: &PeerCore, peer: PeerId, now: Moment) -> bool {
        // Such a peer would ignore the transfer, which blocks writes until it times out.
        let holds_vote = self
            .installed
            .is_some_and(|(last, at)| last == peer && now.since(at) < REOPENING_TIME);
        core.node.is_caught_up(peer)
            && self.since_last_message(core, peer, now) < UNRESPONSIVE_AFTER
            && !holds_vote
    }

    pub(super) fn record_installation(&mut self, peer: PeerId, now: Moment) {
        self.installed = Some((peer, now));
    }

    /// Returns whether another voter, which is not being demoted, could take over now.
    pub(super) fn is_successor(&self, core: &PeerCore, peer: &metapb::Peer, now: Moment) -> bool {
        let stays = matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter);
        stays
            && peer.id != core.view.peer().id
            && self.can_become_leader(core, PeerId(peer.id), now)
    }

    /// Returns whether this peer leads, and an up-to-date voter is on a store that reaches PD. In an outage of PD
    /// there is none, and the leaders stay.
    pub(crate) fn can_hand_over_for_pd(&self, core: &PeerCore, now: Moment) -> bool {
        let mut peers = core.view.region().peers.iter();
        core.is_leader()
            && peers.any(|peer| self.is_successor(core, peer, now) && core.reaches_pd(peer, now))
    }

    /// Restarts a peer's timeout after a period in which it could not send messages.
    pub(super) fn reset_contact(&mut self, peer: PeerId, now: Moment) {
        if let Some(since) = self.expected.get_mut(&peer) {
            *since = now;
        }
    }

    /// Restarts the timeouts of the leader and of `members` after hibernation.
    pub(super) fn reset_contacts(&mut self, members: &[PeerId], now: Moment) {
        self.leader = now;
        members
            .iter()
            .for_each(|peer| self.reset_contact(*peer, now));
    }

    fn expect_members(&mut self, core: &PeerCore, now: Moment) {
        let expected = &mut self.expected;
        let members = &core.view.region().peers;
        expected.retain(|peer, _| members.iter().any(|member| member.id == peer.0));
        for member in members {
            expected.entry(PeerId(member.id)).or_insert(now);
        }
    }

    /// Remembers a sender from a newer membership, so that it can be answered.
    pub(crate) fn remember_newer_peer(&mut self, sender: metapb::Peer) {
        let known = &mut self.newer_members;
        known.retain(|peer| peer.id != sender.id);
        if known.len() >= NEWER_MEMBERS_MAX {
            known.remove(0);
        }
        known.push(sender);
    }

    /// Finds a peer among the members and the remembered newer ones.
    pub(super) fn address(&self, core: &PeerCore, id: u64) -> Option<metapb::Peer> {
        let members = core.view.region().peers.iter();
        let all = members.chain(&self.newer_members);
        all.into_iter().find(|peer| peer.id == id).copied()
    }

    pub(super) fn check_stale(&mut self, core: &PeerCore, now: Moment, effects: &mut Effects) {
        if core.is_leader() {
            self.leader = now;
            return self.expect_members(core, now);
        }
        self.expected.clear();
        if now.since(self.leader) >= LEADER_MISSING_TIMEOUT {
            self.leader = now;
            effects.lookups.push(RegionLookup::of(&core.view, now));
        }
    }

    /// Looks the region up, because there are signs that this replica is stale.
    pub(crate) fn suspect_stale(&mut self, core: &PeerCore, now: Moment, effects: &mut Effects) {
        if now >= self.next_suspicion {
            self.next_suspicion = now.after(SUSPICION_INTERVAL);
            effects.lookups.push(RegionLookup::of(&core.view, now));
        }
    }

    /// Compares the leader's version of the region with this replica's.
    ///
    /// A replica that stays behind needs a snapshot that skips a split. That deletes the keys which the region has
    /// lost, so it is accepted only after a lookup has found the replica superseded.
    pub(crate) fn on_leader_version(
        &mut self,
        core: &PeerCore,
        version: u64,
        now: Moment,
        effects: &mut Effects,
    ) {
        if version <= core.view.version() {
            self.behind_lookup = None;
            return;
        }
        let due = self.behind_lookup.get_or_insert(now.after(BEHIND_MIN));
        if now >= *due {
            *due = now.after(SUSPICION_INTERVAL);
            effects.lookups.push(RegionLookup::of(&core.view, now));
        }
    }

    /// Returns the time since which PD has reported the region gone.
    pub(crate) fn gone_since(&self) -> Option<Moment> {
        self.gone_since
    }

    /// Records that PD reports the region gone, and returns the time of the first such report.
    pub(crate) fn mark_gone(&mut self, core: &PeerCore, now: Moment) -> Moment {
        let since = *self.gone_since.get_or_insert(now);
        // The published mark lets a neighbour be released or destroyed without waiting for this replica. An entry
        // that is still in apply could be the merge that needs the neighbour's data.
        if !core.has_unapplied() {
            core.view.lifecycle().set_gone_since(Some(since));
        }
        since
    }
}
