//! The header of a segment file. Numbers are little-endian.
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | `yadkvlog` |
//! | 8 | 4 | format: 1 or 2 |
//! | 12 | 4 | segment number, as in the file name |
//! | 16 | 4 | CRC-32 of bytes 0 to 15 |
//! | 20 | 4 | format 2: the tag of the [`Salt`] |
//! | 24 | 4 | format 2: the seed of the salt |
//! | 28 | 4 | format 2: CRC-32 of bytes 0 to 15 and 20 to 27 |
//! | 32 | 32 | zeros |
//!
//! The first 20 bytes have the same layout in every format, so that a release can tell a later format from corruption.
//! The journal reads both formats and starts new segments in format 2. Golden tests pin the bytes.

use super::salt::Salt;
use std::cmp::Ordering;
use std::num::NonZeroU32;

/// The offset of the first record.
pub(super) const START: u64 = 64;
/// The format of new segments.
pub(super) const FORMAT: u32 = 2;
const MAGIC: &[u8; 8] = b"yadkvlog";

/// The state of a file according to its header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Header {
    /// The file is the segment that its name says.
    Own(Salt),
    /// The file was created or renamed for reuse, and its header has not been written yet.
    Unwritten,
    /// A later release wrote the file in this format.
    LaterFormat(u32),
    /// The header is corrupt, for this reason.
    Corrupt(&'static str),
}

/// Returns the header of a new segment.
pub(super) fn encode(number: NonZeroU32, salt: Salt) -> [u8; START as usize] {
    let mut header = [0; START as usize];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    header[12..16].copy_from_slice(&number.get().to_le_bytes());
    let crc = crc32fast::hash(&header[..16]);
    header[16..20].copy_from_slice(&crc.to_le_bytes());
    header[20..24].copy_from_slice(&salt.tag.to_le_bytes());
    header[24..28].copy_from_slice(&salt.seed.to_le_bytes());
    let crc = salt_checksum(&header);
    header[28..32].copy_from_slice(&crc.to_le_bytes());
    header
}

/// Leaves out the first checksum, because the CRC of any bytes followed by their own CRC is a constant.
fn salt_checksum(header: &[u8; START as usize]) -> u32 {
    crc32fast::hash(&[&header[..16], &header[20..28]].concat())
}

/// Reads the header from the whole content of the file that is named `number`.
pub(super) fn decode(file: &[u8], number: NonZeroU32) -> Header {
    // A header is durable before its segment takes records, so data after a blank header means that the salt was lost.
    if file.iter().all(|byte| *byte == 0) {
        return Header::Unwritten;
    }
    let Some(header) = file.first_chunk::<{ START as usize }>() else {
        return Header::Corrupt("the file ends within its header");
    };
    let field = |at: usize| {
        u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
    };
    let mismatch = Header::Corrupt("the header does not match its checksum");
    if header[..8] != *MAGIC || crc32fast::hash(&header[..16]) != field(16) {
        return mismatch;
    }
    let salt = match field(8) {
        1 => Salt::of_format_1(number),
        FORMAT if salt_checksum(header) == field(28) => Salt {
            tag: field(20),
            seed: field(24),
        },
        0 | FORMAT => return mismatch,
        later => return Header::LaterFormat(later),
    };
    match field(12).cmp(&number.get()) {
        Ordering::Equal => Header::Own(salt),
        Ordering::Less => Header::Unwritten,
        Ordering::Greater => Header::Corrupt("the header belongs to a later segment"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEVEN: NonZeroU32 = NonZeroU32::new(7).expect("7 is not zero");
    const SALT: Salt = Salt {
        tag: 0x1122_3344,
        seed: 0x5566_7788,
    };

    fn padded(hex: &str) -> Vec<u8> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
        let mut bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        bytes.resize(START as usize, 0);
        bytes
    }

    #[test]
    fn the_bytes_of_both_formats_are_pinned() {
        let second = padded("7961646b766c6f670200000007000000e9a18d3f443322118877665524f173eb");
        assert_eq!(encode(SEVEN, SALT)[..], second);
        assert_eq!(decode(&second, SEVEN), Header::Own(SALT));
        let first = padded("7961646b766c6f6701000000070000000aa602b1");
        assert_eq!(decode(&first, SEVEN), Header::Own(Salt { tag: 7, seed: 0 }));
    }

    #[test]
    fn every_flipped_bit_is_corruption() {
        for bit in 0..32 * 8 {
            let mut header = encode(SEVEN, SALT);
            header[bit / 8] ^= 1 << (bit % 8);
            let found = decode(&header, SEVEN);
            assert!(matches!(found, Header::Corrupt(_)), "bit {bit}: {found:?}");
        }
    }
}
