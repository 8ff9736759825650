//! One version of a key in a memtable, and the order of such.
//!
//! ```text
//!   length: varint | key | sequence number and kind: 8 bytes, little-endian | length: varint | value
//! ```
//!
//! The first length counts the 8 bytes too. What is sought ends behind them.
//!
//! *Source*: `MemTable::Add` of RocksDB; `memtablerep.h` calls the format frozen.
//!
//! *Next stop*: [`super::index`].

use std::cmp::{Ordering, Reverse};

const TRAILER_BYTES: usize = 8;

/// Ordered by key, bytewise, and of one key the newest first.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    /// The key's first 16 bytes, filled up with zeros: most comparisons need not go to `bytes`, which lie far apart.
    head: [u64; 2],
    pub(super) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let (key, _) = parts(bytes);
        let head = key.first_chunk().copied().unwrap_or_else(|| {
            let mut head = [0; 16];
            head[..key.len()].copy_from_slice(key);
            head
        });
        let head = u128::from_be_bytes(head);
        // Not as one number, which would be aligned to 16 bytes and make nodes of the index larger.
        let head = [(head >> 64) as u64, head as u64];
        Self { head, bytes }
    }

    /// Whether the two are versions of one key.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        self.head == other.head && parts(self.bytes).0 == parts(other.bytes).0
    }
}

/// The key, and its sequence number with its kind.
fn parts(bytes: &[u8]) -> (&[u8], Reverse<u64>) {
    let whole = "invariant: RocksDB has written an entry";
    let last = bytes.iter().position(|byte| *byte < 0x80).expect(whole);
    let (length, rest) = bytes.split_at(last + 1);
    let digits = length.iter().rev();
    let length = digits.fold(0, |length, byte| length << 7 | usize::from(byte & 0x7F));
    let split = rest[..length].split_last_chunk::<TRAILER_BYTES>();
    let (key, trailer) = split.expect(whole);
    (key, Reverse(u64::from_le_bytes(*trailer)))
}

impl Ord for Entry<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let head = |entry: &Self| u128::from(entry.head[0]) << 64 | u128::from(entry.head[1]);
        let heads = head(self).cmp(&head(other));
        heads.then_with(|| parts(self.bytes).cmp(&parts(other.bytes)))
    }
}

impl PartialOrd for Entry<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry<'_> {}
