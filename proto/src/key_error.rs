//! Classifies the key errors of transactional responses, for metrics.

use crate::api::StoreResponse;
use crate::kvrpcpb::{KeyError, KvPair};

/// The names of all kinds of key errors.
pub const KINDS: [&str; 10] = [
    "locked",
    "conflict",
    "lock_not_found",
    "transaction_not_found",
    "commit_pushed",
    "already_exists",
    "assertion_failed",
    "wrong_primary",
    "deadlock",
    "other",
];

/// Returns the error's name from [`KINDS`].
pub fn kind(error: &KeyError) -> &'static str {
    let is = [
        error.locked.is_some(),
        error.conflict.is_some(),
        error.txn_lock_not_found.is_some(),
        error.txn_not_found.is_some(),
        error.commit_ts_expired.is_some(),
        error.already_exist.is_some(),
        error.assertion_failed.is_some(),
        error.primary_mismatch.is_some(),
        error.deadlock.is_some(),
    ];
    let found = is.iter().zip(KINDS).find(|(is, _)| **is);
    found.map_or("other", |(_, kind)| kind)
}

/// Calls `visit` for each key error in a response.
pub fn visit(response: &StoreResponse, visit: &mut dyn FnMut(&KeyError)) {
    let mut in_pairs = |pairs: &[KvPair], whole: Option<&KeyError>| {
        let errors = pairs.iter().filter_map(|pair| pair.error.as_deref());
        // A request-level error is repeated in the pairs, and must be visited only once.
        errors
            .chain(whole.filter(|_| pairs.is_empty()))
            .for_each(&mut *visit);
    };
    match response {
        StoreResponse::KvBatchGet(response) => in_pairs(&response.pairs, response.error.as_deref()),
        StoreResponse::KvScan(response) => in_pairs(&response.pairs, response.error.as_deref()),
        StoreResponse::KvPrewrite(response) => response.errors.iter().for_each(visit),
        StoreResponse::KvGet(response) => response.error.iter().for_each(|error| visit(error)),
        StoreResponse::KvCommit(response) => response.error.iter().for_each(|error| visit(error)),
        StoreResponse::KvBatchRollback(response) => {
            response.error.iter().for_each(|error| visit(error));
        }
        StoreResponse::KvCheckTxnStatus(response) => {
            response.error.iter().for_each(|error| visit(error));
        }
        StoreResponse::KvCheckSecondaryLocks(response) => {
            response.error.iter().for_each(|error| visit(error));
        }
        StoreResponse::KvCleanup(response) => response.error.iter().for_each(|error| visit(error)),
        StoreResponse::KvPessimisticLock(response) => response.errors.iter().for_each(visit),
        StoreResponse::KvTxnHeartBeat(response) => {
            response.error.iter().for_each(|error| visit(error));
        }
        StoreResponse::KvResolveLock(response) => {
            response.error.iter().for_each(|error| visit(error));
        }
        _ => {}
    }
}
