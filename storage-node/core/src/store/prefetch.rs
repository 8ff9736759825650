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
use smallvec::SmallVec;
use yadkv_engine::prefetch;
use yadkv_proto::id::RegionId;

/// Replicas that are fetched at once: enough for their misses to overlap. Six did about as well.
pub const PREFETCHED: usize = 16;
/// So few replicas that are awake are likely to stay in the caches. The number is an estimate.
const FEW: usize = 32;

impl Worker {
    /// The first [`PREFETCHED`] of these regions are handled next.
    pub fn prefetch(&self, regions: impl Iterator<Item = RegionId>) {
        let peers = self.prefetch_peers(regions);
        peers.iter().for_each(|peer| peer.prefetch_near());
        peers.iter().for_each(|peer| peer.prefetch_far());
    }

    /// They only hear that a sync has ended, which needs less.
    pub(super) fn prefetch_synced(&self, regions: impl Iterator<Item = RegionId>) {
        let peers = self.prefetch_peers(regions);
        peers.iter().for_each(|peer| peer.prefetch_synced_near());
        peers.iter().for_each(|peer| peer.prefetch_synced_far());
    }

    fn prefetch_peers(
        &self,
        regions: impl Iterator<Item = RegionId>,
    ) -> SmallVec<[&Peer; PREFETCHED]> {
        if self.sleepers.count_awake() <= FEW {
            return SmallVec::new();
        }
        let regions = regions.take(PREFETCHED);
        let peers: SmallVec<_> = regions.filter_map(|region| self.peer(region)).collect();
        prefetch::own_all(&peers);
        peers
    }
}
