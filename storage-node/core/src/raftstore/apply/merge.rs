//! Applies `PrepareMerge`, `CommitMerge` and `RollbackMerge`. They need no sync: a store that
//! loses them in a crash merely lags in apply, until the source's log is deleted after a flush.
//!
//! ```text
//! source, log     … writes … PrepareMerge (at C)                       nothing after it changes data
//! target, log     … writes … CommitMerge { source, C } … writes in both ranges
//! each store      target's apply first applies the source's log up to C
//!
//! before   source 2, version 7   [a ... f)    target 9, version 5   [f ... p)
//! prepared source 2, version 8   [a ... f)    waits
//! after    target 9, version 9   [a ........................ p)     the larger version plus one
//! ```
//!
//! A `CommitMerge` takes effect only if the target has the epoch that `PrepareMerge` named. Once
//! the target has another epoch and does not list the source in [`Replica::merged`], it can never
//! absorb the source, so a rollback is safe. The merged region takes the later of the two region
//! clocks, so that no expired value reappears. A fenced source does not prepare a merge, and a fenced
//! target [abandons](abandon) it.
//!
//! See "Epochs" in `proto/README.md`.

use super::error::{ApplyError, Rejection};
use super::history;
use super::replica::{Change, MergeResult, Replica};
use super::staged::Staged;
use crate::region::layout;
use std::collections::BTreeSet;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::storagepb::{Merging, PeerState};
use yadkv_proto::yadkvpb::{PrepareMerge, RollbackMerge};

/// The number of merged sources that a region remembers. A source replica that misses more merges
/// is removed only after a PD lookup.
const MERGED_MAX: usize = 64;

/// Returns the reason why two regions cannot merge, if any.
pub(crate) fn merge_obstacle(source: &Region, target: &Region) -> Option<&'static str> {
    let neighbours =
        |left: &Region, right: &Region| !left.end_key.is_empty() && left.end_key == right.start_key;
    if source.id == target.id {
        return Some("a region cannot merge with itself");
    }
    if !neighbours(source, target) && !neighbours(target, source) {
        return Some("the regions are not adjacent");
    }
    // Each store joins its own two replicas.
    let layout = |region: &Region| {
        let peers = region.peers.iter();
        BTreeSet::from_iter(peers.map(|peer| (peer.store_id, peer.role())))
    };
    let is_settled = |peer: &Peer| matches!(peer.role(), PeerRole::Voter | PeerRole::Learner);
    if layout(source) != layout(target) || !source.peers.iter().all(is_settled) {
        return Some("the regions must have their voters and their learners on the same stores");
    }
    None
}

/// Puts the source into the `Merging` state.
pub(super) fn prepare(
    staged: &mut Staged,
    replica: &mut Replica,
    merge: PrepareMerge,
) -> Result<Result<(), Rejection>, ApplyError> {
    let mut epoch = replica.region.region_epoch.unwrap_or_default();
    if epoch.conf_ver != merge.conf_ver {
        return Ok(Err(Rejection::EpochChanged(replica.region.clone())));
    }
    if replica.applied.fence.is_raised() {
        return Ok(Err(Rejection::Fenced(replica.applied.region)));
    }
    let target = merge.target.unwrap_or_default();
    if let Some(reason) = merge_obstacle(&replica.region, &target) {
        return Ok(Err(Rejection::Invalid(reason.into())));
    }
    // Writes and membership changes that are still in flight fail their epoch checks from here on.
    epoch.version += 1;
    epoch.conf_ver += 1;
    replica.region.region_epoch = Some(epoch);
    let merging = Merging {
        target: Some(target),
        commit: replica.applied.index.next().0,
    };
    replica.merging = Some(merging.clone());
    let change = Change::MergePrepared(replica.region.clone(), merging);
    record_change(staged, replica, change);
    Ok(Ok(()))
}

/// Returns the source to the `Normal` state.
pub(super) fn rollback(
    staged: &mut Staged,
    replica: &mut Replica,
    rollback: &RollbackMerge,
) -> Result<Result<(), Rejection>, ApplyError> {
    let prepared = replica.merging.as_ref().map(|merging| merging.commit);
    // A delayed rollback of an earlier attempt must not release a source whose target can still commit.
    if prepared != Some(rollback.commit) {
        return Ok(Err(Rejection::Invalid("no such merge is prepared".into())));
    }
    replica.merging = None;
    abandon(staged, replica);
    Ok(Ok(()))
}

