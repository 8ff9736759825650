//! Runs random sequences of all calls of a transaction against a plain model, while another client changes its keys.
//!
//! Every result must be the model's. That includes the commit, which must fail exactly if the model has a reason.

use super::races::{self, Outcome};
use crate::random::Random;
use crate::workload::KEYS;
use crate::workload::intercept::StoreCall;
use bytes::Bytes;
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use yadkv_client::{
    Isolation, Pair, Savepoint, ScanOptions, Transaction, TransactionClient, TransactionError,
    TransactionResult,
};

const TRANSACTIONS: usize = 300;
const CALLS_MAX: u64 = 14;
/// An empty bound is unbounded.
const BOUNDS: [&str; 5] = ["", "b", "h", "m", "p"];

type Key = &'static str;
type Data = BTreeMap<Key, Bytes>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    Conflict,
    AlreadyExists,
    NotFound,
}

/// What a savepoint restores.
#[derive(Clone, Default)]
struct Buffer {
    written: BTreeMap<Key, Option<Bytes>>,
    /// Says whether each key must exist at the commit.
    checks: BTreeMap<Key, bool>,
    /// The keys of `lock`.
    guarded: BTreeSet<Key>,
}

#[derive(Default)]
struct Model {
    stored: Data,
    snapshot: Option<Data>,
    /// The keys that others have written since the snapshot.
    changed: BTreeSet<Key>,
    read: BTreeSet<Key>,
    locked: BTreeSet<Key>,
    buffer: Buffer,
    /// Each savepoint with the buffer to which it returns.
    savepoints: Vec<(Savepoint, Buffer)>,
}

impl Model {
    fn snapshot(&mut self) -> &Data {
        self.snapshot.get_or_insert_with(|| self.stored.clone())
    }

    /// Returns the value of a key, and records the read if it is `validated`.
    fn get(&mut self, key: Key, validated: bool) -> Option<Bytes> {
        if let Some(value) = self.buffer.written.get(key) {
            return value.clone();
        }
        if self.locked.contains(key) {
            return self.stored.get(key).cloned();
        }
        if validated {
            self.read.insert(key);
        }
        self.snapshot().get(key).cloned()
    }

    /// Returns the value with which a scan shows a key. A key that is created after the scan has begun is not among them.
    fn scanned(&mut self, key: Key, was_own: bool, validated: bool) -> Option<Bytes> {
        if was_own || self.snapshot().contains_key(key) {
            return self.get(key, validated);
        }
        if validated {
            self.read.insert(key);
        }
        None
    }

    fn write(
        &mut self,
        key: Key,
        value: Option<Bytes>,
        must_exist: Option<bool>,
    ) -> Result<(), Failure> {
        match (must_exist, self.buffer.written.get(key)) {
            (Some(true), Some(None)) => return Err(Failure::NotFound),
            (Some(false), Some(Some(_))) => return Err(Failure::AlreadyExists),
            (Some(must_exist), None) => drop(self.buffer.checks.insert(key, must_exist)),
            _ => {}
        }
        self.buffer.written.insert(key, value);
        Ok(())
    }

    fn lock_for_update(&mut self, key: Key) -> Result<(), Failure> {
        self.snapshot();
        let is_guarded =
            self.buffer.guarded.contains(key) && !self.buffer.written.contains_key(key);
        if self.locked.insert(key)
            && self.changed.contains(key)
            && (self.read.contains(key) || is_guarded)
        {
            return Err(Failure::Conflict);
        }
        Ok(())
    }

    /// Returns every reason for which the commit fails.
    fn failures(&self, isolation: Isolation) -> Vec<Failure> {
        let buffer = &self.buffer;
        let mut failures = Vec::new();
        for (key, must_exist) in &buffer.checks {
            match (must_exist, self.stored.contains_key(key)) {
                (true, false) => failures.push(Failure::NotFound),
                (false, true) => failures.push(Failure::AlreadyExists),
                _ => {}
            }
        }
        let prewritten = BTreeSet::from_iter(buffer.written.keys().chain(&buffer.guarded));
        let is_overwritten =
            |key: &&Key| self.changed.contains(**key) && !self.locked.contains(**key);
        // All values differ, so a key that has the snapshot's value has not changed.
        let snapshot = self.snapshot.as_ref().unwrap_or(&self.stored);
        let has_stale_read = self
            .read
            .iter()
            .any(|key| snapshot.get(key) != self.stored.get(key));
        let only_reads = prewritten.is_empty() && self.locked.is_empty();
        let is_validated = isolation == Isolation::Serializable && !only_reads;
        if prewritten.iter().any(is_overwritten) || (is_validated && has_stale_read) {
            failures.push(Failure::Conflict);
        }
        failures
    }
}

