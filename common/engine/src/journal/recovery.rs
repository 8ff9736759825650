//! Recovery, which replays all segments at startup to rebuild the index.
//!
//! It reads the segments in order, one at a time, and verifies every record. It then closes the
//! last used segment with an end record, so that new records go to the next one. Corruption is
//! reported with its file and offset.
//!
//! [`super::torn_tail`] decides whether a segment without an end record is torn or corrupt.
//! Segments without records get a new header and salt, so that the remains of a torn write cannot
//! become part of their next use.

use super::header::{self, FORMAT, Header, START};
use super::index::{Index, Location};
use super::record::{Change, Draft, Kind, Record, Stamp, ValuePosition};
use super::salt::Salt;
use super::segment::{self, Segment, corruption};
use super::torn_tail::Gap;
use super::{Options, State, count_dead, count_live};
use crate::{Error, Result, direct};
use bytes::Bytes;
use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The limit on zero-filling a segment during startup, which has to wait for it.
const FILLED_AT_OPEN: u64 = 8 << 20;

/// The reason given for a format 1 segment, where a stored value can imitate the evidence of corruption.
const CORRUPT_OR_IMITATED: &str = "a record is corrupt or missing, and later ones show that it was durable. In this format 1 \
     segment a stored value can imitate such records: if several servers report this, do not \
     empty their directories, and read \"Raft log format\" in the upgrade guide";

/// The state of a recovery in progress.
struct Replay {
    index: Vec<Index>,
    /// The segments that contain records, in ascending order.
    segments: VecDeque<Arc<Segment>>,
    /// The segments without records, in ascending order.
    unused: Vec<NonZeroU32>,
    /// The sequence number of the last record.
    sequence: Option<u64>,
    /// The offset after the last record, if its segment has no end record.
    open_end: Option<u64>,
}

/// Recovers the journal in `directory` and prepares it for writes. Also returns whether direct I/O
/// is available.
pub(super) fn open(directory: &Path, options: &Options) -> Result<(State, bool)> {
    let failed = |error: std::io::Error| Error::Open {
        directory: directory.display().to_string(),
        reason: error.to_string(),
    };
    std::fs::create_dir_all(directory).map_err(failed)?;
    let direct = direct::is_supported(directory);
    if directory.join("CURRENT").exists() {
        return Err(Error::Open {
            directory: directory.display().to_string(),
            reason: "an earlier release wrote this Raft log in an unsupported format".into(),
        });
    }
    let mut recovery = Replay {
        index: options.families.iter().copied().map(Index::new).collect(),
        segments: VecDeque::new(),
        unused: Vec::new(),
        sequence: None,
        open_end: None,
    };
    let numbers = segment::numbers(directory)?;
    for (number, next) in numbers.iter().zip(numbers.iter().skip(1)) {
        if number.checked_add(1) != Some(*next) {
            let missing = directory.join(segment::name(number.saturating_add(1)));
            return Err(corruption(&missing, 0, "the file is missing"));
        }
    }
    for number in &numbers {
        let path = directory.join(segment::name(*number));
        let bytes = segment::read(&path)?;
        match header::decode(&bytes, *number) {
            Header::Own(salt) => {
                let segment = Segment::open(directory, *number, salt, direct).map_err(failed)?;
                recovery.replay_segment(segment, &bytes)?;
            }
            // A header is durable before the next file is named, so a crash can leave only the last file without one.
            Header::Unwritten if numbers.last() == Some(number) => recovery.unused.push(*number),
            Header::Unwritten => {
                return Err(corruption(&path, 0, "the segment's header is missing"));
            }
            Header::Corrupt(reason) => return Err(corruption(&path, 0, reason)),
            Header::LaterFormat(format) => return Err(later_format(directory, format)),
        }
    }
    let finished = recovery.finish(directory, options, direct);
    Ok((finished.map_err(failed)?, direct))
}

pub(super) fn later_format(directory: &Path, format: u32) -> Error {
    Error::Open {
        directory: directory.display().to_string(),
        reason: format!(
            "a later release wrote this Raft log in format {format}, and this release reads \
             formats up to {FORMAT}. The data is intact: start the later release again"
        ),
    }
}

impl Replay {
    fn replay_segment(&mut self, segment: Segment, bytes: &[u8]) -> Result<()> {
        let number = segment.number;
        let salt = segment.salt;
        let segment = Arc::new(segment);
        let first_of_all = number == NonZeroU32::MIN;
        if first_of_all && self.sequence.is_none() {
            self.sequence = Some(0);
        }
        let mut at = START as usize;
        let mut ended = false;
        while let Some(record) = self.next(bytes, at, salt) {
            let Some(changes) = record.changes() else {
                break;
            };
            if at == START as usize {
                if !self.unused.is_empty() || self.open_end.is_some() {
                    return Err(self.gap_error(&segment, at));
                }
                self.segments.push_back(segment.clone());
            }
            self.sequence = Some(record.stamp.sequence);
            for change in changes {
                self.apply(change, bytes, &segment)?;
            }
            at = record.end();
            if record.stamp.kind == Kind::End {
                ended = true;
                break;
            }
        }
        segment.end.store(at as u64, Ordering::Relaxed);
        if ended {
            return Ok(());
        }
        self.check_tail(&segment, bytes, at)?;
        if at == START as usize {
            self.unused.push(number)
        } else {
            self.open_end = Some(at as u64);
        }
        Ok(())
    }

