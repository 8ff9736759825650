//! Finds the keys that have the most events, in bounded memory.
//!
//! Each [`WINDOW`] has a table of at most [`KEYS_MAX`] keys. A new key that finds it full lowers the weight of all
//! others by one instead, and those without weight leave. A key with more than one in `KEYS_MAX` of the events is
//! therefore sure to be listed. Its counts begin when it enters the table, so they are never too high.
//!
//! See Misra and Gries, "Finding repeated elements", 1982.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;

/// A report covers the current window and the one before.
pub const WINDOW: Duration = Duration::from_secs(10);
const WINDOW_NS: u64 = WINDOW.as_nanos() as u64;
const KEYS_MAX: usize = 256;

/// The events of one key, by kind.
pub trait Tally: Copy + Default {
    fn add(&mut self, other: &Self);

    /// Returns the number by which keys are ranked.
    fn total(&self) -> u64;
}

/// One key of a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrequentKey<K, T> {
    pub key: K,
    /// The region of its last event.
    pub region: RegionId,
    pub counts: T,
}

/// The keys with the most events first.
#[derive(Debug)]
pub struct Report<K, T> {
    /// The time that the counts cover, between one window and two.
    pub covers: Duration,
    pub keys: Vec<FrequentKey<K, T>>,
}

struct Entry<T> {
    region: RegionId,
    counts: T,
    weight: u64,
}

struct Windows<K, T> {
    /// The number of the current window since the clock's origin.
    number: u64,
    current: BTreeMap<K, Entry<T>>,
    previous: BTreeMap<K, Entry<T>>,
}

pub struct FrequentKeys<K, T>(Mutex<Windows<K, T>>);

impl<K, T> Default for FrequentKeys<K, T> {
    fn default() -> Self {
        Self(Mutex::new(Windows {
            number: 0,
            current: BTreeMap::new(),
            previous: BTreeMap::new(),
        }))
    }
}

impl<K: Clone + Ord, T: Tally> FrequentKeys<K, T> {
    /// Returns the tables as of `now`. An event that arrives late counts for the current window.
    fn at(&self, now: Moment) -> MutexGuard<'_, Windows<K, T>> {
        let mut windows = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let number = now.0 / WINDOW_NS;
        if number > windows.number {
            windows.previous = std::mem::take(&mut windows.current);
            if number > windows.number + 1 {
                windows.previous.clear();
            }
            windows.number = number;
        }
        windows
    }

    pub fn record(&self, region: RegionId, key: &K, counts: T, now: Moment) {
        let table = &mut self.at(now).current;
        if table.len() >= KEYS_MAX && !table.contains_key(key) {
            table.retain(|_, entry| {
                entry.weight -= 1;
                entry.weight > 0
            });
            return;
        }
        let entry = table.entry(key.clone()).or_insert(Entry {
            region,
            counts: T::default(),
            weight: 0,
        });
        entry.region = region;
        entry.weight += 1;
        entry.counts.add(&counts);
    }

    /// Returns up to `count_max` keys.
    pub fn report(&self, now: Moment, count_max: usize) -> Report<K, T> {
        let mut merged = BTreeMap::<K, FrequentKey<K, T>>::new();
        let windows = self.at(now);
        for (key, entry) in windows.previous.iter().chain(&windows.current) {
            let sum = merged.entry(key.clone()).or_insert(FrequentKey {
                key: key.clone(),
                region: entry.region,
                counts: T::default(),
            });
            sum.region = entry.region;
            sum.counts.add(&entry.counts);
        }
        drop(windows);
        let mut keys = Vec::from_iter(merged.into_values());
        keys.sort_by_key(|key| Reverse(key.counts.total()));
        keys.truncate(count_max);
        Report {
            covers: WINDOW + Duration::from_nanos(now.0 % WINDOW_NS),
            keys,
        }
    }
}

impl<K, T> std::fmt::Debug for FrequentKeys<K, T> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("FrequentKeys")
    }
}
