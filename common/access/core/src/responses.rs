//! Finds what a store's response to a tenant would reveal beyond its grants.
//!
//! A foreign key can appear as a region boundary, as the primary or a secondary key of a lock, or in the
//! wait chain of a deadlock.

use crate::Rights;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::{errorpb, key_error};

/// The number of transactions that are resolved before a request is repeated.
const TRANSACTIONS_MAX: usize = 64;

/// Returns whether a region error shows the boundaries of a foreign region.
pub fn reveals_region(rights: &Rights, error: &errorpb::Error) -> bool {
    let current = error
        .epoch_not_match
        .iter()
        .flat_map(|stale| &stale.current_regions);
    let missed = error
        .key_not_in_region
        .iter()
        .map(|one| KeyRange::new(one.start_key.clone(), one.end_key.clone()));
    current
        .map(KeyRange::of)
        .chain(missed)
        .any(|range| !rights.sees_region(&range))
}

/// Returns a lock of each transaction that blocks a read or write, and that the tenant may not resolve.
pub fn foreign_locks(rights: &Rights, response: &StoreResponse) -> Vec<LockInfo> {
    let mut found = BTreeMap::<(u64, Bytes), LockInfo>::new();
    key_error::visit(response, &mut |error| {
        let Some(lock) = error.locked.as_deref() else {
            return;
        };
        if rights.may_resolve(&lock.key, &lock.primary_lock, lock.use_async_commit)
            || found.len() >= TRANSACTIONS_MAX
        {
            return;
        }
        found
            .entry((lock.lock_version, lock.primary_lock.clone()))
            // The resolver clears the whole region for a large transaction, and only one key otherwise.
            .and_modify(|known| known.txn_size = u64::MAX)
            .or_insert_with(|| lock.clone());
    });
    found.into_values().collect()
}

/// Returns whether a response describes a lock that names a key which the tenant may not read. A principal
/// with a wider grant can leave such a lock on the tenant's own keys.
pub fn reveals_lock(rights: &Rights, response: &StoreResponse) -> bool {
    let names_foreign_key = |primary: &Bytes, secondaries: &[Bytes]| {
        let mut keys = secondaries.iter().chain([primary]);
        keys.any(|key| !rights.reads_txn_key(key))
    };
    let is_foreign = |lock: &LockInfo| names_foreign_key(&lock.primary_lock, &lock.secondaries);
    let mut reveals = match response {
        StoreResponse::KvCheckTxnStatus(status) => {
            status.lock_info.as_deref().is_some_and(is_foreign)
        }
        StoreResponse::KvCheckSecondaryLocks(check) => check.locks.iter().any(is_foreign),
        StoreResponse::MvccGetByKey(found) => {
            let lock = found.info.as_ref().and_then(|info| info.lock.as_ref());
            lock.is_some_and(|lock| names_foreign_key(&lock.primary, &lock.secondaries))
        }
        _ => false,
    };
    key_error::visit(response, &mut |error| {
        let mismatch = error.primary_mismatch.as_ref();
        let mismatched = mismatch.and_then(|mismatch| mismatch.lock_info.as_deref());
        let mut locks = error.locked.as_deref().into_iter().chain(mismatched);
        reveals |= locks.any(is_foreign);
    });
    reveals
}

/// Removes the waits for foreign keys from a deadlock error. A cycle has them if it passes through
/// principals whose grants overlap only in part.
pub fn remove_foreign_waits(rights: &Rights, response: &mut StoreResponse) {
    let StoreResponse::KvPessimisticLock(response) = response else {
        return;
    };
    let errors = response.errors.iter_mut();
    for deadlock in errors.filter_map(|error| error.deadlock.as_mut()) {
        deadlock
            .wait_chain
            .retain(|wait| rights.reads_txn_key(&wait.key));
        if !rights.reads_txn_key(&deadlock.deadlock_key) {
            deadlock.deadlock_key = deadlock.lock_key.clone();
            deadlock.deadlock_key_hash = 0;
        }
    }
}
