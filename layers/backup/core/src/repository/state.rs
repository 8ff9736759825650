//! Finds and reads the keys of a range at a timestamp.
//!
//! A key's value is that of its base, unless a later put, delete or range deletion has replaced it. Only
//! that final value is returned, so a restore writes each key once.
//!
//! | key | base at 10 | at 12 | at 14 | at 16 | at 22 | state at 20 |
//! |---|---|---|---|---|---|---|
//! | `a` | 1 | put 2 | | | put 3 | 2 |
//! | `b` | 1 | put 2 | `b..d` is deleted | | | absent |
//! | `c` | | | `b..d` is deleted | put 4 | | 4 |

use super::Repository;
use super::changes::{ChangeReader, Versions};
use super::coverage::{Coverage, range_of};
use super::pieces::PieceReader;
use crate::error::Result;
use crate::format::data_file::{Change, Effect};
use crate::planted::{self, Planted};
use bytes::Bytes;
use std::collections::{BTreeMap, BinaryHeap};
use yadkv_proto::backuppb::{Index, Piece, Row, Slice, Space, State};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The pieces of a backup and its ancestors.
pub struct Contents {
    coverage: Coverage,
    spaces: BTreeMap<Space, Index>,
}

/// Returns the key range of a slice.
pub fn slice_range(slice: &Slice) -> KeyRange {
    slice.range.clone().unwrap_or_default().into()
}

/// Returns the bases and the change files of a state.
pub fn pieces(state: &State) -> impl Iterator<Item = &Piece> {
    let bases = state.bases.iter().filter_map(|slice| slice.piece.as_ref());
    bases.chain(&state.change_files)
}

impl Contents {
    pub fn new(index: Index) -> Self {
        let coverage = Coverage::of(&index);
        let mut spaces = BTreeMap::<_, Index>::new();
        for piece in index.pieces.into_iter().chain(index.change_files) {
            let own = spaces.entry(piece.space.unwrap_or_default()).or_default();
            match piece.first_ts {
                0 => own.pieces.push(piece),
                _ => own.change_files.push(piece),
            }
        }
        Self { coverage, spaces }
    }

    /// As [`Self::new`], for an index that also had some change files which are lost.
    pub fn without(index: Index, lost: &[Piece]) -> Self {
        let mut contents = Self::new(index);
        lost.iter().for_each(|file| contents.coverage.lose(file));
        contents
    }

    /// Adds `missing` bases for the parts of a range that are not restorable at `ts`. It returns false instead if no part
    /// is restorable.
    pub(super) fn fill_with_missing(&mut self, spaces: &[Space], range: &KeyRange, ts: Ts) -> bool {
        let mut missing = Index::default();
        let mut has_part = false;
        for space in spaces {
            let uncovered = self.coverage.uncovered(*space, range, ts);
            has_part |= uncovered.first().is_none_or(|first| first.range != *range);
            missing
                .pieces
                .extend(uncovered.into_iter().map(|part| Piece {
                    space: Some(*space),
                    range: Some(part.range.into()),
                    ts: ts.0,
                    missing: true,
                    ..Piece::default()
                }));
        }
        if has_part {
            self.coverage.add(&missing);
            for base in missing.pieces {
                let own = self.spaces.entry(base.space.unwrap_or_default());
                own.or_default().pieces.push(base);
            }
        }
        has_part
    }

    pub fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Selects the pieces that a range needs at `ts`. It fails unless all its keys are restorable then.
    pub fn state(&self, space: Space, range: &KeyRange, ts: Ts) -> Result<State> {
        let parts = self.coverage.bases(space, range, ts)?;
        let empty = Index::default();
        let index = self.spaces.get(&space).unwrap_or(&empty);
        let overlapping = |piece: &Piece| {
            let keys = range_of(piece);
            let first =
                parts.partition_point(|(part, _)| !part.end.is_empty() && part.end <= keys.start);
            parts[first..]
                .iter()
                .take_while(move |(part, _)| part.overlaps(&keys))
        };
        let mut slices = Vec::new();
        for base in &index.pieces {
            let own = overlapping(base).filter(|(_, base_ts)| *base_ts == Ts(base.ts));
            slices.extend(own.map(|(part, _)| (part.intersect(&range_of(base)), base)));
        }
        // A file matters only if it can have a change after some key's base and up to `ts`.
        let is_needed = |file: &&Piece| {
            Ts(file.first_ts) <= ts
                && overlapping(file).any(|(_, base_ts)| *base_ts < Ts(file.ts).min(ts))
        };
        Ok(State {
            bases: without_overlaps(slices),
            change_files: index
                .change_files
                .iter()
                .filter(is_needed)
                .cloned()
                .collect(),
            ts: ts.0,
        })
    }
}

