//! A data file: rows in the order of key and timestamp, in compressed blocks with a checksum each.
//!
//! ```text
//! file    "YADKVDAT"  format: u32  block …  end block
//! block   kind: u8  stored size: u32  plain size: u32  CRC-32C: u32  payload
//! row     flags: u8  key size: varint  value size: varint  [expiry: varint]  [timestamp: varint]  key  value
//! ```
//!
//! Integers are little-endian. The CRC covers the block's first nine bytes and its payload, and starts
//! from the format less one, so that it covers that number too. A block of rows (kind 1) is a zstd frame.
//! The end block (kind 0) holds the uncompressed row count as a `u64`, so that a truncated file cannot
//! pass for a shorter one. There is no index, because a file is small enough to be read whole.
//!
//! | flags | row |
//! |---|---|
//! | 0 | a key and its value in a base |
//! | 2 | a put, with its timestamp |
//! | 6 | a delete, with its timestamp and an empty value |
//! | 10 | a range deletion, with its timestamp and its end key as the value |
//!
//! Flag 1 is added to the first two if the row has an expiry, in Unix milliseconds.

use super::FormatError::{self, Malformed};
use super::{FORMAT, check_format};
use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use yadkv_proto::backuppb::Row;
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

const MAGIC: &[u8] = b"YADKVDAT";
const END: u8 = 0;
const ROWS: u8 = 1;
const EXPIRES: u8 = 1;
const TIMED: u8 = 2;
const DELETE: u8 = TIMED | 4;
const DELETE_RANGE: u8 = TIMED | 8;
/// The bytes of a block's header that precede its checksum.
const HEADER_BYTES: usize = 9;
/// A block ends with the row that takes it beyond this size.
const BLOCK_BYTES: usize = 256 << 10;
/// The fastest regular level, because a store compresses beside its clients' requests.
const ZSTD_LEVEL: i32 = 1;

/// The largest key and value together.
pub const ROW_BYTES_MAX: usize = 64 << 20;
const BLOCK_BYTES_MAX: usize = ROW_BYTES_MAX + 2 * BLOCK_BYTES;
/// The largest stored file. It holds a full file of rows, plus one of the largest size.
pub const FILE_BYTES_MAX: u64 = 128 << 20;

/// Returns the bytes that a row's key and value take in a Raft entry, where the key is prefixed and encoded.
pub fn entry_bytes(key_bytes: usize, value_bytes: usize) -> u64 {
    const PREFIX_BYTES: usize = 4;
    // The encoding has nine bytes for each group of eight, and always ends with an incomplete group.
    let encoded_key_bytes = ((key_bytes + PREFIX_BYTES) / 8 + 1) * 9;
    (encoded_key_bytes + value_bytes) as u64
}

/// A row of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub key: Bytes,
    /// The timestamp, which is 0 in a base.
    pub ts: Ts,
    pub effect: Effect,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// `expires_ms` is 0 for a value that never expires.
    Put {
        value: Bytes,
        expires_ms: u64,
    },
    Delete,
    /// Deletes the keys from the change's key up to `end`, which is unbounded if it is empty.
    DeleteRange {
        end: Bytes,
    },
}

impl Change {
    /// Returns the place of the change in a file.
    pub fn position(&self) -> (&Bytes, Ts) {
        (&self.key, self.ts)
    }

    /// Returns the keys that the change affects.
    pub fn keys(&self) -> KeyRange {
        match &self.effect {
            Effect::DeleteRange { end } => KeyRange::new(self.key.clone(), end.clone()),
            _ => KeyRange::new(self.key.clone(), [&self.key[..], &[0]].concat()),
        }
    }

    /// Returns the size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.payload().len()
    }

    /// Returns the [`entry_bytes`] of the change.
    pub fn entry_bytes(&self) -> u64 {
        entry_bytes(self.key.len(), self.payload().len())
    }

    /// Returns the row that a put leaves behind.
    pub fn into_row(self) -> Option<Row> {
        match self.effect {
            Effect::Put { value, expires_ms } => Some(Row {
                key: self.key,
                value: Some(value),
                expires_ms,
            }),
            _ => None,
        }
    }

    fn payload(&self) -> &[u8] {
        match &self.effect {
            Effect::Put { value, .. } => value,
            Effect::Delete => &[],
            Effect::DeleteRange { end } => end,
        }
    }
}

