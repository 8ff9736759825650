//! The known gaps, in key order. They never overlap, and a gap has either all rows of a key or none.

use crate::{ColumnFamily, Direction, KeyOf, Operation};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use yadkv_planted::{self as planted, Planted};

/// The memory of the table. At the limit, it forgets the half of its gaps that scans have used least recently.
const BYTES_MAX: usize = 1 << 20;
/// The memory of a gap apart from its keys.
const GAP_BYTES: usize = 192;
/// The number of adjacent gaps beyond which the oldest are joined. A joined gap serves only the reads that are newer
/// than all its deletions, so the latest ones stay apart.
const CHAIN_MAX: usize = 32;
/// The number of gaps among which a scan looks for one that it may skip.
const SEARCH_MAX: usize = 4 * CHAIN_MAX;

/// A range in which a scan has found no live key.
#[derive(Clone)]
pub(super) struct DeadRange {
    pub(super) keys: Range<Bytes>,
    /// An estimate of the rows that a scan would pass.
    pub(super) rows: usize,
    /// The time of the last deletion.
    pub(super) as_of: u64,
    pub(super) key_of: Option<KeyOf>,
}

/// What a scan sees.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) family: ColumnFamily,
    /// Its snapshot has all writes with a lower number.
    pub(super) has_writes_below: u64,
    /// Its snapshot has no write with this or a higher number.
    pub(super) lacks_writes_from: u64,
    pub(super) as_of: u64,
}

/// How much is known about a gap.
#[derive(Clone, Copy)]
enum State {
    /// Every put with this or a higher number has been cut out. An earlier one may have a key in the gap.
    Suspected { watched_from: u64 },
    /// A scan has found the keys deleted, and every put that it may have missed has been cut out. The deletions that it
    /// has seen have numbers below this one.
    Confirmed { rests_below: u64 },
}

struct Gap {
    range: DeadRange,
    state: State,
    /// The number of writes at the time of its last use.
    used: AtomicU64,
}

impl Gap {
    fn new(range: DeadRange, state: State, used: u64) -> Self {
        Self {
            range,
            state,
            used: AtomicU64::new(used),
        }
    }

    /// Returns the number below which a snapshot needs all writes to skip the gap, if that is confirmed.
    fn rests_below(&self) -> Option<u64> {
        match self.state {
            State::Suspected { .. } => None,
            State::Confirmed { rests_below } => Some(rests_below),
        }
    }

    fn serves(&self, reader: Reader) -> bool {
        let has_deletions = self
            .rests_below()
            .is_some_and(|number| number <= reader.has_writes_below);
        has_deletions && self.range.as_of <= reader.as_of
    }

    fn bytes(&self) -> usize {
        GAP_BYTES + self.range.keys.start.len() + self.range.keys.end.len()
    }
}

/// Returns the range of all rows that belong to the same key as this one.
pub(crate) fn rows_of(row: &[u8], key_of: Option<KeyOf>) -> Range<Bytes> {
    let (key, suffix): (&[u8], &[u8]) = match key_of {
        Some(key_of) => (key_of(row), &[0xFF; 9]),
        None => (row, &[0]),
    };
    let end = Bytes::from([key, suffix].concat());
    end.slice(..key.len())..end
}

#[derive(Default)]
pub(super) struct Table {
    /// The gaps of each column family, by their start.
    families: BTreeMap<ColumnFamily, BTreeMap<Bytes, Gap>>,
    bytes: usize,
}

impl Table {
    /// Returns the first gap in a scan's order that the reader may skip, with those that adjoin it.
    pub(super) fn next_skip(
        &self,
        reader: Reader,
        keys: Range<&[u8]>,
        direction: Direction,
    ) -> Option<DeadRange> {
        let gaps = self.overlapping(reader.family, keys);
        match direction {
            Direction::Forward => first_chain(gaps, reader),
            Direction::Backward => first_chain(gaps.rev(), reader),
        }
    }

