//! Finds the locks that a client may not resolve, because it lacks write access to their transactions.
//!
//! Such a client never sees the lock. The store resolves it and repeats the request
//! ([`crate::service::repeat`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_access::Rights;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::{errorpb, key_error};
use yadkv_storage_core::request::{describe, region_error};

/// The number of transactions that are resolved before a request is repeated.
const TRANSACTIONS_MAX: usize = 64;

/// A request that has encountered foreign locks.
pub struct Blocked {
    pub request: StoreRequest,
    pub rights: Arc<Rights>,
    /// One lock of each transaction.
    pub locks: Vec<LockInfo>,
    pub respond: Box<dyn FnOnce(StoreResponse) + Send>,
}

impl Blocked {
    /// Tells the client that its request had no effect, and to retry.
    pub fn reject(self) {
        self.fail(region_error::busy(
            "a transaction of another principal holds a lock",
        ));
    }

    pub fn fail(self, error: errorpb::Error) {
        if let Some((kind, _)) = describe(&self.request) {
            (self.respond)(kind.rejected(error));
        }
    }
}

/// Returns a lock of each transaction in a response that the caller may not resolve.
pub fn find(rights: &Rights, response: &StoreResponse) -> Vec<LockInfo> {
    let mut found = BTreeMap::<u64, LockInfo>::new();
    key_error::visit(response, &mut |error| {
        let is_foreign = |lock: &&LockInfo| {
            !rights.may_resolve(&lock.key, &lock.primary_lock, lock.use_async_commit)
        };
        if let Some(lock) = error
            .locked
            .as_deref()
            .filter(is_foreign)
            .filter(|_| found.len() < TRANSACTIONS_MAX)
        {
            let known = found.entry(lock.lock_version).and_modify(|known| {
                // The resolver clears the whole region for a large transaction, and only one key otherwise.
                known.txn_size = u64::MAX;
            });
            known.or_insert_with(|| lock.clone());
        }
    });
    found.into_values().collect()
}
