//! The GC command (`Sweep` on the wire): deletes obsolete versions and transaction records.
//!
//! A key keeps all versions above the safe point, and the newest one at or below it unless that is
//! a deletion or has expired:
//!
//! ```text
//! safe point 20   k  31: put "d"   kept
//!                 k !18: put "c"   kept: visible to a read at 20
//!                 k !12: put "b"   removed
//!                 k !7:  deleted   removed
//! ```
//!
//! [`crate::txn::gc`] sends one command per batch of about [`KEYS_MAX`] keys or [`ROWS_MAX`] rows.
//! The command finds candidate keys, latches them and reads them again. The latches are needed
//! because GC may remove a key's latest version, a deletion, while a transaction overwrites that
//! row. A deletion is never removed before the versions that it hides.
//!
//! GC goes through the Raft log, so replicas stay identical and a snapshot cannot bring garbage
//! back. Applying the entry raises the region's safe point.

use super::{Rows, WriteResult};
use crate::mvcc::format::{self, Content, TxnRecord, Version, versioned};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::region::layout::{DEFAULT, RecordError, WRITE};
use crate::request::read_result::ReadError;
use bytes::Bytes;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Error, Snapshot};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{SweepRequest, SweepResponse, TransactFamily};

/// Keys per batch. A larger value makes other commands wait longer for latches.
const KEYS_MAX: usize = 256;
/// Deleted rows per batch: about 64 KiB of Raft log.
const ROWS_MAX: usize = 1024;
/// Scanned rows per batch, which limits a batch to a few milliseconds of thread time.
const SCANNED_ROWS_MAX: usize = 8192;

/// Every version counts as garbage this long before its expiry. A long value frees more space.
const SHORT_COUNTS_WITHIN_MS: u64 = 6_000;
const LONG_COUNTS_WITHIN_MS: u64 = 600_000;

/// The result of a scan for garbage.
#[derive(Default)]
struct Candidates {
    /// Keys that have deletable rows.
    keys: Vec<Bytes>,
    /// The number of deletable rows.
    rows: usize,
    /// The number of rows that a later safe point may make deletable.
    kept: u64,
    /// The key to resume from, if the scan stopped early.
    next: Option<Bytes>,
}

/// Classifies a row as deletable now (`Some(true)`), later (`Some(false)`) or live (`None`). The
/// arguments are whether it is the first row of its key, its stored key and its value.
type Classifier<'a> = dyn FnMut(bool, &[u8], &[u8]) -> Result<Option<bool>, RecordError> + 'a;

