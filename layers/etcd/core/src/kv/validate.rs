//! The checks of a request that do not depend on the data.

use crate::error::{Error, Result};
use crate::limits::{KEY_BYTES_MAX, TXN_DEPTH_MAX};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use std::collections::BTreeSet;

pub(crate) fn range(request: &RangeRequest) -> Result<()> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(Error::InvalidSortOption);
    }
    Ok(())
}

fn put(request: &PutRequest) -> Result<()> {
    if request.key.is_empty() {
        return Err(Error::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Error::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Error::LeaseProvided);
    }
    if request.key.len() > KEY_BYTES_MAX {
        return Err(Error::KeyTooLong(request.key.len()));
    }
    Ok(())
}

pub(crate) fn txn(request: &TxnRequest, operations_max: usize) -> Result<()> {
    operations(request, operations_max, 1)?;
    for branch in [&request.success, &request.failure] {
        // One operation cannot overlap itself, unless it is a transaction.
        if let [only] = &branch[..]
            && !matches!(only.request, Some(Request::RequestTxn(_)))
        {
            continue;
        }
        writes_of(branch)?;
    }
    Ok(())
}

/// Returns the ranges of both branches if there is nothing else, in which case any front evaluates the transaction.
pub(crate) fn only_ranges(request: &TxnRequest) -> Option<Vec<&RangeRequest>> {
    let all = request.success.iter().chain(&request.failure);
    all.map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => Some(range),
        _ => None,
    })
    .collect()
}

/// Returns the number of comparisons and operations that may visit many keys. The request must be valid.
pub(crate) fn walks(request: &TxnRequest) -> usize {
    let compares = request.compare.iter();
    let compares = compares.filter(|compare| !compare.range_end.is_empty());
    let operations = request.success.iter().chain(&request.failure);
    let operations = operations.map(|operation| match &operation.request {
        Some(Request::RequestRange(range)) => usize::from(!range.range_end.is_empty()),
        Some(Request::RequestDeleteRange(range)) => usize::from(!range.range_end.is_empty()),
        Some(Request::RequestTxn(nested)) => walks(nested),
        Some(Request::RequestPut(_)) | None => 0,
    });
    compares.count() + operations.sum::<usize>()
}

fn operations(request: &TxnRequest, count_max: usize, depth: usize) -> Result<()> {
    let longer_branch = request.success.len().max(request.failure.len());
    let count = request.compare.len().max(longer_branch);
    if count > count_max || depth > TXN_DEPTH_MAX {
        return Err(Error::TooManyOperations);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Error::EmptyKey);
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Request::RequestRange(request)) => range(request)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) if request.key.is_empty() => {
                return Err(Error::EmptyKey);
            }
            Some(Request::RequestDeleteRange(_)) => {}
            Some(Request::RequestTxn(nested)) => operations(nested, count_max - count, depth + 1)?,
            // This is etcd's error for an operation without content.
            None => return Err(Error::KeyNotFound),
        }
    }
    Ok(())
}

/// What a branch may write, whichever way its nested transactions go.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletions: Vec<&'a DeleteRangeRequest>,
}

impl<'a> Writes<'a> {
    fn add_puts(&mut self, puts: BTreeSet<&'a [u8]>) -> Result<()> {
        for deletion in &self.deletions {
            let Some(first) = puts.range(&deletion.key[..]..).next() else {
                continue;
            };
            // etcd compares with the end as it is written, so a deletion to the end of all keys overlaps nothing.
            let overlaps = if deletion.range_end.is_empty() {
                *first == deletion.key
            } else {
                *first < &deletion.range_end[..]
            };
            if overlaps {
                return Err(Error::DuplicateKey);
            }
        }
        for key in puts {
            if !self.puts.insert(key) {
                return Err(Error::DuplicateKey);
            }
        }
        Ok(())
    }
}

/// Refuses a branch that puts a key twice, or puts and deletes it.
///
/// Like etcd, it allows a nested transaction to delete what an earlier one has put.
fn writes_of(branch: &[RequestOp]) -> Result<Writes<'_>> {
    let mut writes = Writes::default();
    let mut own_puts = BTreeSet::new();
    let mut nested = Vec::new();
    for operation in branch {
        match &operation.request {
            Some(Request::RequestDeleteRange(deletion)) => writes.deletions.push(deletion),
            Some(Request::RequestPut(put)) => {
                if !own_puts.insert(&put.key[..]) {
                    return Err(Error::DuplicateKey);
                }
            }
            Some(Request::RequestTxn(txn)) => nested.push(txn),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    for txn in nested {
        // Only one of the two branches runs, so they may write the same keys.
        let mut either = writes_of(&txn.success)?;
        let failure = writes_of(&txn.failure)?;
        either.puts.extend(failure.puts);
        writes.add_puts(either.puts)?;
        writes.deletions.extend(either.deletions);
        writes.deletions.extend(failure.deletions);
    }
    writes.add_puts(own_puts)?;
    Ok(writes)
}
