//! Applies one command of a committed entry.
//!
//! The result depends only on the command and the applied state, so it is the same on every
//! replica. A command that was proposed under another epoch version changes nothing.

use super::error::{ApplyError, Rejection};
use super::history;
use super::replica::PendingCheck;
use super::replica::Replica;
use super::rows::{self, delete};
use super::staged::Staged;
use super::{conf_change, fence, merge, split};
use crate::mvcc::format::is_garbage;
use crate::planted::{self, Planted};
use crate::region::layout::{self, RawValue};
use crate::request::responder::Outcome;
use bytes::Bytes;
use yadkv_engine::{ColumnFamily, Error};
use yadkv_proto::counter;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::GapCause;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{
    Command, CompareAndSwap, DataKind, Increment, Mutation, Space, SweepEnd, Transact,
};

/// Applies a command. The outer error stops apply; the inner one rejects only this command.
pub(super) fn apply(
    staged: &mut Staged,
    replica: &mut Replica,
    command: Command,
) -> Result<Result<Outcome, Rejection>, ApplyError> {
    // ANCHOR: version
    // The leader has checked the epoch, but a split can lie between that check and this entry. The keys may
    // now belong to a region whose log knows nothing of this write.
    let checked = !planted::is(Planted::EpochUncheckedAtApply);
    if checked && command.version != replica.version() {
        return Ok(Err(Rejection::EpochChanged(replica.region.clone())));
    }
    // ANCHOR_END: version
    // The target takes the source's data as of `PrepareMerge`. Only some replicas get to apply later entries,
    // so those must change nothing.
    let is_rollback = matches!(command.operation, Some(Operation::RollbackMerge(_)));
    if replica.merging.is_some() && !is_rollback {
        return Ok(Err(Rejection::EpochChanged(replica.region.clone())));
    }
    let region = replica.applied.region;
    let index = replica.applied.index.next();
    let is_fenced = |operation| fence::blocks(replica.applied.fence, operation);
    if command.operation.as_ref().is_some_and(is_fenced) {
        return Ok(Err(Rejection::Fenced(region)));
    }
    // Skipping a command that other replicas understand would let them diverge, so the store stops.
    let unknown = |what: &str| ApplyError::Entry {
        region,
        index,
        reason: format!("{what} is not known to this release"),
    };
    let space = |number: i32| Space::try_from(number).map_err(|_| unknown("the key space"));
    match command.operation {
        None => Err(unknown("the operation")),
        Some(Operation::Write(write)) => {
            let family = layout::family(space(write.space)?);
            mutate_all(staged, replica, family, write.mutations);
            Ok(Ok(Outcome::Done))
        }
        Some(Operation::CompareAndSwap(cas)) => {
            let family = layout::family(space(cas.space)?);
            if planted::is(Planted::FailedSwapIsChange) {
                let kind = layout::raw_kind(family);
                history::raw_write(staged, replica, kind, &cas.key, cas.value.as_ref(), None);
            }
            let outcome = compare_and_swap(staged, replica, family, cas);
            unless_corrupt(staged, replica, family, outcome)
        }
        Some(Operation::Increment(change)) => {
            let family = layout::family(space(change.space)?);
            let outcome = increment(staged, replica, family, change);
            unless_corrupt(staged, replica, family, outcome)
        }
        Some(Operation::DeleteRange(delete)) => {
            let family = layout::family(space(delete.space)?);
            let range = KeyRange::new(delete.start, delete.end);
            delete_range(staged, replica, family, &range);
            Ok(Ok(Outcome::Done))
        }
        Some(Operation::Transact(rows)) => {
            transact(staged, replica, rows).ok_or_else(|| unknown("the family"))?;
            Ok(Ok(Outcome::Done))
        }
        Some(Operation::DestroyRange(destroy)) => {
            let range = KeyRange::new(destroy.start, destroy.end).intersect(&replica.range());
            rows::destroy_txn_range(staged, replica, destroy.v2, &range);
            history::gap(
                staged,
                replica,
                DataKind::of(true, destroy.v2),
                range,
                GapCause::RangeDestroyed,
            );
            Ok(Ok(Outcome::Done))
        }
        Some(Operation::Fence(change)) => {
            Ok(fence::change(staged, replica, &change).map(|()| Outcome::Done))
        }
        Some(Operation::Ingest(ingest)) => {
            Ok(fence::ingest(staged, replica, ingest).map(|()| Outcome::Done))
        }
        Some(Operation::TruncateLog(truncate)) => {
            // Whatever the entry says, an unapplied part of the log must stay.
            let index = Index(truncate.index).min(replica.applied.index);
            replica.truncate = replica.truncate.max(Some(index));
            Ok(Ok(Outcome::Done))
        }
        Some(Operation::Check(check)) => {
            replica.check = Some(Box::new(PendingCheck {
                region: replica.region.clone(),
                index,
                asked_by: PeerId(check.asked_by),
            }));
            Ok(Ok(Outcome::Done))
        }
        Some(change) => change_region(staged, replica, change),
    }
}

/// Applies an admin command that changes the region's record.
fn change_region(
    staged: &mut Staged,
    replica: &mut Replica,
    change: Operation,
) -> Result<Result<Outcome, Rejection>, ApplyError> {
    Ok(match change {
        Operation::Track(track) => {
            history::track(staged, replica, track.record);
            Ok(Outcome::Done)
        }
        Operation::ChangePeers(change) => {
            let done = conf_change::apply(staged, replica, &change)?;
            done.map(|()| Outcome::Done)
        }
        Operation::Split(split) => {
            let done = split::apply(staged, replica, &split)?;
            done.map(Outcome::Split)
        }
        Operation::PrepareMerge(merge) => {
            let done = merge::prepare(staged, replica, *merge)?;
            done.map(|()| Outcome::Done)
        }
        Operation::RollbackMerge(rollback) => {
            let done = merge::rollback(staged, replica, &rollback)?;
            done.map(|()| Outcome::Done)
        }
        _ => {
            return Err(ApplyError::Entry {
                region: replica.applied.region,
                index: replica.applied.index.next(),
                reason: "a merge shares its entry with other commands".into(),
            });
        }
    })
}

