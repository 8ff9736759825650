//! Applies the registrations of stores, and the changes of their states.

use super::record::{self, FORMAT};
use super::{ApplyResult, Cluster, CommandError};
use std::collections::BTreeMap;
use yadkv_engine::WriteBatch;
use yadkv_proto::extensionpb::LogSequence;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{NodeState, Store, StoreState};
use yadkv_proto::placementpb::{SetStoreState, StoreRecord};
use yadkv_proto::release;

pub(super) fn min_entry_level(stores: &BTreeMap<StoreId, Store>) -> Option<u32> {
    let is_live = |store: &&Store| store.state() != StoreState::Tombstone;
    stores.values().filter(is_live).map(release::entries).min()
}

/// The node state of an Offline store that remains in the cluster when empty. All other stores are
/// Serving.
const DRAINED: NodeState = NodeState::Preparing;

/// Returns whether a store is draining or drained, as opposed to being decommissioned.
pub fn is_drained(store: &Store) -> bool {
    store.state() == StoreState::Offline && store.node_state() == DRAINED
}

impl Cluster {
    pub(super) fn put_store(
        &mut self,
        new: Store,
        moves: bool,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let id = StoreId(new.id);
        // An id above the bound would later be allocated to another store.
        if id == StoreId::NONE || id.0 >= self.meta.id_bound {
            return Err(CommandError::UnknownId(id));
        }
        let old = self.stores.get(&id);
        // The regions have gone on without this store, so its replicas are stale.
        if old.is_some_and(|old| old.state() == StoreState::Tombstone) {
            return Err(CommandError::Tombstone(id));
        }
        if let Some(owner) = self.address_owner(&new).filter(|_| !moves) {
            return Err(CommandError::AddressTaken {
                address: new.address,
                owner,
            });
        }
        let mut store = new;
        // A restart must not undo a drain or a removal.
        store.state = old.map_or(StoreState::Up as i32, |old| old.state);
        store.node_state = old.map_or(NodeState::Serving as i32, |old| old.node_state);
        self.tuning.restore_labels(&mut store);
        self.save_store(store, batch);
        Ok(())
    }

    pub(super) fn set_store_state(
        &mut self,
        set: &SetStoreState,
        batch: &mut WriteBatch,
    ) -> ApplyResult {
        let id = StoreId(set.store_id);
        let mut store = self
            .stores
            .get(&id)
            .cloned()
            .ok_or(CommandError::UnknownId(id))?;
        use StoreState::{Offline, Tombstone, Up};
        match (store.state(), set.state()) {
            (Tombstone, _) => return Err(CommandError::Tombstone(id)),
            (Up, Offline) | (Offline, Up | Tombstone) => {}
            (Offline, Offline) if set.stays != is_drained(&store) => {}
            _ => return Err(CommandError::AlreadyDone),
        }
        store.set_state(set.state());
        store.set_node_state(if set.stays {
            DRAINED
        } else {
            NodeState::Serving
        });
        if set.state() == Tombstone {
            self.forget_tuning(id, batch);
        }
        self.save_store(store, batch);
        Ok(())
    }

    pub(super) fn save_store(&mut self, store: Store, batch: &mut WriteBatch) {
        let value = StoreRecord {
            format: FORMAT,
            store: Some(store.clone()),
            sequence: self.sequence(StoreId(store.id)),
        };
        let key = record::id_key(store.id);
        batch.put(record::STORE, key, record::encode(&value));
        self.stores.insert(StoreId(store.id), store);
        self.entry_level = min_entry_level(&self.stores);
    }

    pub(super) fn save_sequences(&mut self, sequences: Vec<LogSequence>, batch: &mut WriteBatch) {
        for sequence in sequences {
            let id = StoreId(sequence.store_id);
            if let Some(store) = self.stores.get(&id).cloned() {
                self.sequences.insert(id, sequence);
                self.save_store(store, batch);
            }
        }
    }
}
