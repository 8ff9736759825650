//! The projected load of every store once all running operators have finished (operator influence
//! in TiKV's PD).
//!
//! A heartbeat, map change or operator change marks a region dirty ([`Ledger::touch`]), and the
//! scheduler recomputes dirty regions ([`Ledger::refresh`]) before it decides. Each region has
//! exactly one [`Footprint`], so a move counts in full from its start and is reverted if it fails.
//! The per-store totals equal the sums over the regions, which the simulation verifies.
//!
//! A region takes about 170 bytes, and an update costs O(log n).

use super::operator::Operator;
use super::operator::step::Step;
use crate::cluster::reports::Lead;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::Region;

/// The weight of an empty replica, which still costs memory, ticks and heartbeats.
const REPLICA_BYTES: u64 = 16 << 20;

/// Iterates over all regions, starting after `last` and wrapping around.
pub fn around(
    regions: &BTreeSet<RegionId>,
    last: RegionId,
) -> impl Iterator<Item = RegionId> + Clone + '_ {
    let after = regions.range((Excluded(last), Unbounded));
    after.chain(regions.range(..=last)).copied()
}

/// A region as it will be when its operator has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Footprint {
    pub stores: Vec<StoreId>,
    /// The leader's store, from the persisted hint if the region has not reported yet.
    pub leader: Option<StoreId>,
    /// The size, if known.
    pub bytes: Option<u64>,
    /// True if the region has reported in this PD leader's term.
    pub heard: bool,
    /// The leader's load, in get-equivalents per second.
    pub leads: u64,
    /// The load on each follower.
    pub follows: u64,
}

impl Footprint {
    fn place(&self) -> (&[StoreId], Option<StoreId>) {
        (&self.stores, self.leader)
    }

    /// Projects a region from its descriptor, its heartbeat or leader hint, and its operator.
    pub fn of(
        region: &Region,
        lead: Option<&Lead>,
        noted: Option<StoreId>,
        operator: Option<&Operator>,
    ) -> Self {
        let mut stores: Vec<_> = region
            .peers
            .iter()
            .map(|peer| StoreId(peer.store_id))
            .collect();
        let mut leader = lead.map(|lead| StoreId(lead.peer.store_id)).or(noted);
        for step in operator.into_iter().flat_map(|operator| &operator.steps) {
            match step {
                Step::AddLearner(peer) | Step::Promote(peer) => add(&mut stores, peer.store_id),
                Step::Remove(peer) => stores.retain(|store| store.0 != peer.store_id),
                Step::TransferLeader { to, .. } => leader = Some(StoreId(to.store_id)),
                // These steps neither add nor remove a replica.
                Step::Exchange { .. } | Step::LeaveJoint | Step::Merge(_) => {}
            }
        }
        // A leader transfers leadership before it is removed.
        if leader.is_some_and(|leader| !stores.contains(&leader)) {
            leader = stores.first().copied();
        }
        Self {
            stores,
            leader,
            bytes: lead.and_then(|lead| lead.known_bytes),
            heard: lead.is_some(),
            leads: lead.map_or(0, |lead| lead.load.leads()),
            follows: lead.map_or(0, |lead| lead.load.follows()),
        }
    }

    /// Returns the load that moves with the leadership.
    pub fn handed(&self) -> f64 {
        self.leads.saturating_sub(self.follows) as f64
    }
}

fn add(stores: &mut Vec<StoreId>, store: u64) {
    if !stores.contains(&StoreId(store)) {
        stores.push(StoreId(store));
    }
}

/// A store as it will be when all operators have finished.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    pub regions: BTreeSet<RegionId>,
    /// The regions that it leads.
    pub led: BTreeSet<RegionId>,
    /// The number of unreported regions that it leads or whose leader is unknown.
    pub unheard: usize,
    /// The total size of the replicas whose size is known.
    pub bytes: u64,
    /// The number of replicas of unknown size.
    pub unmeasured: usize,
    /// The load of all replicas, in get-equivalents per second.
    pub load: u64,
    /// The regions that it leads and that have any load, ordered by load.
    pub busy: BTreeSet<(u64, RegionId)>,
}

/// Balancing tolerates one unreported region in this many. More would cause an error as large as
/// the cost of a move.
const UNKNOWN_PART: usize = 50;

impl Account {
    /// Returns whether enough regions have reported to balance leaders.
    pub fn knows_leaders(&self) -> bool {
        self.unheard * UNKNOWN_PART <= self.led.len()
    }

    /// Returns whether enough sizes are known to balance data.
    pub fn knows_data(&self) -> bool {
        self.unmeasured * UNKNOWN_PART <= self.regions.len()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// Boxed because up to half of a B-tree's slots are empty.
    footprints: BTreeMap<RegionId, Box<Footprint>>,
    accounts: BTreeMap<StoreId, Account>,
    /// The number and total size of the regions whose size is known.
    measured: (usize, u64),
    /// The regions whose projection may be out of date.
    touched: BTreeSet<RegionId>,
    none: Account,
}

impl Ledger {
    pub fn touch(&mut self, region: RegionId) {
        self.touched.insert(region);
    }

