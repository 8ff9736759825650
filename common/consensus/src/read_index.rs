//! Tracks ReadIndex requests (Raft thesis, §6.4).
//!
//! Each read gets a [`ReadToken`]. The next Ready starts one ReadIndex round for all waiting
//! tokens, identified by a context that a leader sends in heartbeats and a follower sends to the
//! leader. After a quorum responds, the tokens are returned with their read index. raft-rs silently
//! drops pending reads when the role or term changes, so they are reported as lost.
//!
//! | context field | meaning |
//! |---|---|
//! | `01` | format version |
//! | peer:8 boot:8 | the requester, unique across restarts |
//! | round:8 | a counter, with a separate range for each node that the process opens |
//!
//! The ranges matter because a replica is reopened with the same peer and boot id after a snapshot.
//! A reused context would be dropped by raft-rs or confirmed by an old heartbeat response. Only a
//! follower resends one, which is safe because any response is later than the request.

use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::time::Moment;

/// The limit on pending reads per group. Further reads are rejected.
const TOKENS_MAX: usize = 16_384;
/// The limit on rounds in flight per group. Further reads wait for a later round.
const ROUNDS_MAX: usize = 64;
/// The limit on followers' requests pending at a leader.
pub(crate) const FOLLOWER_READS_MAX: usize = 1024;
/// The counter range of one node, which lasts three years at 10,000 rounds per second.
const ROUND_BITS: u32 = 40;
pub(crate) const CONTEXT_BYTES: usize = 25;
const FORMAT: u8 = 1;

/// Identifies a pending read of one [`crate::Node`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadToken(pub u64);

/// A read that may be served once `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    pub token: ReadToken,
    /// At least the commit index at the time of the request.
    pub index: Index,
}

/// One ReadIndex round.
#[derive(Debug)]
pub(crate) struct Round {
    /// Empty if the round only renews the lease.
    pub(crate) tokens: Vec<ReadToken>,
    /// The time before its first message was sent.
    pub(crate) registered: Moment,
}

#[derive(Debug)]
pub(crate) struct Reads {
    peer: PeerId,
    boot_id: u64,
    next_token: u64,
    next_round: u64,
    waiting: Vec<ReadToken>,
    rounds: BTreeMap<u64, Round>,
    lost: Vec<ReadToken>,
    /// Tokens in `waiting` and `rounds`.
    pending: usize,
}

impl Reads {
    /// Creates the tracker for the `opened`th node of this process.
    pub(crate) fn new(peer: PeerId, boot_id: u64, opened: u64) -> Self {
        Self {
            peer,
            boot_id,
            next_token: 1,
            next_round: (opened << ROUND_BITS) + 1,
            waiting: Vec::new(),
            rounds: BTreeMap::new(),
            lost: Vec::new(),
            pending: 0,
        }
    }

    /// Registers a read. Returns `None` if too many are pending.
    pub(crate) fn request(&mut self) -> Option<ReadToken> {
        if self.pending + self.lost.len() >= TOKENS_MAX {
            return None;
        }
        let token = ReadToken(self.next_token);
        self.next_token += 1;
        self.pending += 1;
        self.waiting.push(token);
        Some(token)
    }

    pub(crate) fn can_start(&self) -> bool {
        !self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX
    }

    /// Starts a round for all waiting tokens, and returns its context.
    pub(crate) fn start_round(&mut self, now: Moment) -> Option<Bytes> {
        if !self.can_start() {
            return None;
        }
        let tokens = std::mem::take(&mut self.waiting);
        Some(self.register(tokens, now))
    }

    /// Starts a round that only renews the lease.
    pub(crate) fn start_renewal(&mut self, now: Moment) -> Option<Bytes> {
        (self.rounds.len() < ROUNDS_MAX).then(|| self.register(Vec::new(), now))
    }

