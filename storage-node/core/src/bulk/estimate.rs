//! Estimates the stored size of a range in one region, including old versions and what has expired.
//!
//! The engine knows the compressed size of its files without reading them. It has none for recent writes, and is coarse
//! for a range of few blocks, so the rows of a range that seems small are added up instead.

use crate::mvcc::keys;
use crate::raw::keys::KeySpace;
use crate::region::layout::{DEFAULT, WRITE};
use crate::request::NO_CONTEXT;
use crate::request::read_result::{Invalid, ReadError};
use std::ops::ControlFlow;
use yadkv_engine::{ColumnFamily, Direction, Engine, Error};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{RawChecksumRequest, RawChecksumResponse, ScanRequest, ScanResponse};

/// A range is scanned if its files have less than this.
const SCANNED_FILE_BYTES_MAX: u64 = 1 << 20;
/// Such a scan ends after this many bytes.
const SCANNED_BYTES_MAX: u64 = 64 << 20;

pub fn raw(
    engine: &dyn Engine,
    region: &KeyRange,
    request: &RawChecksumRequest,
) -> Result<RawChecksumResponse, ReadError> {
    let keys = KeySpace::of(request.context.as_deref().unwrap_or(&NO_CONTEXT), "")?;
    let [range] = &request.ranges[..] else {
        return Err(Invalid("an estimate takes one range".into()).into());
    };
    let range = keys
        .stored_range(&range.start_key, &range.end_key)
        .intersect(region);
    Ok(RawChecksumResponse {
        total_bytes: bytes(engine, keys.family(), &range)?,
        ..RawChecksumResponse::default()
    })
}

pub fn txn(
    engine: &dyn Engine,
    region: &KeyRange,
    request: &ScanRequest,
) -> Result<ScanResponse, ReadError> {
    let context = request.context.as_deref().unwrap_or(&NO_CONTEXT);
    keys::check_api(context)?;
    // Access control has taken the bounds of a reverse scan for the opposite ones.
    if request.reverse {
        return Err(Invalid("an estimate has no direction".into()).into());
    }
    let range = keys::stored_range(&request.start_key, &request.end_key).intersect(region);
    let mut total = 0;
    for part in keys::accessible_ranges(!keys::is_v1(Some(context)), &range) {
        total += bytes(engine, WRITE, &part)? + bytes(engine, DEFAULT, &part)?;
    }
    Ok(ScanResponse {
        estimated_bytes: Some(total),
        ..ScanResponse::default()
    })
}

fn bytes(engine: &dyn Engine, family: ColumnFamily, range: &KeyRange) -> Result<u64, Error> {
    if range.is_empty() {
        return Ok(0);
    }
    let in_files = engine
        .approximate_size(family, &range.start, &range.end)?
        .bytes;
    if in_files >= SCANNED_FILE_BYTES_MAX {
        return Ok(in_files);
    }
    let mut scanned = 0;
    let add = &mut |key: &[u8], value: &[u8]| {
        scanned += (key.len() + value.len()) as u64;
        if scanned < SCANNED_BYTES_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    engine
        .snapshot()
        .scan(family, &range.start, &range.end, Direction::Forward, add)?;
    Ok(scanned)
}
