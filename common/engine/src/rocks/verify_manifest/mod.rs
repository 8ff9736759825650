//! Detects corruption in RocksDB's manifest that RocksDB would mistake for the end of the file.
//!
//! A corrupt length in the last block looks like a torn record, and a zeroed sector looks like
//! preallocated space. The SST files that later records list would silently be lost. [`verify`]
//! runs before RocksDB opens a database, and ensures that recovery drops at most a torn tail.
//!
//! # Format
//!
//! A file consists of 32 KiB blocks of records. Fewer than 7 remaining bytes in a block are
//! padding. See RocksDB's `log_format.h` and `log_reader.cc`.
//!
//! ```text
//!   record  = masked crc32c of type and payload (4) | length (2) | type (1) | payload
//!   type    = 1 full edit, 2 first fragment, 3 middle fragment, 4 last fragment
//! ```
//!
//! The check is one read-only pass with one block in memory. It does not inspect payloads.

use crate::{Error, Result};
use crc::{CRC_32_ISCSI, Crc, Table};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

const BLOCK: usize = 32 * 1024;
const HEADER: usize = 7;
/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
const CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Returns [`Error::Corrupt`] with the file and offset of the manifest's first corruption, or
/// [`Error::Read`] if it is unreadable.
pub(super) fn verify(directory: &Path) -> Result<()> {
    manifest(directory)?.map_or(Ok(()), |path| Scan::default().file(&path))
}

/// Returns the current manifest, or `None` for a new database. An invalid `CURRENT` file is left
/// for RocksDB to reject.
fn manifest(directory: &Path) -> Result<Option<PathBuf>> {
    let current = directory.join("CURRENT");
    let name = match std::fs::read_to_string(&current) {
        Ok(name) => name,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) if error.kind() == ErrorKind::InvalidData => return Ok(None),
        Err(error) => return Err(read_error(&current, &error)),
    };
    let path = directory.join(name.trim_end());
    Ok(path.is_file().then_some(path))
}

fn read_error(path: &Path, error: &std::io::Error) -> Error {
    Error::Read(format!("{}: {error}", path.display()))
}

fn corruption(path: &Path, offset: u64, reason: &str) -> Error {
    Error::Corrupt {
        place: format!("{} offset {offset}", path.display()),
        reason: reason.to_owned(),
    }
}

/// The state of a scan through the manifest.
#[derive(Default)]
struct Scan {
    /// True between the first and the last fragment of an edit.
    in_edit: bool,
}

/// The result of parsing a record at one position in a block.
enum Parsed<'a> {
    Fragment {
        kind: u8,
        payload: &'a [u8],
    },
    /// The file ends within the record.
    Short,
    /// The rest of the block is zero.
    Zeros,
    Bad(&'static str),
}

impl Scan {
    fn file(mut self, path: &Path) -> Result<()> {
        let mut file = File::open(path).map_err(|error| read_error(path, &error))?;
        let mut block = Vec::with_capacity(BLOCK);
        let mut base = 0;
        // The start of a run of zeros, which must extend to the end of the file.
        let mut zeros: Option<u64> = None;
        loop {
            block.clear();
            let mut reader = (&mut file).take(BLOCK as u64);
            reader
                .read_to_end(&mut block)
                .map_err(|error| read_error(path, &error))?;
            if let Some(offset) = zeros {
                if block.iter().any(|byte| *byte != 0) {
                    return Err(corruption(
                        path,
                        offset,
                        "the file has zeros here, followed by more data",
                    ));
                }
            } else {
                zeros = self
                    .block(&block, base)
                    .map_err(|(offset, reason)| corruption(path, offset, reason))?;
            }
            if block.len() < BLOCK {
                return Ok(());
            }
            base += BLOCK as u64;
        }
    }

    /// Scans one block. Returns the offset of its trailing zeros, if any, or the offset and cause
    /// of corruption.
    fn block(
        &mut self,
        block: &[u8],
        base: u64,
    ) -> std::result::Result<Option<u64>, (u64, &'static str)> {
        let mut position = 0;
        while position < block.len() {
            let offset = base + position as u64;
            match parse_record(block, position) {
                Parsed::Fragment { kind, payload } => {
                    self.fragment(kind).map_err(|reason| (offset, reason))?;
                    position += HEADER + payload.len();
                    if BLOCK - position < HEADER {
                        return Ok(None);
                    }
                }
                Parsed::Zeros => return Ok(Some(offset)),
                Parsed::Short => return Ok(None),
                Parsed::Bad(reason) => return Err((offset, reason)),
            }
        }
        Ok(None)
    }

