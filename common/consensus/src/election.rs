//! Vote suppression, which makes leader leases safe, and deterministic election timeouts.
//!
//! raft-rs runs the election. A [`crate::lease`] is safe because every voter that confirmed it
//! follows two rules. Both use real time, because ticks are coarse and arrive late after a stall.
//!
//! 1. After processing a message from the leader, a replica neither votes nor campaigns for the
//!    minimum election timeout, even if it sees a higher term. A leader transfer is exempt, because
//!    the leader has given up its lease.
//! 2. After a restart it waits equally long, even for a transfer, because the previous process may
//!    just have acknowledged a heartbeat. This *vote hold* is skipped only on the very first start,
//!    and in a group that has never had another member.
//!
//! The election timeout depends only on the seed, peer, term and attempt. It is set before every
//! tick, so raft-rs's own random value never takes effect.
//!
//! See §5.2 of the Raft paper, and §9.6 (pre-vote) and §6.4.1 (leases) of the thesis.

use crate::config::Config;
use crate::error::StepError;
use crate::planted::{self, Planted};
use raft::eraftpb::MessageType;
use std::time::Duration;
use yadkv_proto::id::{PeerId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::RaftMessage;

/// The context with which raft-rs marks the vote requests of a leader transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// Distinguishes a replica's first start from a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The first start, right after [`crate::LogStore::bootstrap`] returned true and its batch
    /// became durable. The replica cannot have acknowledged anything.
    Bootstrap,
    /// Any later start, which begins with a vote hold.
    Restart,
}

#[derive(Debug)]
pub(crate) struct Election {
    peer: PeerId,
    seed: u64,
    ticks_min: u64,
    ticks_max: u64,
    /// The minimum election timeout in real time.
    window: Duration,
    hold_until: Option<Moment>,
    last_contact: Option<Moment>,
    /// The number of campaigns since the replica was opened.
    attempts: u64,
}

impl Election {
    // ANCHOR: hold
    pub(crate) fn new(config: &Config, start: Start, now: Moment) -> Self {
        let window = config.election_timeout_min();
        let hold = start == Start::Restart && !planted::is(Planted::RestartedVoterVotes);
        Self {
            peer: config.peer,
            seed: config.seed,
            ticks_min: u64::from(config.election_ticks_min),
            ticks_max: u64::from(config.election_ticks_max),
            window,
            hold_until: hold.then(|| now.after(window)),
            last_contact: None,
            attempts: 0,
        }
    }
    // ANCHOR_END: hold

    /// Ends the vote hold, which is safe only if no other member can hold a lease.
    pub(crate) fn end_vote_hold(&mut self) {
        self.hold_until = None;
    }

    /// Records a message from the current leader.
    pub(crate) fn on_leader_contact(&mut self, now: Moment) {
        self.last_contact = Some(now);
    }

    pub(crate) fn on_campaign(&mut self) {
        self.attempts += 1;
    }

    /// Returns whether voting and campaigning are suppressed.
    pub(crate) fn must_wait(&self, now: Moment) -> bool {
        self.in_hold(now) || self.leader_alive(now)
    }

    // ANCHOR: admit
    /// Rejects a message that could make this replica vote while it must not.
    pub(crate) fn admit(
        &self,
        kind: MessageType,
        message: &RaftMessage,
        term: Term,
        now: Moment,
    ) -> Result<(), StepError> {
        let vote = matches!(
            kind,
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        if !vote && kind != MessageType::MsgTimeoutNow {
            return Ok(());
        }
        if self.in_hold(now) {
            return Err(StepError::VoteHold);
        }
        // A request from an earlier term may pass, because raft-rs responds with the current term
        // and never with a vote.
        let forced = message.context.as_ref() == CAMPAIGN_TRANSFER;
        if vote && !forced && message.term >= term.0 && self.leader_alive(now) {
            return Err(StepError::LeaderAlive);
        }
        Ok(())
    }
    // ANCHOR_END: admit

    /// Returns the election timeout for `term`, in ticks.
    pub(crate) fn timeout_ticks(&self, term: Term) -> usize {
        let random = [self.peer.0, term.0, self.attempts]
            .into_iter()
            .fold(self.seed, |state, part| mix(state ^ part));
        let ticks = self.ticks_min + random % (self.ticks_max - self.ticks_min);
        usize::try_from(ticks).unwrap_or(usize::MAX)
    }

    fn in_hold(&self, now: Moment) -> bool {
        self.hold_until.is_some_and(|until| now < until)
    }

    fn leader_alive(&self, now: Moment) -> bool {
        self.last_contact
            .is_some_and(|contact| now.since(contact) < self.window)
    }
}

/// One round of SplitMix64.
fn mix(state: u64) -> u64 {
    let state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use yadkv_proto::id::RegionId;

    fn at(ms: u64) -> Moment {
        Moment::default().after(Duration::from_millis(ms))
    }

    fn election(start: Start) -> Election {
        let config = Config::new(RegionId(1), PeerId(1), 1, 1);
        Election::new(&config, start, at(1000))
    }

    fn request(context: &'static [u8]) -> RaftMessage {
        RaftMessage {
            term: 7,
            context: context.into(),
            ..RaftMessage::default()
        }
    }

    #[test]
    fn a_restart_holds_even_transfers() {
        let election = election(Start::Restart);
        for kind in [
            MessageType::MsgRequestVote,
            MessageType::MsgRequestPreVote,
            MessageType::MsgTimeoutNow,
        ] {
            let forced = request(CAMPAIGN_TRANSFER);
            assert_eq!(
                election.admit(kind, &forced, Term(6), at(1799)),
                Err(StepError::VoteHold)
            );
            assert_eq!(election.admit(kind, &forced, Term(6), at(1800)), Ok(()));
        }
        assert!(election.must_wait(at(1799)));
        assert!(!election.must_wait(at(1800)));
    }

    #[test]
    fn leader_contact_suppresses_votes_except_for_a_transfer() {
        let mut election = election(Start::Bootstrap);
        assert!(!election.must_wait(at(1000)));
        election.on_leader_contact(at(2000));
        let vote = MessageType::MsgRequestVote;
        let refused = Err(StepError::LeaderAlive);
        assert_eq!(
            election.admit(vote, &request(b""), Term(6), at(2799)),
            refused
        );
        assert_eq!(
            election.admit(vote, &request(b""), Term(7), at(2799)),
            refused
        );
        assert_eq!(
            election.admit(vote, &request(b""), Term(8), at(2799)),
            Ok(())
        );
        assert_eq!(
            election.admit(vote, &request(b""), Term(6), at(2800)),
            Ok(())
        );
        let forced = request(CAMPAIGN_TRANSFER);
        assert_eq!(election.admit(vote, &forced, Term(6), at(2001)), Ok(()));
    }

    #[test]
    fn timeouts_are_spread_and_repeatable() {
        let mut one = election(Start::Bootstrap);
        let seen: BTreeSet<usize> = (0..200).map(|term| one.timeout_ticks(Term(term))).collect();
        assert_eq!(seen, (8..16).collect());
        assert_eq!(one.timeout_ticks(Term(6)), one.timeout_ticks(Term(6)));
        let before: Vec<usize> = (0..20).map(|term| one.timeout_ticks(Term(term))).collect();
        one.on_campaign();
        let after: Vec<usize> = (0..20).map(|term| one.timeout_ticks(Term(term))).collect();
        assert_ne!(before, after);
    }
}
