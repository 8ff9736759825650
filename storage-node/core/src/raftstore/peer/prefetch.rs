//! CPU prefetching for a peer: first the data behind its pointers (near), then the data behind
//! those (far).
//!
//! Only hot fields are fetched. A core can have about ten cache misses outstanding, so a useless
//! prefetch delays a useful one.

use super::Peer;
use yadkv_engine::prefetch;

impl Peer {
    /// For writes, their messages, and ticks.
    pub(crate) fn prefetch_near(&self) {
        self.view.prefetch();
        self.contacts.prefetch();
        if self.is_leader() {
            self.prefetch_writes();
        }
        self.node.prefetch();
    }

    pub(crate) fn prefetch_far(&self) {
        prefetch::for_read(&self.view.region().peers[..]);
        if self.published.is_some() {
            self.view.prefetch_range();
            self.view.prefetch_lease();
        }
    }

    /// For [`Self::synced`].
    pub(crate) fn prefetch_synced_near(&self) {
        if self.published.is_none() {
            self.view.prefetch();
        }
        self.node.prefetch_synced();
    }

    /// A follower needs the peer list to address its acknowledgement.
    pub(crate) fn prefetch_synced_far(&self) {
        if self.published.is_none() {
            prefetch::for_read(&self.view.region().peers[..]);
        }
    }
}
