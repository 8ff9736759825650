//! The encoding of a journal record. Numbers are little-endian, and records are aligned to 8 bytes.
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 4 | CRC-32 of the rest of the header and the changes, seeded by the segment's [`Salt`] |
//! | 4 | 4 | kind: 1 batch, 2 sync marker, 3 end of segment |
//! | 8 | 4 | tag of the salt, which excludes data left by an earlier use of the file |
//! | 12 | 4 | length of the changes |
//! | 16 | 8 | sequence number, one higher than that of the previous record |
//! | 24 | 8 | highest sequence number that was durable when this record was written |
//! | 32 | 8 | length of the values |
//! | 40 | | changes |
//! | | | the values of all puts, then zero padding to a multiple of 8 |
//!
//! A change consists of its kind (1 byte: 1 put, 2 delete, 3 delete range), column family (1), key
//! length (4) and key. A put adds the length (4) and CRC-32 (4) of its value. A range deletion adds
//! the length (4) and bytes of its end key.
//!
//! A record must be smaller than 2 GiB, and callers keep batches far below that. The tests pin this
//! encoding. Changing it requires a new segment format number.

use super::salt::Salt;
use crate::{ColumnFamily, Operation, WriteBatch};
use bytes::Bytes;

/// The size of a record header.
pub(super) const HEADER: usize = 40;
pub(super) const ALIGNMENT: usize = 8;
/// The offset of the first byte that the checksum covers.
const COVERED: usize = 4;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Batch = 1,
    /// A sync marker: an empty record that only states that earlier records are durable.
    SyncMarker = 2,
    /// The last record of a segment. The log continues in the next one.
    End = 3,
}

/// The header fields that are assigned when a record is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) kind: Kind,
    pub(super) sequence: u64,
    pub(super) durable: u64,
}

/// The position and checksum of a value within its record or file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ValuePosition {
    pub(super) offset: u32,
    pub(super) length: u32,
    pub(super) crc: u32,
}

/// An encoded record that has no sequence number yet. It borrows its values from the batch.
pub(super) struct Draft<'a> {
    /// The header and the changes.
    bytes: Vec<u8>,
    operations: &'a [Operation],
    values: usize,
    /// The value of each put, relative to the start of the record.
    pub(super) spans: Vec<ValuePosition>,
}

impl<'a> Draft<'a> {
    /// Creates a record without changes.
    pub(super) fn empty() -> Self {
        Self::from_operations(&[])
    }

    pub(super) fn new(batch: &'a WriteBatch) -> Self {
        Self::from_operations(batch.operations())
    }

    fn from_operations(operations: &'a [Operation]) -> Self {
        let mut bytes = Vec::with_capacity(HEADER + 32 * operations.len());
        bytes.resize(HEADER, 0);
        let mut spans = Vec::with_capacity(operations.len());
        for operation in operations {
            match operation {
                Operation::Put(family, key, value) => {
                    begin_change(&mut bytes, PUT, *family, key);
                    let mut crc = crc32fast::Hasher::new();
                    value.parts().iter().for_each(|part| crc.update(part));
                    let span = ValuePosition {
                        offset: 0,
                        length: narrow(value.bytes()),
                        crc: crc.finalize(),
                    };
                    bytes.extend(span.length.to_le_bytes());
                    bytes.extend(span.crc.to_le_bytes());
                    spans.push(span);
                }
                Operation::Delete(family, key) => begin_change(&mut bytes, DELETE, *family, key),
                Operation::DeleteRange(family, start, end) => {
                    begin_change(&mut bytes, DELETE_RANGE, *family, start);
                    bytes.extend(length(end).to_le_bytes());
                    bytes.extend_from_slice(end);
                }
            }
        }
        let mut end = bytes.len();
        for span in &mut spans {
            span.offset = narrow(end);
            end += span.length as usize;
        }
        narrow(end + ALIGNMENT);
        Self {
            values: end - bytes.len(),
            bytes,
            operations,
            spans,
        }
    }

    pub(super) fn len(&self) -> usize {
        (self.bytes.len() + self.values).next_multiple_of(ALIGNMENT)
    }

