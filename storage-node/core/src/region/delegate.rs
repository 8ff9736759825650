//! The read delegate: a leader's lease, published for reads that bypass the Raft worker (Raft
//! thesis, section 6.4.1).
//!
//! A peer publishes it only after applying an entry of its term, and withdraws it before giving up
//! the lease.

use arc_swap::ArcSwapOption;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_proto::id::Term;
use yadkv_proto::time::Moment;

/// Permission to serve local reads of one region in one term, until the lease expires.
#[derive(Debug)]
pub struct ReadDelegate {
    /// The leader's term; an entry of it is applied.
    pub term: Term,
    lease_until: AtomicU64,
}

impl ReadDelegate {
    pub fn new(term: Term, until: Moment) -> Self {
        Self {
            term,
            lease_until: AtomicU64::new(until.0),
        }
    }

    /// Extends the lease. An earlier expiry is ignored.
    pub fn extend(&self, until: Moment) {
        // An atomic write would drain the CPU's store buffer, so it is skipped unless the lease grows.
        if self.lease_until() < until {
            self.lease_until.fetch_max(until.0, Ordering::SeqCst);
        }
    }

    pub fn covers(&self, now: Moment) -> bool {
        now < self.lease_until()
    }

    pub fn lease_until(&self) -> Moment {
        Moment(self.lease_until.load(Ordering::SeqCst))
    }
}

/// Holds the current delegate of a view, if it has one.
#[derive(Debug, Default)]
pub struct DelegateSlot {
    delegate: ArcSwapOption<ReadDelegate>,
}

impl DelegateSlot {
    pub fn delegate(&self) -> Option<Arc<ReadDelegate>> {
        self.delegate.load_full()
    }

    /// Publishes a delegate for `term`, or extends its lease.
    pub fn publish(&self, term: Term, until: Moment) {
        match &*self.delegate.load() {
            Some(delegate) if delegate.term == term => delegate.extend(until),
            _ => self
                .delegate
                .store(Some(Arc::new(ReadDelegate::new(term, until)))),
        }
    }

    /// Withdraws the read delegate.
    pub fn withdraw(&self) {
        // An `ArcSwap` store scans every thread's slots, so it is skipped if there is no delegate, as on a
        // follower.
        if self.delegate.load().is_some() {
            self.delegate.store(None);
        }
    }
}
