//! The byte budget of outgoing Raft messages, from queueing until framing.
//!
//! A destination may queue as many bytes as remain free overall. One slow store thus gets about
//! half the budget and two get a third each, which leaves capacity for healthy ones. An empty queue
//! accepts a bundle of any size, and messages without entries are free.
//!
//! See Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches",
//! 1998, with α = 1.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The budget of all destinations. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Budget {
    used: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// The usage of one destination.
#[derive(Clone, Debug)]
pub(super) struct Share {
    budget: Budget,
    used: Arc<AtomicUsize>,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            used: Arc::default(),
            bytes_max,
        }
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(super) fn share(&self) -> Share {
        Share {
            budget: self.clone(),
            used: Arc::default(),
        }
    }
}

impl Share {
    pub(super) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Reserves bytes if the threshold allows it. Concurrent callers may each exceed it once.
    pub(super) fn reserve(&self, bytes: usize) -> bool {
        let used = self.used.load(Ordering::Relaxed);
        let all = self.budget.used.load(Ordering::Relaxed);
        let left = self.budget.bytes_max.saturating_sub(all);
        let fits = bytes == 0 || used == 0 || used.saturating_add(bytes) <= left;
        if fits {
            self.used.fetch_add(bytes, Ordering::Relaxed);
            self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        }
        fits
    }

    pub(super) fn release(&self, bytes: usize) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
        self.budget.used.fetch_sub(bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(share: &Share) -> usize {
        let mut taken = 0;
        while share.reserve(1) {
            taken += 1;
        }
        taken
    }

    #[test]
    fn a_slow_store_leaves_room_for_the_others() {
        let budget = Budget::new(900);
        let (slow, slower, quick) = (budget.share(), budget.share(), budget.share());
        assert_eq!(fill(&slow), 450, "half");
        assert_eq!(fill(&slower), 225, "half of the rest");
        assert!(quick.reserve(100), "room for those that keep up");
        quick.release(100);
        slow.release(450);
        assert_eq!(fill(&slow) + 225, 225 + 338, "what is left is shared again");
    }

    #[test]
    fn empty_queue_accepts_any_size() {
        let budget = Budget::new(10);
        let share = budget.share();
        assert!(share.reserve(1000));
        assert!(!share.reserve(1));
        assert!(share.reserve(0));
        share.release(1000);
        assert!(share.reserve(1));
    }
}
