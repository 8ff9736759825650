//! Writes and reads change files.
//!
//! A change file holds some committed changes of one space. Files may overlap and repeat each other,
//! because a key and a timestamp identify a change. Only the intervals of an index say for which keys
//! and times the files are complete.

use super::Repository;
use super::coverage::range_of;
use super::pieces::{PieceOptions, PieceReader};
use crate::error::{Error, Result};
use crate::format::data_file::{Change, Effect, Writer};
use bytes::Bytes;
use futures::future::try_join_all;
use yadkv_proto::backuppb::Piece;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// A reader's memory for sorting, as a multiple of a file's size.
const FILES_PER_PASS: u64 = 16;
/// The number of files that a reader downloads at once.
const DOWNLOADS: usize = 8;

fn memory(change: &Change) -> u64 {
    (size_of::<Change>() + change.bytes()) as u64
}

/// Sorts changes and drops the repeated ones. A range deletion may repeat with other bounds.
fn sort(changes: &mut Vec<Change>) {
    changes.sort_by(|left, right| left.position().cmp(&right.position()));
    changes.dedup_by(|next, kept| {
        let repeats = next.position() == kept.position();
        if repeats && !kept.keys().covers(&next.keys()) {
            std::mem::swap(next, kept);
        }
        repeats
    });
}

/// Collects changes in any order, and writes a file whenever it has enough.
pub struct ChangeWriter<'a> {
    repository: &'a Repository,
    options: PieceOptions<'a>,
    changes: Vec<Change>,
    memory: u64,
    files: Vec<Piece>,
}

impl<'a> ChangeWriter<'a> {
    pub fn new(repository: &'a Repository, options: PieceOptions<'a>) -> Self {
        Self {
            repository,
            options,
            changes: Vec::new(),
            memory: 0,
            files: Vec::new(),
        }
    }

    /// Returns the number of files so far.
    pub fn file_count(&self) -> usize {
        self.files.len()
    }

    pub async fn add(&mut self, change: Change) -> Result<()> {
        self.memory += memory(&change);
        self.changes.push(change);
        if self.memory >= self.options.file_bytes {
            self.write_file().await
        } else {
            Ok(())
        }
    }

    /// Returns the files once all are durable.
    pub async fn finish(mut self) -> Result<Vec<Piece>> {
        self.write_file().await?;
        Ok(self.files)
    }

    async fn write_file(&mut self) -> Result<()> {
        let mut changes = std::mem::take(&mut self.changes);
        self.memory = 0;
        sort(&mut changes);
        let (Some(first), Some(last)) = (changes.first(), changes.last()) else {
            return Ok(());
        };
        let mut file = Writer::default();
        let mut end = last.keys().end;
        let mut first_ts = first.ts;
        let mut ts = first.ts;
        for change in &changes {
            file.add_change(change).map_err(Error::Refused)?;
            first_ts = first_ts.min(change.ts);
            ts = ts.max(change.ts);
            // Readers choose files by their key range, so it must include every key that is
            // deleted.
            if let Effect::DeleteRange { end: deleted } = &change.effect
                && !end.is_empty()
                && (deleted.is_empty() || *deleted > end)
            {
                end = deleted.clone();
            }
        }
        let (rows, bytes) = file.size();
        // Slices would keep the changes' buffers in memory for as long as the piece.
        let range = KeyRange::new(first.key.to_vec(), end.to_vec());
        self.files.push(Piece {
            space: Some(self.options.space),
            range: Some(range.into()),
            first_ts: first_ts.0,
            ts: ts.0,
            row_bytes_max: file.row_bytes_max(),
            recipients: self.repository.recipients(),
            file: Some(self.repository.upload(&self.options, file).await?),
            encrypted: self.repository.encrypt.is_some(),
            rows,
            bytes,
            ..Piece::default()
        });
        Ok(())
    }
}

/// The changes that a reader returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versions {
    All,
    /// Those up to a timestamp. It may leave out a put or delete that a later one of them replaces.
    NewestAt(Ts),
}

/// Returns the changes that some files have in a key range, by key and timestamp.
///
/// Its memory does not depend on the number of files. Each **pass** reads the files that overlap the
/// next keys, and keeps the first changes that fit.
pub struct ChangeReader<'a> {
    repository: &'a Repository,
    /// By start key.
    files: Vec<&'a Piece>,
    range: KeyRange,
    versions: Versions,
    memory_max: u64,
    /// The position at which the next pass starts, or `None` after the last one.
    rest: Option<Position>,
    /// The rest of the last pass, in reverse order.
    ready: Vec<Change>,
}

/// A place in the order of changes, which is by key and then by timestamp.
struct Position {
    key: Bytes,
    ts: Ts,
}

/// The changes that a pass has collected.
#[derive(Default)]
struct Pass {
    changes: Vec<Change>,
    memory: u64,
    /// The first position that is left to the next pass.
    limit: Option<Position>,
}

