//! A linearizability checker for raw KV histories. Keys are independent, so each is checked
//! separately.
//!
//! It uses the search of Wing and Gong (1993) with the memoisation of Lowe, "Testing for
//! Linearizability" (2017). Any operation that started before the earliest unplaced one ended may
//! be placed next, if its result fits the current value. Each pair of placed set and value is
//! visited once. After [`STEPS_MAX`] placements a key is reported as undecided, never as correct.
//!
//! # Model
//!
//! - An operation with an unknown outcome may take effect at any time after its start, or never.
//! - TTLs expire by the region's clock, which is subject to the stores' clock skew. A value may
//!   therefore disappear permanently from `start + ttl − 2 × skew` onwards.
//!
//! # Pruning
//!
//! None of these rules excludes a valid order:
//!
//! - A read whose result fits and that changes nothing is placed immediately.
//! - A write with an unknown outcome is placed only directly before an operation that observes it.
//!   Anywhere else it is overwritten unseen, and can be omitted.
//! - Of identical writes, only the one that ends first is tried.
//! - A put that no operation can have observed is placed before the next blind write, where it
//!   hides nothing.

use crate::history::{Key, Kind, Operation, Outcome};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The error of a store's wall clock that a history with TTLs may show.
pub const SKEW_MAX_MS: i64 = 2500;

/// The maximum number of placements tried per key.
pub const STEPS_MAX: u64 = 3_000_000;

/// The number of operations shown for a violation. `BEFORE` of them precede the first one that
/// cannot be placed.
const SHOWN: usize = 40;
const BEFORE: usize = 15;

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// An order exists for every key.
    Linearizable,
    /// No order exists for a key.
    Violated(Violation),
    /// The search gave up on this many keys.
    Undecided(usize),
}

/// A key whose history is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub key: Key,
    /// The key's operations by start time, flagged if they are in the longest valid order found.
    pub operations: Vec<(bool, Operation)>,
}

impl Violation {
    /// Returns the index of the first completed operation that is not in that order.
    pub fn first(&self) -> usize {
        let without = |(placed, operation): &(bool, Operation)| {
            !placed && operation.outcome != Outcome::Unknown
        };
        self.operations.iter().position(without).unwrap_or(0)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (api, key) = (1 + u8::from(self.key.0), self.key.1.escape_ascii());
        write!(formatter, "key \"{key}\" of API V{api} is not linearizable")?;
        let from = self.first().saturating_sub(BEFORE);
        for (placed, operation) in self.operations.iter().skip(from).take(SHOWN) {
            let mark = if *placed { ' ' } else { '?' };
            write!(formatter, "\n{mark} {operation}")?;
        }
        Ok(())
    }
}

/// Checks every key of a history.
pub fn check(operations: &[Operation]) -> Verdict {
    let mut by_key: BTreeMap<&Key, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    let mut undecided = 0;
    for (key, operations) in by_key {
        match check_key(operations) {
            Ok(true) => {}
            Ok(false) => undecided += 1,
            Err(operations) => {
                let key = key.clone();
                return Verdict::Violated(Violation { key, operations });
            }
        }
    }
    if undecided == 0 {
        Verdict::Linearizable
    } else {
        Verdict::Undecided(undecided)
    }
}

/// Returns `Ok(true)` if an order exists and `Ok(false)` if the search gave up. Otherwise returns
/// the operations, flagged if they are in the longest order.
fn check_key(all: Vec<&Operation>) -> Result<bool, Vec<(bool, Operation)>> {
    let mut operations = all;
    operations.retain(|operation| {
        !matches!(
            (&operation.kind, &operation.outcome),
            (Kind::Get | Kind::Exists, Outcome::Unknown)
        )
    });
    operations.sort_by_key(|operation| operation.started);
    let mut search = Search {
        placed: vec![0; operations.len().div_ceil(64)],
        left: operations
            .iter()
            .filter(|operation| operation.outcome != Outcome::Unknown)
            .count(),
        unread: unread(&operations),
        operations,
        visited: BTreeSet::new(),
        steps: 0,
        best: (usize::MAX, Vec::new()),
    };
    if search.search(None, false) {
        Ok(true)
    } else if search.steps >= STEPS_MAX {
        Ok(false)
    } else {
        Err(search.longest())
    }
}

