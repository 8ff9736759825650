//! Randomized transactions with duplicated and delayed commands.

use super::*;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The client locks its next key or, once all are locked, commits the next one, primary first.
    Advance,
    /// An earlier command is delivered again.
    Repeat(usize),
    /// A lock resolver treats the transaction as expired, and resolves the primary and one more
    /// key.
    Resolve,
}

#[derive(Clone, Debug)]
struct ModelTxn {
    start: u64,
    keys: Vec<u8>,
    /// The `for_update_ts` of each pessimistic lock, or `None` for an optimistic transaction.
    held: Option<Vec<u64>>,
    locked: usize,
    committed: usize,
    commit: Option<u64>,
    aborted: bool,
    /// Set once a resolver has seen the transaction rolled back.
    rolled_back: bool,
}

fn value(txn: &ModelTxn, name: u8) -> String {
    // Some values are too long to inline.
    let length = if (txn.start + u64::from(name)).is_multiple_of(3) {
        300
    } else {
        1
    };
    format!("{}", txn.start).repeat(length)
}

impl ModelTxn {
    /// Returns the timestamp from which no other transaction may commit the key before this one.
    fn since(&self, name: u8) -> u64 {
        let index = self.keys.iter().position(|key| *key == name);
        match (&self.held, index) {
            (Some(held), Some(index)) => held.get(index).copied().unwrap_or(u64::MAX),
            _ => self.start,
        }
    }

    fn prewrite(&self, fixture: &Fixture, name: u8) -> Vec<KeyError> {
        let (primary, mutation) = (self.keys[0], put(name, &value(self, name)));
        match self.held.as_ref().and_then(|held| held.iter().max()) {
            Some(latest) => fixture.prewrite_locked((self.start, *latest), primary, mutation),
            None => fixture.prewrite(self.start, primary, vec![mutation]),
        }
    }

    /// Sends the client's next command and updates the model from the response.
    fn advance(&mut self, fixture: &Fixture, now: u64) {
        let primary = self.keys[0];
        if self.aborted {
            return;
        }
        if let Some(held) = &mut self.held
            && let Some(name) = self.keys.get(held.len())
        {
            let errors = fixture.lock((self.start, now), primary, &[*name]).errors;
            match errors.first() {
                None => held.push(now),
                // The statement is retried later.
                Some(error) if error.locked.is_some() || error.conflict.is_some() => {}
                Some(_) => self.aborted = true,
            }
            return;
        }
        if self.locked < self.keys.len() {
            let name = self.keys[self.locked];
            let errors = self.prewrite(fixture, name);
            if errors.is_empty() {
                self.locked += 1;
            } else if errors[0].locked.is_some() {
            } else {
                self.aborted = true;
            }
            return;
        }
        let commit = *self.commit.get_or_insert(now);
        let Some(name) = self.keys.get(self.committed) else {
            return;
        };
        match fixture.commit(self.start, commit, &[*name]) {
            None => {
                assert!(!self.rolled_back, "{self:?} is committed after all");
                self.committed += 1;
            }
            Some(_) => {
                assert_eq!(
                    self.committed, 0,
                    "a secondary must commit after its primary"
                );
                (self.aborted, self.commit) = (true, None);
            }
        }
    }

    /// Sends an earlier command again.
    fn repeat(&self, which: usize, fixture: &Fixture) {
        let name = self.keys[which % self.keys.len()];
        let was_locked = which % self.keys.len() < self.locked;
        match self
            .commit
            .filter(|_| which.is_multiple_of(2) && self.committed > 0)
        {
            Some(commit) => drop(fixture.commit(self.start, commit, &self.keys[..self.committed])),
            None if was_locked => drop(self.prewrite(fixture, name)),
            None => {
                if let Some(first) = self.held.as_ref().and_then(|held| held.first()) {
                    drop(fixture.lock((self.start, *first), self.keys[0], &self.keys[..1]));
                }
            }
        }
    }

