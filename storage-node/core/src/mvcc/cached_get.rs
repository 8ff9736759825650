//! Serves point reads from the cache, on a thread that must not block.
//!
//! There is no snapshot, so commits may happen between two lookups, and their order matters. A commit deletes the lock
//! and writes the version in one batch, so a reader that finds no lock finds the version. Each key of a batch is read
//! on its own, which is consistent because nothing commits at or below a timestamp once it has been read at.
//!
//! Anything but a plain result is left to [`super::reader`].

use super::format::{self, Content, TxnRecord, Version};
use super::key_reader::corrupt;
use super::keys;
use super::reader::{self, Found, LockCheck, ReadOptions, check_in_region, check_lock};
use crate::planted::{self, Planted};
use crate::region::layout::{DEFAULT, LOCK, WRITE};
use crate::region::view::RegionView;
use crate::request::read_result::ReadError;
use bytes::Bytes;
use yadkv_engine::{Cached, ColumnFamily, Error};
use yadkv_proto::kvrpcpb::{BatchGetRequest, BatchGetResponse, GetRequest, GetResponse};
use yadkv_proto::ts::Ts;

/// A batch with more keys, or whose values are larger in total, would hold up the thread's other requests.
const BATCH_KEYS_MAX: usize = 16;
const BATCH_BYTES_MAX: usize = 64 << 10;

/// The methods return `None` on a cache miss or a lock.
pub(crate) struct CachedReader<'a, L> {
    /// Returns the current row.
    pub(crate) lookup: L,
    pub(crate) region: &'a RegionView,
}

/// The result for one key.
enum Point {
    Found(Found),
    Missing,
    /// The cache cannot tell, or the key is locked.
    Unknown,
}

impl<L: Fn(ColumnFamily, &[u8]) -> Result<Cached, Error>> CachedReader<'_, L> {
    pub(crate) fn get(&self, request: &GetRequest) -> Result<Option<GetResponse>, ReadError> {
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, Ts(request.version), request.need_commit_ts)?;
        Ok(match self.point(&request.key, read)? {
            Point::Found(found) => Some(reader::response(Some(found))),
            Point::Missing => Some(reader::response(None)),
            Point::Unknown => None,
        })
    }

    pub(crate) fn batch_get(
        &self,
        request: &BatchGetRequest,
    ) -> Result<Option<BatchGetResponse>, ReadError> {
        // Without a timestamp, only a snapshot keeps the keys consistent with each other.
        if request.keys.len() > BATCH_KEYS_MAX || Ts(request.version) == Ts::MAX {
            return Ok(None);
        }
        let context = request.context.as_deref();
        let read = ReadOptions::new(context, Ts(request.version), request.need_commit_ts)?;
        let mut response = BatchGetResponse::default();
        let mut bytes = 0;
        for key in &request.keys {
            match self.point(key, read)? {
                Point::Found(found) => {
                    bytes += key.len() + found.value.len();
                    response
                        .pairs
                        .extend(reader::pair(key.clone(), Ok(Some(found))));
                }
                Point::Missing => {}
                Point::Unknown => return Ok(None),
            }
            if bytes > BATCH_BYTES_MAX {
                return Ok(None);
            }
        }
        Ok(Some(response))
    }

    fn point(&self, user_key: &Bytes, read: ReadOptions<'_>) -> Result<Point, ReadError> {
        let lookup = &self.lookup;
        let key = keys::stored(Some(read.context), user_key)?;
        check_in_region(self.region, &key)?;
        let manager = self.region.concurrency_manager();
        if planted::is(Planted::MaxTsRaisedLate)
            || (read.version != Ts::MAX && manager.blocks_key(&key, read.version))
        {
            return Ok(Point::Unknown);
        }
        let early = if planted::is(Planted::VersionBeforeLock) {
            Some(lookup(WRITE, &key)?)
        } else {
            None
        };
        match lookup(LOCK, &key)? {
            Cached::Missing => {}
            Cached::Unknown => return Ok(Point::Unknown),
            Cached::Found(stored) => {
                let lock = format::decode_lock(stored).map_err(|error| corrupt(&key, &error))?;
                if !matches!(check_lock(&lock, user_key, read), LockCheck::Ignore) {
                    return Ok(Point::Unknown);
                }
            }
        }
        let version = match early.map_or_else(|| lookup(WRITE, &key), Ok)? {
            Cached::Unknown => return Ok(Point::Unknown),
            Cached::Missing => return Ok(Point::Missing),
            Cached::Found(stored) => {
                Version::decode(stored).map_err(|error| corrupt(&key, &error))?
            }
        };
        let commit_ts = version.commit.commit_ts;
        let expires_ms = version.expires_ms;
        if commit_ts > read.version || (expires_ms.is_some() && read.version == Ts::MAX) {
            return Ok(Point::Unknown);
        }
        if format::has_expired(expires_ms, read.version) {
            return Ok(Point::Missing);
        }
        let value = match version.content {
            Content::Short(value) => value,
            Content::Deleted => return Ok(Point::Missing),
            Content::Long => {
                let Cached::Found(stored) =
                    lookup(DEFAULT, &format::versioned(&key, version.commit.start_ts))?
                else {
                    return Ok(Point::Unknown);
                };
                let Ok(TxnRecord::Value(value)) = TxnRecord::decode(stored) else {
                    // The disk path reports the corruption.
                    return Ok(Point::Unknown);
                };
                value
            }
        };
        Ok(Point::Found(Found {
            value,
            commit_ts,
            expires_ms,
        }))
    }
}