/// One transaction, beside its model.
struct Run<'a> {
    transaction: Transaction,
    others: &'a TransactionClient,
    model: Model,
    random: &'a mut Random,
    calls: Vec<String>,
}

fn failure<T>(result: TransactionResult<T>) -> TransactionResult<Result<T, Failure>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(TransactionError::Conflict { .. }) => Ok(Err(Failure::Conflict)),
        Err(TransactionError::AlreadyExists { .. }) => Ok(Err(Failure::AlreadyExists)),
        Err(TransactionError::NotFound { .. }) => Ok(Err(Failure::NotFound)),
        Err(error) => Err(error),
    }
}

impl Run<'_> {
    fn compare<T: Debug + PartialEq>(&mut self, call: String, found: T, expected: T) -> Outcome {
        self.calls.push(format!("{call} = {found:?}"));
        if found != expected {
            return Err(format!("the model has {expected:?} after {:#?}", self.calls).into());
        }
        Ok(())
    }

    fn value(&mut self) -> Bytes {
        format!("{:x}", self.random.draw()).into()
    }

    /// Returns a handle for one read, and whether that is validated.
    fn reader(&mut self) -> (Transaction, bool) {
        if self.random.chance(200) {
            (self.transaction.unvalidated(), false)
        } else {
            (self.transaction.clone(), true)
        }
    }

    async fn read(&mut self, key: Key) -> Outcome {
        let (reader, validated) = self.reader();
        let (found, keys) = if self.random.chance(700) {
            (vec![reader.get(key).await?], vec![key])
        } else {
            let keys = vec![key, self.random.pick(&KEYS)];
            self.model.snapshot();
            (reader.batch_get(keys.clone()).await?, keys)
        };
        let expected = keys
            .iter()
            .map(|key| self.model.get(key, validated))
            .collect();
        self.compare(
            format!("get {keys:?}, validated: {validated}"),
            found,
            expected,
        )
    }

    async fn scan(&mut self) -> Outcome {
        let (reader, validated) = self.reader();
        let (start, mut end) = (self.random.pick(&BOUNDS), self.random.pick(&BOUNDS));
        if end < start {
            end = "";
        }
        let options = ScanOptions {
            limit: self
                .random
                .chance(400)
                .then(|| self.random.below(4) as usize),
            reverse: self.random.chance(400),
            keys_only: self.random.chance(200),
        };
        let mut keys = Vec::from_iter(
            KEYS.into_iter()
                .filter(|key| start <= *key && (end.is_empty() || *key < end)),
        );
        keys.sort_unstable();
        if options.reverse {
            keys.reverse();
        }
        let mut keys = keys.into_iter();
        let mut own = self.model.locked.clone();
        own.extend(self.model.buffer.written.keys());
        self.calls.push(format!(
            "scan {start:?} {end:?} {options:?}, validated: {validated}"
        ));
        let mut scan = reader.scan(start, end, options);
        for taken in 0..1 + self.random.below(6) as usize {
            // The transaction goes on while its scan is open.
            match self.random.below(8) {
                0 | 1 => {
                    let key = self.random.pick(&KEYS);
                    self.write(key)?;
                }
                2 => self.use_savepoint(),
                _ => {}
            }
            let found = scan.try_next().await?;
            self.model.snapshot();
            let mut expected = None;
            if options.limit != Some(taken) {
                expected = keys.find_map(|key| {
                    let mut value = self.model.scanned(key, own.contains(key), validated)?;
                    if options.keys_only {
                        value.clear();
                    }
                    let key = key.into();
                    Some(Pair { key, value })
                });
            }
            let has_ended = expected.is_none();
            self.compare("next".into(), found, expected)?;
            if has_ended {
                break;
            }
        }
        Ok(())
    }

    fn write(&mut self, key: Key) -> Outcome {
        let value = self.value();
        let (transaction, model) = (&self.transaction, &mut self.model);
        let (call, found, expected) = match self.random.below(9) {
            0..=2 => (
                "put",
                transaction.put(key, value.clone()),
                model.write(key, Some(value), None),
            ),
            3 | 4 => (
                "insert",
                transaction.insert(key, value.clone()),
                model.write(key, Some(value), Some(false)),
            ),
            5 | 6 => (
                "delete",
                transaction.delete(key),
                model.write(key, None, None),
            ),
            7 => (
                "delete_existing",
                transaction.delete_existing(key),
                model.write(key, None, Some(true)),
            ),
            _ => {
                model.buffer.guarded.insert(key);
                ("lock", transaction.lock(key), Ok(()))
            }
        };
        self.compare(format!("{call} {key}"), failure(found)?, expected)
    }

    /// Returns false if the lock has ended the transaction.
    async fn lock(&mut self, key: Key) -> Result<bool, Box<dyn std::error::Error + Send + Sync>> {
        let expected = self.model.lock_for_update(key);
        if self.random.chance(500) {
            let found = failure(self.transaction.lock_for_update([key]).await)?;
            self.compare(format!("lock_for_update {key}"), found, expected)?;
        } else {
            let found = failure(self.transaction.get_for_update(key).await)?;
            let value = expected.map(|()| self.model.get(key, false));
            self.compare(format!("get_for_update {key}"), found, value)?;
        }
        Ok(expected.is_ok())
    }

    fn use_savepoint(&mut self) {
        let model = &mut self.model;
        if model.savepoints.is_empty() || self.random.chance(500) {
            model
                .savepoints
                .push((self.transaction.savepoint(), model.buffer.clone()));
            return self.calls.push("savepoint".into());
        }
        let place = self.random.below(model.savepoints.len() as u64) as usize;
        let (savepoint, buffer) = model.savepoints[place].clone();
        self.transaction.roll_back_to(savepoint);
        // The writes that the later savepoints kept are gone too.
        for (_, later) in &mut model.savepoints[place..] {
            *later = buffer.clone();
        }
        model.buffer = buffer;
        self.calls.push(format!("roll back to savepoint {place}"));
    }

    async fn interfere(&mut self, key: Key) -> Outcome {
        if self.model.locked.contains(key) {
            return Ok(());
        }
        let value = self.random.chance(650).then(|| self.value());
        let work = |other: Transaction| {
            std::future::ready(match value.clone() {
                Some(value) => other.put(key, value),
                None => other.delete(key),
            })
        };
        self.others.retry(work).await?;
        self.calls
            .push(format!("another client sets {key} to {value:?}"));
        store(&mut self.model.stored, key, value);
        if self.model.snapshot.is_some() {
            self.model.changed.insert(key);
        }
        Ok(())
    }

    async fn calls_and_commit(&mut self, isolation: Isolation) -> Outcome {
        for _ in 0..self.random.below(CALLS_MAX) {
            // Half of the calls concern two keys, so that they build on each other.
            let keys = if self.random.chance(500) {
                &KEYS[..2]
            } else {
                &KEYS[..]
            };
            let key = self.random.pick(keys);
            match self.random.below(20) {
                0..=3 => self.read(key).await?,
                4 | 5 => self.scan().await?,
                6..=11 => self.write(key)?,
                12 | 13 => {
                    if !self.lock(key).await? {
                        return Ok(());
                    }
                }
                14..=16 => self.use_savepoint(),
                _ => self.interfere(key).await?,
            }
        }
        let failures = self.model.failures(isolation);
        let found = failure(self.transaction.clone().commit().await)?.map(drop);
        let expected = match found {
            Err(failure) if failures.contains(&failure) => found,
            _ => failures.first().copied().map_or(Ok(()), Err),
        };
        self.compare(format!("commit with {isolation:?}"), found, expected)?;
        if found.is_ok() {
            for (key, value) in std::mem::take(&mut self.model.buffer.written) {
                store(&mut self.model.stored, key, value);
            }
        }
        Ok(())
    }
}

