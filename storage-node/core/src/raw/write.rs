//! Converts raw write requests into Raft log operations.
//!
//! This validates keys and TTLs. The dispatcher checks the total size, and the peer checks the keys
//! against its region. The operation alone determines what apply does.

use super::keys::KeySpace;
use crate::request::read_result::Invalid;
use bytes::Bytes;
use prost::Message;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{Context, RawBatchPutRequest, RawCasRequest};
use yadkv_proto::limits::TTL_S_MAX;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{CompareAndSwap, DeleteRange, Increment, Mutation, TransactRow, Write};

/// Returns the log operation for a raw write, or `None` if the request writes nothing.
pub fn operation(request: StoreRequest, context: &Context) -> Result<Option<Operation>, Invalid> {
    match request {
        StoreRequest::RawPut(put) => {
            let keys = KeySpace::of(context, &put.cf)?;
            if let Some(amount) = put.increment {
                if !put.value.is_empty() {
                    return Err(Invalid("an increment takes no value".into()));
                }
                return Ok(Some(Operation::Increment(Increment {
                    space: keys.space().into(),
                    key: keys.stored(&put.key)?,
                    amount,
                    ttl_s: checked_ttl(put.ttl)?,
                })));
            }
            let mutation = put_mutation(keys, &put.key, put.value, put.ttl)?;
            Ok(Some(write(keys, vec![mutation])))
        }
        StoreRequest::RawBatchPut(batch) => batch_put(batch, context),
        StoreRequest::RawDelete(delete) => {
            let keys = KeySpace::of(context, &delete.cf)?;
            Ok(Some(write(keys, vec![delete_mutation(keys, &delete.key)?])))
        }
        StoreRequest::RawBatchDelete(batch) => {
            let keys = KeySpace::of(context, &batch.cf)?;
            let mutations = batch
                .keys
                .iter()
                .map(|key| delete_mutation(keys, key))
                .collect::<Result<Vec<_>, _>>()?;
            Ok((!mutations.is_empty()).then(|| write(keys, mutations)))
        }
        StoreRequest::RawDeleteRange(delete) => {
            let keys = KeySpace::of(context, &delete.cf)?;
            let range = keys.stored_range(&delete.start_key, &delete.end_key);
            if range.is_empty() {
                return Err(Invalid(
                    "the range is empty or reversed: start must be below end".into(),
                ));
            }
            let space = keys.space().into();
            Ok(Some(Operation::DeleteRange(DeleteRange {
                space,
                start: range.start,
                end: range.end,
            })))
        }
        StoreRequest::RawCompareAndSwap(cas) => compare_and_swap(cas, context).map(Some),
        other => Err(Invalid(format!("{} is not a raw write", other.name()))),
    }
}

#[allow(deprecated, reason = "older clients send `ttl` and no `ttls`")]
fn batch_put(batch: RawBatchPutRequest, context: &Context) -> Result<Option<Operation>, Invalid> {
    let keys = KeySpace::of(context, &batch.cf)?;
    let pairs = batch.pairs.len();
    let ttls = batch.ttls.len();
    if ttls > 1 && ttls != pairs {
        return Err(Invalid(format!(
            "{ttls} TTLs for {pairs} pairs; give none, one, or one per pair"
        )));
    }
    let ttl_of = |position: usize| {
        batch
            .ttls
            .get(if ttls == 1 { 0 } else { position })
            .copied()
            .unwrap_or(batch.ttl)
    };
    let mutations = batch
        .pairs
        .into_iter()
        .enumerate()
        .map(|(position, pair)| put_mutation(keys, &pair.key, pair.value, ttl_of(position)))
        .collect::<Result<Vec<_>, _>>()?;
    Ok((!mutations.is_empty()).then(|| write(keys, mutations)))
}

fn compare_and_swap(cas: RawCasRequest, context: &Context) -> Result<Operation, Invalid> {
    let keys = KeySpace::of(context, &cas.cf)?;
    Ok(Operation::CompareAndSwap(CompareAndSwap {
        space: keys.space().into(),
        key: keys.stored(&cas.key)?,
        previous: (!cas.previous_not_exist).then_some(cas.previous_value),
        value: (!cas.delete).then_some(cas.value),
        ttl_s: checked_ttl(cas.ttl)?,
    }))
}

fn write(keys: KeySpace, mutations: Vec<Mutation>) -> Operation {
    Operation::Write(Write {
        space: keys.space().into(),
        mutations,
    })
}

