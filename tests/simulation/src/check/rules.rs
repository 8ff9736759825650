//! Computes the placement that rules require for a region, as far as the available stores allow.
//!
//! This is independent of PD's scheduling code, so that the convergence check can verify PD's
//! result.

use std::collections::{BTreeMap, BTreeSet};
use yadkv_placement_core::cluster::{Cluster, is_drained};
use yadkv_proto::metapb::{Region, Store, StoreState};
use yadkv_proto::storagepb::{Place, Rule};

/// The number of voters per region.
pub const VOTERS: usize = 3;

/// The expected placement of one region.
pub struct ExpectedPlacement {
    pub learners: usize,
    /// The stores that may have replicas, with their zones.
    pub stores: BTreeMap<u64, usize>,
    /// Drained stores that keep their replica, because the rule allows no other store for it.
    pub kept: BTreeSet<u64>,
    /// The available stores on which the leader should be.
    pub leaders: BTreeSet<u64>,
}

pub fn expected_placement(cluster: &Cluster, region: &Region) -> ExpectedPlacement {
    let covers = |rule: &&Rule| {
        let ends_there = !region.end_key.is_empty()
            && (rule.end_key.is_empty() || region.end_key <= rule.end_key);
        rule.start_key <= region.start_key && ends_there
    };
    let rule = cluster.rules().values().find(covers);
    let in_use = cluster.stores().values();
    let in_use = in_use.filter(|store| store.state() == StoreState::Up);
    let at = |store: &Store| {
        let mut labels = store.labels.iter();
        let zone = labels.find(|label| label.key == "zone")?;
        Some((store.id, zone.value.parse().ok()?))
    };
    let in_use: BTreeMap<u64, usize> = in_use.filter_map(at).collect();
    let drained = cluster.stores().values().filter(|store| is_drained(store));
    let drained: BTreeMap<u64, usize> = drained.filter_map(at).collect();
    let those = |among: &BTreeMap<u64, usize>, places: &[Place]| {
        let fits = |zone: &usize| {
            let has = |place: &Place| place.values.contains(&zone.to_string());
            places.iter().all(has)
        };
        let mut those = among.clone();
        those.retain(|_, zone| fits(zone));
        those
    };
    let allowed = rule.map_or(&[][..], |rule| &rule.stores);
    let mut stores = those(&in_use, allowed);
    let holds = |store: &u64| region.peers.iter().any(|peer| peer.store_id == *store);
    let has_no_target = !allowed.is_empty() && stores.len() < VOTERS && stores.keys().all(holds);
    let mut kept = those(&drained, allowed);
    kept.retain(|store, _| has_no_target && holds(store));
    stores.extend(&kept);
    if stores.len() < VOTERS {
        stores.extend(&in_use);
    }
    let learners = rule.map_or(0, |rule| rule.learners as usize);
    let leaders = those(&in_use, rule.map_or(&[][..], |rule| &rule.leaders));
    ExpectedPlacement {
        learners: learners.min(in_use.len().saturating_sub(VOTERS)),
        stores,
        kept: kept.into_keys().collect(),
        leaders: leaders.into_keys().collect(),
    }
}
