//! Decides which timestamps some indexes can restore. Backups, restores and verification all ask this module.
//!
//! A key is **restorable** at T if it has a base at T, or an exact base before T and unbroken intervals of
//! changes from there to T. Bases and intervals name key ranges rather than regions. They may overlap and
//! come in any order, so the answer does not depend on splits, merges, leader changes or repeated tasks.

use super::range_map::RangeMap;
use super::time_set::TimeSet;
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::backuppb::{ClusterMetadata, Index, Interval, Piece, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::storagepb::V1Owner;

#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeMap<Space, RangeMap<History>>);

/// The bases and intervals of one key.
#[derive(Clone, Debug, Default, PartialEq)]
struct History {
    /// The timestamp of each base, and whether it is exact.
    bases: BTreeSet<(u64, bool)>,
    changes: TimeSet,
}

impl History {
    /// Returns the timestamps that a base can restore.
    fn window(&self, (ts, is_exact): (u64, bool)) -> (u64, u64) {
        let changes = if planted::is(Planted::HoleIgnored) {
            self.changes.intervals().last().copied()
        } else {
            self.changes.around(ts)
        };
        (
            ts,
            changes
                .filter(|_| is_exact)
                .map_or(ts, |(_, to)| to.max(ts)),
        )
    }

    /// Returns the timestamp of the newest base from which `ts` can be restored.
    fn base_for(&self, ts: u64) -> Option<u64> {
        let earlier = self.bases.range(..=(ts, true)).rev();
        let mut windows = earlier.map(|base| self.window(*base));
        windows.find(|(_, to)| ts <= *to).map(|(from, _)| from)
    }

    /// Returns the timestamp after which changes can be added, or 0 if the key needs a base first.
    fn position(&self) -> u64 {
        let newest = self.bases.iter().rfind(|(_, is_exact)| *is_exact);
        newest.map_or(0, |base| self.window(*base).1)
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
                history.changes.insert((interval.from_ts, interval.to_ts));
            });
        }
        for base in &index.pieces {
            let keys = self.0.entry(base.space.unwrap_or_default());
            keys.or_default().update(&range_of(base), |history| {
                history.bases.insert((base.ts, base.exact));
            });
        }
    }

    /// Takes back what the intervals state about the keys and times of a change file that is lost.
    pub fn lose(&mut self, file: &Piece) {
        let keys = self.0.entry(file.space.unwrap_or_default()).or_default();
        keys.update(&range_of(file), |history| {
            history.changes.cut(file.first_ts, file.ts);
        });
    }

    /// Divides a range into the largest parts in which a property of the keys is the same.
    fn parts<T: PartialEq>(
        &self,
        space: Space,
        range: &KeyRange,
        property: impl Fn(&History) -> T,
    ) -> Vec<(KeyRange, T)> {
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

    /// Returns the parts of a range that are not restorable at `ts`, each with its **position**: the
    /// timestamp after which changes can be added, or 0 if it needs a base.
    pub fn lacking(&self, space: Space, range: &KeyRange, ts: u64) -> Vec<(KeyRange, u64)> {
        let position = |one: &History| one.base_for(ts).is_none().then(|| one.position());
        let parts = self.parts(space, range, position).into_iter();
        parts
            .filter_map(|(part, position)| Some((part, position?)))
            .collect()
    }

    /// Returns all parts of a range with their positions.
    pub fn positions(&self, space: Space, range: &KeyRange) -> Vec<(KeyRange, u64)> {
        self.parts(space, range, History::position)
    }

    /// Returns the parts of a range, each with the timestamp of the bases from which to restore `ts`.
    pub fn bases(&self, space: Space, range: &KeyRange, ts: u64) -> Result<Vec<(KeyRange, u64)>> {
        let parts = self.parts(space, range, |one| one.base_for(ts)).into_iter();
        let base = |(part, base): (KeyRange, Option<u64>)| match base {
            Some(base) => Ok((part, base)),
            None => Err(uncovered(space, &part.start, ts)),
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
                intervals.extend(changes.intervals().iter().map(|(from_ts, to_ts)| Interval {
                    space: Some(*space),
                    range: Some(part.clone().into()),
                    from_ts: *from_ts,
                    to_ts: *to_ts,
                }));
            }
        }
        intervals
    }
}

fn uncovered(space: Space, key: &[u8], ts: u64) -> Error {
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
                let found = coverage.windows_of_range(Space::default(), &only_key).around(ts).is_some();
                prop_assert_eq!(found, is_restorable(&rest, key, ts), "{} at {}", key, ts);
            }
        }

        #[test]
        fn the_answers_agree_with_checking_each_key_and_timestamp(index in index(), wanted in range()) {
            let (coverage, space) = (Coverage::of(&index), Space::default());
            let compacted = Coverage::of(&Index { intervals: coverage.intervals(), ..index.clone() });
            prop_assert_eq!(compacted.windows(space), coverage.windows(space));
            for ts in 0..16 {
                let lacking = coverage.lacking(space, &wanted, ts);
                for key in KEYS {
                    let is_lacking = lacking.iter().any(|(part, _)| part.contains(key.as_bytes()));
                    prop_assert_eq!(is_lacking, wanted.contains(key.as_bytes()) && !is_restorable(&index, key, ts));
                }
                prop_assert_eq!(coverage.bases(space, &wanted, ts).is_ok(), lacking.is_empty());
                let is_whole = KEYS.iter().all(|key| is_restorable(&index, key, ts));
                prop_assert_eq!(coverage.windows(space).around(ts).is_some(), is_whole);
            }
        }
    }
}
