//! Restores the splits that a crash has removed from the data engine.
//!
//! A split does not wait for a memtable flush, so its new peers vote and accept entries while
//! their regions exist only in memory. Their Raft state therefore records the split entry as its
//! [`Origin`]. That entry is committed and durable, and stays in the parent's log until a flush
//! covers it. At startup the store applies the parent's log up to it, before a snapshot or a
//! removal could replace that log.
//!
//! Regions are restored in the order of their ids. A split gets its ids after its parent, and
//! every region merged into that parent, have got theirs.
//!
//! Corruption must not halt the parent before the split, so a compare-and-swap on a corrupt key is
//! skipped. That key remains unreadable, and PD replaces the replica that contains it.

use super::{Applier, ApplyError, Step, Work};
use crate::planted::{self, Planted};
use crate::raftstore::shard::Shard;
use crate::region::layout::{self, META};
use crate::region::records::{StoreError, inconsistent};
use std::sync::Arc;
use yadkv_consensus::{LogStore, Origin};
use yadkv_engine::{Durability, Engine};
use yadkv_proto::id::RegionId;

/// The approximate size of the entries in one batch.
const BATCH_BYTES: usize = 8 << 20;

/// Restores every region that has Raft state from a split but no descriptor. Call this before any
/// worker opens.
pub fn restore_splits(kv: &Arc<dyn Engine>, log: &LogStore) -> Result<(), StoreError> {
    if planted::is(Planted::SplitNotSynced) {
        return Ok(());
    }
    let mut applier = Applier::new(
        Shard::ONLY,
        kv.clone(),
        log.clone(),
        Arc::default(),
        BATCH_BYTES,
    );
    let is_lost = |region: RegionId| {
        kv.get(META, &layout::region_key(region))
            .map(|record| record.is_none())
    };
    for region in log.groups()? {
        let Some(origin) = log.origin(region)? else {
            continue;
        };
        if is_lost(region)? {
            tracing::info!(
                region = region.0,
                parent = origin.parent.0,
                "replaying an unflushed split"
            );
        }
        while is_lost(region)? {
            let replayed = applier.replay_batch(origin);
            replayed.map_err(|error| {
                inconsistent(region, format!("cannot replay its split: {error}"))
            })?;
        }
    }
    Ok(())
}

impl Applier {
    /// Applies the parent's next entries, up to the split at most.
    fn replay_batch(&mut self, Origin { parent, index }: Origin) -> Result<(), ApplyError> {
        let mut replica = self.take(parent)?;
        if replica.applied.index >= index {
            let reason = "it is already applied, but the new region's descriptor is missing".into();
            return Err(ApplyError::Entry {
                region: parent,
                index,
                reason,
            });
        }
        let mut work = Work::new(self.stage(0), Vec::new());
        work.staged.is_replay = true;
        work.touched.push(parent);
        for entry in self.read(parent, replica.applied.index.next(), index)? {
            if let Step::NextBatch = self.step(&mut replica, &entry, Vec::new(), &mut work)? {
                break;
            }
        }
        self.replicas.insert(parent, Some(replica));
        let batch = self.seal(work).batch;
        Ok(self.engine.write(batch, Durability::Buffered)?)
    }
}
