//! Takes a full or incremental backup: copies keys until all are restorable at one timestamp.
//!
//! Raw keys have no versions, so a raw base has the timestamp at which its region is read. The backup's
//! timestamp then moves past all of them, and each gets the changes up to it. Transactional keys come last,
//! because they can be read at any timestamp.
//!
//! A full backup that begins at 100, with two raw regions:
//!
//! | round | timestamp | raw `a..m` | raw `m..z` | transactional keys |
//! |---|---|---|---|---|
//! | 1 | 100 | base at 104 | base at 109 | wait |
//! | 2 | moves to 112 | | | wait |
//! | 3 | 112 | changes from 104 to 112 | changes from 109 to 112 | wait |
//! | 4 | 112 | covered | covered | bases at 112 |
//!
//! Each round derives its work from the coverage alone. A successor therefore needs only the committed
//! indexes, and it does not matter how the regions have split or merged since.

use super::omission::{self, Fences};
use super::scheduler::RangeScheduler;
use super::writer::BackupWriter;
use crate::error::{Error, Result};
use crate::job::metadata::cluster_metadata;
use crate::planted::{self, Planted};
use crate::repository::coverage::spaces;
use crate::repository::inventory::KeySpace;
use crate::repository::time_set::TimeRange;
use crate::repository::timeline;
use futures::future::{Either, select};
use prost::Message;
use std::collections::BTreeSet;
use std::pin::pin;
use yadkv_proto::backuppb::{Backup, Index, Phase, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The size at which new pieces are committed before the checkpoint interval is over.
const INDEX_BYTES: usize = 1 << 20;
/// The number of times that the timestamp moves. A region that loses its history again after that
/// is backed up as it is when it is read.
const MOVES_MAX: u32 = 4;
/// The number of times that the fences are looked up within the time that a backup waits for one.
const FENCE_CHECKS: u32 = 5;

/// A range that is not restorable.
struct UncoveredRange {
    space: Space,
    range: KeyRange,
    /// The timestamp after which changes can be added, or 0 if it needs a base.
    copied_until: Ts,
}

pub(super) async fn run(writer: &mut BackupWriter<'_>) -> Result<()> {
    let client = &writer.claim.client;
    let mut ts = Ts(writer.backup.ts);
    let mut moves = 0;
    let mut fences = Fences::default();
    loop {
        let mut uncovered = uncovered(writer, ts);
        let Some(newest) = uncovered.iter().map(|one| one.copied_until).max() else {
            return complete(writer, ts).await;
        };
        if newest > ts {
            // Changes only lead forward, so a base after `ts` can never restore it. A raw stamp can
            // lead PD's time, so the present alone may not be late enough.
            let now = Ts(client.timestamp().await?.version());
            ts = now.max(newest);
            moves += 1;
            continue;
        }
        // A raw base can move the timestamp again, and transactional keys that were copied before
        // that would need their changes too.
        if uncovered.iter().any(|one| !one.space.txn) {
            uncovered.retain(|one| !one.space.txn);
        }
        match copy(writer, &mut fences, uncovered, ts, moves >= MOVES_MAX).await {
            // If GC is not the cause, a restore or a range deletion has replaced the keys with their history.
            Err(Error::TooOld(reason))
                if moves < MOVES_MAX && Ts(client.admin().gc_safe_point().await?) <= ts =>
            {
                tracing::info!(
                    job = writer.backup.id,
                    reason,
                    "the backup takes a later timestamp"
                );
                ts = Ts(client.timestamp().await?.version()).max(ts.next());
                moves += 1;
            }
            copied => copied?,
        }
    }
}

fn uncovered(writer: &BackupWriter<'_>, ts: Ts) -> Vec<UncoveredRange> {
    let mut uncovered = Vec::new();
    let whole = spaces(&writer.metadata).into_iter();
    let whole = whole.map(|space| (space, KeyRange::default()));
    for (space, range) in whole.chain(writer.unfenced.0.clone()) {
        for part in writer.coverage.uncovered(space, &range, ts) {
            uncovered.push(UncoveredRange {
                space,
                range: part.range,
                copied_until: part.copied_until,
            });
        }
    }
    uncovered
}

/// Brings the ranges to `ts`, or to a base after it. If `is_last`, such a base stands in for the one at `ts`.
/// It returns early once a key space is left out.
async fn copy(
    writer: &mut BackupWriter<'_>,
    fences: &mut Fences,
    uncovered: Vec<UncoveredRange>,
    ts: Ts,
    is_last: bool,
) -> Result<()> {
    let claim = writer.claim;
    let tasks = writer.tasks;
    let runtime = writer.claim.client.runtime();
    let mut scheduler = RangeScheduler::new(
        tasks,
        writer.backup.metadata.unwrap_or_default(),
        tasks.prepare().await?,
    );
    for one in uncovered {
        scheduler.advance(one.space, one.range, one.copied_until, ts);
    }
    claim.update(|job| {
        job.rows = writer.backup.rows;
        job.bytes = writer.backup.bytes;
    });
    let earlier_bytes = writer.backup.bytes;
    let mut done = 0;
    let mut committed_at = runtime.now();
    let mut pending_bytes = 0;
    let check_interval = tasks.worker.limits.fence_wait / FENCE_CHECKS;
    let mut next_check = runtime.now().after(check_interval);
    loop {
        // Tasks cannot read a fenced key space, so their results alone would not end this wait.
        if runtime.now() >= next_check {
            if leave_out_unreadable(writer, fences, ts).await? {
                break;
            }
            next_check = runtime.now().after(check_interval);
        }
        // The scheduler keeps its tasks if the wait for their results is dropped.
        let timer = runtime.sleep(next_check.since(runtime.now()));
        let result = match select(pin!(scheduler.next()), timer).await {
            Either::Left((result, _)) => result?,
            Either::Right(_) => continue,
        };
        let Some(mut index) = result else {
            break;
        };
        done += 1;
        claim.update(|job| {
            for piece in index.all_pieces() {
                job.rows += piece.rows;
                job.bytes += piece.bytes;
            }
            job.total_bytes =
                job.bytes + (job.bytes - earlier_bytes) / done * scheduler.remaining() as u64;
        });
        note_bases(writer, &mut index, ts, is_last);
        pending_bytes += index.encoded_len();
        writer.add(index);
        // This bounds the work that a successor repeats, and the memory of the pending results.
        let is_due = runtime.now().since(committed_at) >= tasks.worker.limits.checkpoint_interval;
        if is_due || pending_bytes >= INDEX_BYTES {
            checkpoint(writer, ts).await?;
            committed_at = runtime.now();
            pending_bytes = 0;
        }
    }
    drop(scheduler);
    checkpoint(writer, ts).await
}

/// Leaves out the deleted keyspaces, and the fenced ones that are not copied yet. Returns whether there were any.
async fn leave_out_unreadable(
    writer: &mut BackupWriter<'_>,
    fences: &mut Fences,
    ts: Ts,
) -> Result<bool> {
    let client = &writer.claim.client;
    let found = match cluster_metadata(client).await {
        Ok(found) => found,
        Err(error) => {
            // The look-up is repeated, and `complete` does not go on without one.
            tracing::warn!(job = writer.backup.id, %error, "cannot look for fences");
            return Ok(false);
        }
    };
    let wait = writer.tasks.worker.limits.fence_wait;
    let mut fenced = fences.lasting(&found, client.runtime().now(), wait);
    if !fenced.is_empty() {
        // A key space that was copied before its fence was raised is whole, and stays.
        let unfinished = uncovered(writer, ts).into_iter();
        let unfinished = BTreeSet::from_iter(unfinished.map(|one| KeySpace::of(one.space)));
        fenced.retain(|key_space| unfinished.contains(key_space));
    }
    omission::leave_out(
        writer.claim,
        &mut writer.metadata,
        &mut writer.unfenced,
        &found,
        &fenced,
    )
}

/// Tells the operator about bases that are not what the backup was meant to have.
fn note_bases(writer: &BackupWriter<'_>, index: &mut Index, ts: Ts, is_last: bool) {
    if writer.backup.parent != 0 && index.pieces.iter().any(|base| base.rows > 0) {
        writer.claim.warn(format!(
            "some regions were copied whole, because they are new or the cluster has not kept their changes \
             since backup {}: see --keep-history",
            writer.backup.parent
        ));
    }
    for base in index
        .pieces
        .iter_mut()
        .filter(|base| is_last && Ts(base.ts) > ts)
    {
        // The base has writes from after `ts`. No changes continue an inexact base, so this error
        // cannot spread to later times.
        base.ts = ts.0;
        base.exact = false;
        let note = "some raw keys were read after the backup's timestamp, because their region keeps losing its history";
        writer.claim.warn(note.into());
    }
}

async fn checkpoint(writer: &mut BackupWriter<'_>, ts: Ts) -> Result<()> {
    let index = std::mem::take(&mut writer.pending);
    let count = (index.pieces.len() + index.intervals.len()) as u64;
    if index != Index::default() {
        let mut next = Backup {
            ts: ts.0,
            ..writer.backup.clone()
        };
        // Files, index and manifest are written in this order, so no reference is ever ahead of its
        // object.
        let objects = writer.write_index(&mut next, index).await?;
        next.indexes.extend(objects);
        writer.commit(next, None).await?;
        writer.claim.update(|job| job.pieces_done += count);
    }
    Ok(())
}

async fn complete(writer: &mut BackupWriter<'_>, ts: Ts) -> Result<()> {
    checkpoint(writer, ts).await?;
    // A keyspace that still exists now had all its keys while they were read.
    let found = cluster_metadata(&writer.claim.client).await?;
    omission::leave_out(
        writer.claim,
        &mut writer.metadata,
        &mut writer.unfenced,
        &found,
        &BTreeSet::new(),
    )?;
    debug_assert!(
        uncovered(writer, ts).is_empty(),
        "a complete backup can restore all its keys"
    );
    // The stores have written the files. This reads the committed indexes back, and confirms that
    // the destination really lists what they name.
    let index = writer.repository().index(&[&writer.backup]).await?;
    let pieces = Vec::from_iter(index.all_pieces());
    let errors = writer.repository().check_sizes(&pieces).await?;
    if let Some(error) = errors
        .into_iter()
        .find(|_| !planted::is(Planted::UploadUnconfirmed))
    {
        return Err(error);
    }
    // The clean-up after a failure deletes the files of a job in any other phase. PD must therefore
    // have this one before a commit can make the backup complete.
    writer.claim.update(|job| {
        job.ts = ts.0;
        job.set_phase(Phase::Finishing);
    });
    writer.claim.save().await?;
    let from_ts = if writer.backup.parent == 0 {
        ts
    } else {
        Ts(writer.backup.start_ts)
    };
    let windows = timeline::compute(
        &writer.coverage,
        &writer.metadata,
        TimeRange::new(from_ts, ts),
    );
    let mut next = Backup {
        ts: ts.0,
        complete: true,
        windows: timeline::encode(&windows),
        omitted: omission::omitted(&writer.metadata),
        ..writer.backup.clone()
    };
    // Key spaces may have been left out since the metadata was written.
    if writer.repository().metadata(&next).await? != writer.metadata {
        writer.write_metadata(&mut next).await?;
    }
    writer.commit(next, None).await
}
