//! Loads and stores the metadata records: store identity, region descriptors and apply states.
//!
//! A record that is corrupt or newer than this release stops the node with an error that names its
//! location.

use super::fence::Fence;
use super::history::HistoryState;
use super::layout::{self, FORMAT, LoadError, META, REGION_KEYS};
use bytes::Bytes;
use prost::Message;
use std::ops::ControlFlow;
use yadkv_engine::{Direction, Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::metapb::Region;
use yadkv_proto::recoverypb::RecoveryRecord;
use yadkv_proto::storagepb::{AppliedRecord, RegionRecord, StoreRecord};
use yadkv_proto::ts::Ts;

/// A fatal error of a worker or of store startup.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    /// A record is corrupt.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The Raft state cannot be read.
    #[error(transparent)]
    Log(#[from] yadkv_consensus::OpenError),
    /// A region's Raft log is inconsistent with its data.
    #[error("region {region}: {reason}")]
    Region { region: RegionId, reason: String },
    /// Another store reports that the cluster has been recovered without this one.
    #[error(
        "a recovery has declared this store lost, so it can never rejoin. It may hold writes that the cluster \
             lacks: save them with `yadkv store dump` before you erase its directory"
    )]
    DeclaredLost,
}

/// The apply state of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyState {
    pub region: RegionId,
    /// The applied index.
    pub index: Index,
    /// The term of that entry.
    pub term: Term,
    /// Region clock, milliseconds since the epoch.
    pub clock_ms: u64,
    /// Latest expiry ever written; 0 if none.
    pub latest_expiry_ms: u64,
    /// The GC safe point. Versions superseded at or before it may have been deleted.
    pub safe_point: Ts,
    /// The safe point that the last restore or import has set.
    pub restored_ts: Ts,
    /// The estimated number of rows that GC will delete, now or at a later safe point. It is 0 only if there are none,
    /// except after a GC pass of a 0.3 leader, whose estimate a split has not divided.
    pub garbage: u64,
    pub fence: Fence,
    pub history: HistoryState,
    /// The highest `issued_ms` of the applied writes, for [`super::receipts`].
    pub latest_issued_ms: u64,
}

impl ApplyState {
    /// Encodes the state as an `AppliedRecord`.
    pub fn record(&self) -> bytes::Bytes {
        AppliedRecord {
            format: FORMAT,
            index: self.index.0,
            term: self.term.0,
            clock_ms: self.clock_ms,
            latest_expiry_ms: self.latest_expiry_ms,
            safe_point: self.safe_point.0,
            restored_ts: self.restored_ts.0,
            garbage: self.garbage,
            fence_token: self.fence.token,
            fenced_kinds: self.fence.kinds,
            last_stamp: self.history.last_stamp.0,
            changed_ts: self.history.changed_ts.0,
            history_from: self.history.from.0,
            recording: self.history.recording,
            latest_issued_ms: self.latest_issued_ms,
        }
        .encode_to_vec()
        .into()
    }
}

/// Loads the store identity. Returns `None` for a new engine.
pub fn store_record(kv: &dyn Engine) -> Result<Option<StoreRecord>, StoreError> {
    Ok(layout::load(kv, layout::STORE_KEY)?)
}

/// Writes and syncs the store identity.
pub fn write_store_record(kv: &dyn Engine, record: &StoreRecord) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    batch.put(
        META,
        Bytes::from_static(layout::STORE_KEY),
        record.encode_to_vec(),
    );
    Ok(kv.write(batch, Durability::Synced)?)
}

/// Loads the store's part in disaster recoveries.
pub fn recovery_record(kv: &dyn Engine) -> Result<RecoveryRecord, StoreError> {
    let record = layout::load(kv, layout::RECOVERY_KEY)?.unwrap_or_default();
    Ok(RecoveryRecord {
        format: FORMAT,
        ..record
    })
}

/// Writes and syncs the recovery record, atomically with `batch`.
pub fn write_recovery_record(
    kv: &dyn Engine,
    record: &RecoveryRecord,
    mut batch: WriteBatch,
) -> Result<(), StoreError> {
    batch.put(META, layout::RECOVERY_KEY, record.encode_to_vec());
    Ok(kv.write(batch, Durability::Synced)?)
}

/// Returns the active replicas in key order, each with its descriptor.
pub fn active_regions(kv: &dyn Engine) -> Result<Vec<(Region, RegionRecord)>, StoreError> {
    let active = load_regions(kv)?.into_iter().filter(layout::is_active);
    let mut found: Vec<_> = active
        .filter_map(|record| Some((record.region.clone()?, record)))
        .collect();
    found.sort_by(|(left, _), (right, _)| left.start_key.cmp(&right.start_key));
    Ok(found)
}

pub fn load_apply_state(
    kv: &dyn Engine,
    region: RegionId,
) -> Result<Option<ApplyState>, LoadError> {
    let record: Option<AppliedRecord> = layout::load(kv, &layout::applied_key(region))?;
    Ok(record.map(|record| ApplyState {
        region,
        index: Index(record.index),
        term: Term(record.term),
        clock_ms: record.clock_ms,
        latest_expiry_ms: record.latest_expiry_ms,
        safe_point: Ts(record.safe_point),
        restored_ts: Ts(record.restored_ts),
        garbage: record.garbage,
        fence: Fence {
            token: record.fence_token,
            kinds: record.fenced_kinds,
        },
        history: HistoryState::of(&record),
        latest_issued_ms: record.latest_issued_ms,
    }))
}

/// Returns the applied index that would survive a power loss, or `None` if the region would not.
pub fn durable_index(kv: &dyn Engine, region: RegionId) -> Result<Option<Index>, StoreError> {
    let record: Option<AppliedRecord> = layout::load_durable(kv, &layout::applied_key(region))?;
    Ok(record.map(|record| Index(record.index)))
}

/// All regions on disk, in the order of their ids.
pub fn load_regions(kv: &dyn Engine) -> Result<Vec<RegionRecord>, StoreError> {
    let mut found = Vec::new();
    let snapshot = kv.snapshot();
    let (start, end) = REGION_KEYS;
    snapshot.scan(META, start, end, Direction::Forward, &mut |key, value| {
        if layout::region_of_key(key).is_some() {
            found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
        ControlFlow::Continue(())
    })?;
    let parse = |(key, value): (Bytes, Bytes)| layout::parse(&key, value);
    Ok(found
        .into_iter()
        .map(parse)
        .collect::<Result<_, _>>()
        .map_err(LoadError::from)?)
}

pub(crate) fn inconsistent(region: RegionId, reason: impl std::fmt::Display) -> StoreError {
    StoreError::Region {
        region,
        reason: reason.to_string(),
    }
}
