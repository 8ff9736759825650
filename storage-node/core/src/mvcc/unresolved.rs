//! Finds the locks that the store's own lock resolver must recover, such as those of abandoned
//! async-commit transactions. They wait in [`crate::region::resolver_queue`].

use super::errors::lock_info;
use super::key_reader::{KeyReader, client_key};
use super::keys;
use crate::region::view::RegionView;
use yadkv_engine::{Engine, Error};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key_error;
use yadkv_proto::kvrpcpb::{Context, LockInfo};
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// A lock for the store's lock resolver.
#[derive(Clone, Debug, PartialEq)]
pub struct UnresolvedLock {
    /// The lock without its secondaries. Its TTL is 0 if a client has declared it expired.
    pub lock: LockInfo,
    /// True if the key lies in an API V2 keyspace.
    pub v2: bool,
}

impl UnresolvedLock {
    /// Describes the lock on a stored key.
    pub(crate) fn new(key: &[u8], lock: &LockRecord) -> Result<Self, Error> {
        let mut lock = lock_info(&client_key(key)?, lock);
        lock.secondaries.clear();
        let v2 = keys::is_in_keyspace(key);
        Ok(Self { lock, v2 })
    }
}

/// Queues the async-commit locks that a response reports.
pub(crate) fn queue_async_commit_locks(
    view: &RegionView,
    context: Option<&Context>,
    response: &StoreResponse,
) {
    let queue = view.resolver_queue();
    let push = |lock: &LockInfo| {
        if lock.use_async_commit
            && let Ok(key) = keys::stored(context, &lock.key)
        {
            queue.push_reported(key, Ts(lock.lock_version));
        }
    };
    if let StoreResponse::KvCheckTxnStatus(response) = response {
        response.lock_info.iter().for_each(|lock| push(lock));
    }
    key_error::visit(response, &mut |error| {
        error.locked.iter().for_each(|lock| push(lock));
    });
    if queue.has_locks() {
        view.mark_contended();
    }
}

/// Takes the due locks out of a region's queue, and returns those that still exist.
pub fn take_due(
    view: &RegionView,
    now: Moment,
    engine: &dyn Engine,
) -> Result<Vec<UnresolvedLock>, Error> {
    let due = view.resolver_queue().take_due(now);
    let mut unresolved = Vec::new();
    if !due.is_empty() {
        let snapshot = engine.snapshot();
        for (start_ts, queued) in due {
            let stored = KeyReader::new(&*snapshot, &queued.key).lock()?;
            if let Some(mut lock) = stored.filter(|lock| Ts(lock.start_ts) == start_ts) {
                if queued.is_deferred {
                    lock.ttl_ms = 0;
                }
                unresolved.push(UnresolvedLock::new(&queued.key, &lock)?);
            }
        }
    }
    Ok(unresolved)
}
