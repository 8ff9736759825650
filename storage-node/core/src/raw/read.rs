//! Raw reads on an engine snapshot. [`crate::raftstore::read`] confirms them by lease or ReadIndex.
//!
//! TTLs are checked against the region clock. The clock is read before the snapshot is taken, so a
//! value that was live at that clock is never reported missing.
//!
//! A scan is clamped to the region, and only `limit` shortens its page, because clients take a
//! short page for the end of the region. A read returns nothing partial: it fails as a whole if it
//! exceeds the memory budget, is cancelled or finds corruption.
//!
//! See "Raw calls" in `proto/README.md`.

use super::keys::KeySpace;
use crate::planted::{self, Planted};
use crate::region::layout::{self, RawValue};
use crate::region::view::RegionView;
use crate::request::prefetch::PrefetchWindow;
use crate::request::read_result::{Invalid, ReadError, ReadResult, check_awaited};
use crate::request::region_error;
use crate::request::responder::Caller;
use bytes::{Bytes, BytesMut};
use std::ops::ControlFlow;
use yadkv_engine::{Cached, Direction, Engine, PageScan, Snapshot, Step, Visitor};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    self, ChecksumAlgorithm, Context, RawBatchGetResponse, RawBatchScanRequest,
    RawBatchScanResponse, RawChecksumRequest, RawChecksumResponse, RawGetKeyTtlResponse,
    RawGetResponse, RawScanRequest, RawScanResponse,
};

/// Scanned bytes after which a read checks whether its client still waits.
const CANCEL_CHECK_BYTES: usize = 1 << 20;
/// The overhead per pair that counts towards [`CANCEL_CHECK_BYTES`].
const PAIR_BYTES: usize = 64;
/// Maximum pairs to preallocate.
const PAIRS_EXPECTED_MAX: u32 = 256;

/// Slice-by-16 CRC, which trades 30 KiB of tables for speed.
static CRC64: crc::Crc<u64, crc::Table<16>> = crc::Crc::<u64, crc::Table<16>>::new(&crc::CRC_64_XZ);

/// Evaluates raw reads on one region.
pub struct RawReader<'a> {
    pub snapshot: &'a dyn Snapshot,
    pub region: &'a RegionView,
    /// The region clock, read before the snapshot was taken.
    pub clock_ms: u64,
    pub caller: &'a dyn Caller,
}

fn corrupt(key: &[u8], reason: impl std::fmt::Display) -> yadkv_engine::Error {
    yadkv_engine::Error::Corrupt {
        place: format!("raw key {key:02x?}"),
        reason: reason.to_string(),
    }
}

fn live(key: &[u8], stored: Bytes, clock_ms: u64) -> Result<Option<RawValue>, yadkv_engine::Error> {
    let value = RawValue::decode(stored).map_err(|error| corrupt(key, error))?;
    Ok(value.is_live(clock_ms).then_some(value))
}

/// Serves a point read from the cache. Returns `None` on a miss.
pub fn get_cached(
    engine: &dyn Engine,
    region: &RegionView,
    request: &kvrpcpb::RawGetRequest,
    clock_ms: u64,
) -> Result<Option<RawGetResponse>, ReadError> {
    let keys = key_space(request.context.as_deref(), &request.cf)?;
    let key = keys.stored(&request.key)?;
    check_in_region(region, &key)?;
    let found = match engine.get_cached(keys.family(), &key)? {
        Cached::Unknown => return Ok(None),
        Cached::Missing => None,
        Cached::Found(stored) => live(&key, stored, clock_ms)?,
    };
    Ok(Some(get_response(found)))
}

fn check_in_region(region: &RegionView, key: &[u8]) -> Result<(), ReadError> {
    if region.range().contains(key) {
        return Ok(());
    }
    Err(ReadError::Region(region_error::key_not_in_region(
        key,
        region.region(),
    )))
}

fn get_response(found: Option<RawValue>) -> RawGetResponse {
    match found {
        Some(found) => RawGetResponse {
            value: found.value,
            ..Default::default()
        },
        None => RawGetResponse {
            not_found: true,
            ..Default::default()
        },
    }
}

fn key_space(context: Option<&Context>, cf: &str) -> Result<KeySpace, Invalid> {
    KeySpace::of(context.unwrap_or(&Context::default()), cf)
}

/// A visit of the live pairs in a range of stored keys.
#[derive(Clone, Copy)]
struct Walk<'a> {
    keys: KeySpace,
    range: &'a KeyRange,
    direction: Direction,
    /// The number of pairs after which its visitor is likely to stop.
    limit: u32,
    /// The number of expired keys after which it ends, or 0.
    expired_limit: u32,
}

