//! Fills an incomplete backup, until all its keys are restorable at one timestamp.
//!
//! Raw keys have no versions, so a raw base has the timestamp at which its region is read. The backup's
//! timestamp then moves past all of them, and each gets the changes up to it. Transactional keys come last,
//! because they can be read at any timestamp.

use super::copier::Copier;
use super::entry::Entry;
use crate::error::Result;
use crate::planted::{self, Planted};
use crate::repository::coverage::spaces;
use crate::repository::timeline;
use prost::Message;
use yadkv_proto::backuppb::{Backup, Index, Phase, Space};
use yadkv_proto::key::KeyRange;

/// The size at which new pieces are committed before the checkpoint interval is over.
const INDEX_BYTES: usize = 1 << 20;
/// The number of times that the timestamp moves. A region that loses its history again after that
/// is backed up as it is when it is read.
const MOVES_MAX: u32 = 4;

/// A range that is not restorable, and its position.
type Lacking = (Space, KeyRange, u64);

pub(super) async fn run(entry: &mut Entry<'_>) -> Result<()> {
    let (mut ts, mut moves) = (entry.backup.ts, 0);
    loop {
        let mut lacking = lacking(entry, ts);
        let Some(newest) = lacking.iter().map(|(.., position)| *position).max() else {
            return complete(entry, ts).await;
        };
        if newest > ts {
            let now = entry.claim.client.timestamp().await?.version();
            (ts, moves) = (now.max(newest), moves + 1);
            continue;
        }
        if lacking.iter().any(|(space, ..)| !space.txn) {
            lacking.retain(|(space, ..)| !space.txn);
        }
        copy(entry, lacking, ts, moves >= MOVES_MAX).await?;
    }
}

fn lacking(entry: &Entry<'_>, ts: u64) -> Vec<Lacking> {
    let of_space = |space| {
        let parts = entry
            .coverage
            .lacking(space, &KeyRange::default(), ts)
            .into_iter();
        parts.map(move |(range, position)| (space, range, position))
    };
    spaces(&entry.metadata)
        .into_iter()
        .flat_map(of_space)
        .collect()
}

/// Brings the ranges to `ts`, or to a base after it. If `is_last`, such a base stands in for the one at `ts`.
async fn copy(entry: &mut Entry<'_>, lacking: Vec<Lacking>, ts: u64, is_last: bool) -> Result<()> {
    let (claim, tasks, runtime) = (entry.claim, entry.tasks, entry.claim.client.runtime());
    let mut copier = Copier::new(
        tasks,
        entry.backup.metadata.unwrap_or_default(),
        tasks.prepare().await?,
    );
    for (space, range, position) in lacking {
        copier.advance(space, range, (position, ts));
    }
    claim.update(|job| (job.rows, job.bytes) = (entry.backup.rows, entry.backup.bytes));
    let (earlier_bytes, mut done) = (entry.backup.bytes, 0);
    let (mut committed_at, mut pending_bytes) = (runtime.now(), 0);
    while let Some(mut index) = copier.next().await? {
        done += 1;
        claim.update(|job| {
            for piece in index.all_pieces() {
                (job.rows, job.bytes) = (job.rows + piece.rows, job.bytes + piece.bytes);
            }
            job.total_bytes =
                job.bytes + (job.bytes - earlier_bytes) / done * copier.remaining() as u64;
        });
        note_bases(entry, &mut index, ts, is_last);
        pending_bytes += index.encoded_len();
        entry.add(index);
        let is_due = runtime.now().since(committed_at) >= tasks.worker.limits.checkpoint_interval;
        if is_due || pending_bytes >= INDEX_BYTES {
            checkpoint(entry, ts).await?;
            (committed_at, pending_bytes) = (runtime.now(), 0);
        }
    }
    checkpoint(entry, ts).await
}

/// Tells the operator about bases that are not what the backup was meant to have.
fn note_bases(entry: &Entry<'_>, index: &mut Index, ts: u64, is_last: bool) {
    if entry.backup.parent != 0 && index.pieces.iter().any(|base| base.rows > 0) {
        entry.claim.note(format!(
            "some regions were copied whole, because they are new or the cluster has not kept their changes \
             since backup {}: see --keep-history",
            entry.backup.parent
        ));
    }
    for base in index
        .pieces
        .iter_mut()
        .filter(|base| is_last && base.ts > ts)
    {
        (base.ts, base.exact) = (ts, false);
        let note = "some raw keys were read after the backup's timestamp, because their region keeps losing its history";
        entry.claim.note(note.into());
    }
}

async fn checkpoint(entry: &mut Entry<'_>, ts: u64) -> Result<()> {
    let index = std::mem::take(&mut entry.pending);
    let count = (index.pieces.len() + index.intervals.len()) as u64;
    if index != Index::default() {
        let mut next = Backup {
            ts,
            ..entry.backup.clone()
        };
        let objects = entry.write_index(&mut next, index).await?;
        next.indexes.extend(objects);
        entry.commit(next, None).await?;
        entry.claim.update(|job| job.pieces_done += count);
    }
    Ok(())
}

async fn complete(entry: &mut Entry<'_>, ts: u64) -> Result<()> {
    let index = entry.repository().index(&[&entry.backup]).await?;
    let pieces = Vec::from_iter(index.all_pieces());
    let errors = entry.repository().check_sizes(&pieces).await?;
    if let Some(error) = errors
        .into_iter()
        .find(|_| !planted::is(Planted::UploadUnconfirmed))
    {
        return Err(error);
    }
    entry.claim.update(|job| {
        job.ts = ts;
        job.set_phase(Phase::Finishing);
    });
    entry.claim.save().await?;
    let from_ts = if entry.backup.parent == 0 {
        ts
    } else {
        entry.backup.start_ts
    };
    let windows = timeline::compute(&entry.coverage, &entry.metadata, (from_ts, ts));
    let next = Backup {
        ts,
        complete: true,
        windows: timeline::encode(&windows),
        ..entry.backup.clone()
    };
    entry.commit(next, None).await
}