    /// Returns the record at offset `at` if it has the next sequence number.
    fn next<'a>(&self, bytes: &'a [u8], at: usize, salt: Salt) -> Option<Record<'a>> {
        let record = Record::read(bytes, at, salt)?;
        let follows = |last: u64| last.checked_add(1) == Some(record.stamp.sequence);
        self.sequence.is_none_or(follows).then_some(record)
    }

    /// Fails if the segment's records end at offset `at` because of corruption.
    fn check_tail(&self, segment: &Segment, bytes: &[u8], at: usize) -> Result<()> {
        let gap = Gap {
            bytes,
            at,
            missing: self.sequence.map(|last| last.saturating_add(1)),
            salt: segment.salt,
            is_format_1: segment.salt == Salt::of_format_1(segment.number),
        };
        if !gap.is_corruption() {
            return Ok(());
        }
        let begins_with_record =
            at == START as usize && Record::read(bytes, at, segment.salt).is_some();
        if gap.is_format_1 && !begins_with_record {
            Err(corruption(segment.path(), at as u64, CORRUPT_OR_IMITATED))
        } else {
            Err(self.gap_error(segment, at))
        }
    }

    /// Builds the error for a gap that later records prove to be corruption. It points to the end
    /// of the last valid record.
    fn gap_error(&self, segment: &Segment, at: usize) -> Error {
        let reason = "a record is corrupt or missing, and later ones show that it was durable";
        let begins = at == START as usize;
        let before = self.open_end.zip(self.segments.back());
        match (begins, before, self.unused.first()) {
            (true, Some((end, last)), _) => corruption(last.path(), end, reason),
            (true, None, Some(empty)) => {
                let path = segment.path().with_file_name(segment::name(*empty));
                corruption(&path, START, reason)
            }
            _ => corruption(segment.path(), at as u64, reason),
        }
    }

    fn apply(&mut self, change: Change, bytes: &[u8], segment: &Arc<Segment>) -> Result<()> {
        let (Change::Put(family, ..)
        | Change::Delete(family, ..)
        | Change::DeleteRange(family, ..)) = &change;
        let family = usize::from(family.0);
        let Some(index) = self.index.get_mut(family) else {
            let reason = "a record refers to an unknown column family";
            return Err(corruption(segment.path(), 0, reason));
        };
        match change {
            Change::Put(_, key, span) => {
                if !index.accepts(&key) {
                    let reason = "a key has the wrong length for its column family";
                    return Err(corruption(segment.path(), span.offset.into(), reason));
                }
                let value = span.offset as usize..span.offset as usize + span.length as usize;
                let location = Location {
                    segment: segment.number,
                    span,
                };
                let old = index.put(&key, [&[], bytes.get(value).unwrap_or_default()], location);
                count_live(&self.segments, segment.number, &[span]);
                count_dead(&self.segments, old);
            }
            Change::Delete(_, key) => count_dead(&self.segments, index.delete(&key)),
            Change::DeleteRange(_, start, end) => {
                for old in index.delete_range(&start, &end) {
                    count_dead(&self.segments, Some(old));
                }
            }
        }
        Ok(())
    }

    /// Closes the last used segment and prepares the next one.
    fn finish(self, directory: &Path, options: &Options, direct: bool) -> std::io::Result<State> {
        let mut sequence = self.sequence.unwrap_or(0);
        // A killed process may have left unsynced records, and callers now rely on them.
        self.segments
            .iter()
            .try_for_each(|segment| segment.sync())?;
        if let (Some(last), Some(end)) = (self.segments.back(), self.open_end) {
            last.resume(end)?;
            let stamp = Stamp {
                kind: Kind::End,
                sequence: sequence + 1,
                durable: sequence,
            };
            last.append(&Draft::empty().seal(stamp, last.salt))?;
            last.sync()?;
            sequence += 1;
        }
        let mut state = State {
            index: self.index,
            segments: self.segments,
            handles: Arc::new([]),
            spares: VecDeque::new(),
            preparing: false,
            rotating: false,
            sequence,
            marked: sequence,
            poisoned: None,
        };
        for number in self.unused {
            let path = directory.join(segment::name(number));
            let segment = Segment::recycle(&path, directory, number, direct)?;
            state.spares.push_back(Arc::new(segment));
        }
        if state.spares.is_empty() {
            let segment = Segment::create(
                directory,
                state.next_number(),
                options.segment_bytes,
                direct,
                |at| at < FILLED_AT_OPEN,
            )?;
            state.spares.push_back(Arc::new(segment));
        }
        segment::sync_directory(directory)?;
        state.segments.extend(state.spares.pop_front());
        state.handles = state.current().handles()?;
        Ok(state)
    }
}

/// Returns the puts of a closed segment with the spans of their values, or `None` if it is corrupt.
pub(super) fn puts(
    bytes: &[u8],
    salt: Salt,
) -> Option<Vec<(crate::ColumnFamily, Bytes, ValuePosition)>> {
    let mut puts = Vec::new();
    let mut at = START as usize;
    loop {
        let record = Record::read(bytes, at, salt)?;
        for change in record.changes()? {
            if let Change::Put(family, key, span) = change {
                puts.push((family, key, span));
            }
        }
        if record.stamp.kind == Kind::End {
            return Some(puts);
        }
        at = record.end();
    }
}
