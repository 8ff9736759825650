//! An external merge sort, which turns the rows of a bulk import into pieces.
//!
//! Rows are sorted in memory in **runs**, which go to a temporary repository. The runs are then merged,
//! in several passes if there are many. Of two rows with the same key, the later one wins.

use crate::error::Result;
use crate::repository::pieces::{PieceOptions, PieceReader, PieceWriter};
use crate::repository::{Repository, object_name};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use yadkv_proto::backuppb::{Piece, Row};

/// The number of runs in one merge, each of which has one file in memory.
const FAN_IN: usize = 32;
/// The size of a run, as a multiple of a file's.
const FILES_PER_RUN: u64 = 32;

/// Collects rows in any order. It holds about [`FILES_PER_RUN`] files' worth of them in memory.
pub struct Sorter<'a> {
    repository: &'a Repository,
    options: PieceOptions<'a>,
    rows: Vec<Row>,
    bytes: u64,
    /// Oldest first.
    runs: Vec<Vec<Piece>>,
}

impl<'a> Sorter<'a> {
    pub fn new(repository: &'a Repository, options: PieceOptions<'a>) -> Self {
        Self {
            repository,
            options,
            rows: Vec::new(),
            bytes: 0,
            runs: Vec::new(),
        }
    }

    pub async fn add(&mut self, row: Row) -> Result<()> {
        self.bytes += (size_of::<Row>() + row.bytes()) as u64;
        self.rows.push(row);
        if self.bytes >= FILES_PER_RUN * self.options.file_bytes {
            self.write_run().await
        } else {
            Ok(())
        }
    }

    /// Returns pieces that tile the range from the first key to just after the last one.
    pub async fn finish(mut self) -> Result<Vec<Piece>> {
        self.write_run().await?;
        while self.runs.len() > 1 {
            let mut runs = std::mem::take(&mut self.runs).into_iter().peekable();
            while runs.peek().is_some() {
                let merged = self.merge(runs.by_ref().take(FAN_IN).collect()).await?;
                self.runs.push(merged);
            }
        }
        Ok(self.runs.pop().unwrap_or_default())
    }

    async fn write_run(&mut self) -> Result<()> {
        let mut rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        // The sort is stable, so reversing first puts the last duplicate in front.
        rows.reverse();
        rows.sort_by(|left, right| left.key.cmp(&right.key));
        rows.dedup_by(|later, first| later.key == first.key);
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
            return Ok(());
        };
        let mut writer = self.writer(&first.key);
        for row in &rows {
            writer.add(row).await?;
        }
        self.runs.push(writer.finish(after(&last.key)).await?);
        Ok(())
    }

    async fn merge(&self, runs: Vec<Vec<Piece>>) -> Result<Vec<Piece>> {
        let mut cursors: Vec<_> = runs.into_iter().map(Cursor::new).collect();
        // The smallest key comes first, and among equal keys the one from the latest run.
        let mut heap = BinaryHeap::new();
        let entry = |row: Row, run: usize| (Reverse(row.key), run, row.value, row.expires_ms);
        for (run, cursor) in cursors.iter_mut().enumerate() {
            heap.extend(
                cursor
                    .next(self.repository)
                    .await?
                    .map(|row| entry(row, run)),
            );
        }
        let Some((Reverse(first), ..)) = heap.peek() else {
            return Ok(Vec::new());
        };
        let mut writer = self.writer(first);
        let mut last = None;
        while let Some((Reverse(key), run, value, expires_ms)) = heap.pop() {
            heap.extend(
                cursors[run]
                    .next(self.repository)
                    .await?
                    .map(|row| entry(row, run)),
            );
            if last.as_ref() != Some(&key) {
                last = Some(key.clone());
                writer
                    .add(&Row {
                        key,
                        value,
                        expires_ms,
                    })
                    .await?;
            }
        }
        writer.finish(after(&last.unwrap_or_default())).await
    }

    fn writer(&self, first: &[u8]) -> PieceWriter<'a> {
        PieceWriter::new(self.repository, self.options, Bytes::copy_from_slice(first))
    }
}

fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Reads a run, and deletes each file once it is in memory.
struct Cursor {
    pieces: std::vec::IntoIter<Piece>,
    reader: Option<PieceReader>,
}

impl Cursor {
    fn new(run: Vec<Piece>) -> Self {
        Self {
            pieces: run.into_iter(),
            reader: None,
        }
    }

    async fn next(&mut self, repository: &Repository) -> Result<Option<Row>> {
        loop {
            if let Some(row) = self
                .reader
                .as_mut()
                .map_or(Ok(None), PieceReader::next_row)?
            {
                return Ok(Some(row));
            }
            let Some(piece) = self.pieces.next() else {
                return Ok(None);
            };
            self.reader = Some(repository.open_piece(&piece).await?);
            if let Some(file) = &piece.file {
                repository.storage.delete(&object_name(file)).await?;
            }
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::repository::coverage::range_of;
    use crate::storage::memory::Memory;
    use futures::executor::block_on;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use yadkv_proto::ts::Ts;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// A run has about a dozen rows, so the longer inputs need two merge passes.
        #[test]
        fn the_result_is_that_of_inserting_into_a_map(keys in proptest::collection::vec(0..300_u16, 1..900)) {
            let storage = Arc::new(Memory::default());
            let ids = AtomicU64::new(0);
            let repository = Repository::new(storage.clone());
            let random = &|| ids.fetch_add(1, Ordering::Relaxed);
            let options = PieceOptions { backup_id: 0, space: Default::default(), ts: Ts(1), file_bytes: 30, random };
            let mut sorter = Sorter::new(&repository, options);
            let mut expected = BTreeMap::new();
            for (number, key) in keys.into_iter().enumerate() {
                let key = Bytes::from(key.to_string());
                let value = Some(number.to_string().into());
                let row = Row { key: key.clone(), value, expires_ms: number as u64 };
                expected.insert(key, row.clone());
                block_on(sorter.add(row)).unwrap();
            }
            let pieces = block_on(sorter.finish()).unwrap();
            prop_assert_eq!(storage.0.lock().len(), pieces.len(), "the runs are deleted");
            prop_assert!(pieces.windows(2).all(|pair| range_of(&pair[0]).end == range_of(&pair[1]).start));
            let mut cursor = Cursor::new(pieces);
            let sorted = std::iter::from_fn(|| block_on(cursor.next(&repository)).unwrap());
            prop_assert_eq!(sorted.collect::<Vec<_>>(), expected.into_values().collect::<Vec<_>>());
        }
    }
}
