//! The encoding and ordering of memtable entries. Each entry is one version of a key:
//!
//! ```text
//!   length: varint | key | sequence number and type: 8 bytes, little-endian | length: varint | value
//! ```
//!
//! The first length includes the 8-byte trailer. A seek target ends after the trailer. The format
//! comes from RocksDB's `MemTable::Add`, and `memtablerep.h` declares it frozen.

use std::cmp::{Ordering, Reverse};

const TRAILER_BYTES: usize = 8;
/// The number of key bytes in an abbreviated key.
const ABBREVIATED_BYTES: usize = 14;
/// The number of pivot bytes that are compared. Twice as many ranks fit into the remaining two
/// bytes of an abbreviated key.
const PIVOT_BYTES: usize = 0x7FFF;

/// A memtable entry, ordered bytewise by key and then newest first. Only entries with the same
/// pivot are comparable.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry<'a> {
    /// The abbreviated key from [`abbreviate`], which decides most comparisons without a cache miss
    /// on `bytes`. A `u128` would require 16-byte alignment and enlarge the index nodes.
    abbreviated: [u64; 2],
    pub(super) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Creates an entry. `pivot` can be any encoded entry.
    pub(super) fn new(bytes: &'a [u8], pivot: &[u8]) -> Self {
        let head = abbreviate(parts(bytes).0, parts(pivot).0);
        let head = [(head >> 64) as u64, head as u64];
        Self {
            abbreviated: head,
            bytes,
        }
    }

    /// Returns whether both entries are versions of the same key.
    pub(super) fn has_same_key(&self, other: &Self) -> bool {
        self.abbreviated == other.abbreviated && parts(self.bytes).0 == parts(other.bytes).0
    }
}

/// Returns an order-preserving abbreviation of `key`: the position where it diverges from `pivot`,
/// followed by its bytes from there on. A plain prefix would rarely differ, because keys often
/// share one.
fn abbreviate(key: &[u8], pivot: &[u8]) -> u128 {
    let pivot = &pivot[..pivot.len().min(PIVOT_BYTES)];
    let common = key
        .iter()
        .zip(pivot)
        .take_while(|(one, other)| one == other);
    let common = common.count();
    // On either side of the pivot, a longer common prefix means that the key is closer to it.
    let rank = match key.get(common) < pivot.get(common) {
        true => common,
        false => 2 * PIVOT_BYTES + 1 - common,
    };
    let rest = &key[common..key.len().min(common + ABBREVIATED_BYTES)];
    let mut head = [0; 16];
    head[2..][..rest.len()].copy_from_slice(rest);
    (rank as u128) << (8 * ABBREVIATED_BYTES) | u128::from_be_bytes(head)
}

/// Splits an entry into its key and trailer.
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
        let head = |entry: &Self| {
            u128::from(entry.abbreviated[0]) << 64 | u128::from(entry.abbreviated[1])
        };
        let heads = head(self).cmp(&head(other));
        heads.then_with(|| compare_whole(self.bytes, other.bytes))
    }
}

/// Compares full keys. This is out of line so that the fast path is small enough to inline.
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
