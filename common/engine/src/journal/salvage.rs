//! Copies the intact records of a journal, which may be corrupt, without changing its files.
//!
//! The copy lacks whole batches, so it is good for reading entries but never for voting.

use super::header::{self, Header, START};
use super::record::{ALIGNMENT, Change, Kind, Record};
use super::recovery::later_format;
use super::salt::Salt;
use super::segment::{self, corruption};
use crate::{Durability, Error, LogEngine, Result, WriteBatch};
use bytes::Bytes;
use std::path::Path;

/// Writes every intact batch of the journal in `directory` to `target`. Returns the first problem of
/// each segment that has one.
pub fn salvage(directory: &Path, target: &dyn LogEngine) -> Result<Vec<Error>> {
    if !super::exists(directory) {
        return Ok(vec![corruption(directory, 0, "the Raft log is missing")]);
    }
    let mut problems = Vec::new();
    let mut sequence = None;
    for number in segment::numbers(directory)? {
        let path = directory.join(segment::name(number));
        let bytes = match segment::read(&path) {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) => {
                problems.push(error);
                continue;
            }
        };
        match header::decode(&bytes, number) {
            Header::Own(salt) => {
                // Without a salt, a search for the next record could find one inside a client's value.
                let searches = salt != Salt::of_format_1(number);
                let gap = copy_segment(&bytes, salt, searches, &mut sequence, target)?;
                let reason = "records are corrupt or missing";
                problems.extend(gap.map(|at| corruption(&path, at as u64, reason)));
            }
            Header::Unwritten => {}
            Header::Corrupt(reason) => problems.push(corruption(&path, 0, reason)),
            Header::LaterFormat(format) => return Err(later_format(directory, format)),
        }
        target.sync()?;
    }
    Ok(problems)
}

/// Returns the offset of the first gap in the sequence numbers, whose last one is in `sequence`.
fn copy_segment(
    bytes: &Bytes,
    salt: Salt,
    searches: bool,
    sequence: &mut Option<u64>,
    target: &dyn LogEngine,
) -> Result<Option<usize>> {
    let mut at = START as usize;
    let mut gap = None;
    loop {
        let intact = |offset| {
            let record = Record::read(bytes, offset, salt)?;
            Some((
                record,
                record
                    .changes()
                    .filter(|_| Some(record.stamp.sequence) > *sequence)?,
            ))
        };
        let Some((record, changes)) = (at..bytes.len()).step_by(ALIGNMENT).find_map(intact) else {
            return Ok(gap);
        };
        let is_next = intact(at).is_some();
        if !is_next || sequence.is_some_and(|last| last + 1 != record.stamp.sequence) {
            gap.get_or_insert(at);
        }
        if !is_next && !searches {
            return Ok(gap);
        }
        target.write(batch(bytes, changes), Durability::Buffered)?;
        at = record.end();
        *sequence = Some(record.stamp.sequence);
        if record.stamp.kind == Kind::End {
            return Ok(gap);
        }
    }
}

fn batch(segment: &Bytes, changes: Vec<Change>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for change in changes {
        match change {
            Change::Put(family, key, span) => {
                let start = span.offset as usize;
                batch.put(
                    family,
                    key,
                    segment.slice(start..start + span.length as usize),
                );
            }
            Change::Delete(family, key) => batch.delete(family, key),
            Change::DeleteRange(family, start, end) => batch.delete_range(family, start, end),
        }
    }
    batch
}