/// See [`Search::unread`].
fn unread(operations: &[&Operation]) -> Vec<bool> {
    let (mut read, mut existed) = (BTreeSet::new(), None);
    for one in operations {
        match (&one.kind, &one.outcome) {
            (_, Outcome::Value(found) | Outcome::Swapped(_, found)) => read.extend(found),
            (Kind::Swap(expected, _), _) => read.extend(expected),
            (_, Outcome::Exists(true)) => existed = existed.max(Some(one.ended)),
            _ => {}
        }
    }
    let is_unread = |one: &&Operation| match (&one.kind, &one.outcome) {
        (Kind::Put(value, 0), Outcome::Done) => {
            !read.contains(value) && existed < Some(one.started)
        }
        _ => false,
    };
    operations.iter().map(is_unread).collect()
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    /// True for each acknowledged put that no result can depend on.
    unread: Vec<bool>,
    /// Bit set of placed operations.
    placed: Vec<u64>,
    /// The number of unplaced operations with a known outcome.
    left: usize,
    visited: BTreeSet<(Vec<u64>, Option<usize>)>,
    steps: u64,
    /// The lowest `left` reached and its placed set, for the failure report.
    best: (usize, Vec<u64>),
}

impl Search<'_> {
    /// Places the remaining operations. `value` is the operation that wrote the current value. If
    /// `unseen` is set, that write has an unknown outcome and the next operation must observe it.
    fn search(&mut self, value: Option<usize>, unseen: bool) -> bool {
        if self.left == 0 {
            return true;
        }
        if self.left < self.best.0 {
            self.best = (self.left, self.placed.clone());
        }
        let stop = self.steps >= STEPS_MAX;
        if stop || (!unseen && !self.visited.insert((self.placed.clone(), value))) {
            return false;
        }
        let candidates = self.candidates();
        let plain = |number: &&usize| {
            let known = self.operations[**number].outcome != Outcome::Unknown;
            known && self.reads_value(**number) && self.place(**number, value) == Some(value)
        };
        if let Some(number) = candidates.iter().find(plain) {
            return self.try_next(*number, value);
        }
        let unread = candidates
            .iter()
            .copied()
            .find(|number| self.unread[*number]);
        candidates.iter().copied().enumerate().any(|(at, number)| {
            let waits = unread.is_some_and(|first| first != number) && !self.reads_value(number);
            if waits || self.has_twin(number, &candidates[..at]) {
                return false;
            }
            let next = (!unseen || self.reads_value(number)).then(|| self.place(number, value));
            next.flatten()
                .is_some_and(|next| self.try_next(number, next))
        })
    }

    /// Returns whether a write is interchangeable with one of `sooner`, which end no later.
    fn has_twin(&self, number: usize, sooner: &[usize]) -> bool {
        let own = self.operations[number];
        let is_same = |other: &Operation| other.kind == own.kind && other.outcome == own.outcome;
        // Writes with a TTL are not interchangeable, because expiry depends on their times.
        let has_no_ttl = matches!(own.kind, Kind::Put(_, 0) | Kind::Delete);
        has_no_ttl && sooner.iter().any(|other| is_same(self.operations[*other]))
    }

    /// Places an operation, searches on from there, and backtracks.
    fn try_next(&mut self, number: usize, next: Option<usize>) -> bool {
        self.steps += 1;
        let known = usize::from(self.operations[number].outcome != Outcome::Unknown);
        self.placed[number / 64] |= 1 << (number % 64);
        self.left -= known;
        let found = self.search(next, known == 0);
        self.placed[number / 64] &= !(1 << (number % 64));
        self.left += known;
        found
    }

    /// Returns whether an operation's result or effect depends on the current value.
    fn reads_value(&self, number: usize) -> bool {
        let kind = &self.operations[number].kind;
        !matches!(kind, Kind::Put(..) | Kind::Delete)
    }

    /// Returns the operations that may come next: those that started before any unplaced one ended.
    fn candidates(&self) -> Vec<usize> {
        let mut first_end = u64::MAX;
        let mut candidates = Vec::new();
        for (number, operation) in self.operations.iter().enumerate() {
            if self.placed[number / 64] & (1 << (number % 64)) != 0 {
                continue;
            }
            if operation.started > first_end {
                break;
            }
            first_end = first_end.min(operation.ended);
            candidates.push(number);
        }
        candidates.retain(|number| self.operations[*number].started <= first_end);
        candidates.sort_by_key(|number| self.operations[*number].ended);
        candidates
    }

    /// Returns the value after an operation, or `None` if its result does not fit the current
    /// value.
    fn place(&self, number: usize, value: Option<usize>) -> Option<Option<usize>> {
        let operation = self.operations[number];
        let present = value.and_then(|writer| self.written(writer));
        let may_be_gone = value.is_none_or(|writer| self.may_expire(writer, operation.ended));
        let after_read = |found: Option<&Bytes>| match found {
            None => may_be_gone.then_some(None),
            Some(_) => (found == present).then_some(value),
        };
        match (&operation.kind, &operation.outcome) {
            (Kind::Get, Outcome::Value(found)) => after_read(found.as_ref()),
            (Kind::Exists, Outcome::Exists(exists)) if *exists => value.map(|_| value),
            (Kind::Exists, Outcome::Exists(_)) => may_be_gone.then_some(None),
            (Kind::Put(..), _) => Some(Some(number)),
            (Kind::Delete, _) => Some(None),
            (Kind::Swap(_, new), Outcome::Swapped(true, found)) => {
                after_read(found.as_ref())?;
                Some(new.as_ref().map(|_| number))
            }
            (Kind::Swap(..), Outcome::Swapped(false, found)) => after_read(found.as_ref()),
            (Kind::Swap(expected, new), Outcome::Unknown) => {
                let fits = after_read(expected.as_ref()).is_some();
                fits.then_some(new.as_ref().map(|_| number))
            }
            _ => None,
        }
    }

    fn written(&self, writer: usize) -> Option<&Bytes> {
        match &self.operations[writer].kind {
            Kind::Put(value, _) | Kind::Swap(_, Some(value)) => Some(value),
            _ => None,
        }
    }

    fn may_expire(&self, writer: usize, ended: u64) -> bool {
        let Kind::Put(_, ttl_s @ 1..) = self.operations[writer].kind else {
            return false;
        };
        let skew = 2 * SKEW_MAX_MS.unsigned_abs() * 1_000_000;
        ended >= (self.operations[writer].started + ttl_s * 1_000_000_000).saturating_sub(skew)
    }

    /// Returns all operations, flagged if they are in the longest order found.
    fn longest(&self) -> Vec<(bool, Operation)> {
        let placed = |number: usize| self.best.1[number / 64] & (1 << (number % 64)) != 0;
        let all = self.operations.iter().enumerate();
        all.map(|(number, operation)| (placed(number), (*operation).clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    fn operation(started: u64, ended: u64, kind: Kind, outcome: Outcome) -> Operation {
        let key = (false, Bytes::from_static(b"k"));
        Operation {
            client: 0,
            key,
            kind,
            started,
            ended,
            outcome,
        }
    }

    fn put(started: u64, ended: u64, value: &'static str) -> Operation {
        operation(
            started,
            ended,
            Kind::Put(Bytes::from_static(value.as_bytes()), 0),
            Outcome::Done,
        )
    }

    fn get(started: u64, ended: u64, value: Option<&'static str>) -> Operation {
        let found = value.map(|value| Bytes::from_static(value.as_bytes()));
        operation(started, ended, Kind::Get, Outcome::Value(found))
    }

    fn unknown(mut write: Operation) -> Operation {
        write.ended = u64::MAX;
        write.outcome = Outcome::Unknown;
        write
    }

    #[test]
    fn stale_read_is_detected() {
        let fine = [
            put(1, 2, "a"),
            put(3, 6, "b"),
            get(4, 5, Some("a")),
            get(7, 8, Some("b")),
        ];
        assert_eq!(check(&fine), Verdict::Linearizable);
        let stale = [put(1, 2, "a"), put(3, 4, "b"), get(5, 6, Some("a"))];
        assert!(matches!(check(&stale), Verdict::Violated(_)));
        let back = [
            put(1, 2, "a"),
            put(3, 10, "b"),
            get(4, 5, Some("b")),
            get(6, 7, Some("a")),
        ];
        assert!(matches!(check(&back), Verdict::Violated(_)));
    }

    #[test]
    fn undetermined_write_applies_at_most_once() {
        let never = [
            put(1, 2, "a"),
            unknown(put(3, 4, "b")),
            get(9, 10, Some("a")),
        ];
        assert_eq!(check(&never), Verdict::Linearizable);
        let late = [
            put(1, 2, "a"),
            unknown(put(3, 4, "b")),
            get(5, 6, Some("a")),
            get(9, 10, Some("b")),
        ];
        assert_eq!(check(&late), Verdict::Linearizable);
        let twice = [
            unknown(put(1, 2, "b")),
            get(3, 4, Some("b")),
            put(5, 6, "a"),
            get(7, 8, Some("a")),
            get(9, 10, Some("b")),
        ];
        assert!(matches!(check(&twice), Verdict::Violated(_)));
    }

    #[test]
    fn an_acknowledged_write_must_not_vanish() {
        let lost = [put(1, 2, "a"), get(3, 4, None)];
        assert!(matches!(check(&lost), Verdict::Violated(_)));
    }

    #[test]
    fn swap_is_checked_against_its_previous_value() {
        let swap = |started, ended, expected, new, outcome| {
            let some = |value: Option<&'static str>| {
                value.map(|value| Bytes::from_static(value.as_bytes()))
            };
            operation(
                started,
                ended,
                Kind::Swap(some(expected), some(new)),
                outcome,
            )
        };
        let found = Some(Bytes::from_static(b"a"));
        let fine = [
            put(1, 2, "a"),
            swap(
                3,
                4,
                Some("a"),
                Some("b"),
                Outcome::Swapped(true, found.clone()),
            ),
            get(5, 6, Some("b")),
        ];
        assert_eq!(check(&fine), Verdict::Linearizable);
        let both = [
            put(1, 2, "a"),
            swap(
                3,
                4,
                Some("a"),
                Some("b"),
                Outcome::Swapped(true, found.clone()),
            ),
            swap(5, 6, Some("a"), Some("c"), Outcome::Swapped(true, found)),
        ];
        assert!(matches!(check(&both), Verdict::Violated(_)));
    }

    #[test]
    fn expiry_is_permanent_and_never_early() {
        let second = 1_000_000_000;
        let mut write = put(1, 2, "a");
        write.kind = Kind::Put(Bytes::from_static(b"a"), 10);
        let gone = [write.clone(), get(8 * second, 8 * second + 1, None)];
        assert_eq!(check(&gone), Verdict::Linearizable);
        let soon = [write.clone(), get(second, second + 1, None)];
        assert!(matches!(check(&soon), Verdict::Violated(_)));
        let revived = [
            write,
            get(8 * second, 8 * second + 1, None),
            get(9 * second, 9 * second + 1, Some("a")),
        ];
        assert!(matches!(check(&revived), Verdict::Violated(_)));
    }

    #[test]
    fn an_unknown_write_that_expired_unseen_explains_an_empty_key() {
        let second = 1_000_000_000;
        let lost = |ttl_s| {
            let mut write = put(10, u64::MAX, "b");
            write.kind = Kind::Put(Bytes::from_static(b"b"), ttl_s);
            write.outcome = Outcome::Unknown;
            [put(1, 2, "a"), write, get(8 * second, 8 * second + 1, None)]
        };
        assert_eq!(check(&lost(4)), Verdict::Linearizable);
        assert!(matches!(check(&lost(0)), Verdict::Violated(_)));
    }

    #[test]
    fn a_write_takes_effect_only_once() {
        for first in [put(1, 20, "a"), unknown(put(1, 2, "a"))] {
            let history = [
                first,
                get(3, 4, Some("a")),
                put(5, 6, "b"),
                get(7, 8, Some("a")),
            ];
            assert!(matches!(check(&history), Verdict::Violated(_)));
        }
    }

    /// Compares the checker with a brute-force search on small random histories.
    #[test]
    fn pruned_search_matches_exhaustive_search() {
        let mut random = StdRng::seed_from_u64(1);
        let mut verdicts = [0, 0];
        for _ in 0..30_000 {
            let operations = random_history(&mut random);
            let expected = any_order(&operations, &mut vec![false; operations.len()], None);
            let found = check(&operations) == Verdict::Linearizable;
            assert_eq!(found, expected, "{operations:#?}");
            verdicts[usize::from(found)] += 1;
        }
        assert!(verdicts.iter().all(|count| *count > 3000), "{verdicts:?}");
    }

    /// Clients that wait for an election produce such a history. Placing the fast put first is
    /// wrong, but that shows only after all other writes.
    #[test]
    fn handles_many_concurrent_writes() {
        let mut history = vec![put(0, 10, "last"), get(200, 201, Some("last"))];
        for number in 0..40 {
            let value = Kind::Put(number.to_string().into(), 0);
            let writes = [value, Kind::Delete];
            history.extend(writes.map(|kind| operation(1, 100 + number, kind, Outcome::Done)));
        }
        assert_eq!(check(&history), Verdict::Linearizable);
        history.push(get(202, 203, Some("7")));
        assert!(matches!(check(&history), Verdict::Violated(_)));
    }

    fn random_history(random: &mut StdRng) -> Vec<Operation> {
        const VALUES: [&str; 3] = ["a", "b", "c"];
        let bytes = |value: &'static str| Bytes::from_static(value.as_bytes());
        let one = |random: &mut StdRng| {
            let started = random.random_range(0..12_u64);
            let ended = started + 1 + random.random_range(0..5_u64);
            let some = |random: &mut StdRng| {
                random
                    .random_bool(0.7)
                    .then(|| bytes(VALUES[random.random_range(0..3)]))
            };
            let (kind, outcome) = match random.random_range(0..6_u64) {
                0..=1 => (Kind::Get, Outcome::Value(some(random))),
                2..=3 => (
                    Kind::Put(bytes(VALUES[random.random_range(0..3)]), 0),
                    Outcome::Done,
                ),
                4 => (Kind::Delete, Outcome::Done),
                _ => {
                    let (expected, new) = (some(random), some(random));
                    let outcome = Outcome::Swapped(true, expected.clone());
                    (Kind::Swap(expected, new), outcome)
                }
            };
            let lost = kind != Kind::Get && random.random_bool(0.4);
            let operation = operation(started, ended, kind, outcome);
            if lost { unknown(operation) } else { operation }
        };
        let count = random.random_range(3..=8);
        (0..count).map(|_| one(random)).collect()
    }

    /// Returns whether the operations that are not `done` can follow `value`, by brute force.
    fn any_order(operations: &[Operation], done: &mut Vec<bool>, value: Option<Bytes>) -> bool {
        let open = |number: usize| operations[number].outcome != Outcome::Unknown;
        let left: Vec<_> = (0..done.len()).filter(|number| !done[*number]).collect();
        if !left.iter().any(|number| open(*number)) {
            return true;
        }
        left.iter().any(|number| {
            let operation = &operations[*number];
            if left
                .iter()
                .any(|other| operations[*other].ended < operation.started)
            {
                return false;
            }
            let next = match (&operation.kind, &operation.outcome) {
                (Kind::Get, Outcome::Value(found)) if *found != value => return false,
                (Kind::Swap(expected, _), _) if *expected != value => return false,
                (Kind::Put(new, _), _) => Some(new.clone()),
                (Kind::Swap(_, new), _) => new.clone(),
                (Kind::Delete, _) => None,
                _ => value.clone(),
            };
            done[*number] = true;
            let found = any_order(operations, done, next);
            done[*number] = false;
            found
        })
    }
}
