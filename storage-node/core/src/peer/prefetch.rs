//! What the processor fetches behind a replica's pointers before its turn: first what is near, then what that points to.
//!
//! *Why not all*: a core waits for about ten lines at a time, so each that is asked for in vain delays others.
//!
//! *Next stop*: `yadkv_engine::prefetch`.

use super::Peer;
use yadkv_engine::prefetch;

impl Peer {
    /// For writes, their messages, and ticks.
    pub(crate) fn prefetch_near(&self) {
        self.view.prefetch();
        self.heard.prefetch();
        if self.is_leader() {
            self.prefetch_writes();
        }
        self.node.prefetch();
    }

    pub(crate) fn prefetch_far(&self) {
        prefetch::shared(&self.view.region().peers[..]);
        if self.published.is_some() {
            self.view.prefetch_borders();
            self.view.prefetch_office();
        }
    }

    /// For [`Self::synced`].
    pub(crate) fn prefetch_synced_near(&self) {
        if self.published.is_none() {
            self.view.prefetch();
        }
        self.node.prefetch_synced();
    }

    /// A follower acknowledges then.
    pub(crate) fn prefetch_synced_far(&self) {
        if self.published.is_none() {
            prefetch::shared(&self.view.region().peers[..]);
        }
    }
}
