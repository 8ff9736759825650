//! CPU prefetching for the peers that a worker handles next.
//!
//! With hundreds of peers, each one is out of the cache by its next turn, and has a dozen fields
//! behind pointers. Prefetching a group one pointer level at a time overlaps their misses.

use super::Worker;
use crate::raftstore::peer::Peer;
use smallvec::SmallVec;
use yadkv_engine::prefetch;
use yadkv_proto::id::RegionId;

/// Peers per group: enough for their misses to overlap.
pub const PREFETCHED: usize = 16;
/// An estimate of how many awake peers stay cached without prefetching.
const CACHED_PEERS: usize = 32;

impl Worker {
    /// Prefetches the first [`PREFETCHED`] of these regions.
    pub fn prefetch(&self, regions: impl Iterator<Item = RegionId>) {
        let peers = self.prefetch_peers(regions);
        peers.iter().for_each(|peer| peer.prefetch_near());
        peers.iter().for_each(|peer| peer.prefetch_far());
    }

    /// Prefetches only the fields that a sync completion needs.
    pub(super) fn prefetch_synced(&self, regions: impl Iterator<Item = RegionId>) {
        let peers = self.prefetch_peers(regions);
        peers.iter().for_each(|peer| peer.prefetch_synced_near());
        peers.iter().for_each(|peer| peer.prefetch_synced_far());
    }

    fn prefetch_peers(
        &self,
        regions: impl Iterator<Item = RegionId>,
    ) -> SmallVec<[&Peer; PREFETCHED]> {
        if self.hibernation.count_awake() <= CACHED_PEERS {
            return SmallVec::new();
        }
        let regions = regions.take(PREFETCHED);
        let peers: SmallVec<_> = regions.filter_map(|region| self.peer(region)).collect();
        prefetch::all_for_write(&peers);
        peers
    }
}
