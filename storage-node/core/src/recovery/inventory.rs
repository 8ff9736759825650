//! Describes a store's replicas for the planner, without changing them.
//!
//! A log may hold splits, merges and membership changes that are not applied yet. To find their result,
//! the real state machine applies the logs to an in-memory copy of the store's metadata.

use crate::health::corruption;
use crate::raftstore::apply::offline::{Limit, Replay, Trace};
use crate::raftstore::snapshot::install::Engines;
use crate::region::layout::{self, META};
use crate::region::records::{self, StoreError};
use bytes::Bytes;
use std::ops::ControlFlow;
use std::sync::Arc;
use yadkv_consensus::{LogPosition, LogStore};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Direction, Durability, Engine, WriteBatch};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::Region;
use yadkv_proto::recoverypb::{KnownRegions, RecoveryRecord, Replica, Survivor};

/// Returns the replicas at their commit indexes, and at the ends of their logs.
pub(super) fn take(
    engines: &Engines,
    log_salvaged: bool,
) -> Result<(Vec<Replica>, Vec<Survivor>), StoreError> {
    let kv = &copy_metadata(&*engines.kv)?;
    let log = &engines.log;
    let replay = |limit| {
        Replay {
            kv,
            log,
            limit,
            metadata_only: true,
        }
        .all()
    };
    // A salvaged log may lack the batch that replaced a deposed leader's entries.
    if !log_salvaged {
        replay(Limit::Committed)?;
    }
    let mut replicas = Vec::new();
    let mut extents = Vec::new();
    for (region, record) in records::active_regions(&**kv)? {
        let target = record.merging.and_then(|merging| merging.target);
        extents.push(span(&region, target.as_ref().unwrap_or(&region)));
        replicas.push(Replica {
            applied: layout::load(&**kv, &layout::applied_key(RegionId(region.id)))?,
            region: Some(region),
            extent: None,
        });
    }
    let trace = replay(Limit::WholeLog)?;
    let survivors = survivors(&**kv, log, &trace, &corruption::ranges(&*engines.kv)?)?;
    let extents: RangeSet = extents.into_iter().chain(trace.merged).collect();
    for replica in &mut replicas {
        replica.extent = extents
            .overlapping(&replica.range())
            .first()
            .cloned()
            .map(Into::into);
    }
    Ok((replicas, survivors))
}

/// Returns the regions that have a record here, which a replica leaves behind even when it is destroyed.
pub(super) fn known_regions(
    kv: &dyn Engine,
    record: &RecoveryRecord,
) -> Result<Option<KnownRegions>, StoreError> {
    // This directory may be, or have been, an old copy.
    if record.log_salvaged || !record.retired_peers.is_empty() {
        return Ok(None);
    }
    let regions = records::load_regions(kv)?.into_iter();
    let mut ids = Vec::from_iter(regions.filter_map(|record| Some(record.region?.id)));
    ids.sort_unstable();
    Ok(Some(KnownRegions { ids }))
}

fn survivors(
    kv: &dyn Engine,
    log: &LogStore,
    trace: &Trace,
    corrupt: &RangeSet,
) -> Result<Vec<Survivor>, StoreError> {
    let mut survivors = Vec::new();
    for (region, record) in records::active_regions(kv)? {
        let id = RegionId(region.id);
        let parent = trace
            .parents
            .get(&id)
            .filter(|_| !trace.positions.contains_key(&id));
        let log_id = parent.copied().unwrap_or(id);
        let unchanged = records::load_apply_state(kv, id)?.map(|state| LogPosition {
            index: state.index,
            term: state.term,
        });
        let LogPosition { index, term } = trace
            .positions
            .get(&log_id)
            .copied()
            .or(unchanged)
            .unwrap_or_default();
        survivors.push(Survivor {
            corrupt: record.halted || corrupt.overlaps(&KeyRange::of(&region)),
            region: Some(region),
            log_id: log_id.0,
            term: term.0,
            index: index.0,
            truncated: log.truncated_index(log_id)?.unwrap_or_default().0,
        });
    }
    Ok(survivors)
}

/// Returns the keys of two adjacent regions.
fn span(one: &Region, other: &Region) -> KeyRange {
    let (left, right) = if one.start_key <= other.start_key {
        (one, other)
    } else {
        (other, one)
    };
    KeyRange::new(left.start_key.clone(), right.end_key.clone())
}

fn copy_metadata(kv: &dyn Engine) -> Result<Arc<dyn Engine>, StoreError> {
    let mut batch = WriteBatch::new();
    let (start, end) = layout::REGION_KEYS;
    kv.snapshot()
        .scan(META, start, end, Direction::Forward, &mut |key, value| {
            batch.put(
                META,
                Bytes::copy_from_slice(key),
                Bytes::copy_from_slice(value),
            );
            ControlFlow::Continue(())
        })?;
    let copy: Arc<dyn Engine> = Arc::new(Memory::new(layout::FAMILIES.len()));
    copy.write(batch, Durability::Synced)?;
    Ok(copy)
}
