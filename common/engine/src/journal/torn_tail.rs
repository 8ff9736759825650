//! Tells a torn tail from corruption.
//!
//! A power loss can leave an incomplete record at the end of a segment, and a flipped byte looks the same. Every record
//! states up to which sequence number the journal was durable when the record was written. If a record after the gap says
//! that the missing record was durable, the gap is corruption. Otherwise no caller was told that the write had succeeded.
//!
//! The search passes over client data: the values of torn records, and whatever an earlier use of the file left behind.
//! In format 2 the [`Salt`] rules those bytes out. Format 1 has no salt, so its search discards the matches that cannot be
//! records of this segment: those inside another record, and those whose sequence number does not fit their offset. A
//! forged record that passes both checks cannot be told from a real one and is reported as corruption. This can happen
//! only on the first start after an upgrade, which closes or rewrites every open format 1 segment.

use super::header::START;
use super::record::{ALIGNMENT, HEADER, Record, Stamp, Unverified};
use super::salt::Salt;

/// The number of bytes that the format 1 search may checksum to step over records, as a multiple of
/// the file size. Forged headers could otherwise make the search quadratic. At the limit the search
/// examines every remaining offset.
const CHECKSUM_PASSES_MAX: usize = 8;

/// The part of a segment file that follows its last valid record.
pub(super) struct Gap<'a> {
    /// The content of the whole file.
    pub(super) bytes: &'a [u8],
    /// The offset at which the next record was expected.
    pub(super) at: usize,
    /// The sequence number of that record. It is unknown at the start of the oldest segment.
    pub(super) missing: Option<u64>,
    pub(super) salt: Salt,
    pub(super) is_format_1: bool,
}

impl Gap<'_> {
    /// Returns whether a later record proves that the missing record was durable.
    pub(super) fn is_corruption(&self) -> bool {
        let later = if self.is_format_1 {
            self.unsalted_records()
        } else {
            self.salted_records()
        };
        let before_first = || {
            let first = later.iter().map(|stamp| stamp.sequence).min();
            first.map(|first| first.saturating_sub(1))
        };
        let missing = self.missing.or_else(before_first);
        missing.is_some_and(|missing| later.iter().any(|stamp| stamp.durable >= missing))
    }

    fn salted_records(&self) -> Vec<Stamp> {
        let offsets = (self.at..self.bytes.len()).step_by(ALIGNMENT);
        let records = offsets.filter_map(|offset| Record::read(self.bytes, offset, self.salt));
        records.map(|record| record.stamp).collect()
    }

    fn unsalted_records(&self) -> Vec<Stamp> {
        let mut found = Vec::new();
        let mut budget = CHECKSUM_PASSES_MAX * self.bytes.len();
        let mut offset = self.at;
        while offset < self.bytes.len() {
            let next = self.examine(offset, &mut found, &mut budget);
            offset = next.unwrap_or(offset + ALIGNMENT);
        }
        found
    }

    /// Adds the record at `offset` to `found` if it can belong to this format 1 segment. Returns the end of the record if
    /// the search may step over its keys and values.
    fn examine(&self, offset: usize, found: &mut Vec<Stamp>, budget: &mut usize) -> Option<usize> {
        let header = Unverified::read(self.bytes, offset)?;
        // In format 1 the tag is the segment number, and earlier uses of the file had lower numbers.
        let tag = header.tag;
        let number = self.salt.tag;
        if tag == number && self.can_follow(header.stamp, offset) {
            found.push(Record::read(self.bytes, offset, self.salt)?.stamp);
            // The expected record is ours even if its values are torn, so its length can be trusted.
            if offset == self.at && Some(header.stamp.sequence) == self.missing {
                return Some(header.end);
            }
        } else if !(1..number).contains(&tag) {
            return None;
        }
        *budget = budget.checked_sub(header.end - offset)?;
        // Intact values prove that no later write has put a record between them.
        let record = Record::read(self.bytes, offset, Salt { tag, seed: 0 })?;
        record.changes().map(|_| record.end())
    }

    /// Returns whether the journal can have written a record with this stamp at `offset`.
    fn can_follow(&self, stamp: Stamp, offset: usize) -> bool {
        // Client data never lies at the start of a segment.
        if offset == START as usize {
            return true;
        }
        let records_between_max = ((offset - self.at) / HEADER) as u64;
        let fits = |missing: u64| {
            let between = stamp.sequence.checked_sub(missing);
            between.is_some_and(|between| between <= records_between_max)
        };
        stamp.durable < stamp.sequence && self.missing.is_none_or(fits)
    }
}
