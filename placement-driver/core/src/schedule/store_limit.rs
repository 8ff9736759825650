//! Store limits: bounds on concurrent operators, which protect client latency.
//!
//! The sender of a replica is the region's leader, not the replica that is removed. Each store may
//! take part in:
//!
//! - `schedule.operators_per_store_max` leader transfers;
//! - `schedule.snapshots_per_store_max` repairs as the receiver;
//! - that many times [`REGION_BYTES_MIN`] of balancing moves as sender or receiver, or
//!   [`NEARLY_FULL_FACTOR`] as much to relieve a nearly full disk. One move of any size is always
//!   allowed.
//!
//! An operator can also limit a store's replicas per minute ([`super::View::is_within_rate`]).

use super::operator::Operators;
use super::operator::step::Step;
use super::projected_load::ProjectedLoad;
use crate::config::ScheduleConfig;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::id::{RegionId, StoreId};

/// The minimum size charged for a move. Small regions cost conf changes and syncs rather than
/// bytes.
pub const REGION_BYTES_MIN: u64 = 64 << 20;

/// The factor for moves off a nearly full disk, where higher latency is better than rejected
/// writes.
const NEARLY_FULL_FACTOR: u64 = 4;

/// The work that running operators cause on each store.
#[derive(Clone, Debug, Default)]
pub struct InFlight {
    stores: BTreeMap<StoreId, StoreUsage>,
    /// The regions that have an operator or are the target of a merge.
    regions: BTreeSet<RegionId>,
}

#[derive(Clone, Copy, Debug, Default)]
struct StoreUsage {
    transfers: usize,
    new_replicas: usize,
    bytes: u64,
    merges: usize,
}

impl InFlight {
    pub fn of(operators: &Operators, projected: &ProjectedLoad) -> Self {
        let mut stores = BTreeMap::<StoreId, StoreUsage>::new();
        let mut regions = BTreeSet::new();
        for operator in operators.running() {
            regions.extend(operator.target().into_iter().chain([operator.region]));
            let merging = operator
                .target()
                .and_then(|_| projected.region(operator.region));
            for store in merging.into_iter().flat_map(|region| &region.stores) {
                stores.entry(*store).or_default().merges += 1;
            }
            if let [Step::TransferLeader { from, to }] = operator.steps[..] {
                for store in [from, StoreId(to.store_id)] {
                    stores.entry(store).or_default().transfers += 1;
                }
            }
            let Some(made) = operator.new_replica_store() else {
                continue;
            };
            stores.entry(made).or_default().new_replicas += 1;
            let leader = projected.region(operator.region);
            let sender = operator.sender(leader.and_then(|region| region.leader));
            for store in sender.into_iter().chain([made]) {
                stores.entry(store).or_default().bytes += operator.bytes.max(REGION_BYTES_MIN);
            }
        }
        Self { stores, regions }
    }

    fn on(&self, store: StoreId) -> StoreUsage {
        self.stores.get(&store).copied().unwrap_or_default()
    }

    /// Returns whether a region has an operator or is the target of a merge.
    pub fn has_operator(&self, region: RegionId) -> bool {
        self.regions.contains(&region)
    }

    /// Returns whether a store may give or receive one more leader.
    pub fn allows_transfer(&self, store: StoreId, config: &ScheduleConfig) -> bool {
        self.on(store).transfers < config.operators_per_store_max as usize
    }

    /// Returns whether a store may receive one more replica for repair.
    pub fn allows_repair(&self, store: StoreId, config: &ScheduleConfig) -> bool {
        self.on(store).new_replicas < config.snapshots_per_store_max as usize
    }

    /// Returns whether a store may send or receive `bytes` more for balancing. The limit is higher
    /// if the source disk is nearly full.
    pub fn allows_move(
        &self,
        store: StoreId,
        bytes: u64,
        nearly_full: bool,
        config: &ScheduleConfig,
    ) -> bool {
        let current = self.on(store).bytes;
        let more = bytes.max(REGION_BYTES_MIN);
        let times = if nearly_full { NEARLY_FULL_FACTOR } else { 1 };
        let most = times * u64::from(config.snapshots_per_store_max) * REGION_BYTES_MIN;
        current == 0 || current.saturating_add(more) <= most
    }

    /// Returns the number of merging regions with a replica on a store.
    pub fn merges(&self, store: StoreId) -> usize {
        self.on(store).merges
    }

    /// Returns the snapshot bytes in flight to or from a store.
    pub fn bytes(&self, store: StoreId) -> u64 {
        self.on(store).bytes
    }
}
