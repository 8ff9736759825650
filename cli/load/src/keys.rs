//! Key distributions. They never pick a record whose insert may still be in flight.
//!
//! The Zipfian distribution follows Gray et al., "Quickly Generating Billion-Record Synthetic
//! Databases" (1994). Its constant and the scrambling of popular ranks follow YCSB.

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::distr::Distribution;
use rand::rngs::StdRng;
use rand_distr::Zipf;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use xxhash_rust::xxh3::xxh3_64;

/// YCSB's Zipfian constant.
const SKEW: f64 = 0.99;
/// The item count of the scrambled Zipfian distribution. As in YCSB it is fixed, so that the skew
/// is independent of the number of records.
const SCATTERED_ITEMS: f64 = 1e10;

/// A key that sorts after all record keys.
const AFTER_ALL_KEYS: &[u8] = b"userg";

/// Returns the range in which the workloads read and write.
pub fn record_range() -> Range<Bytes> {
    key_at(0)..Bytes::from_static(AFTER_ALL_KEYS)
}

/// Returns whether a key has the form of a record's.
pub fn is_record_key(key: &[u8]) -> bool {
    let is_digit = |digit: &u8| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
    key.strip_prefix(b"user")
        .is_some_and(|digits| digits.len() == 16 && digits.iter().all(is_digit))
}

/// Returns the key at a place in the key order.
pub(crate) fn key_at(place: u64) -> Bytes {
    Bytes::from(format!("user{place:016x}"))
}

/// A key distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Every record is equally likely.
    Uniform,
    /// All clients share one cursor, which moves through the keys in ascending order and wraps
    /// around.
    Sequential,
    /// A few records, scattered over the key space, get most requests.
    Zipfian,
    /// Recently inserted records are the most likely.
    Latest,
}

impl Keys {
    pub const ALL: [Self; 4] = [Self::Uniform, Self::Sequential, Self::Zipfian, Self::Latest];

    /// Returns the value for `--keys`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Sequential => "sequential",
            Self::Zipfian => "zipfian",
            Self::Latest => "latest",
        }
    }
}

/// Picks record numbers and maps them to keys.
#[derive(Clone, Debug)]
pub(crate) struct KeyChooser {
    keys: Keys,
    zipf: Zipf<f64>,
    turn: Arc<AtomicU64>,
}

/// Tracks completed and in-flight inserts.
#[derive(Debug)]
pub(crate) struct InsertTracker {
    pending: Mutex<Pending>,
    /// All records below this number exist.
    completed: AtomicU64,
}

#[derive(Debug)]
struct Pending {
    next: u64,
    in_flight: BTreeSet<u64>,
    /// Failed inserts, which later inserts retry.
    again: Vec<u64>,
}

impl KeyChooser {
    pub(crate) fn new(keys: Keys, records: u64) -> Self {
        let items = match keys {
            Keys::Zipfian => SCATTERED_ITEMS,
            _ => records.max(1) as f64,
        };
        Self {
            keys,
            zipf: Zipf::new(items, SKEW).expect("invariant: valid Zipfian parameters"),
            turn: Arc::default(),
        }
    }

    /// Returns the number of an existing record.
    pub(crate) fn pick(&self, inserted: &InsertTracker, random: &mut StdRng) -> u64 {
        let records = inserted.completed();
        // Zipfian ranks start at 1.
        let rank = |random: &mut StdRng| self.zipf.sample(random) as u64 - 1;
        match self.keys {
            Keys::Uniform => random.random_range(0..records),
            Keys::Sequential => self.turn.fetch_add(1, Ordering::Relaxed) % records,
            Keys::Zipfian => xxh3_64(&rank(random).to_le_bytes()) % records,
            Keys::Latest => records - 1 - rank(random).min(records - 1),
        }
    }

    /// Returns a record's key: `user` and 16 hexadecimal digits. Unless the distribution is
    /// sequential, the number is hashed to spread consecutive records over regions.
    pub(crate) fn key(&self, number: u64) -> Bytes {
        key_at(self.place(number))
    }

    /// Returns the end key of a scan from record `number`, such that the range holds about 1.5 ×
    /// `count` of the initial `records`.
    pub(crate) fn end(&self, number: u64, count: u32, records: u64) -> Bytes {
        let apart = match self.keys {
            Keys::Sequential => 1,
            _ => u64::MAX / records.max(1),
        };
        let all = u64::from(count).saturating_mul(3).div_ceil(2);
        let end = self.place(number).checked_add(all.saturating_mul(apart));
        match end {
            Some(end) => key_at(end),
            None => Bytes::from_static(AFTER_ALL_KEYS),
        }
    }

    /// Returns the minimum number of records that a scan from `number` to `end` with limit `count`
    /// must find.
    pub(crate) fn least(&self, number: u64, count: u32, records: u64, end: &[u8]) -> u64 {
        let count = u64::from(count);
        match self.keys {
            Keys::Sequential => count.min(records.saturating_sub(number)),
            _ if end == AFTER_ALL_KEYS => 1,
            _ => count,
        }
    }