    fn resolve(&mut self, fixture: &Fixture) {
        let status = fixture.check(self.start, self.keys[0]);
        assert!(status.lock_info.is_none(), "it has expired");
        let committed = self.commit.filter(|_| self.committed > 0);
        assert_eq!(status.commit_version, committed.unwrap_or(0), "{self:?}");
        self.rolled_back = status.commit_version == 0;
        let name = self.keys[self.keys.len() - 1];
        assert_eq!(
            fixture.resolve(self.start, status.commit_version, &[name]),
            None
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// In any order of commands, a read returns exactly the data whose primary was committed by its
    /// timestamp, or a lock that names the right primary.
    #[test]
    fn reads_see_exactly_the_committed_data(
        wanted in prop::collection::vec(prop::collection::btree_set(b'a'..b'e', 1..4), 1..7),
        steps in prop::collection::vec((any::<prop::sample::Index>(), 0..10_u8, any::<usize>()), 1..70),
    ) {
        let fixture = Fixture::new();
        let mut txns: Vec<ModelTxn> = Vec::new();
        let mut wanted = wanted.into_iter();
        for (number, (which, kind, what)) in steps.into_iter().enumerate() {
            let now = (number as u64 + 1) * 10;
            if number % 5 == 0 && let Some(keys) = wanted.next() {
                txns.push(ModelTxn {
                    start: now, held: number.is_multiple_of(2).then(Vec::new), keys: keys.into_iter().collect(), locked: 0, committed: 0, commit: None, aborted: false, rolled_back: false,
                });
            }
            let at = which.index(txns.len());
            let step = match kind {
                0..=6 => Step::Advance,
                7 | 8 => Step::Repeat(what),
                _ => Step::Resolve,
            };
            match step {
                Step::Advance => txns[at].advance(&fixture, now + 5),
                Step::Repeat(what) => txns[at].repeat(what, &fixture),
                Step::Resolve => txns[at].resolve(&fixture),
            }
            let done: Vec<_> = txns.iter().filter(|txn| txn.committed > 0).collect();
            for (one, two) in done.iter().flat_map(|one| done.iter().map(move |two| (one, two))) {
                let mut shared = one.keys.iter().filter(|key| two.keys.contains(key));
                let between = shared.any(|key| Some(one.since(*key)) < two.commit && two.commit < one.commit);
                prop_assert!(!between, "lost update: {:?} {:?}", one, two);
            }
            let mut timestamps: BTreeSet<u64> = txns.iter().flat_map(|txn| [Some(txn.start), txn.commit]).flatten().collect();
            timestamps.insert(now + 9);
            for (ts, name) in timestamps.into_iter().flat_map(|ts| (b'a'..b'e').map(move |name| (ts, name))) {
                let by_then = |txn: &&ModelTxn| txn.committed > 0 && txn.commit <= Some(ts) && txn.keys.contains(&name);
                let latest = txns.iter().filter(by_then).max_by_key(|txn| txn.commit);
                let read = fixture.get(name, ts);
                match read.error.and_then(|error| error.locked) {
                    Some(lock) => {
                        let owner = txns.iter().find(|txn| txn.start == lock.lock_version).expect("the lock has an owner");
                        prop_assert!(owner.start <= ts && lock.primary_lock == key(owner.keys[0]));
                        // A committed key must not be locked.
                        let done = &owner.keys[..owner.committed];
                        prop_assert!(!done.contains(&name), "{owner:?}");
                    }
                    None => {
                        let expected = latest.map(|txn| value(txn, name)).unwrap_or_default();
                        prop_assert_eq!(&read.value, &expected, "key {} at {}: {:?}", char::from(name), ts, txns);
                    }
                }
            }
        }
        let pages: BTreeMap<u32, String> = (1..5).map(|limit| (limit, fixture.scan(u64::MAX, limit, false))).collect();
        for (limit, page) in &pages {
            prop_assert!(pages[&4].starts_with(page.as_str()), "{} of {:?}", limit, pages);
        }
        let mut backward: Vec<_> = fixture.scan(u64::MAX, 9, true).split(' ').map(String::from).collect();
        backward.reverse();
        prop_assert_eq!(backward.join(" "), fixture.scan(u64::MAX, 9, false));
    }
}