fn put_mutation(
    keys: KeySpace,
    key: &Bytes,
    value: Bytes,
    ttl_s: u64,
) -> Result<Mutation, Invalid> {
    Ok(Mutation {
        key: keys.stored(key)?,
        value: Some(value),
        ttl_s: checked_ttl(ttl_s)?,
    })
}

fn delete_mutation(keys: KeySpace, key: &Bytes) -> Result<Mutation, Invalid> {
    Ok(Mutation {
        key: keys.stored(key)?,
        value: None,
        ttl_s: 0,
    })
}

fn checked_ttl(ttl_s: u64) -> Result<u64, Invalid> {
    if ttl_s <= TTL_S_MAX {
        return Ok(ttl_s);
    }
    Err(Invalid(format!(
        "a TTL of {ttl_s} s overflows: at most {TTL_S_MAX} s are allowed"
    )))
}

/// The point keys of an operation, in stored form: each must lie inside the region.
pub fn point_keys(operation: &Operation) -> impl Iterator<Item = &Bytes> {
    let mut mutations = &[][..];
    let mut rows = &[][..];
    let mut ingested = &[][..];
    let mut key = None;
    match operation {
        Operation::Write(write) => mutations = &write.mutations,
        Operation::CompareAndSwap(cas) => key = Some(&cas.key),
        Operation::Increment(increment) => key = Some(&increment.key),
        Operation::Transact(transact) => rows = &transact.rows,
        Operation::Ingest(ingest) => ingested = &ingest.rows,
        Operation::DeleteRange(_)
        | Operation::Split(_)
        | Operation::ChangePeers(_)
        | Operation::PrepareMerge(_)
        | Operation::CommitMerge(_)
        | Operation::RollbackMerge(_)
        | Operation::TruncateLog(_)
        | Operation::DestroyRange(_)
        | Operation::Fence(_)
        | Operation::Track(_)
        | Operation::Check(_) => {}
    }
    let keys = mutations.iter().map(|mutation| &mutation.key);
    let keys = keys.chain(rows.iter().map(|row| &row.key));
    keys.chain(ingested.iter().map(|row| &row.key)).chain(key)
}

/// Returns the smallest range that has all stored keys of a batch or a range deletion. It shares no memory with them.
pub(crate) fn span(operation: &Operation) -> Option<KeyRange> {
    if let Operation::DeleteRange(delete) = operation {
        return Some(KeyRange::new(delete.start.to_vec(), delete.end.to_vec()));
    }
    let first = point_keys(operation).min()?;
    let last = point_keys(operation).max()?;
    Some(KeyRange::new(first.to_vec(), [&last[..], &[0]].concat()))
}

/// The encoded size of a row or mutation apart from its key and value.
const OVERHEAD: usize = 16;

/// Returns the approximate encoded size of transactional rows.
pub(crate) fn rows_bytes(rows: &[TransactRow]) -> usize {
    let bytes =
        |row: &TransactRow| row.key.len() + row.value.as_ref().map_or(0, Bytes::len) + OVERHEAD;
    rows.iter().map(bytes).sum()
}

/// Returns the approximate encoded size of an operation.
pub fn bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Write(write) => write
            .mutations
            .iter()
            .map(|mutation| {
                mutation.key.len() + mutation.value.as_ref().map_or(0, Bytes::len) + OVERHEAD
            })
            .sum(),
        Operation::CompareAndSwap(cas) => {
            let old = cas.previous.as_ref();
            let new = cas.value.as_ref();
            cas.key.len() + old.map_or(0, Bytes::len) + new.map_or(0, Bytes::len) + OVERHEAD
        }
        Operation::Increment(increment) => increment.key.len() + 2 * OVERHEAD,
        Operation::Transact(transact) => rows_bytes(&transact.rows),
        Operation::DeleteRange(delete) => delete.start.len() + delete.end.len() + OVERHEAD,
        Operation::DestroyRange(destroy) => destroy.start.len() + destroy.end.len() + OVERHEAD,
        Operation::Ingest(ingest) => ingest.rows.iter().map(|row| row.bytes() + OVERHEAD).sum(),
        Operation::Fence(fence) => fence.encoded_len(),
        // An admin command has an entry of its own.
        Operation::Split(split) => split.encoded_len(),
        Operation::TruncateLog(truncate) => truncate.encoded_len(),
        Operation::Check(check) => check.encoded_len(),
        Operation::Track(track) => track.encoded_len(),
        Operation::ChangePeers(change) => change.encoded_len(),
        Operation::PrepareMerge(merge) => merge.encoded_len(),
        Operation::CommitMerge(merge) => merge.encoded_len(),
        Operation::RollbackMerge(rollback) => rollback.encoded_len(),
    }
}
