//! A data file: rows in key order, in compressed blocks with a checksum each.
//!
//! ```text
//! file    "YADKVDAT"  format: u32  block …  end block
//! block   kind: u8  stored size: u32  plain size: u32  CRC-32C: u32  payload
//! row     flags: u8  key size: varint  value size: varint  [expiry: varint]  key  value
//! ```
//!
//! Integers are little-endian. The CRC covers the block's first nine bytes and its payload. A block of
//! rows (kind 1) is a zstd frame. The end block (kind 0) holds the uncompressed row count as a `u64`,
//! so that a truncated file cannot pass for a shorter one. Flag 1 marks a row with an expiry, in Unix
//! milliseconds.
//!
//! The other block kinds and flags are reserved for deletes and timestamps. There is no index, because
//! a file is small enough to be read whole.

use super::FormatError::{self, Malformed};
use super::{FORMAT, check_format};
use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use yadkv_proto::backuppb::Row;

const MAGIC: &[u8] = b"YADKVDAT";
const END: u8 = 0;
const ROWS: u8 = 1;
const EXPIRES: u8 = 1;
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

/// Builds a file in memory.
#[derive(Default)]
pub struct Writer {
    file: Vec<u8>,
    block: Vec<u8>,
    rows: u64,
    bytes: u64,
}

impl Writer {
    /// Returns the number of rows, and the size of their keys and values.
    pub fn size(&self) -> (u64, u64) {
        (self.rows, self.bytes)
    }

    /// Appends a row, whose key must be above the previous one.
    pub fn add(&mut self, row: &Row) -> Result<(), String> {
        if row.bytes() > ROW_BYTES_MAX {
            let (key, mib) = (row.key.escape_ascii(), ROW_BYTES_MAX >> 20);
            return Err(format!(
                "key {key} and its value exceed the limit of {mib} MiB"
            ));
        }
        let value = row.value.as_deref().unwrap_or_default();
        self.block
            .put_u8(if row.expires_ms == 0 { 0 } else { EXPIRES });
        encode_varint(row.key.len() as u64, &mut self.block);
        encode_varint(value.len() as u64, &mut self.block);
        if row.expires_ms != 0 {
            encode_varint(row.expires_ms, &mut self.block);
        }
        self.block.put_slice(&row.key);
        self.block.put_slice(value);
        self.rows += 1;
        self.bytes += row.bytes() as u64;
        match self.block.len() >= BLOCK_BYTES {
            true => self.end_block(),
            false => Ok(()),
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
        self.file.put_u32_le(checksum(&self.file[start..], payload));
        self.file.put_slice(payload);
    }
}

fn checksum(header: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), payload)
}

/// Reads a file's rows, with one block decompressed at a time.
pub struct Reader {
    file: Bytes,
    block: Bytes,
    previous: Option<Bytes>,
    rows: u64,
    has_ended: bool,
}

impl Reader {
    pub fn new(mut file: Bytes) -> Result<Self, FormatError> {
        if take(&mut file, MAGIC.len() as u64)? != MAGIC {
            return Err(Malformed("it is not a data file"));
        }
        check_format(take(&mut file, 4)?.get_u32_le())?;
        Ok(Self {
            file,
            block: Bytes::new(),
            previous: None,
            rows: 0,
            has_ended: false,
        })
    }

    /// Returns the next row, or `None` once the whole file has been checked.
    pub fn next_row(&mut self) -> Result<Option<Row>, FormatError> {
        while self.block.is_empty() {
            if self.has_ended {
                return Ok(None);
            }
            self.read_block()?;
        }
        let block = &mut self.block;
        let flags = block.get_u8();
        let (key_bytes, value_bytes) = (varint(block)?, varint(block)?);
        let expires_ms = match flags {
            0 => 0,
            EXPIRES => varint(block)?,
            _ => return Err(Malformed("a row has unknown flags")),
        };
        let (key, value) = (take(block, key_bytes)?, take(block, value_bytes)?);
        if self
            .previous
            .replace(key.clone())
            .is_some_and(|previous| previous >= key)
        {
            return Err(Malformed("its keys are out of order"));
        }
        self.rows += 1;
        Ok(Some(Row {
            key,
            value: Some(value),
            expires_ms,
        }))
    }

    fn read_block(&mut self) -> Result<(), FormatError> {
        let header = take(&mut self.file, HEADER_BYTES as u64)?;
        let fields = &mut &header[..];
        let (kind, stored_bytes) = (fields.get_u8(), fields.get_u32_le());
        let plain_bytes = fields.get_u32_le() as usize;
        let expected = take(&mut self.file, 4)?.get_u32_le();
        let payload = take(&mut self.file, stored_bytes.into())?;
        if checksum(&header, &payload) != expected {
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
    match count <= bytes.len() as u64 {
        true => Ok(bytes.split_to(count as usize)),
        false => Err(Malformed("it is truncated")),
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
        fn arbitrary_blocks_with_valid_checksums_are_refused(block in vec(0..4_u8, 1..64)) {
            let payload = zstd::bulk::compress(&block, 1).unwrap();
            prop_assert!(read(&forge(&payload, block.len())).is_err(), "the row count is 0");
            prop_assert!(read(&forge(&block, block.len())).is_err());
        }
    }

    #[test]
    fn a_block_cannot_expand_beyond_its_declared_size_or_the_limit() {
        let bomb = zstd::bulk::compress(&vec![0; 1 << 20], 1).unwrap();
        let error = |plain_bytes| read(&forge(&bomb, plain_bytes)).unwrap_err().to_string();
        assert_eq!(error(100), "a block cannot be decompressed");
        assert_eq!(error(u32::MAX as usize), "a block is too large");
    }
}
