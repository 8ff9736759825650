//! Has the processor fetch the replicas that are handled next.
//!
//! *Why*: of hundreds of replicas none is still in a cache when its turn comes again, and each has a dozen pieces behind pointers.
//! Handling it waits for one after the other; asked for ahead, those of several replicas come side by side.
//!
//! *Life*: [`PREFETCHED`] replicas → what they point to → what that points to → they are handled. Each step needs what the one before
//! has brought.
//!
//! *Next stop*: `yadkv_engine::prefetch`.

use super::Worker;
use crate::peer::Peer;
use yadkv_engine::prefetch;
use yadkv_proto::id::RegionId;

/// Replicas that are fetched at once: enough for their misses to overlap. Six did about as well.
pub const PREFETCHED: usize = 16;
/// So few replicas that are awake are likely to stay in the caches. The number is an estimate.
const FEW: usize = 32;

impl Worker {
    /// The first [`PREFETCHED`] of these regions are handled next.
    pub fn prefetch(&self, mut regions: impl Iterator<Item = RegionId>) {
        if self.sleepers.count_awake() <= FEW {
            return;
        }
        let peers: [_; PREFETCHED] = std::array::from_fn(|_| self.peer(regions.next()?));
        let peers = || peers.iter().copied().flatten();
        peers().for_each(prefetch::own);
        peers().for_each(Peer::prefetch_near);
        peers().for_each(Peer::prefetch_far);
    }
}
