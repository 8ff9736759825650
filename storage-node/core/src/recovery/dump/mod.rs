//! Reads everything that one store's engines hold, for `yadkv store dump`.
//!
//! [`prepare`] changes the engines, so it must get a scratch copy. It applies the whole logs and commits
//! the locks of committed transactions. [`page`] then reads the latest values around any corruption.

mod locks;
mod scan;

pub use scan::Skipped;

use super::{finish_installations, inventory};
use crate::mvcc::format::{Version, split_ts};
use crate::mvcc::key_reader::{KeyReader, corrupt};
use crate::mvcc::keys::is_in_keyspace;
use crate::raftstore::apply::offline::{Limit, Replay};
use crate::raftstore::snapshot::install::Engines;
use crate::region::layout::{self, RAW, RAW2, RawValue, WRITE};
use crate::region::records::{self, StoreError};
use bytes::Bytes;
use yadkv_engine::{Error, Snapshot};
use yadkv_proto::backuppb::{Row, Space};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;

/// The regions that can be dumped.
pub struct Contents {
    /// In key order.
    pub regions: Vec<DumpedRegion>,
    pub problems: Vec<String>,
    /// The locks whose transactions the store cannot decide. Their keys keep their previous values.
    pub undecided_locks: u64,
}

pub struct DumpedRegion {
    pub region: Region,
    /// The Unix time in milliseconds up to which the replica has every write.
    pub applied_ms: u64,
    /// The region clock, which decides TTL expiry.
    pub clock_ms: u64,
}

/// A run of rows with user keys.
#[derive(Default)]
pub struct Page {
    pub rows: Vec<Row>,
    /// The unreadable keys after the rows.
    pub skipped: Option<Skipped>,
    /// The routing keys that are left to read.
    pub rest: Option<KeyRange>,
}

/// Brings the engines to their latest state. `log_salvaged` says that the log has lost batches.
pub fn prepare(engines: &Engines, log_salvaged: bool) -> Result<Contents, StoreError> {
    let Engines { kv, log, .. } = engines;
    let mut problems = Vec::new();
    problems.extend(
        finish_installations(engines)
            .err()
            .map(|error| error.to_string()),
    );
    let (committed, _) = inventory::take(engines, log_salvaged)?;
    let replayed = Replay {
        kv,
        log,
        limit: Limit::WholeLog,
        metadata_only: false,
    }
    .all();
    problems.extend(
        replayed
            .err()
            .map(|error| format!("the Raft log is applied only in part: {error}")),
    );
    let mut regions = Vec::new();
    for (region, _) in records::active_regions(&**kv)? {
        let range = KeyRange::of(&region);
        let state = records::load_apply_state(&**kv, RegionId(region.id))?;
        let clock_ms = state.map_or(0, |state| state.clock_ms);
        let first = committed
            .partition_point(|one| !one.range().end.is_empty() && one.range().end <= range.start);
        let sources = committed[first..]
            .iter()
            .take_while(|one| one.range().overlaps(&range));
        let applied_ms = sources
            .filter_map(|one| one.applied)
            .map(|applied| applied.clock_ms)
            .min();
        if state.is_some_and(|state| state.fence.is_raised()) {
            problems.push(format!(
                "region {} is fenced, so it may hold an unfinished restore",
                region.id
            ));
        }
        regions.push(DumpedRegion {
            region,
            applied_ms: applied_ms.unwrap_or(0).min(clock_ms),
            clock_ms,
        });
    }
    let undecided_locks = locks::commit_decided(&**kv, &mut problems)?;
    Ok(Contents {
        regions,
        problems,
        undecided_locks,
    })
}

/// Reads the first rows of a space in a range of routing keys, which lies within one region.
pub fn page(snapshot: &dyn Snapshot, space: Space, range: &KeyRange, clock_ms: u64) -> Page {
    let family = match (space.txn, space.keyspace) {
        (true, _) => WRITE,
        (false, Some(_)) => RAW2,
        (false, None) => RAW,
    };
    let mut rows = Vec::new();
    let (skipped, rest) = scan::page(snapshot, family, range, |key, stored| {
        let mut value = None;
        let mut expires_ms = None;
        if !space.txn {
            let raw = RawValue::decode(stored).map_err(|error| corrupt(key, &error))?;
            value = Some(raw.value);
            expires_ms = raw.expires_ms;
        } else if split_ts(key).1.is_none() && is_in_keyspace(key) == space.keyspace.is_some() {
            // Only the newest version of a key is stored without a timestamp.
            let version = Version::decode(stored).map_err(|error| corrupt(key, &error))?;
            expires_ms = version.expires_ms;
            value = KeyReader::new(snapshot, key).value(version)?;
        }
        let bytes = value.as_ref().map_or(0, Bytes::len);
        if value.is_some() && layout::is_live(expires_ms, clock_ms) {
            let key = space
                .user_key(key)
                .ok_or_else(|| Error::Read("a key is malformed".into()))?;
            rows.push(Row {
                key,
                value,
                expires_ms: expires_ms.unwrap_or(0),
            });
        }
        Ok(bytes)
    });
    Page {
        rows,
        skipped,
        rest,
    }
}