/// Builds a file in memory.
#[derive(Default)]
pub struct Writer {
    file: Vec<u8>,
    block: Vec<u8>,
    rows: u64,
    bytes: u64,
    row_bytes_max: u64,
}

impl Writer {
    /// Returns the largest [`entry_bytes`] among the rows.
    pub fn row_bytes_max(&self) -> u64 {
        self.row_bytes_max
    }

    /// Returns the number of rows, and the size of their keys and values.
    pub fn size(&self) -> (u64, u64) {
        (self.rows, self.bytes)
    }

    /// Appends a row of a base, whose key must be above the previous one.
    pub fn add(&mut self, row: &Row) -> Result<(), String> {
        let value = row.value.as_deref().unwrap_or_default();
        self.put_row(0, &row.key, value, row.expires_ms, Ts::ZERO)
    }

    /// Appends a change, whose position must be above the previous one.
    pub fn add_change(&mut self, change: &Change) -> Result<(), String> {
        let (flags, expires_ms) = match change.effect {
            Effect::Put { expires_ms, .. } => (TIMED, expires_ms),
            Effect::Delete => (DELETE, 0),
            Effect::DeleteRange { .. } => (DELETE_RANGE, 0),
        };
        self.put_row(flags, &change.key, change.payload(), expires_ms, change.ts)
    }

    fn put_row(
        &mut self,
        flags: u8,
        key: &[u8],
        value: &[u8],
        expires_ms: u64,
        ts: Ts,
    ) -> Result<(), String> {
        if key.len() + value.len() > ROW_BYTES_MAX {
            let key = key.escape_ascii();
            let mib = ROW_BYTES_MAX >> 20;
            return Err(format!(
                "key {key} and its value exceed the limit of {mib} MiB"
            ));
        }
        self.block
            .put_u8(flags | if expires_ms == 0 { 0 } else { EXPIRES });
        encode_varint(key.len() as u64, &mut self.block);
        encode_varint(value.len() as u64, &mut self.block);
        if expires_ms != 0 {
            encode_varint(expires_ms, &mut self.block);
        }
        if flags & TIMED != 0 {
            encode_varint(ts.0, &mut self.block);
        }
        self.block.put_slice(key);
        self.block.put_slice(value);
        self.rows += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.row_bytes_max = self.row_bytes_max.max(entry_bytes(key.len(), value.len()));
        if self.block.len() >= BLOCK_BYTES {
            self.end_block()
        } else {
            Ok(())
        }
    }

    pub fn finish(mut self) -> Result<Bytes, String> {
        self.end_block()?;
        self.put_block(END, &self.rows.to_le_bytes(), size_of::<u64>());
        Ok(self.file.into())
    }

    fn end_block(&mut self) -> Result<(), String> {
        if !self.block.is_empty() {
            let payload = zstd::bulk::compress(&self.block, ZSTD_LEVEL);
            let payload = payload.map_err(|error| format!("cannot compress a block: {error}"))?;
            self.put_block(ROWS, &payload, self.block.len());
            self.block.clear();
        }
        Ok(())
    }

    fn put_block(&mut self, kind: u8, payload: &[u8], plain_bytes: usize) {
        if self.file.is_empty() {
            self.file.put_slice(MAGIC);
            self.file.put_u32_le(FORMAT);
        }
        let start = self.file.len();
        self.file.put_u8(kind);
        self.file.put_u32_le(payload.len() as u32);
        self.file.put_u32_le(plain_bytes as u32);
        self.file
            .put_u32_le(checksum(FORMAT, &self.file[start..], payload));
        self.file.put_slice(payload);
    }
}

fn checksum(format: u32, header: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(format - 1, header), payload)
}

/// The order of the rows in a file.
#[derive(PartialEq, PartialOrd)]
struct RowOrder {
    key: Bytes,
    ts: Ts,
}

