//! Finds the keys for which transactional requests compete most, in bounded memory.
//!
//! Each [`WINDOW`] has a table of at most [`KEYS_MAX`] keys. A new key that finds it full lowers the weight of all
//! others by one instead, and those without weight leave. A key with more than one in `KEYS_MAX` of the events is
//! therefore sure to be listed. Its counts begin when it enters the table, so they are never too high.
//!
//! See Misra and Gries, "Finding repeated elements", 1982.

use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;

/// A report covers the current window and the one before.
pub const WINDOW: Duration = Duration::from_secs(10);
const KEYS_MAX: usize = 256;

/// The way in which a request has met another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contention {
    /// A write has lost against a newer commit.
    Conflict,
    /// A read or a write has found another transaction's lock.
    Locked,
    /// A command has queued for the key's latch.
    Queued,
}

/// The number of events of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub conflicts: u64,
    pub locked: u64,
    pub queued: u64,
}

impl Counts {
    pub fn total(&self) -> u64 {
        self.conflicts + self.locked + self.queued
    }

    fn count(&mut self, kind: Contention) {
        match kind {
            Contention::Conflict => self.conflicts += 1,
            Contention::Locked => self.locked += 1,
            Contention::Queued => self.queued += 1,
        }
    }
}

/// One key of a [`Report`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContendedKey {
    /// The stored key.
    pub key: Bytes,
    /// The region of its last event.
    pub region: RegionId,
    pub counts: Counts,
}

/// The most contended keys, with the most events first.
#[derive(Debug)]
pub struct Report {
    /// The time that the counts cover, between one window and two.
    pub covers: Duration,
    pub keys: Vec<ContendedKey>,
}

struct Entry {
    region: RegionId,
    counts: Counts,
    weight: u64,
}

#[derive(Default)]
struct Windows {
    /// The number of the current window since the clock's origin.
    number: u64,
    current: BTreeMap<Bytes, Entry>,
    previous: BTreeMap<Bytes, Entry>,
}

/// The contended keys of a store.
#[derive(Default)]
pub struct ContendedKeys(Mutex<Windows>);

const WINDOW_NS: u64 = WINDOW.as_nanos() as u64;

impl ContendedKeys {
    /// Returns the tables as of `now`. An event that arrives late counts for the current window.
    fn at(&self, now: Moment) -> MutexGuard<'_, Windows> {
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

    pub(super) fn record(&self, region: RegionId, key: &Bytes, kind: Contention, now: Moment) {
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
            counts: Counts::default(),
            weight: 0,
        });
        entry.region = region;
        entry.weight += 1;
        entry.counts.count(kind);
    }

    /// Returns up to `count_max` keys.
    pub fn report(&self, now: Moment, count_max: usize) -> Report {
        let mut merged = BTreeMap::<Bytes, ContendedKey>::new();
        let windows = self.at(now);
        for (key, entry) in windows.previous.iter().chain(&windows.current) {
            let sum = merged.entry(key.clone()).or_insert(ContendedKey {
                key: key.clone(),
                region: entry.region,
                counts: Counts::default(),
            });
            sum.region = entry.region;
            sum.counts.conflicts += entry.counts.conflicts;
            sum.counts.locked += entry.counts.locked;
            sum.counts.queued += entry.counts.queued;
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

impl std::fmt::Debug for ContendedKeys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ContendedKeys")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(seconds: u64) -> Moment {
        Moment(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_hot_key_stays_listed_among_many_cold_ones() {
        let keys = ContendedKeys::default();
        for number in 0..100_000 {
            let cold = Bytes::from(format!("cold {number}"));
            keys.record(RegionId(1), &cold, Contention::Queued, second(1));
            if number % 100 == 0 {
                keys.record(RegionId(2), &"hot".into(), Contention::Conflict, second(1));
            }
        }
        let report = keys.report(second(2), usize::MAX);
        assert!(report.keys.len() <= KEYS_MAX);
        let first = &report.keys[0];
        assert_eq!((&first.key[..], first.region), (&b"hot"[..], RegionId(2)));
        assert_eq!(first.counts.conflicts, 1000);
    }

    #[test]
    fn a_key_is_forgotten_after_two_windows() {
        let keys = ContendedKeys::default();
        keys.record(RegionId(1), &"k".into(), Contention::Locked, second(9));
        keys.record(RegionId(1), &"k".into(), Contention::Queued, second(11));
        let total = |at| {
            keys.report(second(at), 1)
                .keys
                .first()
                .map(|key| key.counts.total())
        };
        assert_eq!(keys.report(second(15), 1).covers, Duration::from_secs(15));
        assert_eq!([total(19), total(20), total(30)], [Some(2), Some(1), None]);
        keys.record(RegionId(1), &"k".into(), Contention::Queued, second(31));
        assert_eq!(total(50), None);
    }
}
