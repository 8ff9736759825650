//! Opens peers at startup and creates the bootstrap regions.
//!
//! Bootstrap syncs the descriptor and apply state first, and the initial Raft state second.
//! Recovery completes whatever a crash interrupted: a bootstrap, a snapshot installation, or the
//! deletion of a destroyed peer's log.
//!
//! Existing Raft state is never overwritten, and the node checks that its log covers the applied
//! index. A new log starts at index 5, so an empty peer always needs a snapshot.

use super::Shared;
use super::worker_core::WorkerCore;
use crate::planted::{self, Planted};
use crate::raftstore::conf_change;
use crate::raftstore::peer;
use crate::raftstore::snapshot::install::{self, LifecycleJob, advance};
use crate::raftstore::split::size_tracker::SizeTracker;
use crate::region::catch_up::Lag;
use crate::region::fence::Fence;
use crate::region::history::HistoryState;
use crate::region::layout::{self, FORMAT, META};
use crate::region::records::{
    ApplyState, StoreError, inconsistent, load_apply_state, load_regions,
};
use crate::region::view::RegionView;
use prost::Message;
use std::sync::Arc;
use yadkv_consensus::{Config as NodeConfig, FIRST_INDEX, FIRST_TERM, Node, Start};
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::epoch;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::storagepb::{PeerState, RegionRecord};
use yadkv_proto::time::Now;
use yadkv_proto::ts::Ts;

/// The follower's apply batch ([`NodeConfig::follower_batch_bytes_max`]): about 1 ms of work with 1 KiB
/// values.
const FOLLOWER_BATCH_BYTES_MAX: u64 = 512 << 10;

pub(super) fn recover(worker: &mut WorkerCore, now: Now) -> Result<(), StoreError> {
    for record in load_regions(&*worker.shared.kv)? {
        let region = record.region.clone().unwrap_or_default();
        let id = RegionId(region.id);
        if !worker.shard.owns(id) {
            continue;
        }
        if let Some(installation) = LifecycleJob::resume(&record) {
            let engines = worker.shared.engines();
            let mut jobs = vec![installation];
            while !jobs.is_empty() {
                advance(&mut jobs, &engines)?;
            }
        } else if record.state() == PeerState::Tombstone {
            clear_log(&worker.shared, &record)?;
            continue;
        }
        reopen(worker, id, now)?;
    }
    Ok(())
}

/// A destroyed replica's log may have survived a crash.
fn clear_log(shared: &Shared, record: &RegionRecord) -> Result<(), StoreError> {
    let id = RegionId(record.region.as_ref().map_or(0, |region| region.id));
    let own = PeerId(record.peer.unwrap_or_default().id);
    let owner = shared.log_owner(id)?;
    if owner.is_some_and(|owner| owner <= own) {
        install::delete_log(&shared.engines(), id, Durability::Synced)?;
    }
    Ok(())
}

/// Opens a region's peer if its record is active.
pub(super) fn reopen(worker: &mut WorkerCore, id: RegionId, now: Now) -> Result<(), StoreError> {
    let Some(record) = worker.shared.active_record(id)? else {
        return Ok(());
    };
    let applied = load_apply_state(&*worker.shared.kv, id)?
        .ok_or_else(|| inconsistent(id, "the descriptor exists, but the apply state is missing"))?;
    if worker.shared.log_owner(id)?.is_none() {
        if applied.index != FIRST_INDEX {
            return Err(inconsistent(
                id,
                "data was applied, but the Raft log is gone: this store must not vote again",
            ));
        }
        let own = record.peer.unwrap_or_default();
        write_first_log(&worker.shared, &[(id, PeerId(own.id))])?;
    }
    // A snapshot may have replaced the data without passing through apply.
    if let Some(region) = &record.region
        && !planted::is(Planted::SnapshotKeepsSpans)
    {
        worker
            .shared
            .store_state
            .changes
            .interrupt(&KeyRange::of(region));
    }
    if let Some(region) = &record.region
        && !planted::is(Planted::ReceiptGapIgnored)
    {
        let receipts = &worker.shared.store_state.receipts;
        receipts.add_gap(KeyRange::of(region), applied.latest_issued_ms);
    }
    start(worker, &record, applied, Start::Restart, now)
}

