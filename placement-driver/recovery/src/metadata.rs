//! Merges what the stores know of a lost PD's metadata.

use std::collections::BTreeMap;
use yadkv_proto::metapb::{Store, StoreState};
use yadkv_proto::recoverypb::{Inventory, Metadata, Replica};
use yadkv_proto::storagepb::V1Owner;

/// Returns the newest copy of PD's metadata, with whatever the stores have learnt since.
pub(crate) fn newest_metadata(stores: &[Inventory]) -> Metadata {
    let copies = stores.iter().filter_map(|store| store.metadata.as_ref());
    let mut metadata = copies
        .max_by_key(|copy| copy.version())
        .cloned()
        .unwrap_or_default();
    let v1_owner = stores
        .iter()
        .map(Inventory::v1_owner)
        .find(|owner| *owner != V1Owner::Nobody);
    let regions = stores
        .iter()
        .flat_map(|store| &store.replicas)
        .map(Replica::descriptor);
    metadata.complete(v1_owner.unwrap_or(V1Owner::Nobody), regions.clone());
    let mut known: BTreeMap<u64, Store> = metadata
        .stores
        .drain(..)
        .map(|store| (store.id, store))
        .collect();
    // A store that has joined after the copy was made must be accounted for too.
    let named = regions
        .flat_map(|region| &region.peers)
        .map(|peer| peer.store_id);
    for id in named.chain(stores.iter().map(|store| store.store_id)) {
        known.entry(id).or_insert_with(|| Store {
            id,
            ..Store::default()
        });
    }
    let cluster = metadata.cluster.get_or_insert_default();
    for store in stores {
        let safe_points = store
            .replicas
            .iter()
            .filter_map(|replica| Some(replica.applied?.safe_point));
        // GC may have deleted versions up to any replica's safe point, and timestamps may have been
        // issued up to any ceiling. The new PD must not start below either.
        cluster.safe_point = safe_points.fold(cluster.safe_point, u64::max);
        cluster.tso_bound_ms = cluster.tso_bound_ms.max(store.ceiling_ms);
        cluster.cluster_id = store.cluster_id;
    }
    for record in stores.iter().filter_map(|store| store.record.as_ref()) {
        cluster.generation = cluster.generation.max(record.generation);
        for id in &record.lost_stores {
            known
                .entry(*id)
                .and_modify(|store| store.set_state(StoreState::Tombstone));
        }
    }
    metadata.stores = known.into_values().collect();
    metadata
}