/// Sorts slices, and gives a key that two equivalent bases have to the first.
fn without_overlaps(mut slices: Vec<(KeyRange, &Piece)>) -> Vec<Slice> {
    slices.sort_by_key(|(range, _)| range.start.clone());
    slices.dedup_by(|(next, _), (previous, _)| {
        let is_covered =
            previous.end.is_empty() || (!next.end.is_empty() && next.end <= previous.end);
        next.start = next.start.clone().max(previous.end.clone());
        is_covered
    });
    let slice = |(range, piece): (KeyRange, &Piece)| Slice {
        piece: Some(piece.clone()),
        range: Some(range.into()),
    };
    slices.into_iter().map(slice).collect()
}

/// Returns the rows of a state in key order, including those that have expired.
pub struct StateReader<'a> {
    repository: &'a Repository,
    range: KeyRange,
    slices: std::slice::Iter<'a, Slice>,
    base: Option<Base>,
    changes: ChangeReader<'a>,
    /// The range deletions that begin at or before the current key, with the newest on top.
    deletions: BinaryHeap<RangeDeletion>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RangeDeletion {
    ts: Ts,
    end: Bytes,
}

/// The content of a key from a timestamp on.
struct Version {
    ts: Ts,
    /// `None` if the key does not exist.
    row: Option<Row>,
}

/// The slice that is being read.
struct Base {
    range: KeyRange,
    ts: Ts,
    reader: PieceReader,
    /// Its next row.
    row: Option<Row>,
}

impl Base {
    fn advance(&mut self) -> Result<Option<Row>> {
        let previous = self.row.take();
        while self.row.is_none()
            && let Some(row) = self.reader.next_row()?
        {
            self.row = self.range.contains(&row.key).then_some(row);
        }
        Ok(previous)
    }
}

impl<'a> StateReader<'a> {
    /// `file_bytes` is the size of a change file.
    pub fn new(
        repository: &'a Repository,
        state: &'a State,
        range: KeyRange,
        file_bytes: u64,
    ) -> Self {
        let files = &state.change_files;
        let versions = Versions::NewestAt(Ts(state.ts));
        Self {
            repository,
            slices: state.bases.iter(),
            base: None,
            changes: ChangeReader::new(repository, files, range.clone(), versions, file_bytes),
            range,
            deletions: BinaryHeap::new(),
        }
    }

