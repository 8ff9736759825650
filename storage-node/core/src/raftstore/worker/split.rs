//! Starts the peers that a split created.
//!
//! Apply has already written their descriptors and apply states. The worker syncs an initial Raft
//! state with its origin, opens the peer and delivers any vote requests that arrived early. A peer
//! that already has Raft state restarts normally and keeps its vote.

use super::recover;
use super::worker_core::WorkerCore;
use crate::raftstore::apply::SplitPeer;
use crate::raftstore::split::size_tracker::SizeTracker;
use crate::region::records::{StoreError, inconsistent, load_apply_state};
use yadkv_consensus::Start;
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::storagepb::RegionRecord;
use yadkv_proto::time::Now;

/// A new peer whose Raft state is durable.
pub(super) struct PreparedPeer {
    pub(super) id: RegionId,
    record: RegionRecord,
    campaign: bool,
    size: SizeTracker,
    /// False if the peer already had Raft state.
    first: bool,
}

/// Syncs the Raft state of the new peers of this shard, skipping existing ones.
pub(super) fn prepare(
    worker: &WorkerCore,
    peers: Vec<SplitPeer>,
) -> Result<Vec<PreparedPeer>, StoreError> {
    let mut batch = WriteBatch::new();
    let mut starting = Vec::new();
    for SplitPeer {
        region,
        origin,
        campaign,
        size,
    } in peers
    {
        let id = RegionId(region.id);
        // A region with a lifecycle task is opened, if at all, when that task finishes.
        let busy = worker.peers.contains_key(&id) || worker.in_transition.contains(&id);
        let Some(record) = worker.shared.active_record(id)?.filter(|_| !busy) else {
            continue;
        };
        let own = record.peer.unwrap_or_default();
        let log = &worker.shared.log;
        let first = log
            .bootstrap(id, PeerId(own.id), &mut batch)
            .map_err(|error| inconsistent(id, error))?;
        log.set_origin(id, origin, &mut batch);
        starting.push(PreparedPeer {
            id,
            record,
            campaign,
            size,
            first,
        });
    }
    if !batch.is_empty() {
        let engine = worker.shared.log.engine();
        engine.write(batch, Durability::Synced)?;
    }
    Ok(starting)
}

impl PreparedPeer {
    pub(super) fn start(self, worker: &mut WorkerCore, now: Now) -> Result<(), StoreError> {
        let Self {
            id,
            record,
            campaign,
            size,
            first,
        } = self;
        let start = if first {
            Start::Bootstrap
        } else {
            Start::Restart
        };
        let applied = load_apply_state(&*worker.shared.kv, id)?
            .ok_or_else(|| inconsistent(id, "the new region has no apply state"))?;
        recover::start(worker, &record, applied, start, now)?;
        if let Some(peer) = worker.peers.get_mut(&id) {
            // A restarted peer has applied entries since the split.
            if first {
                peer.size = size;
            }
            if campaign {
                peer.campaign(now.moment);
            }
        }
        worker.touched.push(id);
        Ok(())
    }
}
