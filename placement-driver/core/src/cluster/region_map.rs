//! The region map, which always tiles the whole key space.
//!
//! The map is replicated, so only applied commands change it. A change replaces a set of regions
//! with another that covers exactly the same keys:
//!
//! ```text
//! replaced   [a ........ m)[m ... z)          one split region and its neighbour, merged later
//! added      [a .. c)[c ............ z)       exactly the same keys: no hole, no overlap
//! ```
//!
//! # Invariants
//!
//! Every change is checked against these rules:
//!
//! - After bootstrap, the first region starts at minus infinity, each starts where the previous one
//!   ends, and the last ends at plus infinity.
//! - The version at a key never decreases, and neither part of a region's epoch does.
//!
//! The whole map is in memory, at about 300 bytes per region. See also "Safety hazards" in the
//! manual.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use yadkv_proto::epoch;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};

/// The size limit of a boundary, which is ample for an encoded 8 KiB key.
const BOUNDARY_BYTES_MAX: usize = 32 << 10;
const PEERS_MAX: usize = 64;

/// The reason why a replacement was rejected. The map is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegionMapError {
    /// The region has already been replaced.
    #[error("region {0} is not in the map")]
    Unknown(RegionId),
    /// The descriptor lacks an id, epoch or peers, is too large, or has an empty range.
    #[error("descriptor of region {0} is incomplete")]
    Incomplete(RegionId),
    /// Another region uses this id.
    #[error("region {0} is in the map already")]
    DuplicateId(RegionId),
    /// The epoch would decrease, or the descriptor would change within one epoch.
    #[error("epoch of region {0} is stale")]
    Stale(RegionId),
    /// The ranges leave a gap, overlap, or cover different keys.
    #[error("the regions do not cover exactly what they replace")]
    RangeMismatch,
}

/// All regions, by start key and by id.
#[derive(Clone, Debug, Default)]
pub struct RegionMap {
    by_start: BTreeMap<Bytes, Arc<Region>>,
    by_id: BTreeMap<RegionId, Arc<Region>>,
}

/// Returns a region's epoch, or (0, 0) if it has none.
pub fn epoch_of(region: &Region) -> RegionEpoch {
    region.region_epoch.unwrap_or_default()
}

pub fn are_neighbours(one: &Region, other: &Region) -> bool {
    let ends =
        |left: &Region, right: &Region| !left.end_key.is_empty() && left.end_key == right.start_key;
    ends(one, other) || ends(other, one)
}

impl RegionMap {
    /// Builds the map from stored regions, which must be empty or tile the key space.
    pub fn load(regions: Vec<Region>) -> Result<Self, RegionMapError> {
        let mut map = Self::default();
        if !regions.is_empty() {
            map.bootstrap(regions)?;
        }
        Ok(map)
    }

    /// Inserts the initial regions into an empty map.
    pub fn bootstrap(&mut self, regions: Vec<Region>) -> Result<(), RegionMapError> {
        assert!(self.is_empty(), "the map is bootstrapped only once");
        let added = checked(regions)?;
        if !tiles(&added, &KeyRange::default()) {
            return Err(RegionMapError::RangeMismatch);
        }
        // Building the trees in bulk is faster and more compact than inserting one by one.
        self.by_id = (added.iter())
            .map(|region| (RegionId(region.id), region.clone()))
            .collect();
        self.by_start = (added.into_iter())
            .map(|region| (region.start_key.clone(), region))
            .collect();
        self.assert_tiling();
        Ok(())
    }

    // ANCHOR: replace
    /// Replaces `removed` with `added`. On error the map is unchanged.
    pub fn replace(
        &mut self,
        removed: &[RegionId],
        added: Vec<Region>,
    ) -> Result<(), RegionMapError> {
        let added = checked(added)?;
        self.check(removed, &added)?;
        for id in removed {
            let old = self
                .by_id
                .remove(id)
                .expect("checked: the region is in the map");
            self.by_start.remove(&old.start_key);
        }
        self.insert(added);
        self.assert_tiling();
        Ok(())
    }
    // ANCHOR_END: replace

    /// Validates a replacement. `added` is sorted by start key.
    fn check(&self, removed: &[RegionId], added: &[Arc<Region>]) -> Result<(), RegionMapError> {
        let mut old = Vec::with_capacity(removed.len());
        for id in removed {
            old.push(self.by_id.get(id).ok_or(RegionMapError::Unknown(*id))?);
        }
        old.sort_by(|left, right| left.start_key.cmp(&right.start_key));
        let (Some(first), Some(last)) = (old.first(), old.last()) else {
            return Err(RegionMapError::RangeMismatch);
        };
        let range = KeyRange::new(first.start_key.clone(), last.end_key.clone());
        // A gap would leave keys without a region, and an overlap would give them two.
        if !tiles(&old, &range) || !tiles(added, &range) {
            return Err(RegionMapError::RangeMismatch);
        }
        for new in added {
            let id = RegionId(new.id);
            if self.by_id.contains_key(&id) && !removed.contains(&id) {
                return Err(RegionMapError::DuplicateId(id));
            }
            // Every overlapped region counts, not only the one with this id. A delayed report could otherwise undo
            // a split or a merge.
            let overlapped = old
                .iter()
                .filter(|old| KeyRange::of(old).overlaps(&KeyRange::of(new)));
            if overlapped.into_iter().any(|old| !supersedes(new, old)) {
                return Err(RegionMapError::Stale(id));
            }
        }
        Ok(())
    }

