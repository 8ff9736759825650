//! Executes a store's part of a recovery plan. After a crash, it continues from the recorded phase.
//!
//! 1. The retired replicas apply their whole logs. A follower learns the commit index late, so its
//!    uncommitted tail may hold acknowledged writes.
//! 2. One batch tombstones them, creates the new regions over their data, and deletes the rest of it.
//! 3. The new regions get their initial Raft state.

use crate::planted::{self, Planted};
use crate::raftstore::apply::offline::{Limit, Replay};
use crate::raftstore::snapshot::install::{Engines, delete_data};
use crate::region::history;
use crate::region::layout::{self, FORMAT, META};
use crate::region::records::{self, StoreError, write_recovery_record};
use prost::Message;
use std::collections::BTreeMap;
use yadkv_consensus::{FIRST_INDEX, FIRST_TERM, LogPosition};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{PeerId, RegionId};
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::Peer;
use yadkv_proto::recoverypb::{NewRegion, Outcome, Phase, RecoveryRecord};
use yadkv_proto::storagepb::{AppliedRecord, PeerState};

pub(super) fn execute(
    engines: &Engines,
    store_id: u64,
    record: &mut RecoveryRecord,
) -> Result<(), StoreError> {
    let Engines { kv, log, .. } = engines;
    let mut plan = record.plan.clone().unwrap_or_default();
    plan.regions.retain(|new| new.store_id() == store_id);
    let retirement = plan
        .retirements
        .into_iter()
        .find(|one| one.store_id == store_id)
        .unwrap_or_default();
    let retired: RangeSet = retirement.ranges.into_iter().collect();
    if record.phase() == Phase::Staged {
        record.set_phase(Phase::Replaying);
        write_recovery_record(&**kv, record, WriteBatch::new())?;
    }
    if record.phase() == Phase::Replaying {
        if !planted::is(Planted::RecoveryDropsLogTail) {
            Replay {
                kv,
                log,
                limit: Limit::WholeLog,
                metadata_only: false,
            }
            .within(&retired)?;
        }
        let batch = replace_replicas(&**kv, &retired, &plan.regions)?;
        record.set_phase(Phase::Rebuilt);
        write_recovery_record(&**kv, record, batch)?;
    }
    if record.phase() == Phase::Rebuilt {
        let clears_log = record.log_salvaged && !retired.ranges().is_empty();
        replace_logs(engines, clears_log, &plan.regions)?;
        record.log_salvaged &= !clears_log;
        record.outdated &= record.log_salvaged;
        record.has_served &= record.outdated;
        record.executed = plan.ballot;
        record.generation = record.generation.max(plan.generation);
        record.lost_stores.extend(plan.lost_stores);
        record.lost_stores.sort_unstable();
        record.lost_stores.dedup();
        record.retired_peers.extend(retirement.peers);
        record.set_phase(Phase::Executed);
        write_recovery_record(&**kv, record, WriteBatch::new())?;
    }
    Ok(())
}

fn replace_replicas(
    kv: &dyn Engine,
    retired: &RangeSet,
    created: &[NewRegion],
) -> Result<WriteBatch, StoreError> {
    let has_data = |new: &&NewRegion| new.outcome() != Outcome::Empty;
    let kept: RangeSet = created
        .iter()
        .filter(has_data)
        .map(NewRegion::range)
        .collect();
    let mut batch = WriteBatch::new();
    let mut states = BTreeMap::new();
    for (region, record) in records::active_regions(kv)? {
        let id = RegionId(region.id);
        let range = KeyRange::of(&region);
        if retired.overlaps(&range) {
            let tombstone = layout::region_record(
                &region,
                record.peer.unwrap_or_default(),
                PeerState::Tombstone,
            );
            batch.put(META, layout::region_key(id), tombstone);
            batch.delete(META, layout::applied_key(id));
            kept.gaps(&range)
                .iter()
                .for_each(|gap| delete_data(&mut batch, gap, true));
            states.insert(
                range.start,
                layout::load::<AppliedRecord>(kv, &layout::applied_key(id))?,
            );
        }
    }
    for new in created {
        let (id, peer) = identity(new);
        // The region clock, the GC safe point and the fence all describe the data, so they stay with it.
        let survivor = states
            .range(..=new.range().start)
            .next_back()
            .filter(|_| has_data(&new));
        let applied = AppliedRecord {
            format: FORMAT,
            index: FIRST_INDEX.0,
            term: FIRST_TERM.0,
            history_from: history::REBUILT.0,
            recording: false,
            ..survivor.and_then(|(_, state)| *state).unwrap_or_default()
        };
        batch.put(
            META,
            layout::region_key(id),
            layout::region_record(new.descriptor(), peer, PeerState::Normal),
        );
        batch.put(META, layout::applied_key(id), applied.encode_to_vec());
    }
    Ok(batch)
}

/// Deletes the retired replicas' logs and creates the new ones. Startup would do the same, but with one
/// sync per region.
fn replace_logs(
    Engines { kv, log, .. }: &Engines,
    clears_log: bool,
    created: &[NewRegion],
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::new();
    if clears_log {
        log.wipe_all(&mut batch);
    }
    for record in records::load_regions(&**kv)? {
        let id = RegionId(record.region.as_ref().map_or(0, |region| region.id));
        if record.state() == PeerState::Tombstone
            && log.owner(id)? == record.peer.map(|peer| PeerId(peer.id))
        {
            log.wipe(id, &mut batch);
        }
    }
    for (id, peer) in created.iter().map(identity) {
        let first = LogPosition {
            index: FIRST_INDEX,
            term: FIRST_TERM,
        };
        log.reset(id, PeerId(peer.id), first, &mut batch)?;
    }
    Ok(log.engine().write(batch, Durability::Synced)?)
}

fn identity(new: &NewRegion) -> (RegionId, Peer) {
    let region = new.descriptor();
    (
        RegionId(region.id),
        region.peers.first().copied().unwrap_or_default(),
    )
}