    /// Fills in the header and returns the slices that make up the record.
    pub(super) fn seal(&mut self, stamp: Stamp, salt: Salt) -> Vec<&[u8]> {
        let changes = self.bytes.len() - HEADER;
        let mut header = [0; HEADER];
        header[4..8].copy_from_slice(&(stamp.kind as u32).to_le_bytes());
        header[8..12].copy_from_slice(&salt.tag.to_le_bytes());
        header[12..16].copy_from_slice(&(changes as u32).to_le_bytes());
        header[16..24].copy_from_slice(&stamp.sequence.to_le_bytes());
        header[24..32].copy_from_slice(&stamp.durable.to_le_bytes());
        header[32..40].copy_from_slice(&(self.values as u64).to_le_bytes());
        self.bytes[..HEADER].copy_from_slice(&header);
        let crc = salt.checksum(&self.bytes[COVERED..]);
        self.bytes[..COVERED].copy_from_slice(&crc.to_le_bytes());
        let mut pieces = Vec::with_capacity(2 * self.operations.len() + 2);
        pieces.push(&self.bytes[..]);
        for operation in self.operations {
            if let Operation::Put(_, _, value) = operation {
                pieces.extend(value.parts());
            }
        }
        pieces.push(&[0; ALIGNMENT][..self.len() - self.bytes.len() - self.values]);
        pieces
    }
}

fn begin_change(bytes: &mut Vec<u8>, kind: u8, family: ColumnFamily, key: &[u8]) {
    bytes.extend([kind, family.0]);
    bytes.extend(length(key).to_le_bytes());
    bytes.extend_from_slice(key);
}

fn length(bytes: &[u8]) -> u32 {
    narrow(bytes.len())
}

fn narrow(bytes: usize) -> u32 {
    i32::try_from(bytes)
        .expect("callers keep batches far below 2 GiB")
        .cast_unsigned()
}

/// A decoded change. Its span refers to the buffer that it was decoded from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Put(ColumnFamily, Bytes, ValuePosition),
    Delete(ColumnFamily, Bytes),
    DeleteRange(ColumnFamily, Bytes, Bytes),
}

/// The fields of a record header whose checksum has not been verified.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unverified {
    pub(super) tag: u32,
    pub(super) stamp: Stamp,
    /// The offset at which the next record would begin.
    pub(super) end: usize,
    changes_end: usize,
    values_end: usize,
}

impl Unverified {
    /// Reads the header at offset `at`, if it names a known kind and a length that fits into `bytes`.
    pub(super) fn read(bytes: &[u8], at: usize) -> Option<Self> {
        let header = bytes.get(at..)?.first_chunk::<HEADER>()?;
        let kind = match read_u32(header, 4) {
            1 => Kind::Batch,
            2 => Kind::SyncMarker,
            3 => Kind::End,
            _ => return None,
        };
        let changes_end = (at + HEADER).checked_add(read_u32(header, 12) as usize)?;
        let values_end = changes_end.checked_add(usize::try_from(read_u64(header, 32)).ok()?)?;
        (values_end <= bytes.len()).then(|| Self {
            tag: read_u32(header, 8),
            stamp: Stamp {
                kind,
                sequence: read_u64(header, 16),
                durable: read_u64(header, 24),
            },
            end: values_end.next_multiple_of(ALIGNMENT),
            changes_end,
            values_end,
        })
    }
}

/// A record that matches its checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    pub(super) stamp: Stamp,
    /// The record's offset in its segment.
    at: usize,
    changes: &'a [u8],
    values: &'a [u8],
}

impl<'a> Record<'a> {
    /// Returns the record at offset `at` of a segment, if a valid one starts there.
    pub(super) fn read(bytes: &'a [u8], at: usize, salt: Salt) -> Option<Self> {
        // The tag is compared first because recovery calls this for every offset after the last record.
        let header = Unverified::read(bytes, at).filter(|header| header.tag == salt.tag)?;
        let covered = &bytes[at + COVERED..header.changes_end];
        (salt.checksum(covered) == read_u32(bytes, at)).then(|| Self {
            stamp: header.stamp,
            at,
            changes: &bytes[at + HEADER..header.changes_end],
            values: &bytes[header.changes_end..header.values_end],
        })
    }

    /// Returns the offset of the next record.
    pub(super) fn end(&self) -> usize {
        let end = self.at + HEADER + self.changes.len() + self.values.len();
        end.next_multiple_of(ALIGNMENT)
    }