    fn place(&self, number: u64) -> u64 {
        match self.keys {
            Keys::Sequential => number,
            _ => number.wrapping_mul(0x9E37_79B9_7F4A_7C15),
        }
    }
}

impl InsertTracker {
    pub(crate) fn new(records: u64) -> Self {
        let pending = Pending {
            next: records,
            in_flight: BTreeSet::new(),
            again: Vec::new(),
        };
        Self {
            pending: Mutex::new(pending),
            completed: AtomicU64::new(records),
        }
    }

    fn completed(&self) -> u64 {
        self.completed.load(Ordering::Acquire)
    }

    /// Starts an insert and returns its record number.
    pub(crate) fn begin(&self) -> u64 {
        let mut pending = self.pending.lock();
        if let Some(number) = pending.again.pop() {
            return number;
        }
        let number = pending.next;
        pending.next += 1;
        pending.in_flight.insert(number);
        number
    }

    /// Finishes an insert. If `written` is false, its outcome is unknown and it is retried.
    pub(crate) fn end(&self, number: u64, written: bool) {
        let mut pending = self.pending.lock();
        if !written {
            return pending.again.push(number);
        }
        pending.in_flight.remove(&number);
        let completed = pending.in_flight.first().copied().unwrap_or(pending.next);
        self.completed.store(completed, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rand::SeedableRng;
    use std::collections::BTreeMap;

    fn drawn(keys: Keys, records: u64) -> BTreeMap<u64, u32> {
        let (chooser, inserted) = (KeyChooser::new(keys, records), InsertTracker::new(records));
        let mut random = StdRng::seed_from_u64(7);
        let mut counts = BTreeMap::new();
        for _ in 0..100_000 {
            *counts
                .entry(chooser.pick(&inserted, &mut random))
                .or_default() += 1;
        }
        counts
    }

    #[test]
    fn sequential_keys_ascend_and_wrap_around() {
        let counts = drawn(Keys::Sequential, 1000);
        assert!((0..1000).all(|number| counts[&number] == 100));
        let chooser = KeyChooser::new(Keys::Sequential, 1000);
        assert!((0..999).all(|number| chooser.key(number) < chooser.key(number + 1)));
    }

    #[test]
    fn scan_range_holds_slightly_more_than_its_limit() {
        for (keys, records) in [
            (Keys::Sequential, 1000),
            (Keys::Uniform, 1000),
            (Keys::Uniform, 7919),
        ] {
            let chooser = KeyChooser::new(keys, records);
            let all: BTreeSet<_> = (0..records).map(|number| chooser.key(number)).collect();
            for (number, count) in
                (0..records).flat_map(|number| [1, 2, 3, 10, 100].map(|count| (number, count)))
            {
                let (start, end) = (chooser.key(number), chooser.end(number, count, records));
                let found = all.range(start..end.clone()).count() as u64;
                let least = chooser.least(number, count, records, &end);
                let most = 2 * u64::from(count) + 2;
                assert!(
                    (least..=most).contains(&found),
                    "{number}, {count}: {found}"
                );
            }
        }
    }

    #[test]
    fn failed_insert_is_retried_before_it_is_read() {
        let inserted = InsertTracker::new(10);
        let (first, second) = (inserted.begin(), inserted.begin());
        inserted.end(second, true);
        inserted.end(first, false);
        assert_eq!(inserted.completed(), 10);
        assert_eq!(inserted.begin(), first);
        inserted.end(first, true);
        assert_eq!((inserted.completed(), inserted.begin()), (12, 12));
    }

    /// With a skew of 0.99, the top item gets 1 in 26.5 requests among 10^10 items, and 1 in 7.7
    /// among 1,000.
    #[test]
    fn zipfian_frequencies_match_the_theory() {
        let counts = drawn(Keys::Zipfian, 1_000_000);
        let most = counts.values().max().copied().unwrap_or_default();
        assert!((3600..4000).contains(&most), "{most}");
        let counts = drawn(Keys::Latest, 1000);
        assert!((12_400..13_500).contains(&counts[&999]), "{}", counts[&999]);
    }

    proptest! {
        #[test]
        fn no_record_is_picked_that_is_still_being_inserted(
            ends in Just((0..20_u64).collect::<Vec<_>>()).prop_shuffle(),
            first in 1..50_u64,
        ) {
            let inserted = InsertTracker::new(first);
            let numbers: Vec<u64> = (0..20).map(|_| inserted.begin()).collect();
            let mut open: BTreeSet<u64> = numbers.iter().copied().collect();
            for at in ends {
                let number = numbers[at as usize];
                open.remove(&number);
                inserted.end(number, true);
                let expected = open.first().copied().unwrap_or(first + 20);
                prop_assert_eq!(inserted.completed(), expected);
            }
        }
    }
}
