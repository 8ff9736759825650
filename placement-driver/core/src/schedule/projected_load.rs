//! The projected load of every store once all running operators have finished (operator influence
//! in TiKV's PD).
//!
//! A heartbeat, map change or operator change marks a region dirty ([`ProjectedLoad::mark_dirty`]), and the
//! scheduler recomputes dirty regions ([`ProjectedLoad::refresh`]) before it decides. Each region has
//! exactly one [`ProjectedRegion`], so a move counts in full from its start and is reverted if it fails.
//! The per-store totals equal the sums over the regions, which the simulation verifies.
//!
//! A region takes about 170 bytes, and an update costs O(log n).

use super::operator::Operator;
use super::operator::step::Step;
use crate::cluster::reports::RegionReport;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Region;

/// The weight of an empty replica, which still costs memory, ticks and heartbeats.
const REPLICA_BYTES: u64 = 16 << 20;

/// Iterates over all regions, starting after `last` and wrapping around.
pub fn rotate_after(
    regions: &BTreeSet<RegionId>,
    last: RegionId,
) -> impl Iterator<Item = RegionId> + Clone + '_ {
    let after = regions.range((Excluded(last), Unbounded));
    after.chain(regions.range(..=last)).copied()
}

/// A region as it will be when its operator has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectedRegion {
    pub stores: Vec<StoreId>,
    /// The leader's store, from the persisted hint if the region has not reported yet.
    pub leader: Option<StoreId>,
    /// The size, if known.
    pub bytes: Option<u64>,
    /// True if the region has reported in this PD leader's term.
    pub reported: bool,
    /// The leader's load, in get-equivalents per second.
    pub leader_load: u64,
    /// The load on each follower.
    pub follower_load: u64,
}

impl ProjectedRegion {
    fn placement(&self) -> (&[StoreId], Option<StoreId>) {
        (&self.stores, self.leader)
    }

    /// Projects a region from its descriptor, its heartbeat or leader hint, and its operator.
    pub fn of(
        region: &Region,
        report: Option<&RegionReport>,
        hint: Option<StoreId>,
        operator: Option<&Operator>,
    ) -> Self {
        let mut stores: Vec<_> = region
            .peers
            .iter()
            .map(|peer| StoreId(peer.store_id))
            .collect();
        let mut leader = report
            .map(|report| StoreId(report.leader.store_id))
            .or(hint);
        for step in operator.into_iter().flat_map(|operator| &operator.steps) {
            match step {
                Step::AddLearner(peer) | Step::Promote(peer) => add(&mut stores, peer.store_id),
                Step::Remove(peer) => stores.retain(|store| store.0 != peer.store_id),
                Step::TransferLeader { to, .. } => leader = Some(StoreId(to.store_id)),
                // These steps neither add nor remove a replica.
                Step::Demote(_) | Step::Exchange { .. } | Step::LeaveJoint | Step::Merge(_) => {}
            }
        }
        // A leader transfers leadership before it is removed.
        if leader.is_some_and(|leader| !stores.contains(&leader)) {
            leader = stores.first().copied();
        }
        Self {
            stores,
            leader,
            bytes: report.and_then(|report| report.known_bytes),
            reported: report.is_some(),
            leader_load: report.map_or(0, |report| report.load.leader_load()),
            follower_load: report.map_or(0, |report| report.load.follower_load()),
        }
    }

    /// Returns the load that moves with the leadership.
    pub fn transferable_load(&self) -> f64 {
        self.leader_load.saturating_sub(self.follower_load) as f64
    }
}

fn add(stores: &mut Vec<StoreId>, store: u64) {
    if !stores.contains(&StoreId(store)) {
        stores.push(StoreId(store));
    }
}

/// A store as it will be when all operators have finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProjectedStore {
    pub regions: BTreeSet<RegionId>,
    /// The regions that it leads.
    pub leaders: BTreeSet<RegionId>,
    /// The number of unreported regions that it leads or whose leader is unknown.
    pub unreported: usize,
    /// The total size of the replicas whose size is known.
    pub bytes: u64,
    /// The number of replicas of unknown size.
    pub unmeasured: usize,
    /// The load of all replicas, in get-equivalents per second.
    pub load: u64,
    /// The regions that it leads and that have any load, ordered by load.
    pub hot_regions: BTreeSet<(u64, RegionId)>,
}

/// Balancing tolerates one unreported region in this many. More would cause an error as large as
/// the cost of a move.
const UNKNOWN_RATIO: usize = 50;

impl ProjectedStore {
    /// Returns whether enough regions have reported to balance leaders.
    pub fn knows_leaders(&self) -> bool {
        self.unreported * UNKNOWN_RATIO <= self.leaders.len()
    }

    /// Returns whether enough sizes are known to balance data.
    pub fn knows_data(&self) -> bool {
        self.unmeasured * UNKNOWN_RATIO <= self.regions.len()
    }
}

