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
/// Bytes of a key in a head.
const HEAD_BYTES: usize = 14;
/// Bytes of a pivot that count: twice as many ranks fit into the rest of a head.
const PIVOT_BYTES: usize = 0x7FFF;

/// Ordered by key, bytewise, and of one key the newest first; among those of one pivot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    /// See [`head`]: most comparisons need not go to `bytes`, which lie far apart. Not one number, which would be aligned to 16 bytes
    /// and make nodes of the index larger.
    head: [u64; 2],
    pub(super) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    /// `pivot` is any entry.
    pub(super) fn new(bytes: &'a [u8], pivot: &[u8]) -> Self {
        let head = head(parts(bytes).0, parts(pivot).0);
        let head = [(head >> 64) as u64, head as u64];
        Self { head, bytes }
    }

    /// Whether the two are versions of one key.
    pub(super) fn has_key_of(&self, other: &Self) -> bool {
        self.head == other.head && parts(self.bytes).0 == parts(other.bytes).0
    }
}

/// A number that never falls from a key to a later one: where the key parts from `pivot`, and its bytes from there on. Its first bytes
/// would tell little, since keys often begin alike.
fn head(key: &[u8], pivot: &[u8]) -> u128 {
    let pivot = &pivot[..pivot.len().min(PIVOT_BYTES)];
    let alike = key
        .iter()
        .zip(pivot)
        .take_while(|(one, other)| one == other);
    let alike = alike.count();
    // The longer alike, the nearer to it, from either side.
    let rank = match key.get(alike) < pivot.get(alike) {
        true => alike,
        false => 2 * PIVOT_BYTES + 1 - alike,
    };
    let rest = &key[alike..key.len().min(alike + HEAD_BYTES)];
    let mut head = [0; 16];
    head[2..][..rest.len()].copy_from_slice(rest);
    (rank as u128) << (8 * HEAD_BYTES) | u128::from_be_bytes(head)
}

/// The key, and its sequence number with its kind.
#[inline]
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
        heads.then_with(|| compare_whole(self.bytes, other.bytes))
    }
}

/// Apart, so that the comparison of heads is small enough to be inlined.
#[inline(never)]
fn compare_whole(one: &[u8], other: &[u8]) -> Ordering {
    parts(one).cmp(&parts(other))
}

impl PartialOrd for Entry<'_> {
    #[inline]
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
