//! Writes and reads the indexes of a backup.

use super::{Repository, object_name};
use crate::error::{Error, Result};
use prost::Message;
use std::collections::BTreeSet;
use yadkv_proto::backuppb::{Backup, Index, Interval, Object, Piece};

/// The size at which an index object ends. It stays within the limits of a record.
const OBJECT_BYTES: usize = 2 << 20;

impl Repository {
    /// Writes an index as one or more objects, and adds its sizes to a backup's entry. The caller adds the
    /// objects to one of the entry's lists. `random` is the source of object ids.
    pub(crate) async fn add_index(
        &self,
        backup: &mut Backup,
        mut index: Index,
        random: &impl Fn() -> u64,
    ) -> Result<Vec<Object>> {
        for piece in index.all_pieces() {
            // 0.3 does not record its recipients.
            let are_known = piece.recipients != 0 && backup.recipients != 0;
            let differs = piece.encrypted != backup.encrypted
                || (are_known && piece.recipients != backup.recipients);
            if piece.file.is_some() && differs {
                let reason = "the stores do not encrypt the destination for the same keys: give all of them the same recipients";
                return Err(Error::Refused(reason.into()));
            }
            backup.rows += piece.rows;
            backup.bytes += piece.bytes;
            backup.stored_bytes += piece.file.map_or(0, |file| file.size);
        }
        let mut objects = Vec::new();
        while index != Index::default() {
            let mut budget = OBJECT_BYTES;
            // Intervals come last, so that the objects before a lost one promise no changes whose
            // files they do not name.
            let part = Index {
                pieces: take_within(&mut index.pieces, &mut budget),
                change_files: take_within(&mut index.change_files, &mut budget),
                intervals: take_within(&mut index.intervals, &mut budget),
            };
            objects.push(self.put_record(backup.id, random(), &part).await?);
        }
        Ok(objects)
    }

    /// Reads all indexes of some backups into one.
    pub async fn index(&self, backups: &[&Backup]) -> Result<Index> {
        let objects = backups.iter().flat_map(|backup| backup.all_indexes());
        self.read_indexes(&Vec::from_iter(objects.copied())).await
    }

    /// Reads some index objects into one index.
    pub(crate) async fn read_indexes(&self, objects: &[Object]) -> Result<Index> {
        let mut all = Index::default();
        let mut seen = BTreeSet::new();
        for object in objects {
            let index: Index = self.get_record(object).await?;
            // These checks keep the memory in proportion to the size of the repository.
            let has_piece = |one: &Piece| one.space.is_some() && one.range.is_some() && one.ts != 0;
            let has_interval = |one: &Interval| one.space.is_some() && one.range.is_some();
            let is_whole = index.all_pieces().all(has_piece)
                && index.intervals.iter().all(has_interval)
                && index.pieces.iter().all(|base| base.first_ts == 0)
                && index.change_files.iter().all(|file| file.first_ts != 0);
            if !seen.insert(object.id) || !is_whole {
                let reason = "it is listed twice, or has an incomplete piece";
                return Err(Error::corrupt(&object_name(object), reason));
            }
            all.append(index);
        }
        Ok(all)
    }
}

/// Removes the first entries of a list, until they have used up the budget.
fn take_within<M: Message>(entries: &mut Vec<M>, budget: &mut usize) -> Vec<M> {
    let fitting = entries.iter().take_while(|entry| {
        let fits = *budget > 0;
        *budget = budget.saturating_sub(entry.encoded_len());
        fits
    });
    let count = fitting.count();
    entries.drain(..count).collect()
}
