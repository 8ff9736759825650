//! The region cache, which maps keys to regions and their presumed leaders.
//!
//! Entries come from PD and from `EpochNotMatch` errors, and never overlap. The epoch version that
//! covers a key only grows, through splits and merges alike, so a region that overlaps a cached one
//! with a higher version is stale (see `proto/README.md`, Epochs).
//!
//! Every update names the generation of the route that it is based on. When many tasks fail on the
//! same route, only the first one changes it.
//!
//! A full cache evicts the entry that follows the new one.

use bytes::Bytes;
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use yadkv_proto::epoch;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};

/// A region and the peer to send its requests to.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) region: Region,
    /// The index in `region.peers` of the presumed leader.
    leader: usize,
    /// The number of consecutive peers that turned out not to be the leader.
    tried: usize,
    generation: u64,
}

impl Route {
    fn new(region: Region, leader: u64, otherwise: usize, generation: u64) -> Self {
        let leader = region.peers.iter().position(|peer| peer.id == leader);
        Self {
            region,
            leader: leader.unwrap_or(otherwise),
            tried: 0,
            generation,
        }
    }

    pub(crate) fn leader(&self) -> &Peer {
        &self.region.peers[self.leader]
    }

    pub(crate) fn range(&self) -> KeyRange {
        KeyRange::of(&self.region)
    }

    pub(crate) fn epoch(&self) -> RegionEpoch {
        self.region.region_epoch.unwrap_or_default()
    }
}

/// A start key, stored inline to avoid a CPU cache miss for each comparison.
type Start = SmallVec<[u8; 64]>;

/// Non-overlapping routes by start key.
pub(crate) struct RegionCache {
    routes: BTreeMap<Start, Arc<Route>>,
    generation: u64,
    regions_max: usize,
}

impl RegionCache {
    pub(crate) fn new(regions_max: usize) -> Self {
        Self {
            routes: BTreeMap::new(),
            generation: 0,
            regions_max: regions_max.max(1),
        }
    }

    /// Returns the route that contains a routing key.
    pub(crate) fn locate(&self, key: &[u8]) -> Option<Arc<Route>> {
        let below = (Bound::Unbounded, Bound::Included(key));
        let (_, route) = self.routes.range::<[u8], _>(below).next_back()?;
        // `range()` would clone the boundaries, and all threads would contend on their reference
        // counts.
        let end = &route.region.end_key;
        (end.is_empty() || key < &end[..]).then(|| route.clone())
    }

    /// Returns the route of the keys immediately below `boundary`. An empty boundary is infinity.
    pub(crate) fn locate_below(&self, boundary: &[u8]) -> Option<Arc<Route>> {
        let below = match boundary {
            [] => (Bound::Unbounded, Bound::Unbounded),
            boundary => (Bound::Unbounded, Bound::Excluded(boundary)),
        };
        let (_, route) = self.routes.range::<[u8], _>(below).next_back()?;
        let end = &route.region.end_key;
        let reaches = end.is_empty() || (!boundary.is_empty() && end[..] >= *boundary);
        reaches.then(|| route.clone())
    }

    /// Inserts a region and evicts the entries that it overlaps.
    ///
    /// Returns false and changes nothing if the region is stale or has no voter.
    pub(crate) fn insert(&mut self, region: Region, leader: Option<&Peer>) -> bool {
        let range = KeyRange::of(&region);
        let voters: Vec<_> = voters(&region).collect();
        let Some(first) = voters.first().copied() else {
            return false;
        };
        if range.is_empty() {
            return false;
        }
        let overlapped = self.overlapped(&range);
        if overlapped.iter().any(|known| is_newer(known, &region)) {
            return false;
        }
        for known in &overlapped {
            self.routes.remove(&known.region.start_key[..]);
        }
        self.put(region, leader, first);
        true
    }

    /// Inserts the uncovered part of a stale region that `wanted` selects.
    ///
    /// A stale route is better than none, because its store responds with the current regions.
    pub(crate) fn insert_gap(
        &mut self,
        region: &Region,
        leader: Option<&Peer>,
        wanted: impl Fn(&KeyRange) -> bool,
    ) {
        let Some(first) = voters(region).next() else {
            return;
        };
        let mut gaps = Vec::new();
        let mut start = region.start_key.clone();
        let mut more = true;
        for known in self.overlapped(&KeyRange::of(region)).iter().rev() {
            let known = known.range();
            if known.start > start {
                gaps.push(KeyRange::new(start, known.start));
            }
            more = !known.end.is_empty();
            start = known.end;
        }
        if more {
            gaps.push(KeyRange::new(start, region.end_key.clone()));
        }
        let gap = gaps.into_iter().find(|gap| !gap.is_empty() && wanted(gap));
        if let Some(gap) = gap {
            let mut region = region.clone();
            region.start_key = gap.start;
            region.end_key = gap.end;
            self.put(region, leader, first);
        }
    }