    /// Confirms the gaps in a range that the reader has scanned, and adds the rest of it. The caller must have read
    /// `next_write` while it held the table.
    pub(super) fn add(&mut self, reader: Reader, found: &DeadRange, next_write: u64) {
        let family = reader.family;
        let part = |keys| DeadRange {
            keys,
            ..found.clone()
        };
        // The reader has seen deletions that are newer than the suspicion. A snapshot between the two may have a row
        // that a missed put has written and one of those deletions has removed.
        let confirmed = State::Confirmed {
            rests_below: reader.lacks_writes_from,
        };
        let state = if next_write <= reader.has_writes_below {
            confirmed
        } else {
            State::Suspected {
                watched_from: next_write,
            }
        };
        let new = |keys| Gap::new(part(keys), state, next_write);
        let mut gaps = Vec::new();
        let mut covered = found.keys.start.clone();
        for mut gap in self.take_overlapping(family, &found.keys) {
            if let State::Suspected { watched_from } = gap.state
                && watched_from <= reader.has_writes_below
            {
                let start = (&gap.range.keys.start).max(&found.keys.start).clone();
                let end = (&gap.range.keys.end).min(&found.keys.end).clone();
                gap = Gap::new(part(start..end), confirmed, next_write);
                if planted::is(Planted::GapServesOldSnapshot) {
                    gap.state = State::Confirmed {
                        rests_below: watched_from,
                    };
                }
            }
            if covered < gap.range.keys.start {
                gaps.push(new(covered..gap.range.keys.start.clone()));
            }
            covered = gap.range.keys.end.clone();
            gaps.push(gap);
        }
        if covered < found.keys.end {
            gaps.push(new(covered..found.keys.end.clone()));
        }
        join_oldest(&mut gaps);
        for gap in gaps {
            gap.used.store(next_write, Ordering::Relaxed);
            self.insert(family, gap);
        }
        if self.bytes > BYTES_MAX {
            self.forget_half();
        }
    }

    pub(super) fn is_affected_by(&self, operations: &[Operation]) -> bool {
        self.bytes > 0
            && puts(operations).any(|(family, row)| self.containing(family, row).is_some())
    }

    /// Removes from each gap the keys from the first to the last one that the batch puts there.
    pub(super) fn cut(&mut self, operations: &[Operation], rows_min: usize) {
        let mut holes: BTreeMap<(ColumnFamily, Bytes), Range<Bytes>> = BTreeMap::new();
        for (family, row) in puts(operations) {
            let Some(gap) = self.containing(family, row) else {
                continue;
            };
            let rows = rows_of(row, gap.range.key_of);
            let hole = holes
                .entry((family, gap.range.keys.start.clone()))
                .or_insert(rows.clone());
            hole.start = rows.start.min(hole.start.clone());
            hole.end = rows.end.max(hole.end.clone());
        }
        for ((family, start), hole) in holes {
            let gap = self.remove(family, &start);
            // Without this estimate, a range that fills up again would end as a tiny gap between any two keys.
            let rows = gap.range.rows / 2;
            for keys in [start..hole.start, hole.end..gap.range.keys.end.clone()] {
                if rows >= rows_min && keys.start < keys.end {
                    let range = DeadRange {
                        keys,
                        rows,
                        ..gap.range.clone()
                    };
                    let used = gap.used.load(Ordering::Relaxed);
                    self.insert(family, Gap::new(range, gap.state, used));
                }
            }
        }
        if self.bytes > BYTES_MAX {
            self.forget_half();
        }
    }

    fn containing(&self, family: ColumnFamily, row: &[u8]) -> Option<&Gap> {
        let mut before = self
            .families
            .get(&family)?
            .range::<[u8], _>((Unbounded, Included(row)));
        let (_, gap) = before.next_back()?;
        (*row < gap.range.keys.end).then_some(gap)
    }

    /// The range must not be empty.
    fn overlapping<'a>(
        &'a self,
        family: ColumnFamily,
        keys: Range<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &'a Gap> + use<'a> {
        let first = self.containing(family, keys.start);
        let start = first.map_or(keys.start, |gap| &gap.range.keys.start);
        let gaps = self.families.get(&family);
        let gaps = gaps.map(|gaps| gaps.range::<[u8], _>((Included(start), Excluded(keys.end))));
        gaps.into_iter().flatten().map(|(_, gap)| gap)
    }

