//! Merges the small files of a continuous backup.
//!
//! Each file of a commit spans all keys of its lane, so a restore of any range would have to read all of
//! them. A merge rewrites the files of several commits by key, and a second one does the same with several
//! of those results. Every change is thus written three times.
//!
//! Without the private key, only the indexes of an encrypted backup are merged.
//!
//! ```text
//! commit 1   a ─────────── z   100 to 110             a ─── h   100 to 130
//! commit 2   a ─────────── z   110 to 120     ──▶     h ─── q   100 to 130
//! commit 3   a ─────────── z   120 to 130             q ─── z   100 to 130
//! ```

use super::writer::BackupWriter;
use crate::error::Result;
use crate::repository::coverage::{Coverage, range_of};
use crate::repository::partition::partition;
use crate::task::TaskDispatcher;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{Backup, Index, MergeTask, Object, ObjectList, Piece, Space};
use yadkv_proto::key::KeyRange;

/// A merge that has fallen behind takes up to this many times the usual number of indexes.
const BACKLOG_MAX: usize = 4;

/// A merge that is due.
pub(super) struct Merge {
    backup_id: u64,
    encrypted: bool,
    /// True if it takes the results of earlier merges.
    is_second: bool,
    indexes: Vec<Object>,
}

/// A merge whose files are durable.
pub(super) struct Merged {
    merge: Merge,
    index: Index,
    /// The pieces of the merged indexes, and the files among them that `index` no longer has.
    inputs: Vec<Piece>,
    replaced: Vec<Object>,
}

impl Merge {
    pub(super) fn due(backup: &Backup, fan_in: usize) -> Option<Self> {
        let is_second = backup.merged.len() >= fan_in;
        let indexes = if is_second {
            &backup.merged
        } else {
            &backup.recent
        };
        (indexes.len() >= fan_in).then(|| Self {
            backup_id: backup.id,
            encrypted: backup.encrypted,
            is_second,
            indexes: indexes.iter().take(fan_in * BACKLOG_MAX).copied().collect(),
        })
    }

    pub(super) async fn run(self, tasks: &TaskDispatcher) -> Result<Merged> {
        let mut index = tasks.repository.read_indexes(&self.indexes).await?;
        let inputs = index.all_pieces().cloned().collect();
        // A merge keeps every version, so the same times stay restorable.
        index.intervals = Coverage::of(&index).intervals();
        let mut spaces = BTreeMap::<Space, Vec<Piece>>::new();
        for file in index.change_files.drain(..) {
            spaces
                .entry(file.space.unwrap_or_default())
                .or_default()
                .push(file);
        }
        let mut work = Vec::new();
        let mut replaced = self.indexes.clone();
        for (space, files) in spaces {
            if files.len() == 1 || (self.encrypted && tasks.repository.decrypt.is_none()) {
                index.change_files.extend(files);
            } else {
                replaced.extend(files.iter().filter_map(|piece| piece.file));
                work.extend(self.tasks(space, &files));
            }
        }
        // One task for each store leaves room for the others.
        let responses = stream::iter(work).map(|task| tasks.run(0, task));
        let mut responses = responses.buffer_unordered(tasks.store_count());
        while let Some(response) = responses.try_next().await? {
            index.change_files.extend(response.pieces);
        }
        Ok(Merged {
            merge: self,
            index,
            inputs,
            replaced,
        })
    }

    fn tasks(&self, space: Space, files: &[Piece]) -> Vec<Task> {
        let sizes = Vec::from_iter(files.iter().map(|file| (range_of(file), file.bytes)));
        let tasks = partition(&KeyRange::default(), &sizes)
            .into_iter()
            .map(|share| {
                Task::Merge(MergeTask {
                    backup_id: self.backup_id,
                    space: Some(space),
                    range: Some(share.range.into()),
                    change_files: share
                        .pieces
                        .iter()
                        .map(|number| files[*number].clone())
                        .collect(),
                })
            });
        tasks.collect()
    }
}

impl Merged {
    /// Replaces the indexes in the catalog, and leaves the old objects to pruning.
    pub(super) async fn commit(self, writer: &mut BackupWriter<'_>) -> Result<()> {
        let mut next = writer.backup.clone();
        for piece in &self.inputs {
            let stored_bytes = piece.file.map_or(0, |file| file.size);
            next.rows = next.rows.saturating_sub(piece.rows);
            next.bytes = next.bytes.saturating_sub(piece.bytes);
            next.stored_bytes = next.stored_bytes.saturating_sub(stored_bytes);
        }
        let objects = writer.write_index(&mut next, self.index).await?;
        let (from, to) = if self.merge.is_second {
            (&mut next.merged, &mut next.indexes)
        } else {
            (&mut next.recent, &mut next.merged)
        };
        // The commits during the merge have added further indexes, which must stay.
        from.retain(|index| !self.merge.indexes.contains(index));
        to.extend(objects);
        // A running restore may still read the replaced objects. Pruning respects its pin.
        let list = ObjectList {
            objects: self.replaced,
        };
        let id = writer.claim.client.runtime().random();
        let list = writer.repository().put_record(next.id, id, &list).await?;
        writer.commit(next, Some(list)).await
    }
}
