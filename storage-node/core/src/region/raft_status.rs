//! A peer's term and role, as its worker publishes them to other threads.
//!
//! They say what the peer believes. Only a lease or a ReadIndex round proves that it still leads.

use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_proto::id::Term;

#[derive(Debug, Default)]
pub struct RaftStatus {
    leader: AtomicU64,
    /// The peer's Raft term.
    term: AtomicU64,
    /// The term in which this peer is the leader, or 0.
    leader_term: AtomicU64,
    /// The same term once an entry of it is applied, or 0.
    applied_term: AtomicU64,
}

impl RaftStatus {
    pub(super) fn leader_id(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    /// Records the leader; 0 means unknown.
    pub fn set_leader(&self, peer_id: u64) {
        self.leader.store(peer_id, Ordering::Relaxed);
    }

    /// Returns whether this peer is the leader in `term` and has applied nothing of a later term.
    pub fn leads(&self, term: Term) -> bool {
        self.leader_term.load(Ordering::SeqCst) == term.0
    }

    /// Returns whether this peer believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.leader_term.load(Ordering::SeqCst) != 0
    }

    /// Returns a Raft term above which this peer has not voted.
    pub fn term(&self) -> Term {
        Term(self.term.load(Ordering::SeqCst))
    }

    /// Publishes the Raft term. Call this before building any message of that term.
    pub fn set_term(&self, term: Term) {
        self.term.store(term.0, Ordering::SeqCst);
    }

    pub(super) fn set_leader_term(&self, term: Term) {
        // Commands of the previous term must lose their token before anything of the next is visible.
        self.applied_term.store(0, Ordering::SeqCst);
        self.leader_term.store(term.0, Ordering::SeqCst);
    }

    pub(super) fn applied_term(&self) -> Term {
        Term(self.applied_term.load(Ordering::SeqCst))
    }

    /// Records that the leader has applied an entry of its term, and therefore all earlier writes.
    pub fn set_applied_term(&self, term: Term) {
        if self.applied_term.load(Ordering::Relaxed) != term.0 {
            self.applied_term.store(term.0, Ordering::SeqCst);
        }
    }
}
