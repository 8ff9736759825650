//! Buffers newer region descriptors until they tile the range that they replace.
//!
//! After a split, each new region reports separately. After a merge, the target may report before
//! PD knows its neighbour's last change. A descriptor waits here until it and others cover a set of
//! existing regions exactly; the leader then proposes them as one [`Replacement`].
//!
//! Buffered descriptors never overlap, because the higher version wins, and none is older than the
//! map. Beyond [`PENDING_MAX`] the oldest is evicted. The buffer is volatile: heartbeats restore it
//! after an eviction or a PD failover.
//!
//! See also "Safety hazards" in the manual.

use super::region_map::{RegionMap, epoch_of, is_complete, supersedes};
use std::collections::BTreeMap;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;

pub const PENDING_MAX: usize = 4096;

/// A change to the region map. Both lists are in key order.
#[derive(Clone, Debug, PartialEq)]
pub struct Replacement {
    pub removed: Vec<RegionId>,
    pub added: Vec<Region>,
}

/// The result of comparing a reported descriptor with the map.
#[derive(Clone, Debug, PartialEq)]
pub enum Offer {
    /// The map already has this descriptor.
    Known,
    /// The descriptor is stale or incomplete, or contradicts the map at the same epoch.
    Rejected(&'static str),
    /// The descriptor is newer and has been buffered.
    Buffered,
    /// The descriptor completes a replacement.
    Complete(Replacement),
}

#[derive(Debug)]
struct Waiting {
    region: Region,
    /// The arrival sequence number.
    since: u64,
}

/// The buffered descriptors, by start key.
#[derive(Debug, Default)]
pub struct PendingRegions {
    waiting: BTreeMap<bytes::Bytes, Waiting>,
    arrivals: u64,
}

impl PendingRegions {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn contains(&self, id: RegionId) -> bool {
        self.waiting.values().any(|other| other.region.id == id.0)
    }

    /// Compares a reported descriptor with the map, and buffers it if necessary.
    pub fn offer(&mut self, map: &RegionMap, region: &Region) -> Offer {
        if !is_complete(region) {
            return Offer::Rejected("the descriptor is incomplete");
        }
        if map.is_empty() {
            return Offer::Rejected("the cluster is not bootstrapped");
        }
        if let Some(known) = map.by_id(RegionId(region.id)) {
            if **known == *region {
                return Offer::Known;
            }
            if !supersedes(region, known) {
                return Offer::Rejected("the epoch is stale");
            }
            if KeyRange::of(region) == KeyRange::of(known) {
                let removed = vec![RegionId(region.id)];
                return Offer::Complete(Replacement {
                    removed,
                    added: vec![region.clone()],
                });
            }
        }
        let range = KeyRange::of(region);
        if map
            .overlapping(&range)
            .any(|known| !supersedes(region, known))
        {
            return Offer::Rejected("a newer region covers its keys");
        }
        if !self.insert(region, &range) {
            return Offer::Rejected("a newer region has reported its keys");
        }
        match self.find_replacement(map, range) {
            Some(replacement) => {
                for added in &replacement.added {
                    self.waiting.remove(&added.start_key);
                }
                Offer::Complete(replacement)
            }
            None => Offer::Buffered,
        }
    }

    /// Buffers a descriptor in place of older conflicting ones. Returns false if it is itself
    /// stale.
    fn insert(&mut self, region: &Region, range: &KeyRange) -> bool {
        let conflicts: Vec<_> = (self.waiting.iter())
            .filter(|(_, other)| {
                other.region.id == region.id || KeyRange::of(&other.region).overlaps(range)
            })
            .map(|(start, other)| {
                (
                    start.clone(),
                    supersedes(region, &other.region),
                    other.region == *region,
                )
            })
            .collect();
        if conflicts.iter().any(|(_, newer, same)| !newer && !same) {
            return false;
        }
        for (start, ..) in conflicts {
            self.waiting.remove(&start);
        }
        if self.waiting.len() >= PENDING_MAX {
            let oldest = self.waiting.iter().min_by_key(|(_, waiting)| waiting.since);
            if let Some(start) = oldest.map(|(start, _)| start.clone()) {
                self.waiting.remove(&start);
            }
        }
        self.arrivals += 1;
        let waiting = Waiting {
            region: region.clone(),
            since: self.arrivals,
        };
        self.waiting.insert(region.start_key.clone(), waiting);
        true
    }