#[derive(Clone, Debug, Default)]
pub struct ProjectedLoad {
    /// Boxed because up to half of a B-tree's slots are empty.
    regions: BTreeMap<RegionId, Box<ProjectedRegion>>,
    stores: BTreeMap<StoreId, ProjectedStore>,
    /// The number and total size of the regions whose size is known.
    measured_regions: usize,
    measured_bytes: u64,
    /// The regions whose projection may be out of date.
    dirty: BTreeSet<RegionId>,
    none: ProjectedStore,
}

impl ProjectedLoad {
    pub fn mark_dirty(&mut self, region: RegionId) {
        self.dirty.insert(region);
    }

    pub fn mark_all_dirty(&mut self, regions: impl Iterator<Item = RegionId>) {
        self.dirty = regions.chain(std::mem::take(&mut self.dirty)).collect();
    }

    /// Returns whether no region is dirty.
    pub fn is_fresh(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Recomputes a limited number of dirty regions and returns them. The callback returns `None`
    /// for a region that has left the map.
    pub fn refresh(
        &mut self,
        limit: usize,
        mut projection: impl FnMut(RegionId) -> Option<ProjectedRegion>,
    ) -> BTreeSet<RegionId> {
        let touched = if self.dirty.len() <= limit {
            std::mem::take(&mut self.dirty)
        } else {
            (0..limit).filter_map(|_| self.dirty.pop_first()).collect()
        };
        for id in &touched {
            self.replace(*id, projection(*id));
        }
        touched
    }

    fn replace(&mut self, id: RegionId, new: Option<ProjectedRegion>) {
        if self.region(id) == new.as_ref() {
            return;
        }
        let new = new.map(Box::new);
        let old = match new.clone() {
            Some(new) => self.regions.insert(id, new),
            None => self.regions.remove(&id),
        };
        // Usually only the size or the load has changed.
        let remains = old.as_deref().map(ProjectedRegion::placement)
            == new.as_deref().map(ProjectedRegion::placement);
        if let Some(old) = old {
            self.update_totals(id, &old, false);
            if !remains {
                self.detach(id, &old);
            }
        }
        if let Some(new) = new {
            if !remains {
                self.attach(id, &new);
            }
            self.update_totals(id, &new, true);
        }
    }

    fn attach(&mut self, id: RegionId, projection: &ProjectedRegion) {
        for store in &projection.stores {
            let totals = self.stores.entry(*store).or_default();
            totals.regions.insert(id);
            if projection.leader == Some(*store) {
                totals.leaders.insert(id);
            }
        }
    }

    fn detach(&mut self, id: RegionId, projection: &ProjectedRegion) {
        for store in &projection.stores {
            let totals = self.stores.entry(*store).or_default();
            totals.regions.remove(&id);
            totals.leaders.remove(&id);
            if totals.regions.is_empty() {
                self.stores.remove(store);
            }
        }
    }

    /// Adds a region to its stores' totals, or subtracts it.
    fn update_totals(&mut self, id: RegionId, projection: &ProjectedRegion, add: bool) {
        let bytes = projection.bytes.unwrap_or(0);
        let change = |count: &mut usize| {
            if add {
                *count += 1;
            } else {
                *count -= 1;
            }
        };
        let change_sum = |sum: &mut u64, part: u64| {
            if add {
                *sum += part;
            } else {
                *sum -= part;
            }
        };
        if projection.bytes.is_some() {
            change(&mut self.measured_regions);
            change_sum(&mut self.measured_bytes, bytes);
        }
        for store in &projection.stores {
            let totals = self.stores.entry(*store).or_default();
            let leads = projection.leader == Some(*store);
            change_sum(&mut totals.bytes, bytes);
            let load = if leads {
                projection.leader_load
            } else {
                projection.follower_load
            };
            change_sum(&mut totals.load, load);
            if leads && projection.leader_load > 0 {
                let busy = (projection.leader_load, id);
                if add {
                    totals.hot_regions.insert(busy)
                } else {
                    totals.hot_regions.remove(&busy)
                };
            }
            if projection.bytes.is_none() {
                change(&mut totals.unmeasured);
            }
            if !projection.reported && (leads || projection.leader.is_none()) {
                change(&mut totals.unreported);
            }
        }
    }

    pub fn region(&self, id: RegionId) -> Option<&ProjectedRegion> {
        self.regions.get(&id).map(Box::as_ref)
    }

    /// Iterates over all regions, starting after `last` and wrapping around.
    pub fn after(&self, last: RegionId) -> impl Iterator<Item = RegionId> + '_ {
        let before = self.regions.range(..=last);
        let after = self.regions.range((Excluded(last), Unbounded));
        after.chain(before).map(|(id, _)| *id)
    }

    pub fn len(&self) -> usize {
        self.regions.len()
    }

    pub fn is_empty(&self) -> bool {
        self.regions.is_empty()
    }

    pub fn store(&self, store: StoreId) -> &ProjectedStore {
        self.stores.get(&store).unwrap_or(&self.none)
    }

    /// Returns the mean region size, which stands in for unknown sizes.
    pub fn mean_bytes(&self) -> f64 {
        match self.measured_regions {
            0 => 0.0,
            regions => self.measured_bytes as f64 / regions as f64,
        }
    }