/// Raises the version without changing the range. When a target does this, its source rolls back.
pub(super) fn abandon(staged: &mut Staged, replica: &mut Replica) {
    let epoch = replica.region.region_epoch.get_or_insert_default();
    epoch.version += 1;
    let change = Change::MergeRolledBack(replica.region.clone());
    record_change(staged, replica, change);
}

fn record_change(staged: &mut Staged, replica: &mut Replica, change: Change) {
    let key = layout::region_key(replica.applied.region);
    staged.put_meta(key, replica.record());
    replica.changes.push(change);
}

/// Merges the source, which has applied its log up to `PrepareMerge`, into the target.
pub(super) fn commit(
    staged: &mut Staged,
    replica: &mut Replica,
    source: &mut Replica,
) -> Result<(), Rejection> {
    let merging = source.merging.clone().unwrap_or_default();
    let expected = merging.target.unwrap_or_default();
    if expected.id != replica.region.id || expected.region_epoch != replica.region.region_epoch {
        return Err(Rejection::EpochChanged(replica.region.clone()));
    }
    debug_assert!(
        source.applied.index.0 >= merging.commit,
        "the source has all its writes"
    );
    history::merge(replica, source);
    let joined = join(&replica.region, &source.region);
    replica.region = joined.clone();
    replica.merged.extend(source.merged.iter());
    replica.merged.push(source.region.id);
    let excess = replica.merged.len().saturating_sub(MERGED_MAX);
    replica.merged.drain(..excess);
    let clock_ms = &mut replica.applied.clock_ms;
    *clock_ms = source.applied.clock_ms.max(*clock_ms);
    let expiry_ms = &mut replica.applied.latest_expiry_ms;
    *expiry_ms = source.applied.latest_expiry_ms.max(*expiry_ms);
    let issued_ms = &mut replica.applied.latest_issued_ms;
    *issued_ms = source.applied.latest_issued_ms.max(*issued_ms);
    // GC has deleted versions up to either safe point, so reads below the later one must fail.
    let safe_point = &mut replica.applied.safe_point;
    *safe_point = source.applied.safe_point.max(*safe_point);
    let restored_ts = &mut replica.applied.restored_ts;
    *restored_ts = source.applied.restored_ts.max(*restored_ts);
    // The splits of 0.3 multiplied the estimate, so a stored one can have any value.
    let garbage = &mut replica.applied.garbage;
    *garbage = garbage.saturating_add(source.applied.garbage);
    // A restore that has been superseded in either region must stay so.
    let token = &mut replica.applied.fence.token;
    *token = source.applied.fence.token.max(*token);
    // The tombstone and the wider descriptor are in one batch, so the keys have one owner after any crash. No
    // row moves.
    source.absorbed = true;
    source.changes.push(Change::Absorbed(source.region.clone()));
    let record = layout::region_record(&source.region, source.peer, PeerState::Tombstone);
    staged.put_meta(layout::region_key(source.applied.region), record);
    let key = layout::applied_key(source.applied.region);
    staged.delete(layout::META, key);
    staged.put_meta(layout::region_key(RegionId(joined.id)), replica.record());
    replica.changes.push(Change::Merged(MergeResult {
        region: joined,
        source: source.applied.region,
        prepared: Index(merging.commit),
        merged: replica.merged.clone(),
    }));
    Ok(())
}

/// Returns the target's descriptor, extended by the source's range.
fn join(target: &Region, source: &Region) -> Region {
    let mut joined = target.clone();
    if source.start_key < target.start_key {
        joined.start_key = source.start_key.clone();
    } else {
        joined.end_key = source.end_key.clone();
    }
    let version = |region: &Region| region.region_epoch.map_or(0, |epoch| epoch.version);
    let epoch = joined.region_epoch.get_or_insert_default();
    // PD and clients decide between overlapping descriptors by version, so it must exceed both.
    epoch.version = version(target).max(version(source)) + 1;
    joined
}
