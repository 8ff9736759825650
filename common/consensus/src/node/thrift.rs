//! A leader that has too much to do sends to one follower in portions.
//!
//! *Place*: part of [`Node`]; proposals, acknowledgements and ticks pass here. The caller chooses the follower.
//!
//! *Why*: a majority commits without it, and several entries in one append cost it, and the leader, little more than one.
//!
//! *Life of an entry*: [`Node::propose_without`] → to all but one at once → to that one when the next heartbeat is due, with the
//! next other proposal, or when it answers a heartbeat.
//!
//! *Invariants*: nothing but the time of an append changes. Only a follower that was sent everything is put off, and only while the
//! others take entries as they come and have all that is committed.
//!
//! *Limits and failure*: a follower is owed [`OWED_BYTES_MAX`] and [`OWED_ENTRIES_MAX`] at most. If one of the others stands still,
//! what is proposed meanwhile waits for up to two ticks: the portion leaves once an entry has not been committed for a whole one. From
//! then on nobody is put off in its favour. Nor is anybody while the store's cache of entries is crowded: portions would be read from
//! the disk.
//!
//! *Source*: "thrifty" in Moraru, Andersen and Kaminsky, *There is more consensus in egalitarian parliaments* (SOSP 2013).
//!
//! *Scenario*: `common/consensus/tests/thrift.rs`.
//!
//! *Next stop*: [`super::gather`].

use super::{FOLLOWS_ENTRIES_MAX, Node};
use crate::members::Members;
use crate::ready::Role;
use raft::eraftpb::Message;
use raft::{Inflights, Progress, ProgressState};
use yadkv_proto::id::PeerId;

/// Of one portion; it fits into one append.
const OWED_BYTES_MAX: u64 = 256 << 10;
/// Of one portion: whoever is put off does not count as lagging for it, even with others on their way.
const OWED_ENTRIES_MAX: u64 = FOLLOWS_ENTRIES_MAX / 4;

/// Whom a leader has put off.
pub(super) struct Thrift {
    /// Whether any one voter can be done without.
    is_possible: bool,
    /// Who is owed how many bytes.
    owed: Option<(u64, u64)>,
}

impl Thrift {
    pub(super) fn new(members: &Members) -> Self {
        Self {
            is_possible: members.voters.len() > 2 && members.outgoing.is_empty(),
            owed: None,
        }
    }

    pub(super) fn owes(&self, peer: u64) -> bool {
        self.owed.is_some_and(|(owed, _)| owed == peer)
    }

    /// Role or term are others: a new leader finds out anew what its followers have.
    pub(super) fn forget(&mut self) {
        self.owed = None;
    }
}

impl Node {
    /// Whether a follower of this leader has acknowledged more than another one that votes.
    pub fn is_ahead(&self, peer: PeerId) -> bool {
        let (peers, own) = (self.raw.raft.prs(), self.config.peer.0);
        let matched = self.follower(peer).map_or(0, |peer| peer.matched.0);
        let is_behind = |(id, other): (&u64, &Progress)| {
            other.matched < matched && *id != own && peers.conf().voters().contains(*id)
        };
        peers.iter().any(is_behind)
    }

    /// Whether a follower waits for a portion.
    pub fn has_put_off(&self) -> bool {
        self.thrift.owed.is_some()
    }

    /// Takes a proposal in, and puts a follower off if that can be.
    pub(super) fn step_proposal(
        &mut self,
        proposal: Message,
        without: Option<PeerId>,
    ) -> raft::Result<()> {
        let bytes = proposal.entries.iter().map(|entry| entry.data.len() as u64);
        let owed = without.and_then(|peer| self.owed_with(peer.0, bytes.sum()));
        self.step_without(owed, proposal)?;
        self.thrift.owed = owed;
        Ok(())
    }

    /// Takes a message of a peer in. raft-rs would answer an acknowledgement with all that its sender lacks.
    pub(super) fn step_message(
        &mut self,
        message: Message,
        acknowledges: bool,
    ) -> raft::Result<()> {
        let waits = |(peer, _): &(u64, u64)| {
            acknowledges
                && *peer == message.from
                && message.term == self.raw.raft.term
                && self.raw.raft.lead_transferee.is_none()
        };
        self.step_without(self.thrift.owed.filter(waits), message)
    }

    /// Sends what is owed, unless the tick that asks for it has ended the office.
    pub(super) fn send_portion(&mut self) {
        if let Some((peer, _)) = self.thrift.owed.take()
            && self.role() == Role::Leader
        {
            self.raw.raft.send_append(peer);
        }
    }

    /// What a peer is owed with so many bytes more; none if it is not to be put off.
    fn owed_with(&self, peer: u64, bytes: u64) -> Option<(u64, u64)> {
        let peers = self.raw.raft.prs();
        let unsent = (self.last_index().0 + 1).saturating_sub(peers.get(peer)?.next_idx);
        let before = match self.thrift.owed {
            Some((owed, bytes)) if owed == peer && unsent < OWED_ENTRIES_MAX => bytes,
            _ if unsent == 0 => 0,
            _ => return None,
        };
        let keeps_up = |(id, one): (&u64, &Progress)| {
            let is_needed = ![peer, self.config.peer.0].contains(id);
            one.state == ProgressState::Replicate && (!is_needed || one.matched >= self.commit().0)
        };
        let may = self.thrift.is_possible
            && !self.raw.store().is_cache_crowded()
            && peers.iter().all(keeps_up);
        (may && before + bytes <= OWED_BYTES_MAX).then_some((peer, before + bytes))
    }

    /// A step in which a peer that takes entries as they come is sent none: raft-rs finds no room in its window.
    fn step_without(&mut self, owed: Option<(u64, u64)>, message: Message) -> raft::Result<()> {
        let progress = owed.and_then(|(peer, _)| self.raw.raft.mut_prs().get_mut(peer));
        let streams = progress.filter(|peer| peer.state == ProgressState::Replicate);
        let window = streams.map(|peer| std::mem::replace(&mut peer.ins, Inflights::new(0)));
        // `RawNode::step` would refuse local messages and answers of strangers, as `sanitise` has.
        let stepped = self.raw.raft.step(message);
        if let Some(((peer, _), window)) = owed.zip(window)
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(peer)
        {
            progress.ins = window;
            progress.ins.free_to(progress.matched);
        }
        stepped
    }
}
