//! The in-memory index from each key to the location of its value.
//!
//! [`super::Journal`] has one index per column family and rebuilds it from the segments at startup.
//! Numbered keys cost 16 bytes each if they are consecutive, and up to 1 KiB if isolated. Other
//! keys are kept in memory together with their values.

use super::Keys;
use super::record::ValuePosition;
use crate::Direction;
use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::ops::Bound;

/// The number of consecutive keys per chunk.
const CHUNK: usize = 64;
/// The number of low key bits that select a slot in a chunk.
const CHUNK_BITS: u32 = CHUNK.trailing_zeros();
/// The approximate size of a chunk's map entries, in bytes.
const CHUNK_OVERHEAD: usize = 64;
/// The approximate overhead of an in-memory pair beyond its key and value, in bytes.
const PAIR_OVERHEAD: usize = 128;

/// The location of a value on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) segment: NonZeroU32,
    pub(super) span: ValuePosition,
}

/// The result of an index lookup.
#[derive(Clone, Debug)]
pub(super) enum Found {
    /// The value must be read from its segment.
    OnDisk(Location),
    Value(Bytes),
}

/// The index of one column family.
pub(super) enum Index {
    /// Keys of 16 bytes, treated as numbers. The values are only on disk.
    Numbered(Chunks),
    /// A few small pairs, whose values are also kept in memory.
    InMemory {
        pairs: BTreeMap<Bytes, (Bytes, Location)>,
        bytes: usize,
    },
}

/// The chunks of a numbered column family, by the high bits of their keys.
#[derive(Default)]
pub(super) struct Chunks {
    /// A hash map, because with many active logs each level of a tree would cost a CPU cache miss.
    by_prefix: FxHashMap<u128, Box<Chunk>>,
    order: BTreeSet<u128>,
}

/// The locations for keys that differ only in their low [`CHUNK_BITS`] bits.
struct Chunk {
    locations: [Option<Location>; CHUNK],
}

impl Index {
    pub(super) fn new(keys: Keys) -> Self {
        match keys {
            Keys::Numbered => Self::Numbered(Chunks::default()),
            Keys::Any => Self::InMemory {
                pairs: BTreeMap::new(),
                bytes: 0,
            },
        }
    }

    /// Returns whether the key is valid for this index.
    pub(super) fn accepts(&self, key: &[u8]) -> bool {
        matches!(self, Self::InMemory { .. }) || key.len() == size_of::<u128>()
    }

    /// Inserts a key and returns the location of its previous value.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: [&[u8]; 2],
        location: Location,
    ) -> Option<Location> {
        match self {
            Self::Numbered(chunks) => {
                let key = key_number(key).expect("the caller has validated the key");
                chunks.put(key, location)
            }
            Self::InMemory { pairs, bytes } => {
                let value = Bytes::from(value.concat());
                *bytes += key.len() + value.len() + PAIR_OVERHEAD;
                let (old, location) =
                    pairs.insert(Bytes::copy_from_slice(key), (value, location))?;
                *bytes -= key.len() + old.len() + PAIR_OVERHEAD;
                Some(location)
            }
        }
    }

    pub(super) fn delete(&mut self, key: &[u8]) -> Option<Location> {
        match self {
            Self::Numbered(chunks) => chunks.delete(key_number(key)?),
            Self::InMemory { pairs, bytes } => {
                let (old, location) = pairs.remove(key)?;
                *bytes -= key.len() + old.len() + PAIR_OVERHEAD;
                Some(location)
            }
        }
    }

    /// Removes `[start, end)` and returns the locations of the removed values. An empty end is
    /// unbounded.
    pub(super) fn delete_range(&mut self, start: &[u8], end: &[u8]) -> Vec<Location> {
        if !end.is_empty() && start >= end {
            return Vec::new();
        }
        if let Self::Numbered(chunks) = self {
            let (Some(low), high) = (lower_bound(start), upper_bound(end)) else {
                return Vec::new();
            };
            return delete_numbers(chunks, low, high);
        }
        let mut locations = Vec::new();
        loop {
            let some = self.range(start, end, Direction::Forward, CHUNK);
            if some.is_empty() {
                return locations;
            }
            locations.extend(some.iter().filter_map(|(key, _)| self.delete(key)));
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Found> {
        match self {
            Self::Numbered(_) => self.location(key).map(Found::OnDisk),
            Self::InMemory { pairs, .. } => {
                let (value, _) = pairs.get(key)?;
                Some(Found::Value(value.clone()))
            }
        }
    }

    pub(super) fn location(&self, key: &[u8]) -> Option<Location> {
        match self {
            Self::Numbered(chunks) => {
                let key = key_number(key)?;
                chunks.by_prefix.get(&(key >> CHUNK_BITS))?.locations[slot(key)]
            }
            Self::InMemory { pairs, .. } => pairs.get(key).map(|(_, location)| *location),
        }
    }

    /// Returns up to `limit` pairs of `[start, end)` in the given direction. An empty end is
    /// unbounded.
    pub(super) fn range(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        limit: usize,
    ) -> Vec<(Bytes, Found)> {
        if !end.is_empty() && start >= end {
            return Vec::new();
        }
        match self {
            Self::Numbered(chunks) => {
                let (Some(low), high) = (lower_bound(start), upper_bound(end)) else {
                    return Vec::new();
                };
                let pairs = numbers(chunks, low, high, direction);
                let pairs = pairs.map(|(key, location)| {
                    (
                        Bytes::copy_from_slice(&key.to_be_bytes()),
                        Found::OnDisk(location),
                    )
                });
                pairs.take(limit).collect()
            }
            Self::InMemory { pairs, .. } => {
                let end = if end.is_empty() {
                    Bound::Unbounded
                } else {
                    Bound::Excluded(end)
                };
                let pairs = pairs.range::<[u8], _>((Bound::Included(start), end));
                let found = |(key, (value, _)): (&Bytes, &(Bytes, Location))| {
                    (key.clone(), Found::Value(value.clone()))
                };
                match direction {
                    Direction::Forward => pairs.map(found).take(limit).collect(),
                    Direction::Backward => pairs.rev().map(found).take(limit).collect(),
                }
            }
        }
    }

    /// Returns the approximate memory usage.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Numbered(chunks) => {
                chunks.by_prefix.len() * (size_of::<Chunk>() + CHUNK_OVERHEAD)
            }
            Self::InMemory { bytes, .. } => *bytes,
        }
    }
}