/// Reads a file's rows, with one block decompressed at a time.
pub struct Reader {
    format: u32,
    file: Bytes,
    block: Bytes,
    previous: Option<RowOrder>,
    rows: u64,
    has_ended: bool,
}

impl Reader {
    pub fn new(mut file: Bytes) -> Result<Self, FormatError> {
        if take(&mut file, MAGIC.len() as u64)? != MAGIC {
            return Err(Malformed("it is not a data file"));
        }
        let format = take(&mut file, 4)?.get_u32_le();
        check_format(format)?;
        Ok(Self {
            format,
            file,
            block: Bytes::new(),
            previous: None,
            rows: 0,
            has_ended: false,
        })
    }

    /// Returns the next row, or `None` once the whole file has been checked.
    pub fn next_row(&mut self) -> Result<Option<Change>, FormatError> {
        while self.block.is_empty() {
            if self.has_ended {
                return Ok(None);
            }
            self.read_block()?;
        }
        let block = &mut self.block;
        let flags = block.get_u8();
        let key_bytes = varint(block)?;
        let value_bytes = varint(block)?;
        let mut optional = |flag| match flags & flag {
            0 => Ok(0),
            _ => varint(block),
        };
        let expires_ms = optional(EXPIRES)?;
        let ts = optional(TIMED)?;
        let key = take(block, key_bytes)?;
        let value = take(block, value_bytes)?;
        let effect = match flags {
            _ if flags & TIMED != 0 && ts == 0 => {
                return Err(Malformed("a change has no timestamp"));
            }
            DELETE if value.is_empty() => Effect::Delete,
            DELETE_RANGE => Effect::DeleteRange { end: value },
            _ if flags & !(EXPIRES | TIMED) == 0 => Effect::Put { value, expires_ms },
            _ => return Err(Malformed("a row has unknown flags")),
        };
        let previous = self.previous.replace(RowOrder {
            key: key.clone(),
            ts: Ts(ts),
        });
        if previous >= self.previous {
            return Err(Malformed("its keys are out of order"));
        }
        self.rows += 1;
        Ok(Some(Change {
            key,
            ts: Ts(ts),
            effect,
        }))
    }

    fn read_block(&mut self) -> Result<(), FormatError> {
        let header = take(&mut self.file, HEADER_BYTES as u64)?;
        let fields = &mut &header[..];
        let kind = fields.get_u8();
        let stored_bytes = fields.get_u32_le();
        let plain_bytes = fields.get_u32_le() as usize;
        let expected = take(&mut self.file, 4)?.get_u32_le();
        let payload = take(&mut self.file, stored_bytes.into())?;
        if checksum(self.format, &header, &payload) != expected {
            return Err(Malformed("a block does not match its checksum"));
        }
        match kind {
            ROWS if plain_bytes > BLOCK_BYTES_MAX => Err(Malformed("a block is too large")),
            ROWS => {
                let plain = zstd::bulk::decompress(&payload, plain_bytes).ok();
                let plain = plain.filter(|plain| plain.len() == plain_bytes);
                self.block = plain
                    .ok_or(Malformed("a block cannot be decompressed"))?
                    .into();
                Ok(())
            }
            END if payload[..] == self.rows.to_le_bytes() && self.file.is_empty() => {
                self.has_ended = true;
                Ok(())
            }
            END => Err(Malformed("its end block does not match its content")),
            _ => Err(Malformed("a block has an unknown kind")),
        }
    }
}

fn take(bytes: &mut Bytes, count: u64) -> Result<Bytes, FormatError> {
    if count <= bytes.len() as u64 {
        Ok(bytes.split_to(count as usize))
    } else {
        Err(Malformed("it is truncated"))
    }
}

