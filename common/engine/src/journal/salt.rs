//! The salt that binds a record to one use of one segment file.
//!
//! Recovery searches the bytes after a segment's last record for later records ([`super::torn_tail`]). In a recycled file
//! those bytes include values that clients chose, so a client must be unable to construct a record that recovery accepts.
//! Each use of a file therefore draws 64 random bits and stores them in the segment header, which no client can read.
//! Every record repeats one half as its tag, and the other half is the initial value of its checksum. The checksum alone
//! would not be enough: a segment holds millions of 40-byte guesses.

use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroU32;

/// The two values that a record must match to belong to a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Salt {
    /// Every record carries this value, so recovery rejects most offsets without computing a checksum.
    pub(super) tag: u32,
    /// The initial value of every record's CRC-32.
    pub(super) seed: u32,
}

impl Salt {
    /// Draws the salt for a new use of a file.
    pub(super) fn random() -> Self {
        // The standard library keys this hash with randomness from the operating system, and differently for each state.
        let bits = RandomState::new().hash_one(());
        Self {
            tag: bits as u32,
            seed: (bits >> 32) as u32,
        }
    }

    /// Returns the predictable values of format 1: the segment number and a plain CRC-32.
    pub(super) fn of_format_1(segment: NonZeroU32) -> Self {
        Self {
            tag: segment.get(),
            seed: 0,
        }
    }

    /// Computes the checksum of a record.
    pub(super) fn checksum(self, bytes: &[u8]) -> u32 {
        let mut crc = crc32fast::Hasher::new_with_initial(self.seed);
        crc.update(bytes);
        crc.finalize()
    }
}