    /// Returns the weight of an average replica.
    pub fn mean_weight(&self) -> f64 {
        self.mean_bytes() + REPLICA_BYTES as f64
    }

    /// Returns the weight of one replica in its store's data size.
    pub fn weight(&self, projection: &ProjectedRegion) -> f64 {
        let bytes = projection
            .bytes
            .map_or(self.mean_bytes(), |bytes| bytes as f64);
        bytes + REPLICA_BYTES as f64
    }

    pub fn weight_of(&self, region: RegionId) -> f64 {
        self.region(region)
            .map_or(self.mean_weight(), |projection| self.weight(projection))
    }

    /// Returns the total weight of a store's replicas.
    pub fn data(&self, store: StoreId) -> f64 {
        let totals = self.store(store);
        let unmeasured = totals.unmeasured as f64 * self.mean_bytes();
        totals.bytes as f64 + unmeasured + (totals.regions.len() as u64 * REPLICA_BYTES) as f64
    }

    /// Describes the first difference from another projection, for tests and the simulation.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let differs = |id: &&RegionId| self.regions.get(id) != other.regions.get(id);
        let regions = self.regions.keys().chain(other.regions.keys());
        if let Some(id) = regions.into_iter().find(differs) {
            let one = self.regions.get(id);
            let two = other.regions.get(id);
            return Some(format!("region {}: {one:?} and {two:?}", id.0));
        }
        let same = self.stores == other.stores
            && self.measured_regions == other.measured_regions
            && self.measured_bytes == other.measured_bytes;
        (!same).then(|| format!("stores: {:?} and {:?}", self.stores, other.stores))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn footprint() -> impl Strategy<Value = Option<ProjectedRegion>> {
        let stores = prop::collection::btree_set(1..6u64, 1..4);
        let parts = (
            stores,
            any::<prop::sample::Index>(),
            prop::option::of(0..1_000_000u64),
            any::<bool>(),
            (0..100_000u64, 0..100_000u64),
        );
        prop::option::weighted(0.9, parts).prop_map(|parts| {
            parts.map(
                |(stores, leader, bytes, reported, (leads, follower_load))| {
                    let stores: Vec<_> = stores.into_iter().map(StoreId).collect();
                    ProjectedRegion {
                        leader: Some(stores[leader.index(stores.len())]),
                        stores,
                        bytes,
                        reported,
                        leader_load: leads,
                        follower_load,
                    }
                },
            )
        })
    }

    proptest! {
        #[test]
        fn store_totals_match_the_regions(changes in prop::collection::vec((1..8u64, footprint()), 0..60)) {
            let (mut projected, mut last) = (ProjectedLoad::default(), BTreeMap::new());
            for (id, new) in changes {
                projected.mark_dirty(RegionId(id));
                prop_assert_eq!(projected.refresh(1, |_| new.clone()).len(), 1);
                last.insert(RegionId(id), new);
            }
            let mut fresh = ProjectedLoad::default();
            for id in last.keys() {
                fresh.mark_dirty(*id);
            }
            while !fresh.is_fresh() {
                fresh.refresh(3, |id| last[&id].clone());
            }
            prop_assert_eq!(projected.difference(&fresh), None);
            let all: f64 = (1..6).map(|store| fresh.data(StoreId(store))).sum();
            let each = last.values().flatten().map(|one| one.stores.len() as f64 * fresh.weight(one));
            prop_assert!((all - each.sum::<f64>()).abs() < 1.0);
            let all: u64 = (1..6).map(|store| fresh.store(StoreId(store)).load).sum();
            let each = last.values().flatten();
            let each = each.map(|one| one.leader_load + one.follower_load * (one.stores.len() as u64 - 1));
            prop_assert_eq!(all, each.sum::<u64>());
        }
    }

    #[test]
    fn unknown_sizes_count_as_the_mean() {
        let mut projected = ProjectedLoad::default();
        let region = |store, bytes| ProjectedRegion {
            stores: vec![StoreId(store)],
            leader: Some(StoreId(store)),
            bytes,
            reported: bytes.is_some(),
            leader_load: 0,
            follower_load: 0,
        };
        for (id, projection) in [
            (1, region(1, Some(100))),
            (2, region(1, Some(300))),
            (3, region(2, None)),
        ] {
            projected.mark_dirty(RegionId(id));
            projected.refresh(1, |_| Some(projection.clone()));
        }
        assert_eq!(projected.data(StoreId(2)), 200.0 + REPLICA_BYTES as f64);
        let known = |store| {
            let totals = projected.store(StoreId(store));
            (totals.knows_leaders(), totals.knows_data())
        };
        assert_eq!(
            [known(1), known(2), known(3)],
            [(true, true), (false, false), (true, true)]
        );
        // The leader is unknown, so store 1 may lead more regions than it appears to.
        let leaderless = ProjectedRegion {
            stores: vec![StoreId(1), StoreId(3)],
            leader: None,
            ..region(1, None)
        };
        projected.mark_dirty(RegionId(4));
        projected.refresh(1, |_| Some(leaderless.clone()));
        assert!(!projected.store(StoreId(1)).knows_leaders());
    }
}
