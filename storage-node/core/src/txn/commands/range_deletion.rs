//! Turns the first keys of a range into the deletions of a one-phase prewrite.
//!
//! They are ordinary deletions, so older snapshots, watches and backups treat them like any other. The keys are found without
//! latches, and the prewrite then leaves out those that have been written after its start timestamp. A copy of the request
//! therefore deletes nothing that the client has written since, however late it arrives.

use crate::config::SMALL_RESPONSE_BYTES_MAX;
use crate::mvcc::reader::MvccReader;
use crate::region::concurrency_manager::MemoryLocks;
use crate::region::view::RegionView;
use crate::request::read_result::{Invalid, ReadError};
use bytes::Bytes;
use yadkv_engine::Snapshot;
use yadkv_proto::kvrpcpb::{IsolationLevel, KvPair, Mutation, Op, PrewriteRequest, ScanRequest};

/// A deletion's rows have its key twice, and may have a short value. These parts of a Raft entry keep them within it.
const ENTRY_BYTES_PER_KEY: usize = 2048;
const ENTRY_BYTES_PER_KEY_BYTE: usize = 8;
/// The region's other writes wait behind a request, whatever the size of an entry.
const KEYS_MAX: usize = 4096;
/// The rows that one request reads to find those keys, many of which may be deleted or expired already.
const ROWS_MAX: u32 = 32_768;

/// Refuses a range deletion that could leave locks, or that names keys which its range does not authorize.
pub fn check(request: &PrewriteRequest) -> Result<(), Invalid> {
    let names_keys = !request.mutations.is_empty()
        || !request.primary_lock.is_empty()
        || !request.secondaries.is_empty()
        || !request.counters.is_empty();
    let is_plain_one_pc = request.try_one_pc
        && !request.use_async_commit
        && request.max_commit_ts == 0
        && request.for_update_ts == 0
        && request.overwrites_until == 0;
    if request.range_deletion.is_some() && (names_keys || !is_plain_one_pc) {
        return Err(Invalid(
            "a range deletion needs an optimistic 1PC without keys and without max_commit_ts"
                .into(),
        ));
    }
    Ok(())
}

/// Fills in the mutations, the primary key and the next key of a range deletion.
pub fn find(
    request: &mut PrewriteRequest,
    region: &RegionView,
    snapshot: &dyn Snapshot,
    entry_bytes_max: usize,
) -> Result<(), ReadError> {
    let Some(deletion) = &mut request.range_deletion else {
        return Ok(());
    };
    let mut context = request.context.clone().unwrap_or_default();
    // A locked key may be committed already. It is listed, so that the prewrite reports its lock.
    context.set_isolation_level(IsolationLevel::Si);
    let limit = (entry_bytes_max / ENTRY_BYTES_PER_KEY).clamp(1, KEYS_MAX);
    let scan = ScanRequest {
        context: Some(context),
        start_key: deletion.start_key.clone(),
        end_key: deletion.end_key.clone(),
        limit: limit as u32,
        bytes_limit: (entry_bytes_max / ENTRY_BYTES_PER_KEY_BYTE).min(SMALL_RESPONSE_BYTES_MAX)
            as u32,
        rows_limit: ROWS_MAX,
        version: request.start_version,
        key_only: true,
        ..ScanRequest::default()
    };
    let reader = MvccReader {
        // A commit that is still in memory is concurrent with this request, so its keys may stay.
        memory_locks: &MemoryLocks::new(),
        snapshot,
        region,
        caller: &|_| {},
    };
    let page = reader.scan(&scan)?;
    let last = if page.is_full || page.pairs.len() >= limit {
        page.pairs.last().map(|pair| &pair.key)
    } else {
        page.last_key.as_ref()
    };
    deletion.next_key = last.map(|last| Bytes::from([&last[..], &[0]].concat()));
    let delete = |pair: KvPair| Mutation {
        op: Op::Del as i32,
        key: pair.key,
        ..Mutation::default()
    };
    request.mutations = page.pairs.into_iter().map(delete).collect();
    // No lock names the primary key, but it must be valid, which API V1's empty key is not.
    let last = request.mutations.last().map(|last| last.key.clone());
    request.primary_lock = last
        .filter(|key| !key.is_empty())
        .unwrap_or(Bytes::from_static(&[0]));
    Ok(())
}
