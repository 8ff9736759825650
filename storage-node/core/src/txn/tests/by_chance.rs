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
struct Life {
    start: u64,
    keys: Vec<u8>,
    /// The `for_update_ts` of each pessimistic lock, or `None` for an optimistic transaction.
    held: Option<Vec<u64>>,
    locked: usize,
    committed: usize,
    commit: Option<u64>,
    over: bool,
    /// Set once a resolver has seen the transaction rolled back.
    ended: bool,
}

fn value(life: &Life, name: u8) -> String {
    // Some values are too long to inline.
    let length = if (life.start + u64::from(name)).is_multiple_of(3) {
        300
    } else {
        1
    };
    format!("{}", life.start).repeat(length)
}

impl Life {
    /// Returns the timestamp from which no other transaction may commit the key before this one.
    fn since(&self, name: u8) -> u64 {
        let place = self.keys.iter().position(|key| *key == name);
        match (&self.held, place) {
            (Some(held), Some(place)) => held.get(place).copied().unwrap_or(u64::MAX),
            _ => self.start,
        }
    }

    fn prewrite(&self, bench: &Bench, name: u8) -> Vec<KeyError> {
        let (primary, mutation) = (self.keys[0], put(name, &value(self, name)));
        match self.held.as_ref().and_then(|held| held.iter().max()) {
            Some(latest) => bench.prewrite_locked((self.start, *latest), primary, mutation),
            None => bench.prewrite(self.start, primary, vec![mutation]),
        }
    }

    /// Sends the client's next command and updates the model from the response.
    fn advance(&mut self, bench: &Bench, now: u64) {
        let primary = self.keys[0];
        if self.over {
            return;
        }
        if let Some(held) = &mut self.held
            && let Some(name) = self.keys.get(held.len())
        {
            let errors = bench.lock((self.start, now), primary, &[*name]).errors;
            match errors.first() {
                None => held.push(now),
                // The statement is retried later.
                Some(error) if error.locked.is_some() || error.conflict.is_some() => {}
                Some(_) => self.over = true,
            }
            return;
        }
        if self.locked < self.keys.len() {
            let name = self.keys[self.locked];
            let errors = self.prewrite(bench, name);
            match errors.is_empty() {
                true => self.locked += 1,
                false if errors[0].locked.is_some() => {}
                false => self.over = true,
            }
            return;
        }
        let commit = *self.commit.get_or_insert(now);
        let Some(name) = self.keys.get(self.committed) else {
            return;
        };
        match bench.commit(self.start, commit, &[*name]) {
            None => {
                assert!(!self.ended, "{self:?} is committed after all");
                self.committed += 1;
            }
            Some(_) => {
                assert_eq!(
                    self.committed, 0,
                    "a secondary must commit after its primary"
                );
                (self.over, self.commit) = (true, None);
            }
        }
    }

    /// Sends an earlier command again.
    fn repeat(&self, which: usize, bench: &Bench) {
        let name = self.keys[which % self.keys.len()];
        let was_locked = which % self.keys.len() < self.locked;
        match self
            .commit
            .filter(|_| which.is_multiple_of(2) && self.committed > 0)
        {
            Some(commit) => drop(bench.commit(self.start, commit, &self.keys[..self.committed])),
            None if was_locked => drop(self.prewrite(bench, name)),
            None => {
                if let Some(first) = self.held.as_ref().and_then(|held| held.first()) {
                    drop(bench.lock((self.start, *first), self.keys[0], &self.keys[..1]));
                }
            }
        }
    }

    fn resolve(&mut self, bench: &Bench) {
        let status = bench.check(self.start, self.keys[0]);
        assert!(status.lock_info.is_none(), "it has expired");
        let committed = self.commit.filter(|_| self.committed > 0);
        assert_eq!(status.commit_version, committed.unwrap_or(0), "{self:?}");
        self.ended = status.commit_version == 0;
        let name = self.keys[self.keys.len() - 1];
        assert_eq!(
            bench.resolve(self.start, status.commit_version, &[name]),
            None
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// In any order of commands, a read returns exactly the data whose primary was committed by its
    /// timestamp, or a lock that names the right primary.
    #[test]
    fn readers_see_what_was_committed(
        wanted in prop::collection::vec(prop::collection::btree_set(b'a'..b'e', 1..4), 1..7),
        steps in prop::collection::vec((any::<prop::sample::Index>(), 0..10_u8, any::<usize>()), 1..70),
    ) {
        let bench = Bench::new();
        let mut lives: Vec<Life> = Vec::new();
        let mut wanted = wanted.into_iter();
        for (number, (which, kind, what)) in steps.into_iter().enumerate() {
            let now = (number as u64 + 1) * 10;
            if number % 5 == 0 && let Some(keys) = wanted.next() {
                lives.push(Life {
                    start: now, held: number.is_multiple_of(2).then(Vec::new), keys: keys.into_iter().collect(), locked: 0, committed: 0, commit: None, over: false, ended: false,
                });
            }
            let at = which.index(lives.len());
            let step = match kind {
                0..=6 => Step::Advance,
                7 | 8 => Step::Repeat(what),
                _ => Step::Resolve,
            };
            match step {
                Step::Advance => lives[at].advance(&bench, now + 5),
                Step::Repeat(what) => lives[at].repeat(what, &bench),
                Step::Resolve => lives[at].resolve(&bench),
            }
            let done: Vec<_> = lives.iter().filter(|life| life.committed > 0).collect();
            for (one, two) in done.iter().flat_map(|one| done.iter().map(move |two| (one, two))) {
                let mut shared = one.keys.iter().filter(|key| two.keys.contains(key));
                let between = shared.any(|key| Some(one.since(*key)) < two.commit && two.commit < one.commit);
                prop_assert!(!between, "lost update: {:?} {:?}", one, two);
            }
            let mut moments: BTreeSet<u64> = lives.iter().flat_map(|life| [Some(life.start), life.commit]).flatten().collect();
            moments.insert(now + 9);
            for (ts, name) in moments.into_iter().flat_map(|ts| (b'a'..b'e').map(move |name| (ts, name))) {
                let by_then = |life: &&Life| life.committed > 0 && life.commit <= Some(ts) && life.keys.contains(&name);
                let newest = lives.iter().filter(by_then).max_by_key(|life| life.commit);
                let read = bench.get(name, ts);
                match read.error.and_then(|error| error.locked) {
                    Some(lock) => {
                        let owner = lives.iter().find(|life| life.start == lock.lock_version).expect("the lock has an owner");
                        prop_assert!(owner.start <= ts && lock.primary_lock == key(owner.keys[0]));
                        // A committed key must not be locked.
                        let done = &owner.keys[..owner.committed];
                        prop_assert!(!done.contains(&name), "{owner:?}");
                    }
                    None => {
                        let expected = newest.map(|life| value(life, name)).unwrap_or_default();
                        prop_assert_eq!(&read.value, &expected, "key {} at {}: {:?}", char::from(name), ts, lives);
                    }
                }
            }
        }
        let pages: BTreeMap<u32, String> = (1..5).map(|limit| (limit, bench.scan(u64::MAX, limit, false))).collect();
        for (limit, page) in &pages {
            prop_assert!(pages[&4].starts_with(page.as_str()), "{} of {:?}", limit, pages);
        }
        let mut backward: Vec<_> = bench.scan(u64::MAX, 9, true).split(' ').map(String::from).collect();
        backward.reverse();
        prop_assert_eq!(backward.join(" "), bench.scan(u64::MAX, 9, false));
    }
}