    pub fn touch_all(&mut self, regions: impl Iterator<Item = RegionId>) {
        self.touched = regions.chain(std::mem::take(&mut self.touched)).collect();
    }

    /// Returns whether no region is dirty.
    pub fn is_fresh(&self) -> bool {
        self.touched.is_empty()
    }

    /// Recomputes a limited number of dirty regions and returns them. The callback returns `None`
    /// for a region that has left the map.
    pub fn refresh(
        &mut self,
        most: usize,
        mut footprint: impl FnMut(RegionId) -> Option<Footprint>,
    ) -> BTreeSet<RegionId> {
        let touched = match self.touched.len() <= most {
            true => std::mem::take(&mut self.touched),
            false => (0..most).filter_map(|_| self.touched.pop_first()).collect(),
        };
        for id in &touched {
            self.replace(*id, footprint(*id));
        }
        touched
    }

    fn replace(&mut self, id: RegionId, new: Option<Footprint>) {
        if self.region(id) == new.as_ref() {
            return;
        }
        let new = new.map(Box::new);
        let old = match new.clone() {
            Some(new) => self.footprints.insert(id, new),
            None => self.footprints.remove(&id),
        };
        // Usually only the size or the load has changed.
        let stays = old.as_deref().map(Footprint::place) == new.as_deref().map(Footprint::place);
        if let Some(old) = old {
            self.count(id, &old, false);
            if !stays {
                self.leave(id, &old);
            }
        }
        if let Some(new) = new {
            if !stays {
                self.enter(id, &new);
            }
            self.count(id, &new, true);
        }
    }

    fn enter(&mut self, id: RegionId, footprint: &Footprint) {
        for store in &footprint.stores {
            let account = self.accounts.entry(*store).or_default();
            account.regions.insert(id);
            if footprint.leader == Some(*store) {
                account.led.insert(id);
            }
        }
    }

    fn leave(&mut self, id: RegionId, footprint: &Footprint) {
        for store in &footprint.stores {
            let account = self.accounts.entry(*store).or_default();
            account.regions.remove(&id);
            account.led.remove(&id);
            if account.regions.is_empty() {
                self.accounts.remove(store);
            }
        }
    }

    /// Adds a region to its stores' totals, or subtracts it.
    fn count(&mut self, id: RegionId, footprint: &Footprint, comes: bool) {
        let bytes = footprint.bytes.unwrap_or(0);
        let change = |count: &mut usize| match comes {
            true => *count += 1,
            false => *count -= 1,
        };
        let change_sum = |sum: &mut u64, part: u64| match comes {
            true => *sum += part,
            false => *sum -= part,
        };
        if footprint.bytes.is_some() {
            change(&mut self.measured.0);
            change_sum(&mut self.measured.1, bytes);
        }
        for store in &footprint.stores {
            let account = self.accounts.entry(*store).or_default();
            let leads = footprint.leader == Some(*store);
            change_sum(&mut account.bytes, bytes);
            let load = if leads {
                footprint.leads
            } else {
                footprint.follows
            };
            change_sum(&mut account.load, load);
            if leads && footprint.leads > 0 {
                let busy = (footprint.leads, id);
                match comes {
                    true => account.busy.insert(busy),
                    false => account.busy.remove(&busy),
                };
            }
            if footprint.bytes.is_none() {
                change(&mut account.unmeasured);
            }
            if !footprint.heard && (leads || footprint.leader.is_none()) {
                change(&mut account.unheard);
            }
        }
    }

    pub fn region(&self, id: RegionId) -> Option<&Footprint> {
        self.footprints.get(&id).map(Box::as_ref)
    }

    /// Iterates over all regions, starting after `last` and wrapping around.
    pub fn after(&self, last: RegionId) -> impl Iterator<Item = RegionId> + '_ {
        let before = self.footprints.range(..=last);
        let after = self.footprints.range((Excluded(last), Unbounded));
        after.chain(before).map(|(id, _)| *id)
    }

    pub fn len(&self) -> usize {
        self.footprints.len()
    }

    pub fn is_empty(&self) -> bool {
        self.footprints.is_empty()
    }

    pub fn account(&self, store: StoreId) -> &Account {
        self.accounts.get(&store).unwrap_or(&self.none)
    }

    /// Returns the mean region size, which stands in for unknown sizes.
    fn mean_bytes(&self) -> f64 {
        match self.measured {
            (0, _) => 0.0,
            (regions, bytes) => bytes as f64 / regions as f64,
        }
    }

    /// Returns the weight of an average replica.
    pub fn mean_mass(&self) -> f64 {
        self.mean_bytes() + REPLICA_BYTES as f64
    }