fn store(data: &mut Data, key: Key, value: Option<Bytes>) {
    match value {
        Some(value) => data.insert(key, value),
        None => data.remove(key),
    };
}

/// Runs the transactions of one seed. A third of them have snapshot isolation, and the others the default.
pub fn run(seed: u64) -> Result<(), String> {
    races::run(seed, |mut task| async move {
        let others = task.intercepted(StoreCall::send).await;
        let default = task.intercepted(StoreCall::send).await;
        let mut stored = Data::new();
        for number in 0..TRANSACTIONS {
            let (client, isolation) = match number % 3 {
                0 => (
                    default.with_isolation(Isolation::Snapshot),
                    Isolation::Snapshot,
                ),
                _ => (default.clone(), Isolation::Serializable),
            };
            let mut run = Run {
                transaction: client.begin().await?,
                others: &others,
                model: Model {
                    stored,
                    ..Model::default()
                },
                random: &mut task.random,
                calls: Vec::new(),
            };
            run.calls_and_commit(isolation).await?;
            // The locks of a failed transaction must not make the next one conflict.
            client
                .wait_for_background(yadkv_client::Options::default().timeout)
                .await?;
            let found = others.begin().await?.batch_get(KEYS).await?;
            stored = std::mem::take(&mut run.model.stored);
            run.compare(
                "the data".into(),
                found,
                KEYS.map(|key| stored.get(key).cloned()).to_vec(),
            )?;
        }
        Ok(())
    })
}