impl RawReader<'_> {
    fn new_result(&self) -> ReadResult<'_> {
        ReadResult::new(self.caller)
    }

    fn point(&self, keys: KeySpace, key: &Bytes) -> Result<Option<RawValue>, ReadError> {
        let key = keys.stored(key)?;
        check_in_region(self.region, &key)?;
        let found = match self.snapshot.get(keys.family(), &key) {
            Err(yadkv_engine::Error::Corrupt { .. })
                if planted::is(Planted::CorruptionReadAsMissing) =>
            {
                None
            }
            found => found?,
        };
        match found {
            Some(stored) => Ok(live(&key, stored, self.clock_ms)?),
            None => Ok(None),
        }
    }

    pub fn get(&self, request: &kvrpcpb::RawGetRequest) -> Result<RawGetResponse, ReadError> {
        let keys = key_space(request.context.as_deref(), &request.cf)?;
        Ok(get_response(self.point(keys, &request.key)?))
    }

    /// RawBatchGet: existing keys only, in request order.
    pub fn batch_get(
        &self,
        request: &kvrpcpb::RawBatchGetRequest,
    ) -> Result<RawBatchGetResponse, ReadError> {
        let keys = key_space(request.context.as_deref(), &request.cf)?;
        let mut result = self.new_result();
        let mut window = PrefetchWindow::default();
        for (position, key) in request.keys.iter().enumerate() {
            result.begin_key(position)?;
            let ahead = window.advance(self.snapshot, &request.keys, position);
            // An invalid key is reported in its turn.
            for stored in ahead.iter().flat_map(|key| keys.stored(key)) {
                self.snapshot.prefetch(keys.family(), &stored);
            }
            if let Some(found) = self.point(keys, key)? {
                result.push(key.clone(), found.value)?;
            }
        }
        Ok(RawBatchGetResponse {
            pairs: result.pairs,
            ..Default::default()
        })
    }

    /// RawGetKeyTTL: the seconds left, rounded up; 0 without expiry.
    pub fn ttl(
        &self,
        request: &kvrpcpb::RawGetKeyTtlRequest,
    ) -> Result<RawGetKeyTtlResponse, ReadError> {
        let keys = key_space(request.context.as_deref(), &request.cf)?;
        Ok(match self.point(keys, &request.key)? {
            None => RawGetKeyTtlResponse {
                not_found: true,
                ..Default::default()
            },
            Some(found) => {
                let left_ms = found
                    .expires_ms
                    .map_or(0, |expires| expires.saturating_sub(self.clock_ms));
                RawGetKeyTtlResponse {
                    ttl: left_ms.div_ceil(1000),
                    ..Default::default()
                }
            }
        })
    }

    /// RawScan: `start <= key < end` ascending; reversed, `start` is the exclusive upper bound.
    pub fn scan(&self, request: &RawScanRequest) -> Result<RawScanResponse, ReadError> {
        let keys = key_space(request.context.as_deref(), &request.cf)?;
        let (direction, range) = if request.reverse {
            (
                Direction::Backward,
                keys.stored_range(&request.end_key, &request.start_key),
            )
        } else {
            (
                Direction::Forward,
                keys.stored_range(&request.start_key, &request.end_key),
            )
        };
        let mut result = self.new_result().with_bytes_limit(request.bytes_limit);
        let walk = Walk {
            keys,
            range: &range,
            direction,
            limit: request.limit,
            expired_limit: request.rows_limit,
        };
        let last_key = self.collect(walk, request.key_only, &mut result)?;
        Ok(RawScanResponse {
            last_key,
            is_full: result.is_full(),
            kvs: result.pairs,
            ..Default::default()
        })
    }

    /// RawBatchScan: each range like a scan; a range without end stops where the next one starts.
    pub fn batch_scan(
        &self,
        request: &RawBatchScanRequest,
    ) -> Result<RawBatchScanResponse, ReadError> {
        let keys = key_space(request.context.as_deref(), &request.cf)?;
        let mut result = self.new_result();
        for (position, range) in request.ranges.iter().enumerate() {
            check_awaited(self.caller)?;
            let open_end = request
                .ranges
                .get(position + 1)
                .map_or_else(Bytes::new, |next| next.start_key.clone());
            let end = if range.end_key.is_empty() {
                open_end
            } else {
                range.end_key.clone()
            };
            let (direction, stored) = if request.reverse {
                (
                    Direction::Backward,
                    keys.stored_range(&end, &range.start_key),
                )
            } else {
                (
                    Direction::Forward,
                    keys.stored_range(&range.start_key, &end),
                )
            };
            if stored.is_empty() {
                return Err(
                    Invalid("Invalid KeyRanges: a start is not below its end".into()).into(),
                );
            }
            let walk = Walk {
                keys,
                range: &stored,
                direction,
                limit: request.each_limit,
                expired_limit: 0,
            };
            self.collect(walk, request.key_only, &mut result)?;
        }
        Ok(RawBatchScanResponse {
            kvs: result.pairs,
            ..Default::default()
        })
    }

    /// RawChecksum: the XOR of each pair's CRC-64/XZ, which is independent of order and region
    /// boundaries.
    pub fn checksum(&self, request: &RawChecksumRequest) -> Result<RawChecksumResponse, ReadError> {
        if request.algorithm != ChecksumAlgorithm::Crc64Xor as i32 {
            return Err(Invalid(format!(
                "unknown checksum algorithm {}: use 0",
                request.algorithm
            ))
            .into());
        }
        let keys = key_space(request.context.as_deref(), "")?;
        let mut response = RawChecksumResponse::default();
        for range in &request.ranges {
            check_awaited(self.caller)?;
            let stored = keys.stored_range(&range.start_key, &range.end_key);
            let walk = Walk {
                keys,
                range: &stored,
                direction: Direction::Forward,
                limit: u32::MAX,
                expired_limit: 0,
            };
            self.walk(walk, &mut |key, value| {
                let mut digest = CRC64.digest();
                digest.update(key);
                digest.update(value);
                response.checksum ^= digest.finalize();
                response.total_kvs += 1;
                response.total_bytes += (key.len() + value.len()) as u64;
                ControlFlow::Continue(())
            })?;
        }
        Ok(response)
    }

    /// Adds a walk's pairs to the result, and returns the key at which its limit of expired keys has ended it.
    fn collect(
        &self,
        walk: Walk<'_>,
        key_only: bool,
        result: &mut ReadResult<'_>,
    ) -> Result<Option<Bytes>, ReadError> {
        let mut left = walk.limit;
        if left == 0 {
            return Ok(None);
        }
        let mut pushed = Ok(());
        result.pairs.reserve(left.min(PAIRS_EXPECTED_MAX) as usize);
        let last_key = self.walk(walk, &mut |key, value| {
            let returned: &[u8] = if key_only { &[] } else { value };
            let (key, value) = result.packer.pack(key, returned, left);
            pushed = result.push(key, value);
            left -= 1;
            if left == 0 || pushed.is_err() || result.is_full() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        pushed?;
        Ok(last_key)
    }

    /// Visits the live pairs of a range inside the region, keys in the caller's form. Returns the key at which the limit
    /// of expired keys has ended it.
    fn walk(&self, walk: Walk<'_>, visit: &mut Visitor<'_>) -> Result<Option<Bytes>, ReadError> {
        let keys = walk.keys;
        let KeyRange { start, end } = walk.range.intersect(self.region.range());
        if !end.is_empty() && start >= end {
            return Ok(None);
        }
        let mut expired = 0;
        let mut last_key = None;
        let mut failure: Option<ReadError> = None;
        let mut scratch = BytesMut::new();
        let mut unchecked_bytes = 0;
        let page = PageScan {
            family: keys.family(),
            start: &start,
            end: &end,
            direction: walk.direction,
            keys: walk.limit as usize,
            as_of: self.clock_ms,
            key_of: None,
        };
        self.snapshot.scan_page(&page, &mut |key, stored| {
            unchecked_bytes += PAIR_BYTES + key.len() + stored.len();
            if unchecked_bytes > CANCEL_CHECK_BYTES {
                unchecked_bytes = 0;
                if !self.caller.is_waiting() {
                    failure = Some(ReadError::Abandoned);
                    return Step::Stop;
                }
            }
            let value = match RawValue::parse(stored) {
                Ok((_, expires @ Some(expires_ms))) if !layout::is_live(expires, self.clock_ms) => {
                    expired += 1;
                    if expired != u64::from(walk.expired_limit) {
                        return Step::Deleted(expires_ms);
                    }
                    None
                }
                Ok((value, _)) => Some(value),
                Err(error) => {
                    failure = Some(corrupt(key, error).into());
                    return Step::Stop;
                }
            };
            let Some(client_key) = keys.client_key(key, &mut scratch) else {
                failure = Some(corrupt(key, "no memcomparable encoding").into());
                return Step::Stop;
            };
            let Some(value) = value else {
                last_key = Some(Bytes::copy_from_slice(client_key));
                return Step::Stop;
            };
            match visit(client_key, value) {
                ControlFlow::Continue(()) => Step::Live,
                ControlFlow::Break(()) => Step::Stop,
            }
        })?;
        failure.map_or(Ok(last_key), Err)
    }
}