    fn put(&mut self, region: Region, leader: Option<&Peer>, otherwise: usize) {
        let start = region.start_key.clone();
        self.evict_if_full(&start);
        self.generation += 1;
        let leader = leader.map_or(0, |leader| leader.id);
        let route = Route::new(region, leader, otherwise, self.generation);
        self.routes.insert(start[..].into(), Arc::new(route));
        self.assert_disjoint(&start);
    }

    /// Follows a leader hint. A hint that names an unknown peer evicts the route.
    pub(crate) fn follow(&mut self, route: &Route, leader: &Peer) {
        let position = route
            .region
            .peers
            .iter()
            .position(|peer| peer.id == leader.id);
        match position {
            Some(position) => self.change(route, |route| {
                route.leader = position;
                route.tried = 0;
            }),
            None => self.forget(route),
        }
    }

    /// Selects the next voter, or evicts the route once all have been tried.
    pub(crate) fn next_peer(&mut self, route: &Route) {
        let voters: Vec<_> = voters(&route.region).collect();
        if route.tried + 1 >= voters.len() {
            return self.forget(route);
        }
        let next = voters
            .iter()
            .find(|voter| **voter > route.leader)
            .or(voters.first())
            .copied();
        self.change(route, |route| {
            route.leader = next.unwrap_or(route.leader);
            route.tried += 1;
        });
    }

    /// Evicts a route unless another task has already updated it.
    pub(crate) fn forget(&mut self, route: &Route) {
        if self.current(route) {
            self.routes.remove(&route.region.start_key[..]);
        }
    }

    fn current(&self, route: &Route) -> bool {
        self.routes
            .get(&route.region.start_key[..])
            .is_some_and(|known| known.generation == route.generation)
    }

    fn change(&mut self, route: &Route, change: impl FnOnce(&mut Route)) {
        if !self.current(route) {
            return;
        }
        self.generation += 1;
        let mut changed = route.clone();
        change(&mut changed);
        changed.generation = self.generation;
        self.routes
            .insert(route.region.start_key[..].into(), Arc::new(changed));
    }

    fn overlapped(&self, range: &KeyRange) -> Vec<Arc<Route>> {
        let mut found = Vec::new();
        let upto = match &range.end {
            end if end.is_empty() => Bound::Unbounded,
            end => Bound::Excluded(&end[..]),
        };
        let below = self.routes.range::<[u8], _>((Bound::Unbounded, upto));
        for (_, route) in below.rev() {
            if !route.range().overlaps(range) {
                break;
            }
            found.push(route.clone());
        }
        found
    }

    fn evict_if_full(&mut self, start: &Bytes) {
        if self.routes.len() < self.regions_max {
            return;
        }
        let after = (Bound::Excluded(&start[..]), Bound::Unbounded);
        let victim = self.routes.range::<[u8], _>(after).next();
        let victim = victim.or_else(|| self.routes.iter().next());
        if let Some(victim) = victim.map(|(start, _)| start.clone()) {
            self.routes.remove(&victim);
        }
    }

    fn assert_disjoint(&self, start: &Bytes) {
        let before = (Bound::Unbounded, Bound::Excluded(&start[..]));
        if let Some((_, before)) = self.routes.range::<[u8], _>(before).next_back() {
            let end = &before.region.end_key;
            assert!(!end.is_empty() && end <= start, "cached regions overlap");
        }
        let after = (Bound::Excluded(&start[..]), Bound::Unbounded);
        if let Some((after, _)) = self.routes.range::<[u8], _>(after).next() {
            let end = &self.routes[&start[..]].region.end_key;
            assert!(
                !end.is_empty() && end[..] <= after[..],
                "cached regions overlap"
            );
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.routes.len()
    }
}

/// Returns whether a cached route is newer than an overlapping `region`.
fn is_newer(known: &Route, region: &Region) -> bool {
    let offered = region.region_epoch.unwrap_or_default();
    if known.region.id == region.id {
        epoch::compare(&known.epoch(), &offered) == Ordering::Greater
    } else {
        known.epoch().version > offered.version
    }
}

/// Returns the indexes of the peers that can become leader.
fn voters(region: &Region) -> impl Iterator<Item = usize> + '_ {
    region
        .peers
        .iter()
        .enumerate()
        .filter(|(_, peer)| peer.role() != PeerRole::Learner)
        .map(|(position, _)| position)
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
