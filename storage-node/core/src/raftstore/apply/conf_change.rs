//! Applies a membership change (Raft thesis, chapter 4).
//!
//! The new descriptor joins the current batch without a sync. The commit index is already durable
//! in the log, so a restart applies the change again before anything else.
//!
//! A peer that applies its own removal writes a tombstone and deletes its data in one batch, so a
//! later replica of the range finds no leftovers. The tombstone keeps the peer id, which is never
//! reused. The log is deleted once that batch is durable ([`crate::raftstore::snapshot::install`]).

use super::error::{ApplyError, Rejection};
use super::replica::{Change, ConfChangeResult, Replica};
use super::staged::Staged;
use crate::raftstore::conf_change;
use crate::region::layout;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::PeerState;
use yadkv_proto::yadkvpb::ChangePeers;

pub(super) fn apply(
    staged: &mut Staged,
    replica: &mut Replica,
    change: &ChangePeers,
) -> Result<Result<(), Rejection>, ApplyError> {
    let epoch = replica.region.region_epoch.unwrap_or_default();
    if epoch.conf_ver != change.conf_ver {
        return Ok(Err(Rejection::EpochChanged(replica.region.clone())));
    }
    let (region, change) = match conf_change::apply(&replica.region, &change.changes) {
        Ok(next) => next,
        Err(invalid) => return Ok(Err(Rejection::Invalid(invalid.to_string()))),
    };
    let id = RegionId(region.id);
    replica.region = region.clone();
    if let Some(own) = region.peers.iter().find(|peer| peer.id == replica.peer.id) {
        replica.peer = *own;
        staged.put_meta(layout::region_key(id), replica.record());
    } else {
        write_tombstone(staged, replica);
    }
    let done = ConfChangeResult { region, change };
    replica.changes.push(Change::ConfChange(done));
    Ok(Ok(()))
}

fn write_tombstone(staged: &mut Staged, replica: &Replica) {
    let id = RegionId(replica.region.id);
    let KeyRange { start, end } = replica.range();
    for family in layout::DATA {
        staged.delete_range(family, start.clone(), end.clone());
    }
    let record = layout::region_record(&replica.region, replica.peer, PeerState::Tombstone);
    staged.put_meta(layout::region_key(id), record);
    staged.delete(layout::META, layout::applied_key(id));
}