impl Chunks {
    fn put(&mut self, key: u128, location: Location) -> Option<Location> {
        let block = key >> CHUNK_BITS;
        let chunk = self.by_prefix.entry(block).or_insert_with(|| {
            self.order.insert(block);
            Box::default()
        });
        chunk.locations[slot(key)].replace(location)
    }

    fn delete(&mut self, key: u128) -> Option<Location> {
        let block = key >> CHUNK_BITS;
        let chunk = self.by_prefix.get_mut(&block)?;
        let old = chunk.locations[slot(key)].take()?;
        // Logs are deleted from the front, so a remaining entry is most likely at the end.
        if chunk.locations.iter().rev().all(Option::is_none) {
            self.by_prefix.remove(&block);
            self.order.remove(&block);
        }
        Some(old)
    }
}

impl Default for Chunk {
    fn default() -> Self {
        Self {
            locations: [None; CHUNK],
        }
    }
}

/// Converts a key to a number if it is 16 bytes long.
fn key_number(key: &[u8]) -> Option<u128> {
    Some(u128::from_be_bytes(key.try_into().ok()?))
}

/// Returns the smallest number whose key is at least `bound`, if there is one.
fn lower_bound(bound: &[u8]) -> Option<u128> {
    let mut padded = [0; size_of::<u128>()];
    match bound.get(..padded.len()) {
        Some(beginning) if bound.len() > padded.len() => key_number(beginning)?.checked_add(1),
        _ => {
            padded[..bound.len()].copy_from_slice(bound);
            key_number(&padded)
        }
    }
}

/// Converts the end of a range to an exclusive upper bound. `None` means unbounded.
fn upper_bound(end: &[u8]) -> Option<u128> {
    if end.is_empty() {
        None
    } else {
        lower_bound(end)
    }
}

fn slot(key: u128) -> usize {
    (key % CHUNK as u128) as usize
}

/// Iterates over the keys in `[low, high)`.
fn numbers(
    chunks: &Chunks,
    low: u128,
    high: Option<u128>,
    direction: Direction,
) -> Box<dyn Iterator<Item = (u128, Location)> + '_> {
    let last = match high {
        Some(high) if high <= low => return Box::new(std::iter::empty()),
        Some(high) => high - 1,
        None => u128::MAX,
    };
    let blocks = chunks.order.range(low >> CHUNK_BITS..=last >> CHUNK_BITS);
    let pairs = blocks.flat_map(|block| {
        let locations = chunks.by_prefix[block].locations.iter().enumerate();
        locations.filter_map(move |(at, location)| {
            Some(((block << CHUNK_BITS) + at as u128, (*location)?))
        })
    });
    let pairs = pairs.filter(move |(key, _)| (low..=last).contains(key));
    match direction {
        Direction::Forward => Box::new(pairs),
        Direction::Backward => Box::new(pairs.rev()),
    }
}

fn delete_numbers(chunks: &mut Chunks, low: u128, high: Option<u128>) -> Vec<Location> {
    let to_delete: Vec<_> = numbers(chunks, low, high, Direction::Forward).collect();
    let deleted = to_delete
        .into_iter()
        .filter_map(|(key, _)| chunks.delete(key));
    deleted.collect()
}