fn varint(bytes: &mut Bytes) -> Result<u64, FormatError> {
    decode_varint(bytes).map_err(|_| Malformed("a row is truncated"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    fn write(rows: &[Row]) -> Vec<u8> {
        let mut writer = Writer::default();
        rows.iter().for_each(|row| writer.add(row).unwrap());
        writer.finish().unwrap().to_vec()
    }

    fn read(file: &[u8]) -> Result<Vec<Row>, FormatError> {
        let changes = read_changes(file)?.into_iter();
        Ok(changes.map(|change| change.into_row().unwrap()).collect())
    }

    fn read_changes(file: &[u8]) -> Result<Vec<Change>, FormatError> {
        let mut reader = Reader::new(Bytes::copy_from_slice(file))?;
        std::iter::from_fn(|| reader.next_row().transpose()).collect()
    }

    /// Builds a file whose checksums are right, whatever its block holds.
    fn forge(payload: &[u8], plain_bytes: usize) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.put_block(ROWS, payload, plain_bytes);
        writer.finish().unwrap().to_vec()
    }

    /// Generates sorted rows. A value repeats one byte, so that long ones are cheap.
    fn rows(value_bytes_max: usize) -> impl Strategy<Value = Vec<Row>> {
        let expiry = prop_oneof![Just(0), any::<u64>()];
        let value = (any::<u8>(), 0..value_bytes_max, expiry);
        btree_map(vec(any::<u8>(), 0..6), value, 0..12).prop_map(|rows| {
            let row = |(key, (byte, length, expires_ms)): (Vec<u8>, (u8, usize, u64))| Row {
                key: key.into(),
                value: Some(vec![byte; length].into()),
                expires_ms,
            };
            rows.into_iter().map(row).collect()
        })
    }

    proptest! {
        #[test]
        fn rows_round_trip_across_blocks(rows in rows(BLOCK_BYTES / 2)) {
            prop_assert_eq!(read(&write(&rows)), Ok(rows));
        }

        #[test]
        fn changes_round_trip(rows in btree_map((vec(0..3_u8, 0..3), 1..u64::MAX), any::<(u8, Vec<u8>, u64)>(), 0..12)) {
            let change = |(key, ts): (Vec<u8>, u64), (kind, value, expires_ms): (u8, Vec<u8>, u64)| {
                let effect = match kind % 4 {
                    0 => Effect::Delete,
                    1 => Effect::DeleteRange { end: value.into() },
                    2 => Effect::Put { value: value.into(), expires_ms },
                    _ => Effect::Put { value: value.into(), expires_ms: 0 },
                };
                Change { key: key.into(), ts: Ts(ts), effect }
            };
            let changes = Vec::from_iter(rows.into_iter().map(|(position, effect)| change(position, effect)));
            let mut writer = Writer::default();
            changes.iter().for_each(|change| writer.add_change(change).unwrap());
            prop_assert_eq!(read_changes(&writer.finish().unwrap()), Ok(changes));
        }

        #[test]
        fn every_changed_byte_and_every_truncation_is_detected(rows in rows(20), mask in 1..=255_u8) {
            let file = write(&rows);
            for position in 0..file.len() {
                let mut changed = file.clone();
                changed[position] ^= mask;
                prop_assert!(read(&changed).is_err(), "byte {position}");
                prop_assert!(read(&file[..position]).is_err(), "{position} bytes");
            }
            prop_assert!(read(&[&file[..], &[mask]].concat()).is_err());
        }

        #[test]
        fn arbitrary_blocks_with_valid_checksums_are_refused(block in vec(0..12_u8, 1..64)) {
            let payload = zstd::bulk::compress(&block, 1).unwrap();
            prop_assert!(read(&forge(&payload, block.len())).is_err(), "the row count is 0");
            prop_assert!(read(&forge(&block, block.len())).is_err());
        }
    }

    #[test]
    fn a_file_cannot_pass_for_one_of_an_earlier_format() {
        let mut file = write(&[]);
        file[MAGIC.len()] = 1;
        assert_eq!(
            read(&file),
            Err(Malformed("a block does not match its checksum"))
        );
    }

    #[test]
    fn a_block_cannot_expand_beyond_its_declared_size_or_the_limit() {
        let bomb = zstd::bulk::compress(&vec![0; 1 << 20], 1).unwrap();
        let error = |plain_bytes| read(&forge(&bomb, plain_bytes)).unwrap_err().to_string();
        assert_eq!(error(100), "a block cannot be decompressed");
        assert_eq!(error(u32::MAX as usize), "a block is too large");
    }
}