fn mutate_all(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    all: Vec<Mutation>,
) {
    let before = staged.savepoint();
    for mutation in all {
        mutate(staged, replica, family, mutation);
    }
    history::keep_last_writes(staged, before);
}

/// Puts or deletes a raw key.
fn mutate(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    Mutation { key, value, ttl_s }: Mutation,
) {
    let expires_ms = expiry(replica, ttl_s).filter(|_| value.is_some());
    write_raw(staged, replica, family, key, value, expires_ms);
}

/// The region clock gives every replica, and every replay, the same expiry time.
fn expiry(replica: &Replica, ttl_s: u64) -> Option<u64> {
    (ttl_s != 0).then(|| {
        replica
            .applied
            .clock_ms
            .saturating_add(ttl_s.saturating_mul(1000))
    })
}

fn write_raw(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    key: Bytes,
    value: Option<Bytes>,
    expires_ms: Option<u64>,
) {
    history::raw_write(
        staged,
        replica,
        layout::raw_kind(family),
        &key,
        value.as_ref(),
        expires_ms,
    );
    match value {
        Some(value) => rows::put_raw(staged, replica, family, key, value, expires_ms),
        None => delete(staged, replica, family, key),
    }
}

fn delete_range(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    range: &KeyRange,
) {
    // The engine also has the keys of other regions, which only their own logs may change.
    let range = range.intersect(&replica.range());
    if !range.is_empty() {
        staged.delete_range(family, range.start.clone(), range.end.clone());
        replica.deleted.ranges += 1;
        history::delete_range(staged, replica, layout::raw_kind(family), range);
    }
}

/// Writes the rows that the leader has evaluated. Returns `None` for an unknown column family.
fn transact(staged: &mut Staged, replica: &mut Replica, transact: Transact) -> Option<()> {
    let state = &mut replica.applied;
    // The safe point rises in the batch that deletes the versions, so no restart can separate the two.
    state.safe_point = state.safe_point.max(Ts(transact.safe_point));
    state.garbage = state.garbage.saturating_sub(transact.swept);
    if let Some(SweepEnd { before, kept }) = transact.end {
        state.garbage = state.garbage.saturating_sub(before).saturating_add(kept);
    }
    let garbage = transact.rows.iter().filter(|row| is_garbage(row));
    state.garbage = state.garbage.saturating_add(garbage.count() as u64);
    history::transact(staged, replica, &transact.rows);
    for row in transact.rows {
        let family = layout::transact_family(row.family)?;
        match row.value {
            Some(value) => rows::put(staged, replica, family, row.key, value.into()),
            None => delete(staged, replica, family, row.key),
        }
    }
    Some(())
}

/// Skips a corrupt key during a [replay](super::replay), which must not halt the replica.
fn unless_corrupt(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    outcome: Result<Outcome, ApplyError>,
) -> Result<Result<Outcome, Rejection>, ApplyError> {
    match outcome {
        Err(error @ ApplyError::Engine(Error::Corrupt { .. })) if staged.is_replay => {
            history::gap(
                staged,
                replica,
                layout::raw_kind(family),
                replica.range(),
                GapCause::Corrupted,
            );
            Ok(Err(Rejection::Invalid(error.to_string())))
        }
        outcome => outcome.map(Ok),
    }
}

// ANCHOR: compare-and-swap
fn compare_and_swap(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    cas: CompareAndSwap,
) -> Result<Outcome, ApplyError> {
    // An earlier command of this batch may have written the key, and the engine does not have that yet.
    let current = staged
        .get(family, &cas.key)?
        .map(RawValue::decode)
        .transpose()?;
    // Each replica deletes expired values at its own time, so one that is still stored must count as absent.
    let previous = current
        .filter(|value| value.is_live(replica.applied.clock_ms))
        .map(|value| value.value);
    let succeeded = previous == cas.previous;
    if succeeded {
        let CompareAndSwap {
            key, value, ttl_s, ..
        } = cas;
        mutate(staged, replica, family, Mutation { key, value, ttl_s });
    }
    Ok(Outcome::Swapped {
        succeeded,
        previous,
    })
}
// ANCHOR_END: compare-and-swap

fn increment(
    staged: &mut Staged,
    replica: &mut Replica,
    family: ColumnFamily,
    change: Increment,
) -> Result<Outcome, ApplyError> {
    let stored = staged
        .get(family, &change.key)?
        .map(RawValue::decode)
        .transpose()?;
    let live = stored.filter(|value| value.is_live(replica.applied.clock_ms));
    let result = counter::apply(
        live.as_ref().map(|live| &live.value[..]),
        [counter::Operation::Add(change.amount)],
    );
    if let Ok(number) = result {
        // A counter that every increment prolonged would never start a new period under load.
        let expires_ms = live
            .and_then(|live| live.expires_ms)
            .or(expiry(replica, change.ttl_s));
        write_raw(
            staged,
            replica,
            family,
            change.key,
            Some(counter::encode(number)),
            expires_ms,
        );
    }
    Ok(Outcome::Incremented(result))
}