/// Scans a column family for garbage. Stops only between keys.
fn scan_family(
    snapshot: &dyn Snapshot,
    family: ColumnFamily,
    range: &KeyRange,
    classify: &mut Classifier<'_>,
) -> Result<Candidates, Error> {
    let mut found = Candidates::default();
    let mut scanned = 0;
    let mut failure = None;
    let mut last = Bytes::new();
    let visit = &mut |stored_key: &[u8], stored: &[u8]| {
        let (key, _) = format::split_ts(stored_key);
        let is_first = last != key;
        if is_first {
            last = Bytes::copy_from_slice(key);
            let is_full = found.keys.len() >= KEYS_MAX || found.rows >= ROWS_MAX;
            if scanned >= SCANNED_ROWS_MAX || is_full {
                found.next = Some(last.clone());
                return ControlFlow::Break(());
            }
        }
        scanned += 1;
        match classify(is_first, stored_key, stored) {
            Ok(Some(true)) => {
                found.rows += 1;
                if found.keys.last() != Some(&last) {
                    found.keys.push(last.clone());
                }
            }
            Ok(Some(false)) => found.kept += 1,
            Ok(None) => {}
            Err(error) => {
                failure = Some(corrupt(key, &error));
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    };
    snapshot.scan(family, &range.start, &range.end, Direction::Forward, visit)?;
    failure.map_or(Ok(found), Err)
}

fn scan_versions(
    snapshot: &dyn Snapshot,
    range: &KeyRange,
    request: &SweepRequest,
) -> Result<Candidates, Error> {
    let safe_point = Ts(request.safe_point);
    let mut has_expiring = request.kept > 0;
    let mut is_superseded = false;
    scan_family(snapshot, WRITE, range, &mut |is_first, key, stored| {
        let version = Version::decode(Bytes::copy_from_slice(stored))?;
        is_superseded &= !is_first;
        if is_superseded {
            return Ok(Some(true));
        }
        is_superseded = version.commit.commit_ts <= safe_point;
        Ok(
            if is_superseded && is_obsolete_deletion(&version, safe_point) {
                Some(true)
            } else {
                // The first expiring key always counts, so that GC returns to the region.
                let counts_expiry = version.expires_ms.is_some()
                    && (!std::mem::replace(&mut has_expiring, true)
                        || is_sampled(key, &version, safe_point));
                let is_future_garbage = format::split_ts(key).1.is_some()
                    || version.content == Content::Deleted
                    || counts_expiry;
                is_future_garbage.then_some(false)
            },
        )
    })
}

/// Returns whether a version that expires counts as garbage. If all did, GC would scan a region of long-lived keys at
/// every safe point. The share falls with the time that is left, so that GC returns a few times before the expiry.
fn is_sampled(key: &[u8], version: &Version, safe_point: Ts) -> bool {
    let left_ms = version
        .expires_ms
        .unwrap_or(u64::MAX)
        .saturating_sub(safe_point.physical_ms());
    let lot = BuildHasherDefault::<DefaultHasher>::default().hash_one(key) % left_ms.max(1);
    let is_long = version.content == Content::Long;
    lot < if is_long {
        LONG_COUNTS_WITHIN_MS
    } else {
        SHORT_COUNTS_WITHIN_MS
    }
}

/// Returns whether the version visible at the safe point has no value, and no conflict check needs it.
fn is_obsolete_deletion(version: &Version, safe_point: Ts) -> bool {
    !version.has_value_at(safe_point) && version.last_commit().commit_ts <= safe_point
}

fn scan_txn_records(
    snapshot: &dyn Snapshot,
    range: &KeyRange,
    safe_point: Ts,
) -> Result<Candidates, Error> {
    scan_family(snapshot, DEFAULT, range, &mut |_, key, stored| {
        if format::is_value(stored) {
            // A long value is deleted with its version.
            return Ok(None);
        }
        let (_, start_ts) = format::split_ts(key);
        let txn_record = TxnRecord::decode(Bytes::copy_from_slice(stored))?;
        Ok(Some(is_obsolete_record(
            &txn_record,
            start_ts.unwrap_or(Ts::ZERO),
            safe_point,
        )))
    })
}

/// Returns whether a transaction record is no longer needed.
fn is_obsolete_record(txn_record: &TxnRecord, start_ts: Ts, safe_point: Ts) -> bool {
    match txn_record {
        TxnRecord::Value(_) => false,
        TxnRecord::RolledBack => start_ts <= safe_point,
        TxnRecord::LockOnly(commit_ts) => *commit_ts <= safe_point,
    }
}

/// Fills the request with the next keys that have deletable rows.
pub fn find(
    request: SweepRequest,
    region: &KeyRange,
    snapshot: &dyn Snapshot,
) -> Result<SweepRequest, Error> {
    let mut rest = region.clone();
    rest.start = rest.start.max(request.from.clone());
    let safe_point = Ts(request.safe_point);
    let mut versions = scan_versions(snapshot, &rest, &request)?;
    if let Some(next) = &versions.next {
        rest.end = next.clone();
    }
    let txn_records = scan_txn_records(snapshot, &rest, safe_point)?;
    if let Some(next) = &txn_records.next {
        rest.end = next.clone();
        versions = scan_versions(snapshot, &rest, &request)?;
    }
    let mut keys = [versions.keys, txn_records.keys].concat();
    keys.sort();
    keys.dedup();
    Ok(SweepRequest {
        keys,
        next: txn_records.next.or(versions.next).unwrap_or_default(),
        kept: request.kept + versions.kept + txn_records.kept,
        ..request
    })
}

/// Evaluates a batch that [`find`] has prepared.
pub(super) fn evaluate(
    request: &SweepRequest,
    snapshot: &dyn Snapshot,
) -> Result<WriteResult, ReadError> {
    let mut rows = Rows::default();
    let mut next = request.next.clone();
    // Long values do not count as garbage rows of their own.
    let mut values = 0;
    for key in &request.keys {
        if !collect_key(
            &mut rows,
            &mut values,
            key,
            Ts(request.safe_point),
            snapshot,
        )? {
            // Kept rows from this key on are counted twice. The next GC pass corrects the count.
            next = key.clone();
            break;
        }
    }
    let deleted = (rows.0.len() - values) as u64;
    Ok(WriteResult::new(
        rows,
        StoreResponse::Sweep(SweepResponse {
            next,
            kept: request.kept,
            deleted,
            ..Default::default()
        }),
    ))
}

/// Deletes the obsolete rows of one key. Returns false if the batch filled up.
fn collect_key(
    rows: &mut Rows,
    values: &mut usize,
    key: &Bytes,
    safe_point: Ts,
    snapshot: &dyn Snapshot,
) -> Result<bool, Error> {
    let reader = KeyReader::new(snapshot, key);
    let has_capacity = |rows: &Rows| rows.0.len() < ROWS_MAX;
    if let Some(version) = reader.version_at(safe_point)? {
        let commit_ts = version.commit.commit_ts;
        let older = versioned(key, commit_ts.prev());
        // Delete the oldest version first, so that a partial batch cannot uncover a deleted value.
        for_each_row(
            snapshot,
            WRITE,
            key,
            &older,
            Direction::Backward,
            &mut |stored_key, stored| {
                let version = Version::decode(stored)?;
                rows.change(TransactFamily::States, stored_key, None);
                if version.content == Content::Long {
                    let value = versioned(key, version.commit.start_ts);
                    rows.change(TransactFamily::Values, value, None);
                    *values += 1;
                }
                Ok(has_capacity(rows))
            },
        )?;
        if !has_capacity(rows) {
            return Ok(false);
        }
        if is_obsolete_deletion(&version, safe_point) {
            let latest = reader.latest()?;
            let is_newest = latest.is_some_and(|latest| latest.commit == version.commit);
            let row = if is_newest {
                key.clone()
            } else {
                versioned(key, commit_ts)
            };
            rows.change(TransactFamily::States, row, None);
            if version.content == Content::Long {
                rows.change(
                    TransactFamily::Values,
                    versioned(key, version.commit.start_ts),
                    None,
                );
                *values += 1;
            }
        }
    }
    let ended = versioned(key, safe_point);
    for_each_row(
        snapshot,
        DEFAULT,
        key,
        &ended,
        Direction::Forward,
        &mut |stored_key, stored| {
            if !format::is_value(&stored) {
                let (_, start_ts) = format::split_ts(&stored_key);
                let txn_record = TxnRecord::decode(stored)?;
                if is_obsolete_record(&txn_record, start_ts.unwrap_or(Ts::ZERO), safe_point) {
                    rows.change(TransactFamily::Values, stored_key, None);
                }
            }
            Ok(has_capacity(rows))
        },
    )?;
    Ok(has_capacity(rows))
}

/// Visits a key's rows between `from` and its oldest timestamp, until the visitor returns false.
fn for_each_row(
    snapshot: &dyn Snapshot,
    family: ColumnFamily,
    key: &Bytes,
    from: &Bytes,
    direction: Direction,
    visit: &mut dyn FnMut(Bytes, Bytes) -> Result<bool, RecordError>,
) -> Result<(), Error> {
    let mut failure = None;
    let step = &mut |stored_key: &[u8], stored: &[u8]| {
        let row = Bytes::copy_from_slice(stored_key);
        match visit(row, Bytes::copy_from_slice(stored)) {
            Ok(true) => ControlFlow::Continue(()),
            Ok(false) => ControlFlow::Break(()),
            Err(error) => {
                failure = Some(corrupt(key, &error));
                ControlFlow::Break(())
            }
        }
    };
    snapshot.scan(family, from, &versioned(key, Ts::ZERO), direction, step)?;
    failure.map_or(Ok(()), Err)
}
