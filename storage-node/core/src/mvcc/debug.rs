//! `MvccGetByKey` and `MvccGetByStartTs`: debug reads that return all MVCC records of a key.
//!
//! A response has the newest [`RECORDS_MAX`] records of each column family, and the newest long
//! values up to [`VALUES_BYTES_MAX`] in total.

use super::format::{self, Content, TxnRecord, Version, versioned};
use super::key_reader::corrupt;
use super::reader::{MvccReader, check_in_region};
use crate::region::layout::{DEFAULT, LOCK, WRITE};
use crate::request::read_result::ReadError;
use bytes::Bytes;
use std::ops::ControlFlow;
use yadkv_engine::Direction;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::{
    MvccGetByKeyRequest, MvccGetByKeyResponse, MvccGetByStartTsRequest, MvccGetByStartTsResponse,
    MvccInfo, MvccLock, MvccValue, MvccWrite, Op,
};
use yadkv_proto::storagepb::LockRecord;
use yadkv_proto::ts::Ts;

/// Rows after which a search checks whether its client still waits.
const CANCEL_CHECK_ROWS: usize = 4096;
const RECORDS_MAX: usize = 1000;
const VALUES_BYTES_MAX: usize = 4 << 20;

fn mvcc_lock(lock: LockRecord) -> MvccLock {
    MvccLock {
        r#type: super::errors::op(&lock) as i32,
        start_ts: lock.start_ts,
        primary: lock.primary,
        short_value: lock.value.unwrap_or_default(),
        ttl: lock.ttl_ms,
        for_update_ts: lock.for_update_ts,
        txn_size: lock.txn_size,
        use_async_commit: lock.async_commit,
        secondaries: lock.secondaries,
        ..MvccLock::default()
    }
}

fn mvcc_write(version: Version) -> MvccWrite {
    let (kind, short_value) = match version.content {
        Content::Short(value) => (Op::Put, value),
        Content::Long => (Op::Put, Bytes::new()),
        Content::Deleted => (Op::Del, Bytes::new()),
    };
    MvccWrite {
        r#type: kind as i32,
        start_ts: version.commit.start_ts.0,
        commit_ts: version.commit.commit_ts.0,
        short_value,
        ..MvccWrite::default()
    }
}

impl MvccReader<'_> {
    /// Returns a key's lock, versions, rollbacks and lock-only commits, newest first.
    pub fn mvcc_by_key(
        &self,
        request: &MvccGetByKeyRequest,
    ) -> Result<MvccGetByKeyResponse, ReadError> {
        let key = codec::encode(&request.key);
        check_in_region(self.region, &key)?;
        let mut info = MvccInfo::default();
        if let Some(stored) = self.snapshot.get(LOCK, &key)? {
            let stored = format::decode_lock(stored).map_err(|error| corrupt(&key, &error))?;
            info.lock = Some(mvcc_lock(stored));
        }
        self.records(WRITE, &key, &key, &mut |_, stored| {
            info.writes.push(mvcc_write(Version::decode(stored)?));
            Ok(())
        })?;
        let mut bytes = 0;
        let latest = versioned(&key, Ts::MAX);
        self.records(DEFAULT, &key, &latest, &mut |start_ts, stored| {
            let (kind, commit_ts) = match TxnRecord::decode(stored)? {
                TxnRecord::Value(value) => {
                    bytes += value.len();
                    if bytes <= VALUES_BYTES_MAX {
                        info.values.push(MvccValue {
                            start_ts: start_ts.0,
                            value,
                        });
                    }
                    return Ok(());
                }
                TxnRecord::RolledBack => (Op::Rollback, start_ts),
                TxnRecord::LockOnly(commit_ts) => (Op::Lock, commit_ts),
            };
            info.writes.push(MvccWrite {
                r#type: kind as i32,
                start_ts: start_ts.0,
                commit_ts: commit_ts.0,
                ..MvccWrite::default()
            });
            Ok(())
        })?;
        info.writes
            .sort_by_key(|write| std::cmp::Reverse(write.commit_ts));
        Ok(MvccGetByKeyResponse {
            info: Some(info),
            ..Default::default()
        })
    }

    /// Returns the records of the first key found in the region that the transaction locked, wrote
    /// or rolled back.
    pub fn mvcc_by_start_ts(
        &self,
        request: &MvccGetByStartTsRequest,
    ) -> Result<MvccGetByStartTsResponse, ReadError> {
        let start_ts = Ts(request.start_ts);
        let range = self.region.range();
        let mut found: Option<Bytes> = None;
        for family in [LOCK, WRITE, DEFAULT] {
            let mut seen = 0;
            let mut failure = None;
            let step = &mut |stored_key: &[u8], stored: &[u8]| {
                seen += 1;
                if seen % CANCEL_CHECK_ROWS == 0 && !self.caller.is_waiting() {
                    failure = Some(ReadError::Abandoned);
                    return ControlFlow::Break(());
                }
                let (key, ts) = format::split_ts(stored_key);
                let by = match family {
                    LOCK => format::decode_lock(Bytes::copy_from_slice(stored))
                        .map(|lock| Ts(lock.start_ts)),
                    WRITE => Version::decode(Bytes::copy_from_slice(stored)).map(|version| {
                        let locked = version.locked.filter(|commit| commit.start_ts == start_ts);
                        locked.unwrap_or(version.commit).start_ts
                    }),
                    _ => Ok(ts.unwrap_or(Ts::ZERO)),
                };
                match by {
                    Ok(by) if by == start_ts => found = Some(Bytes::copy_from_slice(key)),
                    Ok(_) => return ControlFlow::Continue(()),
                    Err(error) => failure = Some(corrupt(key, &error).into()),
                }
                ControlFlow::Break(())
            };
            self.snapshot
                .scan(family, &range.start, &range.end, Direction::Forward, step)?;
            if let Some(failure) = failure {
                return Err(failure);
            }
            if found.is_some() {
                break;
            }
        }
        let Some(stored) = found else {
            return Ok(MvccGetByStartTsResponse::default());
        };
        let key = codec::decode(&stored)
            .map_err(|_| corrupt(&stored, &format::malformed("key", "not memcomparable")))?;
        let by_key = self.mvcc_by_key(&MvccGetByKeyRequest {
            key: key.clone(),
            ..Default::default()
        })?;
        Ok(MvccGetByStartTsResponse {
            key,
            info: by_key.info,
            ..Default::default()
        })
    }

    /// Visits a key's newest rows with their timestamp suffix, which is 0 for the latest version.
    fn records(
        &self,
        family: yadkv_engine::ColumnFamily,
        key: &Bytes,
        start: &Bytes,
        visit: &mut dyn FnMut(Ts, Bytes) -> Result<(), crate::region::layout::RecordError>,
    ) -> Result<(), ReadError> {
        let mut seen = 0;
        let mut failure = None;
        let end = versioned(key, Ts::ZERO);
        let step = &mut |stored_key: &[u8], stored: &[u8]| {
            seen += 1;
            let (_, ts) = format::split_ts(stored_key);
            let visited = visit(ts.unwrap_or(Ts::ZERO), Bytes::copy_from_slice(stored));
            failure = visited.err().map(|error| corrupt(stored_key, &error));
            if seen >= RECORDS_MAX || failure.is_some() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        self.snapshot
            .scan(family, start, &end, Direction::Forward, step)?;
        failure.map_or(Ok(()), |error| Err(error.into()))
    }
}