    fn fragment(&mut self, kind: u8) -> std::result::Result<(), &'static str> {
        match (
            kind,
            std::mem::replace(&mut self.in_edit, matches!(kind, FIRST | MIDDLE)),
        ) {
            (FULL | FIRST, true) => Err("the previous edit has no last fragment"),
            (MIDDLE | LAST, false) => Err("the edit has no first fragment"),
            _ => Ok(()),
        }
    }
}

fn parse_record(block: &[u8], position: usize) -> Parsed<'_> {
    let rest = &block[position..];
    let Some(header) = rest.first_chunk::<HEADER>() else {
        return Parsed::Short;
    };
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let kind = header[6];
    if kind == 0 && length == 0 && stored == 0 {
        return if rest.iter().all(|byte| *byte == 0) {
            Parsed::Zeros
        } else {
            Parsed::Bad("the file has zeros here, followed by more data")
        };
    }
    let Some(payload) = rest.get(HEADER..HEADER + length) else {
        return classify_truncated(block, position, stored, length);
    };
    if !(FULL..=LAST).contains(&kind) || checksum(kind, payload) != stored {
        return Parsed::Bad("the record does not match its checksum");
    }
    Parsed::Fragment { kind, payload }
}

/// Decides whether a record that extends past the end of the file was cut short or has a corrupt header.
///
/// The bytes after the header contain client data, even in a manifest, which lists the first and last key of every SST
/// file. A well-formed record among them therefore proves nothing by itself.
fn classify_truncated(
    block: &[u8],
    position: usize,
    stored: u32,
    length: usize,
) -> Parsed<'static> {
    if block.len() == BLOCK || position + HEADER + length > BLOCK {
        return Parsed::Bad("the record is longer than its block");
    }
    let kind = block[position + HEADER - 1];
    let rest = &block[position + HEADER..];
    let is_blank = kind == 0 && rest.iter().all(|byte| *byte == 0);
    if !(FULL..=LAST).contains(&kind) && !is_blank {
        return Parsed::Bad("the record has an unknown type");
    }
    if matches_a_prefix(kind, rest, stored) {
        return Parsed::Bad("the record matches its checksum at another length");
    }
    // The checksum may be corrupt as well. A torn write ends at a sector boundary, so a file that ends elsewhere, and
    // exactly with an intact record, was written completely.
    let ends_file = |later: usize| is_one_record(&block[later..]);
    if !block.len().is_multiple_of(SECTOR) && (position + HEADER..block.len()).any(ends_file) {
        return Parsed::Bad("the record does not match its length, and an intact one follows");
    }
    Parsed::Short
}

/// Returns whether `stored` is the checksum of a record whose payload is a prefix of `bytes`.
fn matches_a_prefix(kind: u8, bytes: &[u8], stored: u32) -> bool {
    let mut digest = CRC.digest();
    std::iter::once(&kind).chain(bytes).any(|byte| {
        digest.update(&[*byte]);
        mask(digest.clone().finalize()) == stored
    })
}

/// Returns whether `bytes` are exactly one record that matches its checksum.
fn is_one_record(bytes: &[u8]) -> bool {
    let Some((header, payload)) = bytes.split_first_chunk::<HEADER>() else {
        return false;
    };
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let kind = header[6];
    (FULL..=LAST).contains(&kind) && length == payload.len() && checksum(kind, payload) == stored
}

/// Returns the CRC-32C of the type and payload, masked so that it stays effective on data that
/// contains checksums.
fn checksum(kind: u8, payload: &[u8]) -> u32 {
    let mut digest = CRC.digest();
    digest.update(&[kind]);
    digest.update(payload);
    mask(digest.finalize())
}

fn mask(crc: u32) -> u32 {
    crc.rotate_right(15).wrapping_add(0xA282_EAD8)
}

#[cfg(test)]
mod tests;
