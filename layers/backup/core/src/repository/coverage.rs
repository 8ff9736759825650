//! Decides which timestamps some indexes can restore. Backups, restores and verification all ask this module.
//!
//! A key is **restorable** at T if it has a base at T, or an exact base before T and unbroken intervals of
//! changes from there to T. Bases and intervals name key ranges rather than regions. They may overlap and
//! come in any order, so the answer does not depend on splits, merges, leader changes or repeated tasks.
//!
//! ```text
//! timestamp    10        20        30        40        50        60
//! keys a..m    B─────────────────────────────────────────────────┤
//! keys m..z              B─────────┤         ├─────────B─────────┤
//! all keys               ├─────────┤                   ├─────────┤
//! ```
//!
//! `B` is an exact base, and a line is an interval. The changes of `m..z` from 40 to 50 restore nothing,
//! because the state to which they apply is unknown.

use super::range_map::RangeMap;
use super::time_set::{TimeRange, TimeSet};
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::backuppb::{ClusterMetadata, Index, Interval, Piece, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::ts::Ts;

#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<Space, RangeMap<History>>);

/// The bases and intervals of one key.
#[derive(Clone, Debug, Default, PartialEq)]
struct History {
    bases: BTreeSet<Base>,
    changes: TimeSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Base {
    ts: Ts,
    /// True if it has all writes up to `ts` and no later one, so that changes can continue it.
    is_exact: bool,
}

/// A key range, and how far its backup has come.
#[derive(Clone, Debug)]
pub struct RangeProgress {
    pub range: KeyRange,
    /// The timestamp after which changes can be added, or zero if the range needs a base first.
    pub copied_until: Ts,
}

impl History {
    /// Returns the timestamps that a base can restore.
    fn window(&self, base: Base) -> TimeRange {
        let changes = if planted::is(Planted::HoleIgnored) {
            self.changes.intervals().last().copied()
        } else {
            // Only the interval that reaches back to the base counts. A later one follows a hole.
            self.changes.around(base.ts)
        };
        match changes {
            Some(changes) if base.is_exact => TimeRange::new(base.ts, changes.to.max(base.ts)),
            _ => TimeRange::new(base.ts, base.ts),
        }
    }

    /// Returns the timestamp of the newest base from which `ts` can be restored.
    fn base_for(&self, ts: Ts) -> Option<Ts> {
        // The newest base needs the fewest changes. If it is inexact, an older one may reach
        // further.
        let earlier = self.bases.range(..=Base { ts, is_exact: true }).rev();
        let mut windows = earlier.map(|base| self.window(*base));
        windows
            .find(|window| ts <= window.to)
            .map(|window| window.from)
    }

    /// Returns the timestamp after which changes can be added, or 0 if the key needs a base first.
    fn copied_until(&self) -> Ts {
        let newest = self.bases.iter().rfind(|base| base.is_exact);
        newest.map_or(Ts::ZERO, |base| self.window(*base).to)
    }
}

/// Returns the key range of a piece.
pub fn range_of(piece: &Piece) -> KeyRange {
    piece.range.clone().unwrap_or_default().into()
}

/// Returns the spaces that a backup with this metadata holds.
pub fn spaces(metadata: &ClusterMetadata) -> Vec<Space> {
    let keyspaces = metadata.keyspaces.iter().map(|keyspace| Some(keyspace.id));
    let v2 = keyspaces.flat_map(|keyspace| [false, true].map(|txn| Space { keyspace, txn }));
    v1_space(metadata.v1_owner())
        .into_iter()
        .chain(v2)
        .collect()
}

/// Returns the API V1 space of an owner.
pub fn v1_space(owner: V1Owner) -> Option<Space> {
    (owner != V1Owner::Nobody).then_some(Space {
        keyspace: None,
        txn: owner == V1Owner::Transactions,
    })
}

impl Coverage {
    pub fn of(index: &Index) -> Self {
        let mut coverage = Self::default();
        coverage.add(index);
        coverage
    }

    pub fn add(&mut self, index: &Index) {
        // An interval is cheaper to add before the bases have divided its range.
        for interval in &index.intervals {
            let keys = self.0.entry(interval.space.unwrap_or_default());
            let range = interval.range.clone().unwrap_or_default().into();
            keys.or_default().update(&range, |history| {
                history
                    .changes
                    .insert(TimeRange::new(Ts(interval.from_ts), Ts(interval.to_ts)));
            });
        }
        for base in &index.pieces {
            let keys = self.0.entry(base.space.unwrap_or_default());
            keys.or_default().update(&range_of(base), |history| {
                history.bases.insert(Base {
                    ts: Ts(base.ts),
                    is_exact: base.exact,
                });
            });
        }
    }

    /// Takes back what the intervals state about the keys and times of a change file that is lost.
    pub fn lose(&mut self, file: &Piece) {
        let keys = self.0.entry(file.space.unwrap_or_default()).or_default();
        keys.update(&range_of(file), |history| {
            history.changes.cut(Ts(file.first_ts), Ts(file.ts));
        });
    }

    /// Divides a range into the largest parts in which a property of the keys is the same.
    fn parts<T: PartialEq>(
        &self,
        space: Space,
        range: &KeyRange,
        property: impl Fn(&History) -> T,
    ) -> Vec<(KeyRange, T)> {
        // A space that no index mentions is uncovered, and must not pass for one without keys.
        let empty = RangeMap::default();
        let parts = self.0.get(&space).unwrap_or(&empty).parts(range);
        let parts = parts.into_iter().map(|(part, one)| (part, property(one)));
        let mut parts = Vec::from_iter(parts);
        parts.dedup_by(|(next, value), (joined, known)| {
            if value == known {
                joined.end = next.end.clone();
            }
            value == known
        });
        parts
    }

    /// Returns the timestamps at which all keys of a space are restorable.
    pub fn windows(&self, space: Space) -> TimeSet {
        self.windows_of_range(space, &KeyRange::default())
    }

    /// Returns the timestamps at which all keys of a range are restorable.
    pub fn windows_of_range(&self, space: Space, range: &KeyRange) -> TimeSet {
        let windows =
            |one: &History| TimeSet::from_iter(one.bases.iter().map(|base| one.window(*base)));
        let parts = self.parts(space, range, windows).into_iter();
        let sets = parts.map(|(_, set)| set);
        sets.reduce(|all, set| all.intersect(&set))
            .unwrap_or_default()
    }

    /// Returns the parts of a range that are not restorable at `ts`.
    pub fn uncovered(&self, space: Space, range: &KeyRange, ts: Ts) -> Vec<RangeProgress> {
        let if_uncovered = |one: &History| one.base_for(ts).is_none().then(|| one.copied_until());
        let mut uncovered = Vec::new();
        for (range, copied_until) in self.parts(space, range, if_uncovered) {
            if let Some(copied_until) = copied_until {
                uncovered.push(RangeProgress {
                    range,
                    copied_until,
                });
            }
        }
        uncovered
    }

    /// Divides a range into the parts that are copied until the same timestamp.
    pub fn progress(&self, space: Space, range: &KeyRange) -> Vec<RangeProgress> {
        let parts = self.parts(space, range, History::copied_until).into_iter();
        parts
            .map(|(range, copied_until)| RangeProgress {
                range,
                copied_until,
            })
            .collect()
    }

    /// Returns the parts of a range, each with the timestamp of the bases from which to restore `ts`.
    pub fn bases(&self, space: Space, range: &KeyRange, ts: Ts) -> Result<Vec<(KeyRange, Ts)>> {
        let parts = self.parts(space, range, |one| one.base_for(ts)).into_iter();
        let base = |(part, base): (KeyRange, Option<Ts>)| match base {
            Some(base) => Ok((part, base)),
            None => Err(no_piece(space, &part.start, ts)),
        };
        parts.map(base).collect()
    }

    /// Returns the fewest intervals that state the same as those that were added.
    pub fn intervals(&self) -> Vec<Interval> {
        let mut intervals = Vec::new();
        for space in self.0.keys() {
            for (part, changes) in
                self.parts(*space, &KeyRange::default(), |one| one.changes.clone())
            {
                intervals.extend(changes.intervals().iter().map(|times| Interval {
                    space: Some(*space),
                    range: Some(part.clone().into()),
                    from_ts: times.from.0,
                    to_ts: times.to.0,
                }));
            }
        }
        intervals
    }
}

fn no_piece(space: Space, key: &[u8], ts: Ts) -> Error {
    let kind = if space.txn { "transactional" } else { "raw" };
    let keyspace = space
        .keyspace
        .map_or("API V1".into(), |id| format!("keyspace {id}"));
    Error::Corrupt(format!(
        "the backup has no piece for the {kind} key \"{}\" of {keyspace} at timestamp {ts}",
        key.escape_ascii()
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    pub(in crate::repository) const KEYS: [&str; 7] = ["", "a", "b", "c", "d", "e", "f"];

    /// Generates ranges whose bounds are [`KEYS`].
    pub(in crate::repository) fn range() -> impl Strategy<Value = KeyRange> {
        let key = || prop::sample::select(&KEYS[..]);
        let any = (key(), key()).prop_map(|(start, end)| KeyRange::new(start, end));
        let any = any.prop_filter("a range has keys", |range| !range.is_empty());
        prop_oneof![1 => Just(KeyRange::default()), 2 => any]
    }

    fn index() -> impl Strategy<Value = Index> {
        let base =
            (range(), 1..10_u64, prop::bool::weighted(0.8)).prop_map(|(range, ts, exact)| Piece {
                range: Some(range.into()),
                ts,
                exact,
                ..Piece::default()
            });
        let interval =
            (range(), 1..10_u64, 1..5_u64).prop_map(|(range, from_ts, length)| Interval {
                range: Some(range.into()),
                from_ts,
                to_ts: from_ts + length,
                ..Interval::default()
            });
        (vec(base, 0..5), vec(interval, 0..8)).prop_map(|(pieces, intervals)| Index {
            pieces,
            intervals,
            ..Index::default()
        })
    }

    /// The definition, for one key and one timestamp at a time.
    fn is_restorable(index: &Index, key: &str, ts: u64) -> bool {
        let has_change = |at: u64| {
            index.intervals.iter().any(|one| {
                let range = KeyRange::from(one.range.clone().unwrap_or_default());
                range.contains(key.as_bytes()) && one.from_ts < at && at <= one.to_ts
            })
        };
        let bases = index.pieces.iter();
        bases
            .filter(|base| range_of(base).contains(key.as_bytes()))
            .any(|base| {
                base.ts == ts || (base.exact && base.ts < ts && (base.ts + 1..=ts).all(has_change))
            })
    }

    proptest! {
        #[test]
        fn a_lost_file_takes_exactly_the_times_that_need_its_changes(
            index in index(), keys in range(), first_ts in 1..12_u64, length in 0..4_u64,
        ) {
            let file = Piece { range: Some(keys.clone().into()), first_ts, ts: first_ts + length, ..Piece::default() };
            let mut coverage = Coverage::of(&index);
            coverage.lose(&file);
            for (ts, key) in (0..16).flat_map(|ts| KEYS.map(|key| (ts, key))) {
                let mut rest = index.clone();
                let needs_file = |base: &Piece| base.ts < file.ts.min(ts) && first_ts <= ts;
                rest.pieces.retain(|base| !(keys.contains(key.as_bytes()) && needs_file(base)));
                let only_key = KeyRange::new(key, format!("{key}\0"));
                let found = coverage.windows_of_range(Space::default(), &only_key).around(Ts(ts)).is_some();
                prop_assert_eq!(found, is_restorable(&rest, key, ts), "{} at {}", key, ts);
            }
        }

        #[test]
        fn the_answers_agree_with_checking_each_key_and_timestamp(index in index(), wanted in range()) {
            let coverage = Coverage::of(&index);
            let space = Space::default();
            let compacted = Coverage::of(&Index { intervals: coverage.intervals(), ..index.clone() });
            prop_assert_eq!(compacted.windows(space), coverage.windows(space));
            for ts in 0..16 {
                let uncovered = coverage.uncovered(space, &wanted, Ts(ts));
                for key in KEYS {
                    let is_uncovered = uncovered.iter().any(|part| part.range.contains(key.as_bytes()));
                    prop_assert_eq!(is_uncovered, wanted.contains(key.as_bytes()) && !is_restorable(&index, key, ts));
                }
                prop_assert_eq!(coverage.bases(space, &wanted, Ts(ts)).is_ok(), uncovered.is_empty());
                let is_whole = KEYS.iter().all(|key| is_restorable(&index, key, ts));
                prop_assert_eq!(coverage.windows(space).around(Ts(ts)).is_some(), is_whole);
            }
        }
    }
}