    /// Returns the weight of one replica in its store's data size.
    pub fn mass(&self, footprint: &Footprint) -> f64 {
        let bytes = footprint
            .bytes
            .map_or(self.mean_bytes(), |bytes| bytes as f64);
        bytes + REPLICA_BYTES as f64
    }

    pub fn mass_of(&self, region: RegionId) -> f64 {
        self.region(region)
            .map_or(self.mean_mass(), |footprint| self.mass(footprint))
    }

    /// Returns the total weight of a store's replicas.
    pub fn data(&self, store: StoreId) -> f64 {
        let account = self.account(store);
        let unmeasured = account.unmeasured as f64 * self.mean_bytes();
        account.bytes as f64 + unmeasured + (account.regions.len() as u64 * REPLICA_BYTES) as f64
    }

    /// Describes the first difference from another projection, for tests and the simulation.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let differs = |id: &&RegionId| self.footprints.get(id) != other.footprints.get(id);
        let regions = self.footprints.keys().chain(other.footprints.keys());
        if let Some(id) = regions.into_iter().find(differs) {
            let (one, two) = (self.footprints.get(id), other.footprints.get(id));
            return Some(format!("region {}: {one:?} and {two:?}", id.0));
        }
        let same = self.accounts == other.accounts && self.measured == other.measured;
        (!same).then(|| format!("stores: {:?} and {:?}", self.accounts, other.accounts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn footprint() -> impl Strategy<Value = Option<Footprint>> {
        let stores = prop::collection::btree_set(1..6u64, 1..4);
        let parts = (
            stores,
            any::<prop::sample::Index>(),
            prop::option::of(0..1_000_000u64),
            any::<bool>(),
            (0..100_000u64, 0..100_000u64),
        );
        prop::option::weighted(0.9, parts).prop_map(|parts| {
            parts.map(|(stores, leader, bytes, heard, (leads, follows))| {
                let stores: Vec<_> = stores.into_iter().map(StoreId).collect();
                Footprint {
                    leader: Some(stores[leader.index(stores.len())]),
                    stores,
                    bytes,
                    heard,
                    leads,
                    follows,
                }
            })
        })
    }

    proptest! {
        #[test]
        fn sums_are_those_of_the_footprints(changes in prop::collection::vec((1..8u64, footprint()), 0..60)) {
            let (mut ledger, mut last) = (Ledger::default(), BTreeMap::new());
            for (id, new) in changes {
                ledger.touch(RegionId(id));
                prop_assert_eq!(ledger.refresh(1, |_| new.clone()).len(), 1);
                last.insert(RegionId(id), new);
            }
            let mut fresh = Ledger::default();
            for id in last.keys() {
                fresh.touch(*id);
            }
            while !fresh.is_fresh() {
                fresh.refresh(3, |id| last[&id].clone());
            }
            prop_assert_eq!(ledger.difference(&fresh), None);
            let all: f64 = (1..6).map(|store| fresh.data(StoreId(store))).sum();
            let each = last.values().flatten().map(|one| one.stores.len() as f64 * fresh.mass(one));
            prop_assert!((all - each.sum::<f64>()).abs() < 1.0);
            let all: u64 = (1..6).map(|store| fresh.account(StoreId(store)).load).sum();
            let each = last.values().flatten();
            let each = each.map(|one| one.leads + one.follows * (one.stores.len() as u64 - 1));
            prop_assert_eq!(all, each.sum::<u64>());
        }
    }

    #[test]
    fn what_is_unknown_counts_as_the_mean() {
        let mut ledger = Ledger::default();
        let region = |store, bytes| Footprint {
            stores: vec![StoreId(store)],
            leader: Some(StoreId(store)),
            bytes,
            heard: bytes.is_some(),
            leads: 0,
            follows: 0,
        };
        for (id, footprint) in [
            (1, region(1, Some(100))),
            (2, region(1, Some(300))),
            (3, region(2, None)),
        ] {
            ledger.touch(RegionId(id));
            ledger.refresh(1, |_| Some(footprint.clone()));
        }
        assert_eq!(ledger.data(StoreId(2)), 200.0 + REPLICA_BYTES as f64);
        let known = |store| {
            let account = ledger.account(StoreId(store));
            (account.knows_leaders(), account.knows_data())
        };
        assert_eq!(
            [known(1), known(2), known(3)],
            [(true, true), (false, false), (true, true)]
        );
        // The leader is unknown, so store 1 may lead more regions than it appears to.
        let unled = Footprint {
            stores: vec![StoreId(1), StoreId(3)],
            leader: None,
            ..region(1, None)
        };
        ledger.touch(RegionId(4));
        ledger.refresh(1, |_| Some(unled.clone()));
        assert!(!ledger.account(StoreId(1)).knows_leaders());
    }
}