    /// Takes the round of a confirmed context, if it is pending here.
    pub(crate) fn take_confirmed(&mut self, context: &[u8]) -> Option<Round> {
        let mut expected = self.context(0);
        expected.truncate(CONTEXT_BYTES - 8);
        let number = context.strip_prefix(expected.as_ref())?;
        let number = u64::from_be_bytes(number.try_into().ok()?);
        let round = self.rounds.remove(&number)?;
        self.pending -= round.tokens.len();
        Some(round)
    }

    /// Returns the contexts in flight, for a follower to resend.
    pub(crate) fn contexts(&self) -> Vec<Bytes> {
        self.rounds
            .keys()
            .map(|round| self.context(*round))
            .collect()
    }

    /// Marks all pending reads as lost after a change of role or term.
    pub(crate) fn fail_all(&mut self) {
        self.lost.append(&mut self.waiting);
        while let Some((_, mut round)) = self.rounds.pop_first() {
            self.lost.append(&mut round.tokens);
        }
        self.pending = 0;
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending > 0 || self.has_lost()
    }

    pub(crate) fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    pub(crate) fn take_lost(&mut self) -> Vec<ReadToken> {
        std::mem::take(&mut self.lost)
    }

    fn register(&mut self, tokens: Vec<ReadToken>, now: Moment) -> Bytes {
        let number = self.next_round;
        self.next_round += 1;
        let round = Round {
            tokens,
            registered: now,
        };
        self.rounds.insert(number, round);
        self.context(number)
    }

    fn context(&self, round: u64) -> Bytes {
        let mut context = BytesMut::with_capacity(CONTEXT_BYTES);
        context.put_u8(FORMAT);
        context.put_u64(self.peer.0);
        context.put_u64(self.boot_id);
        context.put_u64(round);
        context.freeze()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn one_round_serves_all_that_wait() {
        let mut reads = Reads::new(PeerId(1), 7, 0);
        let tokens = [reads.request().unwrap(), reads.request().unwrap()];
        let context = reads.start_round(Moment(10)).unwrap();
        assert_eq!(context.len(), CONTEXT_BYTES);
        assert_eq!(reads.start_round(Moment(11)), None);
        let round = reads.take_confirmed(&context).unwrap();
        assert_eq!(round.tokens, tokens);
        assert_eq!(round.registered, Moment(10));
        assert!(
            reads.take_confirmed(&context).is_none(),
            "answered once only"
        );
    }

    #[test]
    fn contexts_from_before_a_restart_are_ignored() {
        let mut old = Reads::new(PeerId(1), 7, 0);
        let mut new = Reads::new(PeerId(1), 8, 0);
        let context = old.start_renewal(Moment(1)).unwrap();
        new.start_renewal(Moment(1)).unwrap();
        assert!(new.take_confirmed(&context).is_none());
        assert!(new.take_confirmed(b"").is_none());
        let mut reopened = Reads::new(PeerId(1), 7, 1);
        reopened.start_renewal(Moment(1)).unwrap();
        assert!(reopened.take_confirmed(&context).is_none());
    }

    #[test]
    fn a_change_of_role_loses_everything_once() {
        let mut reads = Reads::new(PeerId(1), 7, 0);
        let first = reads.request().unwrap();
        let context = reads.start_round(Moment(1)).unwrap();
        let second = reads.request().unwrap();
        reads.fail_all();
        assert_eq!(reads.take_lost(), [second, first]);
        assert!(reads.take_confirmed(&context).is_none());
        assert!(reads.take_lost().is_empty());
    }

    #[test]
    fn tokens_and_rounds_are_bounded() {
        let mut reads = Reads::new(PeerId(1), 7, 0);
        for _ in 0..ROUNDS_MAX {
            reads.request().unwrap();
            reads.start_round(Moment(1)).unwrap();
        }
        for _ in ROUNDS_MAX..TOKENS_MAX {
            reads.request().unwrap();
        }
        assert_eq!(reads.request(), None);
        assert_eq!(reads.start_round(Moment(1)), None);
        assert_eq!(reads.start_renewal(Moment(1)), None);
    }
}