    /// Returns the smallest complete replacement that contains `range`.
    fn find_replacement(&self, map: &RegionMap, mut range: KeyRange) -> Option<Replacement> {
        // Extend the range to the map's boundaries, then to the buffered ones, until both agree.
        loop {
            let (first, last) = ends(map.overlapping(&range).map(|region| &**region))?;
            let whole = KeyRange::new(first, last);
            let added = self.cover(&whole)?;
            let (first, last) = ends(added.iter().copied())?;
            let covered = KeyRange::new(first, last);
            if covered == whole {
                let removed = map
                    .overlapping(&whole)
                    .map(|region| RegionId(region.id))
                    .collect();
                let added: Vec<_> = added.into_iter().cloned().collect();
                let taken = |new: &Region| {
                    let known = map.by_id(RegionId(new.id));
                    known.is_some_and(|known| !whole.covers(&KeyRange::of(known)))
                };
                return (!added.iter().any(taken)).then_some(Replacement { removed, added });
            }
            range = covered;
        }
    }

    /// Returns buffered descriptors that cover `range` without a gap. The outer ones may extend
    /// beyond it.
    fn cover(&self, range: &KeyRange) -> Option<Vec<&Region>> {
        let upto = self
            .waiting
            .range(..=range.start.clone())
            .next_back()?
            .0
            .clone();
        let mut added: Vec<&Region> = Vec::new();
        for waiting in self
            .waiting
            .range(upto..)
            .map(|(_, waiting)| &waiting.region)
        {
            match added.last() {
                Some(last) if last.end_key != waiting.start_key => return None,
                _ => added.push(waiting),
            }
            if !KeyRange::of(waiting).contains(&range.start) && added.len() == 1 {
                return None;
            }
            let end = &waiting.end_key;
            if end.is_empty() || (!range.end.is_empty() && *end >= range.end) {
                return Some(added);
            }
        }
        None
    }

    /// Drops the descriptors that a change to the map has made stale.
    pub fn prune(&mut self, map: &RegionMap, changed: &KeyRange) {
        self.waiting.retain(|_, waiting| {
            let range = KeyRange::of(&waiting.region);
            !range.overlaps(changed)
                || map
                    .overlapping(&range)
                    .all(|known| supersedes(&waiting.region, known))
        });
    }

    /// Returns a replacement that a change to the map has unblocked, by freeing the id of a
    /// buffered descriptor.
    pub fn recheck(&mut self, map: &RegionMap) -> Option<Replacement> {
        let ranges = self
            .waiting
            .values()
            .map(|waiting| KeyRange::of(&waiting.region));
        let replacement = ranges
            .into_iter()
            .find_map(|range| self.find_replacement(map, range))?;
        for added in &replacement.added {
            self.waiting.remove(&added.start_key);
        }
        Some(replacement)
    }

    /// Returns the id and version of each buffered descriptor, for diagnostics.
    pub fn versions(&self) -> Vec<(RegionId, u64)> {
        let regions = self.waiting.values().map(|waiting| &waiting.region);
        regions
            .map(|region| (RegionId(region.id), epoch_of(region).version))
            .collect()
    }
}

/// Returns the first start key and the last end key of sorted regions.
fn ends<'a>(regions: impl Iterator<Item = &'a Region>) -> Option<(bytes::Bytes, bytes::Bytes)> {
    let mut regions = regions.peekable();
    let first = regions.peek()?.start_key.clone();
    regions.last().map(|last| (first, last.end_key.clone()))
}

#[cfg(test)]
mod tests;