impl<'a> ChangeReader<'a> {
    pub fn new(
        repository: &'a Repository,
        files: &'a [Piece],
        range: KeyRange,
        versions: Versions,
        file_bytes: u64,
    ) -> Self {
        let mut files = Vec::from_iter(files);
        files.sort_by_key(|file| range_of(file).start);
        Self {
            repository,
            files,
            rest: Some(Position {
                key: range.start.clone(),
                ts: Ts::ZERO,
            }),
            range,
            versions,
            memory_max: file_bytes * FILES_PER_PASS,
            ready: Vec::new(),
        }
    }

    /// Returns the next change without consuming it.
    pub async fn peek(&mut self) -> Result<Option<&Change>> {
        while self.ready.is_empty()
            && let Some(start) = self.rest.take()
        {
            self.read_pass(start).await?;
        }
        Ok(self.ready.last())
    }

    pub async fn next(&mut self) -> Result<Option<Change>> {
        self.peek().await?;
        Ok(self.ready.pop())
    }

    async fn read_pass(&mut self, start: Position) -> Result<()> {
        let rest = KeyRange::new(start.key.clone(), self.range.end.clone());
        self.files.retain(|file| range_of(file).overlaps(&rest));
        let mut pass = Pass::default();
        for files in self.files.chunks(DOWNLOADS) {
            let mut opened = Vec::new();
            for file in files
                .iter()
                .filter(|file| pass.reaches(&range_of(file).start))
            {
                opened.push(self.repository.open_piece(file));
            }
            for reader in try_join_all(opened).await? {
                self.collect(reader, &start, &mut pass)?;
            }
        }
        self.compact(&mut pass.changes);
        pass.changes.reverse();
        self.ready = pass.changes;
        if let Some(limit) = &pass.limit {
            assert!(
                (&limit.key, limit.ts) > (&start.key, start.ts),
                "every pass advances"
            );
        }
        self.rest = pass.limit;
        Ok(())
    }

    fn collect(&self, mut file: PieceReader, start: &Position, pass: &mut Pass) -> Result<()> {
        while let Some(change) = file.next_change()?
            && pass.reaches(&change.key)
            && (self.range.end.is_empty() || change.key < self.range.end)
        {
            let Some(change) = self.select(change) else {
                continue;
            };
            let is_below = |bound: &Position| change.position() < (&bound.key, bound.ts);
            // Files are read again in each pass, but every change belongs to exactly one.
            if is_below(start) || !pass.limit.as_ref().is_none_or(is_below) {
                continue;
            }
            pass.memory += memory(&change);
            pass.changes.push(detached(change));
            if pass.memory > self.memory_max {
                self.compact(&mut pass.changes);
                // Without the spare quarter, each further change would cause another sort.
                pass.shrink(self.memory_max / 4 * 3);
            }
        }
        Ok(())
    }

    /// Returns the part of a change that the caller wants.
    fn select(&self, mut change: Change) -> Option<Change> {
        // A deletion that begins before the range can still reach into it.
        if let Effect::DeleteRange { .. } = change.effect {
            let KeyRange { start, end } = change.keys().intersect(&self.range);
            change.key = start;
            change.effect = Effect::DeleteRange { end };
            if change.keys().is_empty() {
                return None;
            }
        }
        let is_late = matches!(self.versions, Versions::NewestAt(ts) if change.ts > ts);
        (self.range.contains(&change.key) && !is_late).then_some(change)
    }

    fn compact(&self, changes: &mut Vec<Change>) {
        sort(changes);
        if self.versions != Versions::All {
            changes.dedup_by(|newer, kept| {
                // A newer change of its first key does not replace a range deletion, which has
                // other keys too.
                let replaces =
                    newer.key == kept.key && !matches!(kept.effect, Effect::DeleteRange { .. });
                if replaces {
                    std::mem::swap(newer, kept);
                }
                replaces
            });
        }
    }
}

impl Pass {
    fn reaches(&self, key: &Bytes) -> bool {
        self.limit.as_ref().is_none_or(|limit| *key <= limit.key)
    }

    /// Keeps the first of the sorted changes that fit, but at least one.
    fn shrink(&mut self, memory_max: u64) {
        self.memory = 0;
        let fitting = self.changes.iter().take_while(|change| {
            let fits = self.memory == 0 || self.memory + memory(change) <= memory_max;
            self.memory += if fits { memory(change) } else { 0 };
            fits
        });
        let count = fitting.count();
        if let Some(first) = self.changes.drain(count..).next() {
            self.limit = Some(Position {
                key: first.key,
                ts: first.ts,
            });
        }
    }
}

/// Copies a change out of its block, which would otherwise stay in memory.
fn detached(mut change: Change) -> Change {
    change.key = Bytes::copy_from_slice(&change.key);
    if let Effect::Put { value: bytes, .. } | Effect::DeleteRange { end: bytes } =
        &mut change.effect
    {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    change
}
