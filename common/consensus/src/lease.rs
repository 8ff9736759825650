//! The leader lease, during which the leader serves reads locally (Raft thesis, §6.4.1).
//!
//! The leader records the time **before** it sends an entry or a ReadIndex context. When a quorum
//! has acknowledged that message, the lease runs from the recorded time.
//!
//! ```text
//! leader   ●recorded ── sent ───────────── acknowledged: lease until recorded + 550 ms
//! voters                 ●processed ── votes suppressed for 800 ms ──────────────────▶
//! ```
//!
//! # Invariants
//!
//! - Nothing else renews the lease, because acknowledgements carry no time. raft-rs's
//!   `recent_active` shows only that a peer responded at some point.
//! - There is no lease until an entry of the leader's term is committed.
//! - There is none for the rest of the term once a `MsgTimeoutNow` exists. However late it arrives,
//!   its election overrides vote suppression.

use std::collections::VecDeque;
use std::time::Duration;
use yadkv_proto::id::{Index, Term};
use yadkv_proto::time::Moment;

/// The limit on tracked proposals. Further ones do not renew the lease.
const PROPOSALS_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct Lease {
    duration: Duration,
    leader: Option<LeaderTerm>,
}

/// The lease state of one leader term.
#[derive(Debug)]
struct LeaderTerm {
    term: Term,
    /// The index of the term's first entry.
    first: Index,
    /// True once that entry is committed.
    confirmed: bool,
    /// The time from which the lease runs.
    since: Option<Moment>,
    /// True if a `MsgTimeoutNow` of this term exists.
    revoked: bool,
    /// The index and time of uncommitted proposals, ascending in both.
    proposals: VecDeque<Proposed>,
}

#[derive(Debug)]
struct Proposed {
    index: Index,
    at: Moment,
}

impl Lease {
    pub(crate) fn new(duration: Duration) -> Self {
        Self {
            duration,
            leader: None,
        }
    }

    /// Starts a leader term whose first entry is at `first`.
    pub(crate) fn start_term(&mut self, term: Term, first: Index, now: Moment) {
        self.leader = Some(LeaderTerm {
            term,
            first,
            confirmed: false,
            since: None,
            revoked: false,
            // The first entry leaves only with the next Ready, so `now` precedes its sending, as for any proposal.
            proposals: VecDeque::from([Proposed {
                index: first,
                at: now,
            }]),
        });
    }

    pub(crate) fn end_term(&mut self) {
        self.leader = None;
    }

    // ANCHOR: lease
    /// Records the time of a proposal.
    pub(crate) fn proposed(&mut self, index: Index, now: Moment) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        // An earlier entry with the same time gives the same lease, and sooner. Leaving a proposal out can
        // only shorten the lease.
        let tracked = leader
            .proposals
            .back()
            .is_some_and(|proposal| proposal.at == now);
        if !tracked && leader.proposals.len() < PROPOSALS_MAX {
            leader.proposals.push_back(Proposed { index, at: now });
        }
    }

    /// Renews the lease from the time of the last committed proposal.
    pub(crate) fn committed(&mut self, commit: Index) {
        let Some(leader) = &mut self.leader else {
            return;
        };
        leader.confirmed |= leader.first <= commit;
        // A quorum has processed the entry at some time after it was proposed. Counting from the commit
        // instead would add the delay of their responses, during which their vote suppression runs out.
        while let Some(Proposed { at, .. }) = leader
            .proposals
            .pop_front_if(|proposal| proposal.index <= commit)
        {
            leader.since = leader.since.max(Some(at));
        }
    }

    /// Renews the lease from `at`, the send time of a message that a quorum acknowledged in this
    /// term.
    pub(crate) fn acknowledged(&mut self, at: Moment) {
        if let Some(leader) = &mut self.leader {
            leader.since = leader.since.max(Some(at));
        }
    }

    // ANCHOR_END: lease
    /// Gives up the lease for the rest of the term.
    pub(crate) fn revoke(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.revoked = true;
        }
    }

    /// Returns whether an entry of this term is committed.
    pub(crate) fn confirmed(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.confirmed)
    }

    pub(crate) fn renewable(&self) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| leader.confirmed && !leader.revoked)
    }

    /// Returns the exclusive end of the lease.
    pub(crate) fn until(&self) -> Option<Moment> {
        let leader = self.leader.as_ref()?;
        (leader.confirmed && !leader.revoked)
            .then_some(leader.since?)
            .map(|since| since.after(self.duration))
    }

    pub(crate) fn term(&self) -> Option<Term> {
        self.leader.as_ref().map(|leader| leader.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::default().after(Duration::from_millis(ms))
    }

    fn leader() -> Lease {
        let mut lease = Lease::new(Duration::from_millis(550));
        lease.start_term(Term(6), Index(6), at(100));
        lease
    }

    #[test]
    fn runs_from_the_propose_time_of_what_is_committed() {
        let mut lease = leader();
        assert_eq!(lease.until(), None);
        lease.proposed(Index(7), at(200));
        lease.proposed(Index(8), at(300));
        lease.committed(Index(5));
        assert_eq!(lease.until(), None);
        lease.committed(Index(7));
        assert_eq!(lease.until(), Some(at(750)));
        lease.committed(Index(8));
        assert_eq!(lease.until(), Some(at(850)));
    }

    #[test]
    fn simultaneous_proposals_share_a_timestamp() {
        let mut lease = leader();
        lease.proposed(Index(7), at(200));
        lease.proposed(Index(8), at(200));
        lease.committed(Index(7));
        assert_eq!(lease.until(), Some(at(750)));
    }

    #[test]
    fn an_acknowledged_context_renews_and_an_old_one_does_not_shorten() {
        let mut lease = leader();
        lease.acknowledged(at(150));
        assert_eq!(lease.until(), None, "nothing committed in the term yet");
        lease.committed(Index(6));
        lease.acknowledged(at(400));
        lease.acknowledged(at(300));
        assert_eq!(lease.until(), Some(at(950)));
    }

    #[test]
    fn no_lease_after_a_transfer_or_step_down() {
        let mut lease = leader();
        lease.committed(Index(6));
        lease.revoke();
        lease.acknowledged(at(400));
        assert_eq!(lease.until(), None);
        assert!(lease.confirmed());
        lease.start_term(Term(8), Index(9), at(500));
        lease.committed(Index(9));
        assert_eq!(lease.until(), Some(at(1050)));
        lease.end_term();
        assert_eq!(lease.until(), None);
        assert!(!lease.confirmed());
    }
}