    /// Decodes the changes. Returns `None` if they are malformed or a value fails its checksum.
    pub(super) fn changes(&self) -> Option<Vec<Change>> {
        let mut rest = self.changes;
        let mut values = self.values;
        let mut offset = self.at + HEADER + self.changes.len();
        let mut changes = Vec::new();
        while !rest.is_empty() {
            let kind = take(&mut rest, 1)?[0];
            let family = ColumnFamily(take(&mut rest, 1)?[0]);
            let key = field(&mut rest)?;
            changes.push(match kind {
                PUT => {
                    let head = take(&mut rest, 8)?;
                    let span = ValuePosition {
                        offset: u32::try_from(offset).ok()?,
                        length: read_u32(head, 0),
                        crc: read_u32(head, 4),
                    };
                    let value = take(&mut values, span.length as usize)?;
                    if crc32fast::hash(value) != span.crc {
                        return None;
                    }
                    offset += value.len();
                    Change::Put(family, key, span)
                }
                DELETE => Change::Delete(family, key),
                DELETE_RANGE => Change::DeleteRange(family, key, field(&mut rest)?),
                _ => return None,
            });
        }
        values.is_empty().then_some(changes)
    }
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}

fn field(bytes: &mut &[u8]) -> Option<Bytes> {
    let length = read_u32(take(bytes, 4)?, 0);
    Some(Bytes::copy_from_slice(take(bytes, length as usize)?))
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let bytes = bytes[at..].first_chunk();
    u32::from_le_bytes(*bytes.expect("the caller has checked the length"))
}

fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let bytes = bytes[at..].first_chunk();
    u64::from_le_bytes(*bytes.expect("the caller has checked the length"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const STAMP: Stamp = Stamp {
        kind: Kind::Batch,
        sequence: 0x0102,
        durable: 0x0101,
    };

    const SALT: Salt = Salt {
        tag: 0x1122_3344,
        seed: 0x5566_7788,
    };

    fn batch() -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(1), "ab", "value");
        batch.delete(ColumnFamily(0), "c");
        batch.delete_range(ColumnFamily(2), "d", "");
        batch
    }

    #[test]
    fn the_bytes_are_pinned() {
        let batch = batch();
        let rest = concat!(
            "020100000000000001010000000000000500000000000000",
            "0101020000006162050000003458771d",
            "02000100000063",
            "0302010000006400000000",
            "76616c7565",
            "00",
        );
        for (salt, start) in [
            (
                Salt::of_format_1(7.try_into().unwrap()),
                "d94861d8010000000700000022000000",
            ),
            (SALT, "8370ad23010000004433221122000000"),
        ] {
            let bytes = Draft::new(&batch).seal(STAMP, salt).concat();
            let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(text, format!("{start}{rest}"));
        }
    }

    #[test]
    fn a_record_needs_both_halves_of_the_salt() {
        let bytes = Draft::empty().seal(STAMP, SALT).concat();
        assert!(Record::read(&bytes, 0, SALT).is_some());
        for other in [Salt { tag: 7, ..SALT }, Salt { seed: 0, ..SALT }] {
            assert!(Record::read(&bytes, 0, other).is_none(), "{other:?}");
        }
    }

    #[test]
    fn records_round_trip() {
        let batch = batch();
        let mut draft = Draft::new(&batch);
        let mut bytes = vec![0; 16];
        bytes.extend(draft.seal(STAMP, SALT).concat());
        let record = Record::read(&bytes, 16, SALT).unwrap();
        assert_eq!(record.stamp, STAMP);
        assert_eq!(record.end(), bytes.len());
        let changes = record.changes().unwrap();
        let Change::Put(ColumnFamily(1), key, span) = &changes[0] else {
            panic!("{changes:?}")
        };
        assert_eq!(key, "ab");
        let place = span.offset as usize..(span.offset + span.length) as usize;
        assert_eq!(&bytes[place], b"value");
        assert_eq!(span.offset - 16, draft.spans[0].offset);
        assert_eq!(changes[1], Change::Delete(ColumnFamily(0), "c".into()));
        assert_eq!(
            changes[2],
            Change::DeleteRange(ColumnFamily(2), "d".into(), Bytes::new())
        );
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let batch = batch();
        let mut draft = Draft::new(&batch);
        let padding = 1;
        let bytes = draft.seal(STAMP, SALT).concat();
        for at in 0..bytes.len() - padding {
            for bit in 0..8 {
                let mut flipped = bytes.clone();
                flipped[at] ^= 1 << bit;
                let record = Record::read(&flipped, 0, SALT);
                let changes = record.and_then(|record| record.changes());
                assert_eq!(changes, None, "byte {at} bit {bit}");
            }
        }
    }
}