    pub async fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            let Some(base) = &mut self.base else {
                match self.slices.next() {
                    Some(slice) => self.open(slice).await?,
                    None => return Ok(None),
                }
                continue;
            };
            let changed = self.changes.peek().await?.map(|change| &change.key);
            // A later key must be compared with its own base, which can have another timestamp.
            let changed = changed.filter(|key| base.range.end.is_empty() || **key < base.range.end);
            let stored = base.row.as_ref().map(|row| &row.key);
            let Some(key) = stored.into_iter().chain(changed).min().cloned() else {
                self.base = None;
                continue;
            };
            let mut newest = Version {
                ts: base.ts,
                row: None,
            };
            if stored == Some(&key) {
                newest.row = base.advance()?;
            }
            if let Some(row) = self.apply_changes(&key, newest).await? {
                return Ok(Some(row));
            }
        }
    }

    async fn open(&mut self, slice: &Slice) -> Result<()> {
        let range = slice_range(slice).intersect(&self.range);
        if let Some(piece) = slice.piece.as_ref().filter(|_| !range.is_empty()) {
            let reader = self.repository.open_piece(piece).await?;
            let base = self.base.insert(Base {
                range,
                ts: Ts(piece.ts),
                reader,
                row: None,
            });
            base.advance()?;
        }
        Ok(())
    }

    /// Consumes the changes that begin at a key, and returns its final row.
    async fn apply_changes(&mut self, key: &Bytes, mut newest: Version) -> Result<Option<Row>> {
        while self
            .changes
            .peek()
            .await?
            .is_some_and(|change| change.key == key)
            && let Some(change) = self.changes.next().await?
        {
            match change {
                Change {
                    ts,
                    effect: Effect::DeleteRange { end },
                    ..
                } => self.deletions.push(RangeDeletion { ts, end }),
                // A file can have changes from before the base, which must not undo it.
                change if change.ts > newest.ts => {
                    newest.ts = change.ts;
                    newest.row = change.into_row();
                }
                _ => {}
            }
        }
        // Only the newest deletion that covers the key matters. Keys ascend, so one that has ended
        // can go for good once it comes to the top.
        let has_ended = |one: &RangeDeletion| !one.end.is_empty() && one.end <= *key;
        while self.deletions.peek().is_some_and(has_ended) {
            self.deletions.pop();
        }
        let is_deleted = self.deletions.peek().is_some_and(|one| one.ts > newest.ts);
        Ok(newest
            .row
            .filter(|_| !is_deleted || planted::is(Planted::RangeDeleteSkipped)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::repository::changes::ChangeWriter;
    use crate::repository::coverage::tests::{KEYS, range};
    use crate::repository::partition::partition;
    use crate::repository::pieces::{PieceOptions, PieceWriter};
    use crate::storage::memory::Memory;
    use futures::executor::block_on;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use yadkv_proto::backuppb::Interval;

    /// Generates changes with the timestamps 1, 2 and so on.
    fn history() -> impl Strategy<Value = Vec<Change>> {
        let one = (0..10_u8, prop::sample::select(&KEYS[..]), range());
        vec(one, 1..120).prop_map(|kinds| {
            let change = |(ts, (kind, key, range)): (u64, (u8, &'static str, KeyRange))| {
                let value = ts.to_string().into();
                let expires_ms = ts % 3;
                let (key, effect) = match kind {
                    0 => (range.start, Effect::DeleteRange { end: range.end }),
                    1 | 2 => (key.into(), Effect::Delete),
                    _ => (key.into(), Effect::Put { value, expires_ms }),
                };
                Change {
                    key,
                    ts: Ts(ts),
                    effect,
                }
            };
            (1..).zip(kinds).map(change).collect()
        })
    }

    fn replay(history: &[Change], range: &KeyRange, ts: Ts) -> Vec<Row> {
        let mut rows = BTreeMap::new();
        for change in history.iter().filter(|change| change.ts <= ts) {
            rows.retain(|key: &Bytes, _| !change.keys().contains(key));
            rows.extend(change.clone().into_row().map(|row| (row.key.clone(), row)));
        }
        rows.into_values()
            .filter(|row| range.contains(&row.key))
            .collect()
    }

    /// Rewrites change files as a merge does.
    async fn merge(
        repository: &Repository,
        options: PieceOptions<'_>,
        files: &[Piece],
    ) -> Vec<Piece> {
        let sizes = Vec::from_iter(files.iter().map(|file| (range_of(file), file.bytes)));
        let mut writer = ChangeWriter::new(repository, options);
        for share in partition(&KeyRange::default(), &sizes) {
            let own = Vec::from_iter(share.pieces.iter().map(|number| files[*number].clone()));
            let mut reader = ChangeReader::new(repository, &own, share.range, Versions::All, 50);
            while let Some(change) = reader.next().await.unwrap() {
                writer.add(change).await.unwrap();
            }
        }
        writer.finish().await.unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(96))]

        /// The files hold a few changes each, and a pass a few more. The newest changes are written twice.
        #[test]
        fn every_timestamp_equals_a_replay_of_the_history(
            history in history(),
            rebased in vec((range(), 1..60_u64), 0..4),
            wanted in range(),
            is_merged: bool,
        ) {
            let repository = Repository::new(Arc::new(Memory::default()));
            let ids = AtomicU64::new(0);
            let space = Space::default();
            let random = &|| ids.fetch_add(1, Ordering::Relaxed);
            let options = |ts, file_bytes| PieceOptions { backup_id: 0, space, ts: Ts(ts), file_bytes, random };
            let mut index = Index::default();
            for (range, ts) in [(KeyRange::default(), 1)].into_iter().chain(rebased) {
                let mut writer = PieceWriter::new(&repository, options(ts, 40), range.start.clone());
                replay(&history, &range, Ts(ts)).iter().for_each(|row| block_on(writer.add(row)).unwrap());
                let pieces = block_on(writer.finish(range.end)).unwrap().into_iter();
                index.pieces.extend(pieces.map(|piece| Piece { exact: true, ..piece }));
            }
            let mut writer = ChangeWriter::new(&repository, options(0, 700));
            for change in history.iter().chain(&history[history.len() / 2..]) {
                block_on(writer.add(change.clone())).unwrap();
            }
            index.change_files = block_on(writer.finish()).unwrap();
            if is_merged {
                index.change_files = block_on(merge(&repository, options(0, 700), &index.change_files));
            }
            index.intervals.push(Interval { from_ts: 1, to_ts: 200, ..Interval::default() });
            let contents = Contents::new(index);
            for ts in (1..=history.len() as u64).rev().step_by(7) {
                let state = contents.state(space, &wanted, Ts(ts)).unwrap();
                let mut reader = StateReader::new(&repository, &state, wanted.clone(), 25);
                let rows = Vec::from_iter(std::iter::from_fn(|| block_on(reader.next_row()).unwrap()));
                prop_assert_eq!(rows, replay(&history, &wanted, Ts(ts)), "at {}", ts);
            }
        }
    }
}
