//! Recognizes the response with which a write takes effect, so that a fault hits only a write that has been executed.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{PrewriteRequest, PrewriteResponse};
use yadkv_storage_core::request::describe;

/// The number of undecided transactions that are remembered. The oldest is forgotten first, because it has probably failed.
const UNDECIDED_MAX: usize = 1024;

/// Follows the commits of one client.
#[derive(Default)]
pub(crate) struct CommitPoints {
    /// The transactions that have prewritten any key, by their start timestamps.
    undecided: BTreeMap<u64, Locks>,
}

/// What the prewrites of a transaction have left.
#[derive(Default)]
struct Locks {
    /// The keys that have an async-commit lock.
    async_keys: BTreeSet<Bytes>,
    /// True if any lock is for 2PC, so that only a commit request can decide the transaction.
    is_two_phase: bool,
}

impl CommitPoints {
    /// Records an exchange, and returns whether it has committed a transaction or executed a raw write.
    pub(crate) fn observe(&mut self, request: &StoreRequest, response: &StoreResponse) -> bool {
        // A request that has reached the wrong store, or has met a lock, has not been executed.
        if !is_success(response) {
            return false;
        }
        match (request, response) {
            (StoreRequest::KvPrewrite(request), StoreResponse::KvPrewrite(response)) => {
                self.observe_prewrite(request, response)
            }
            // The first commit request of a 2PC is that of its primary key.
            (StoreRequest::KvCommit(commit), _) => {
                let locks = self.undecided.remove(&commit.start_version);
                locks.is_some_and(|locks| locks.is_two_phase)
            }
            _ => describe(request).is_some_and(|(_, context)| context.write_id.is_some()),
        }
    }

    fn observe_prewrite(&mut self, request: &PrewriteRequest, response: &PrewriteResponse) -> bool {
        if response.one_pc_commit_ts != 0 {
            return true;
        }
        let locks = self.undecided.entry(request.start_version).or_default();
        if request.use_async_commit && response.min_commit_ts != 0 {
            let keys = request.mutations.iter().map(|one| one.key.clone());
            locks.async_keys.extend(keys);
        } else {
            locks.is_two_phase = true;
        }
        // An async commit is decided by its last lock, which need not be the primary.
        let is_decided = locks.async_keys.len() as u64 == request.txn_size;
        if is_decided {
            self.undecided.remove(&request.start_version);
        }
        if self.undecided.len() > UNDECIDED_MAX {
            self.undecided.pop_first();
        }
        is_decided
    }
}

fn is_success(response: &StoreResponse) -> bool {
    let mut has_key_error = false;
    yadkv_proto::key_error::visit(response, &mut |_| has_key_error = true);
    !has_key_error && response.region_error().is_none()
}