/// Creates this shard's bootstrap regions that have a peer on this store.
pub(super) fn bootstrap(
    worker: &mut WorkerCore,
    regions: Vec<Region>,
    now: Now,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    let mut created = Vec::new();
    let known = load_regions(&*worker.shared.kv)?;
    for region in regions {
        let id = RegionId(region.id);
        let Some(own) = own_peer(&region, worker.shared.store) else {
            continue;
        };
        let first = region.region_epoch == Some(epoch::FIRST);
        // A snapshot of a later state of the range may already have arrived.
        let taken = known.iter().any(|record| conflicts_with(record, &region));
        if !worker.shard.owns(id) || !first || taken || worker.in_transition.contains(&id) {
            continue;
        }
        let applied = ApplyState {
            region: id,
            index: FIRST_INDEX,
            term: FIRST_TERM,
            clock_ms: 0,
            latest_expiry_ms: 0,
            safe_point: Ts::ZERO,
            restored_ts: Ts::ZERO,
            garbage: 0,
            fence: Fence::default(),
            history: HistoryState::default(),
            latest_issued_ms: 0,
        };
        let record = RegionRecord {
            format: FORMAT,
            region: Some(region),
            peer: Some(own),
            ..RegionRecord::default()
        };
        batch.put(META, layout::region_key(id), record.encode_to_vec());
        batch.put(META, layout::applied_key(id), applied.record());
        created.push((record, own, applied));
    }
    if created.is_empty() {
        return Ok(());
    }
    worker.shared.kv.write(batch, Durability::Buffered)?;
    let first: Vec<_> = created
        .iter()
        .map(|(_, own, applied)| (applied.region, PeerId(own.id)))
        .collect();
    write_first_log(&worker.shared, &first)?;
    for (record, own, applied) in created {
        let id = applied.region;
        let peers = record.region.iter().flat_map(|region| &region.peers);
        let count = peers.clone().count().max(1);
        let chosen = peers.cycle().nth(id.0 as usize % count).copied();
        start(worker, &record, applied, Start::Bootstrap, now)?;
        if let Some(peer) = worker.peers.get_mut(&id) {
            peer.size = SizeTracker::empty();
            if chosen == Some(own) {
                peer.campaign(now.moment);
            }
        }
        worker.touched.push(id);
    }
    Ok(())
}

fn write_first_log(shared: &Shared, groups: &[(RegionId, PeerId)]) -> Result<(), StoreError> {
    // Raft state without an origin must not outlive its region in a crash.
    shared.kv.sync()?;
    let mut batch = WriteBatch::new();
    for (region, peer) in groups {
        shared
            .log
            .bootstrap(*region, *peer, &mut batch)
            .map_err(|error| inconsistent(*region, error))?;
    }
    Ok(shared.log.engine().write(batch, Durability::Synced)?)
}

pub(super) fn start(
    worker: &mut WorkerCore,
    record: &RegionRecord,
    applied: ApplyState,
    start: Start,
    now: Now,
) -> Result<(), StoreError> {
    let id = applied.region;
    let region = record.region.clone().unwrap_or_default();
    let own = own_peer(&region, worker.shared.store)
        .ok_or_else(|| inconsistent(id, "the descriptor has no peer on this store"))?;
    let node = open_node(&worker.shared, &region, own.id, applied, start, now)?;
    let contended = worker.shared.store_state.regions.contended_set().clone();
    // A learner counts in no quorum, and a new store keeps getting learners for hours.
    if own.role() != PeerRole::Learner {
        worker.shared.store_state.catch_up.add(id, Lag::Behind);
    }
    let view =
        RegionView::new(region, own, applied.clock_ms, contended).with_merged(&record.merged);
    view.applied()
        .set_gc_state(applied.safe_point, applied.restored_ts, applied.garbage);
    view.applied().set_fence(applied.fence);
    if record.halted {
        view.lifecycle().halt();
    }
    let view = Arc::new(view);
    worker.shared.store_state.regions.publish(view.clone());
    let merging = record.merging.clone();
    let peer = peer::Peer::new(
        view,
        node,
        applied,
        merging,
        &worker.shared.store_state,
        now.moment,
    );
    worker.peers.insert_sorted(id, Box::new(peer));
    worker.awake.insert(id);
    Ok(())
}

fn open_node(
    shared: &Shared,
    region: &Region,
    own: u64,
    applied: ApplyState,
    start: Start,
    now: Now,
) -> Result<Node, StoreError> {
    let id = RegionId(region.id);
    let mut config = NodeConfig::new(id, PeerId(own), shared.boot_id, shared.seed);
    config.tick = shared.config.tick;
    config.entry_bytes_max =
        (shared.config.entry_bytes_max + yadkv_proto::limits::ENTRY_OVERHEAD_BYTES) as u64;
    let members = conf_change::members(region);
    config.sends_snapshots = true;
    config.follower_batch_bytes_max = FOLLOWER_BATCH_BYTES_MAX;
    Node::open(
        config,
        shared.log.clone(),
        members,
        applied.index,
        start,
        now.moment,
    )
    .map_err(|error| inconsistent(id, error))
}

/// Returns whether an existing record prevents creating `new`.
fn conflicts_with(record: &RegionRecord, new: &Region) -> bool {
    let region = record.region.clone().unwrap_or_default();
    let is_live = record.state() != PeerState::Tombstone;
    region.id == new.id || (is_live && KeyRange::of(&region).overlaps(&KeyRange::of(new)))
}

fn own_peer(region: &Region, store: StoreId) -> Option<Peer> {
    region
        .peers
        .iter()
        .find(|peer| peer.store_id == store.0)
        .copied()
}
