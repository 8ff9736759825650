//! Thrifty replication: a saturated leader defers and batches its appends to one follower.
//!
//! A quorum commits without that follower, and an append with several entries costs little more
//! than one with a single entry. The caller chooses the follower in [`Node::propose_deferring`]. Its
//! batch is sent when a heartbeat is due, with the next proposal that is not deferred, or when it
//! responds to a heartbeat.
//!
//! Only the timing of appends changes. A follower is deferred only if it has been sent everything,
//! all others are pipelining and have all committed entries, and the entry cache is not nearly
//! full. If another follower stalls, commits wait for up to two ticks: the batch is sent once an
//! entry has been uncommitted for a whole tick, and deferral stops while that follower lags.
//!
//! The term is from Moraru, Andersen and Kaminsky, *There Is More Consensus in Egalitarian
//! Parliaments* (SOSP 2013). See `tests/thrifty_replication.rs`.

use super::{CAUGHT_UP_LAG_MAX, Node};
use crate::membership::Members;
use crate::ready::Role;
use raft::eraftpb::Message;
use raft::{Inflights, Progress, ProgressState};
use yadkv_proto::id::PeerId;

/// The size limit of a deferred batch, which fits into one append.
const DEFERRED_BYTES_MAX: u64 = 256 << 10;
/// The entry limit of a deferred batch. The follower still counts as caught up with several in
/// flight.
const DEFERRED_ENTRIES_MAX: u64 = CAUGHT_UP_LAG_MAX / 4;

pub(super) struct Deferral {
    /// True if a quorum remains without any one voter.
    is_possible: bool,
    /// The deferred follower and its unsent bytes.
    deferred: Option<(u64, u64)>,
}

impl Deferral {
    pub(super) fn new(members: &Members) -> Self {
        Self {
            is_possible: members.voters.len() > 2 && members.outgoing.is_empty(),
            deferred: None,
        }
    }

    pub(super) fn is_deferred(&self, peer: u64) -> bool {
        self.deferred.is_some_and(|(deferred, _)| deferred == peer)
    }

    /// Clears the deferral after a change of role or term, since a new leader probes its followers.
    pub(super) fn clear(&mut self) {
        self.deferred = None;
    }
}

impl Node {
    /// Returns whether a follower has acknowledged more than some other voter.
    pub fn is_ahead(&self, peer: PeerId) -> bool {
        let (peers, own) = (self.raw.raft.prs(), self.config.peer.0);
        let matched = self.follower(peer).map_or(0, |peer| peer.matched.0);
        let is_behind = |(id, other): (&u64, &Progress)| {
            other.matched < matched && *id != own && peers.conf().voters().contains(*id)
        };
        peers.iter().any(is_behind)
    }

    /// Returns whether appends to a follower are deferred.
    pub fn has_deferred_appends(&self) -> bool {
        self.deferral.deferred.is_some()
    }

    /// Steps a proposal, deferring its append to `without` if possible.
    pub(super) fn step_proposal(
        &mut self,
        proposal: Message,
        without: Option<PeerId>,
    ) -> raft::Result<()> {
        let bytes = proposal.entries.iter().map(|entry| entry.data.len() as u64);
        let deferred = without.and_then(|peer| self.deferral_with(peer.0, bytes.sum()));
        self.step_without(deferred, proposal)?;
        self.deferral.deferred = deferred;
        Ok(())
    }

    /// Steps a peer's message. raft-rs would respond to the deferred follower's acknowledgement
    /// with all its missing entries.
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
        self.step_without(self.deferral.deferred.filter(waits), message)
    }

    /// Sends the deferred entries, unless this tick has made the leader step down.
    pub(super) fn send_deferred(&mut self) {
        if let Some((peer, _)) = self.deferral.deferred.take()
            && self.role() == Role::Leader
        {
            self.raw.raft.send_append(peer);
        }
    }

    /// Returns the deferral with `bytes` added, or `None` if the peer must not be deferred.
    fn deferral_with(&self, peer: u64, bytes: u64) -> Option<(u64, u64)> {
        let peers = self.raw.raft.prs();
        let unsent = (self.last_index().0 + 1).saturating_sub(peers.get(peer)?.next_idx);
        let before = match self.deferral.deferred {
            Some((deferred, bytes)) if deferred == peer && unsent < DEFERRED_ENTRIES_MAX => bytes,
            _ if unsent == 0 => 0,
            _ => return None,
        };
        let keeps_up = |(id, one): (&u64, &Progress)| {
            let is_needed = ![peer, self.config.peer.0].contains(id);
            one.state == ProgressState::Replicate && (!is_needed || one.matched >= self.commit().0)
        };
        let may = self.deferral.is_possible
            && !self.raw.store().is_cache_nearly_full()
            && peers.iter().all(keeps_up);
        (may && before + bytes <= DEFERRED_BYTES_MAX).then_some((peer, before + bytes))
    }

    /// Steps a message while hiding the deferred peer's in-flight window, so that raft-rs sends it
    /// nothing.
    fn step_without(&mut self, deferred: Option<(u64, u64)>, message: Message) -> raft::Result<()> {
        let progress = deferred.and_then(|(peer, _)| self.raw.raft.mut_prs().get_mut(peer));
        let streams = progress.filter(|peer| peer.state == ProgressState::Replicate);
        let window = streams.map(|peer| std::mem::replace(&mut peer.ins, Inflights::new(0)));
        // `RawNode::step` would only repeat the checks for local messages and non-members that
        // validation has made.
        let stepped = self.raw.raft.step(message);
        if let Some(((peer, _), window)) = deferred.zip(window)
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(peer)
        {
            progress.ins = window;
            progress.ins.free_to(progress.matched);
        }
        stepped
    }
}
