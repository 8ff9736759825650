//! Publishes a leader's Raft lease to the threads that serve reads.
//!
//! The Raft lease says that no other peer of *this region* can lead. A reader needs more: that nobody else can
//! write *these keys*, and that the local data has every acknowledged write. A split shows the difference:
//!
//! ```text
//! store 1  leads [a, z)  commits a split at m   apply lags, so it still serves [a, z) ───────▶ get c
//! store 2  follows       applies the split      is elected in the new [a, m) ──▶ put c
//! ```
//!
//! Store 2 keeps acknowledging store 1 in the old region, so the Raft lease goes on. If store 1 kept
//! publishing it, the get would miss the put.

use super::peer_core::PeerCore;
use yadkv_proto::id::Term;
use yadkv_proto::time::Moment;

/// What a committed change of the key range leaves of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseLimit {
    None,
    /// A split. The new regions elect no other leader before the published lease ends.
    DoNotRenew,
    /// A merge. The target already has a leader, which may take over the keys at any time.
    Withdraw,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Lease {
    term: Term,
    until: Moment,
}

/// A copy of the lease in the view, so that most rounds need not touch shared memory.
#[derive(Default)]
pub(super) struct PublishedLease(Option<Lease>);

impl PublishedLease {
    // ANCHOR: publish-lease
    /// Publishes or withdraws the read delegate according to the lease.
    pub(super) fn publish(&mut self, core: &PeerCore, limit: LeaseLimit) {
        let term = core.node.term();
        // A new leader has all acknowledged writes in its log, but readers see only what is applied.
        // Its own first entry follows them all.
        let applied_own_term = core.applied.term == term;
        if applied_own_term && core.is_leader() && self.0.is_none_or(|old| old.term != term) {
            core.view.raft().set_applied_term(term);
        }
        let may_read = applied_own_term && limit != LeaseLimit::Withdraw;
        let Some(until) = core.node.lease().filter(|_| may_read) else {
            // Waiting for the published lease to end is not enough: a leader transfer ends it early.
            if self.0.is_some() {
                self.withdraw(core);
            }
            return;
        };
        assert!(core.is_leader(), "only a leader has a lease");
        let lease = Lease { term, until };
        if self.0 != Some(lease) && limit == LeaseLimit::None {
            core.view.lease().publish(term, until);
            self.0 = Some(lease);
        }
    }
    // ANCHOR_END: publish-lease

    pub(super) fn withdraw(&mut self, core: &PeerCore) {
        core.view.lease().withdraw();
        self.0 = None;
    }
}