    fn insert(&mut self, regions: Vec<Arc<Region>>) {
        for region in regions {
            self.by_id.insert(RegionId(region.id), region.clone());
            self.by_start.insert(region.start_key.clone(), region);
        }
    }

    fn assert_tiling(&self) {
        assert_eq!(
            self.by_id.len(),
            self.by_start.len(),
            "both indexes hold the same regions"
        );
        // A full scan is too slow for large maps, and the change itself has been validated.
        if cfg!(debug_assertions) {
            let regions: Vec<_> = self.by_start.values().collect();
            assert!(
                tiles(&regions, &KeyRange::default()),
                "regions tile the key space"
            );
        }
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn neighbours(&self, region: &Region) -> impl Iterator<Item = &Arc<Region>> {
        let before = self.by_start.range(..region.start_key.clone()).next_back();
        let behind = self.by_start.get(&region.end_key);
        let behind = behind.filter(|_| !region.end_key.is_empty());
        before.map(|(_, before)| before).into_iter().chain(behind)
    }

    pub fn by_id(&self, id: RegionId) -> Option<&Arc<Region>> {
        self.by_id.get(&id)
    }

    /// Returns all region ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = RegionId> + '_ {
        self.by_id.keys().copied()
    }

    /// Returns the region that contains `key`, or `None` before bootstrap.
    pub fn by_key(&self, key: &[u8]) -> Option<&Arc<Region>> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.by_start
            .range::<[u8], _>(upto)
            .next_back()
            .map(|(_, region)| region)
    }

    /// Returns the region that holds the keys immediately below `key`, or `None` for the empty key.
    pub fn below(&self, key: &[u8]) -> Option<&Arc<Region>> {
        let starts = (Bound::Unbounded, Bound::Excluded(key));
        let (_, region) = self.by_start.range::<[u8], _>(starts).next_back()?;
        Some(region)
    }

    /// Returns the regions that overlap `range`, in key order.
    pub fn overlapping<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Arc<Region>> {
        let first = self
            .by_key(&range.start)
            .map(|region| region.start_key.clone());
        let from = Bound::Included(first.unwrap_or_default());
        self.by_start
            .range((from, Bound::Unbounded))
            .map(|(_, region)| region)
            .take_while(|region| range.end.is_empty() || region.start_key < range.end)
    }

    /// Returns all regions in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Region>> {
        self.by_start.values()
    }
}

// ANCHOR: succeeds
/// Returns whether `new` may supersede `old` at the keys that both cover.
///
/// For the same id, one part of the epoch must increase and neither may decrease, and the range may
/// change only with the version. For different ids the version must increase, as it does in every
/// split and merge.
pub fn supersedes(new: &Region, old: &Region) -> bool {
    let new_epoch = epoch_of(new);
    let old_epoch = epoch_of(old);
    if new.id != old.id {
        return new_epoch.version > old_epoch.version;
    }
    if epoch::is_stale(&new_epoch, &old_epoch) || new_epoch == old_epoch {
        return false;
    }
    new_epoch.version > old_epoch.version || KeyRange::of(new) == KeyRange::of(old)
}
// ANCHOR_END: succeeds

/// Returns whether a descriptor is well formed.
pub fn is_complete(region: &Region) -> bool {
    let peers = &region.peers;
    let unique = |id: fn(&Peer) -> u64| {
        let is_new = |(at, peer): (usize, &Peer)| peers[..at].iter().all(|one| id(one) != id(peer));
        peers.iter().all(|peer| id(peer) != 0) && peers.iter().enumerate().all(is_new)
    };
    region.id != 0
        && region
            .region_epoch
            .is_some_and(|epoch| epoch.version != 0 && epoch.conf_ver != 0)
        && !KeyRange::of(region).is_empty()
        && region.start_key.len().max(region.end_key.len()) <= BOUNDARY_BYTES_MAX
        && (1..=PEERS_MAX).contains(&peers.len())
        && unique(|peer| peer.id)
        && unique(|peer| peer.store_id)
}

fn checked(mut regions: Vec<Region>) -> Result<Vec<Arc<Region>>, RegionMapError> {
    if let Some(bad) = regions.iter().find(|region| !is_complete(region)) {
        return Err(RegionMapError::Incomplete(RegionId(bad.id)));
    }
    regions.sort_by(|left, right| left.start_key.cmp(&right.start_key));
    let mut ids: Vec<_> = regions.iter().map(|region| region.id).collect();
    ids.sort_unstable();
    match ids.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(RegionMapError::DuplicateId(RegionId(pair[0]))),
        None => Ok(regions.into_iter().map(Arc::new).collect()),
    }
}

/// Returns whether `regions`, sorted by start key, cover `range` exactly once.
fn tiles<R: AsRef<Region>>(regions: &[R], range: &KeyRange) -> bool {
    let (Some(first), Some(last)) = (regions.first(), regions.last()) else {
        return false;
    };
    let joined = regions.windows(2).all(|pair| {
        let left = pair[0].as_ref();
        let right = pair[1].as_ref();
        !left.end_key.is_empty() && left.end_key == right.start_key
    });
    joined && first.as_ref().start_key == range.start && last.as_ref().end_key == range.end
}
