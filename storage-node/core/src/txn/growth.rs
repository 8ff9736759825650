//! Applies a keyspace's quota to the commands that store data without putting a value.
//!
//! Deleting keys and ending transactions must work in a keyspace that is full, and the latter also in one that
//! is disabled. Both can add rows for keys that never existed, which shows only when the command is evaluated.

use super::commands::WriteResult;
use crate::mvcc::format::Content;
use crate::mvcc::key_reader::KeyReader;
use crate::mvcc::keys;
use crate::request::read_result::ReadError;
use crate::request::responder::{GrowthLimit, Kind};
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_engine::Engine;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{Context, Mutation, Op};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{TransactFamily, TransactRow};

/// The size of a lock apart from the keys in it.
const LOCK_BYTES: usize = 48;
/// The size up to which a primary lock's list of secondary keys is not charged. It exceeds what the SDK and
/// client-go send.
const SECONDARIES_BYTES_FREE: usize = 16 << 10;

/// Removes the rows that the quota does not admit, and then replaces the response by the refusal.
pub(super) fn limit(
    quota: &dyn GrowthLimit,
    kind: Kind,
    request: &StoreRequest,
    result: &mut WriteResult,
    engine: &dyn Engine,
    now: Moment,
) -> Result<(), ReadError> {
    if result.rows.is_empty() {
        return Ok(());
    }
    let new_lock_bytes = match request {
        StoreRequest::KvPrewrite(_) | StoreRequest::KvPessimisticLock(_) if !quota.is_closed() => {
            return Ok(());
        }
        StoreRequest::KvPrewrite(prewrite) => {
            let context = prewrite.context.as_deref();
            let listed: usize = prewrite.secondaries.iter().map(Bytes::len).sum();
            listed.saturating_sub(SECONDARIES_BYTES_FREE)
                + new_key_bytes(context, &prewrite.mutations, &prewrite.primary_lock, engine)?
        }
        StoreRequest::KvPessimisticLock(lock) => {
            let context = lock.context.as_deref();
            new_key_bytes(context, &lock.mutations, &lock.primary_lock, engine)?
        }
        _ => {
            limit_records(quota, kind, result, now);
            return Ok(());
        }
    };
    if new_lock_bytes > 0
        && let Err(refusal) = quota.admit(new_lock_bytes, false, now)
    {
        *result = WriteResult::unchanged(kind.rejected(refusal));
    }
    Ok(())
}

/// Returns the size of the locks on keys that have no value.
fn new_key_bytes(
    context: Option<&Context>,
    mutations: &[Mutation],
    primary: &Bytes,
    engine: &dyn Engine,
) -> Result<usize, ReadError> {
    let snapshot = engine.snapshot();
    let mut bytes = 0;
    for mutation in mutations
        .iter()
        .filter(|one| one.op() != Op::CheckNotExists)
    {
        let key = keys::stored(context, &mutation.key)?;
        let latest = KeyReader::new(&*snapshot, &key).latest()?;
        if latest.is_none_or(|latest| latest.content == Content::Deleted) {
            bytes += key.len() + primary.len() + LOCK_BYTES;
        }
    }
    Ok(bytes)
}

/// Limits a command that ends a transaction or checks its status. The rows that resolve a lock always stay.
fn limit_records(quota: &dyn GrowthLimit, kind: Kind, result: &mut WriteResult, now: Moment) {
    let is_unlock =
        |row: &&TransactRow| row.family() == TransactFamily::Locks && row.value.is_none();
    let unlocks = result.rows.iter().filter(is_unlock);
    let released = BTreeSet::from_iter(unlocks.map(|row| row.key.clone()));
    let resolves_lock = |row: &TransactRow| {
        // The key of a version or a record is the stored key followed by a timestamp.
        let length = codec::encoding_in_front(&row.key).unwrap_or(row.key.len());
        released.contains(&row.key[..length])
    };
    let others = result.rows.iter().filter(|row| !resolves_lock(row));
    let bytes: usize = others
        .map(|row| row.key.len() + row.value.as_ref().map_or(0, Bytes::len))
        .sum();
    if bytes == 0 {
        return;
    }
    if let Err(refusal) = quota.admit(bytes, kind != Kind::KvBatchRollback, now) {
        // Rolling back only some keys is what two requests would do. Success must not be reported, because
        // a delayed prewrite can still lock the others.
        result.rows.retain(resolves_lock);
        result.response = kind.rejected(refusal);
    }
}
