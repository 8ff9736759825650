//! Counts the keys for which transactional requests compete most.

use super::frequent_keys::{FrequentKey, FrequentKeys, Tally};
use bytes::Bytes;

/// The contended keys of a store, in their stored form.
pub type ContendedKeys = FrequentKeys<Bytes, Counts>;
pub type ContendedKey = FrequentKey<Bytes, Counts>;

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

impl Tally for Counts {
    fn add(&mut self, other: &Self) {
        self.conflicts += other.conflicts;
        self.locked += other.locked;
        self.queued += other.queued;
    }

    fn total(&self) -> u64 {
        self.conflicts + self.locked + self.queued
    }
}

impl From<Contention> for Counts {
    fn from(kind: Contention) -> Self {
        Self {
            conflicts: u64::from(kind == Contention::Conflict),
            locked: u64::from(kind == Contention::Locked),
            queued: u64::from(kind == Contention::Queued),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use yadkv_proto::id::RegionId;
    use yadkv_proto::time::Moment;

    fn second(seconds: u64) -> Moment {
        Moment(0).after(Duration::from_secs(seconds))
    }

    #[test]
    fn a_hot_key_stays_listed_among_many_cold_ones() {
        let keys = ContendedKeys::default();
        for number in 0..100_000 {
            let cold = Bytes::from(format!("cold {number}"));
            keys.record(RegionId(1), &cold, Contention::Queued.into(), second(1));
            if number % 100 == 0 {
                keys.record(
                    RegionId(2),
                    &"hot".into(),
                    Contention::Conflict.into(),
                    second(1),
                );
            }
        }
        let report = keys.report(second(2), usize::MAX);
        assert!(report.keys.len() <= 256);
        let first = &report.keys[0];
        assert_eq!((&first.key[..], first.region), (&b"hot"[..], RegionId(2)));
        assert_eq!(first.counts.conflicts, 1000);
    }

    #[test]
    fn a_key_is_forgotten_after_two_windows() {
        let keys = ContendedKeys::default();
        keys.record(
            RegionId(1),
            &"k".into(),
            Contention::Locked.into(),
            second(9),
        );
        keys.record(
            RegionId(1),
            &"k".into(),
            Contention::Queued.into(),
            second(11),
        );
        let total = |at| {
            keys.report(second(at), 1)
                .keys
                .first()
                .map(|key| key.counts.total())
        };
        assert_eq!(keys.report(second(15), 1).covers, Duration::from_secs(15));
        assert_eq!([total(19), total(20), total(30)], [Some(2), Some(1), None]);
        keys.record(
            RegionId(1),
            &"k".into(),
            Contention::Queued.into(),
            second(31),
        );
        assert_eq!(total(50), None);
    }
}