    fn take_overlapping(&mut self, family: ColumnFamily, keys: &Range<Bytes>) -> Vec<Gap> {
        let gaps = self.overlapping(family, &keys.start[..]..&keys.end[..]);
        let starts = Vec::from_iter(gaps.map(|gap| gap.range.keys.start.clone()));
        starts
            .iter()
            .map(|start| self.remove(family, start))
            .collect()
    }

    fn insert(&mut self, family: ColumnFamily, gap: Gap) {
        self.bytes += gap.bytes();
        let gaps = self.families.entry(family).or_default();
        let replaced = gaps.insert(gap.range.keys.start.clone(), gap);
        assert!(replaced.is_none(), "gaps overlap");
    }

    fn remove(&mut self, family: ColumnFamily, start: &[u8]) -> Gap {
        let gap = self
            .families
            .get_mut(&family)
            .and_then(|gaps| gaps.remove(start));
        let gap = gap.expect("invariant: the caller has just found the gap");
        self.bytes -= gap.bytes();
        gap
    }

    fn forget_half(&mut self) {
        let mut all = Vec::new();
        for (family, gaps) in std::mem::take(self).families {
            all.extend(gaps.into_values().map(|gap| (family, gap)));
        }
        all.sort_by_key(|(_, gap)| gap.used.load(Ordering::Relaxed));
        while self.bytes < BYTES_MAX / 2
            && let Some((family, gap)) = all.pop()
        {
            self.insert(family, gap);
        }
    }

    #[cfg(test)]
    pub(super) fn is_within_limit(&self) -> bool {
        let gaps = self.families.values().flat_map(BTreeMap::values);
        gaps.map(Gap::bytes).sum::<usize>() == self.bytes && self.bytes <= BYTES_MAX
    }
}

/// A deletion of a row brings no key back: the MVCC layer removes a key's older versions no later than their deletion.
fn puts(operations: &[Operation]) -> impl Iterator<Item = (ColumnFamily, &[u8])> {
    operations.iter().filter_map(|operation| match operation {
        Operation::Put(family, row, _) => Some((*family, &row[..])),
        Operation::Delete(..) | Operation::DeleteRange(..) => None,
    })
}

/// Returns the first gap that serves the reader, joined with those that directly follow it.
fn first_chain<'a>(gaps: impl Iterator<Item = &'a Gap>, reader: Reader) -> Option<DeadRange> {
    let mut chain: Option<DeadRange> = None;
    for gap in gaps.take(SEARCH_MAX).filter(|gap| gap.serves(reader)) {
        chain = Some(match chain {
            None => gap.range.clone(),
            Some(chain) if chain.keys.end == gap.range.keys.start => joined(&chain, &gap.range),
            Some(chain) if gap.range.keys.end == chain.keys.start => joined(&gap.range, &chain),
            Some(chain) => return Some(chain),
        });
        gap.used
            .fetch_max(reader.has_writes_below, Ordering::Relaxed);
    }
    chain
}

fn joined(left: &DeadRange, right: &DeadRange) -> DeadRange {
    DeadRange {
        keys: left.keys.start.clone()..right.keys.end.clone(),
        rows: left.rows.saturating_add(right.rows),
        as_of: left.as_of.max(right.as_of),
        key_of: left.key_of,
    }
}

/// Shortens a chain of gaps without holes towards [`CHAIN_MAX`].
fn join_oldest(gaps: &mut Vec<Gap>) {
    // Each round searches the whole chain, and writes wait meanwhile. Later scans continue with a very long one.
    for _ in 0..gaps.len().saturating_sub(CHAIN_MAX).min(SEARCH_MAX) {
        let pairs = (1..gaps.len()).filter_map(|right| {
            let rests_below = gaps[right - 1]
                .rests_below()?
                .max(gaps[right].rests_below()?);
            Some((rests_below, right))
        });
        let Some((rests_below, right)) = pairs.min() else {
            return;
        };
        gaps[right - 1].range = joined(&gaps[right - 1].range, &gaps[right].range);
        gaps[right - 1].state = State::Confirmed { rests_below };
        gaps.remove(right);
    }
}
