//! The transactions that change the keys, each of which tells the model its outcome.

use super::checker::Checker;
use super::keys::Section;
use super::model::{Model, Outcome};
use super::versions::{Expiry, ReadTime, Write};
use crate::bank::Failure;
use crate::digest::{Digest, LABEL_BYTES, unique_value};
use crate::query::{Observation, Query, Source};
use crate::tally::Workload;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use yadkv_client::{CommitOutcome, CommitToken, Transaction, TransactionError};
use yadkv_proto::ts::Ts;

/// The length of a run of keys. A gap needs 128, and the longer runs are too large for async commit.
const RUN_KEYS: RangeInclusive<usize> = 130..=200;
/// The length of a long value, which a store keeps apart from its version.
const LONG_BYTES: RangeInclusive<usize> = 256..=16 << 10;
/// The length of the few values that a store moves into a blob file.
const BLOB_BYTES: usize = 40 << 10;
const TTL_MS: RangeInclusive<u64> = 1..=1000;

/// Commits a transaction of a few keys, with any of the protocols.
pub(super) async fn write_few(checker: &Checker, random: &mut StdRng) -> Result<(), Failure> {
    let mut writer = Writer::begin(checker).await?;
    match random.random_range(0..10) {
        // Without a read, the store computes the counter.
        0 => return writer.count(random)?.commit().await,
        1 => writer.lock_row(random).await?,
        2 => writer.read(random).await?,
        3 => writer = writer.count(random)?,
        4 | 5 => writer.put_long(random)?,
        _ => {}
    }
    writer.change_rows(random)?;
    writer.commit().await
}

/// Commits a transaction that writes all expiring keys.
pub(super) async fn fill(checker: &Checker, random: &mut StdRng) -> Result<(), Failure> {
    let mut writer = Writer::begin(checker).await?;
    let keys = checker.keys.span(Section::Expiring, Section::Expiring);
    writer.put_expiring(random, keys).await?;
    writer.commit().await
}

/// Commits a transaction that writes a long run of keys, and a key of the other region.
pub(super) async fn write_many(checker: &Checker, random: &mut StdRng) -> Result<(), Failure> {
    let keys = &checker.keys;
    let mut writer = Writer::begin(checker).await?;
    let count = random.random_range(RUN_KEYS);
    match random.random_range(0..8) {
        0 if checker.is_yadkv => {
            let expiring = keys.adjacent(random, Section::Expiring, count);
            writer.put_expiring(random, expiring).await?;
        }
        1..=3 => {
            for key in keys.adjacent(random, Section::Queue, count) {
                writer.put(key, unique_value(random, LABEL_BYTES))?;
            }
        }
        _ => {
            for key in keys.adjacent(random, Section::Queue, count) {
                writer.delete(key)?;
            }
        }
    }
    let far = keys.any(random, Section::Far);
    writer.put(&far, unique_value(random, LABEL_BYTES))?;
    writer.commit().await
}

/// A transaction, with what the model needs to know of it.
struct Writer<'a> {
    checker: &'a Checker,
    transaction: Transaction,
    /// A time before the transaction has asked for its start timestamp.
    began: Duration,
    writes: BTreeMap<Bytes, Write>,
    /// The value of the key that the transaction has locked.
    locked: Option<Observation>,
}

impl<'a> Writer<'a> {
    async fn begin(checker: &'a Checker) -> Result<Self, Failure> {
        checker.wait_until(Model::has_room_for_commit).await;
        Ok(Self {
            checker,
            began: checker.session.now(),
            transaction: checker.transactions.begin().await?,
            writes: BTreeMap::new(),
            locked: None,
        })
    }

    fn put(&mut self, key: &Bytes, value: Bytes) -> Result<(), TransactionError> {
        self.writes
            .insert(key.clone(), Write::Put(Digest::of(&value)));
        self.transaction.put(key, value)
    }

    fn delete(&mut self, key: &Bytes) -> Result<(), TransactionError> {
        self.writes.insert(key.clone(), Write::Delete);
        self.transaction.delete(key)
    }

    fn change_rows(&mut self, random: &mut StdRng) -> Result<(), TransactionError> {
        for _ in 0..random.random_range(1..=4) {
            let section = if random.random() {
                Section::Row
            } else {
                Section::Far
            };
            let key = self.checker.keys.any(random, section);
            if random.random_ratio(1, 4) {
                self.delete(&key)?;
            } else {
                self.put(&key, unique_value(random, LABEL_BYTES))?;
            }
        }
        Ok(())
    }

    fn put_long(&mut self, random: &mut StdRng) -> Result<(), TransactionError> {
        for key in self.checker.keys.adjacent(random, Section::Big, 4) {
            let bytes = if random.random_ratio(1, 16) {
                BLOB_BYTES
            } else {
                random.random_range(LONG_BYTES)
            };
            self.put(key, unique_value(random, bytes))?;
        }
        Ok(())
    }

    /// Adds to a counter, or now and then deletes it.
    fn count(mut self, random: &mut StdRng) -> Result<Self, TransactionError> {
        let key = self.checker.keys.any(random, Section::Counter);
        if random.random_ratio(1, 32) {
            self.delete(&key)?;
        } else {
            let amount = random.random_range(1..=1000);
            self.transaction.add(&key, amount)?;
            self.writes.insert(key, Write::Add(amount));
        }
        Ok(self)
    }

    async fn put_expiring(&mut self, random: &mut StdRng, keys: &[Bytes]) -> Result<(), Failure> {
        let start = self.checker.note_timestamp(self.transaction.start().await?);
        let ttl_ms = random.random_range(TTL_MS);
        // The commit adds the time for which the transaction has been open.
        let expiry = Expiry {
            earliest_ms: start.physical_ms() + ttl_ms,
            latest_ms: start.physical_ms() + ttl_ms,
        };
        for key in keys {
            let value = unique_value(random, LABEL_BYTES);
            let write = Write::Expiring(Digest::of(&value), expiry);
            self.writes.insert(key.clone(), write);
            self.transaction
                .put_with_ttl(key, value, Duration::from_millis(ttl_ms))?;
        }
        Ok(())
    }

    /// Reads in any way. The transaction must not have written yet, because it would see its own writes.
    async fn read(&self, random: &mut StdRng) -> Result<(), Failure> {
        let at = self.checker.note_timestamp(self.transaction.start().await?);
        let keys = self.checker.keys.to_read(random);
        let source = Source::Transaction(self.transaction.clone());
        let query = Query::random(random, keys);
        self.checker.read(query, &source, "a transaction", at).await
    }

    async fn lock_row(&mut self, random: &mut StdRng) -> Result<(), Failure> {
        let key = self.checker.keys.any(random, Section::Row);
        let value = self.transaction.get_for_update(&key).await?;
        let mut observation = Query::Get(key.clone()).observe_values(&[value]);
        observation.description = "a get for update, whose lock was still held".into();
        self.locked = Some(observation);
        Ok(self.put(&key, unique_value(random, LABEL_BYTES))?)
    }

    async fn commit(mut self) -> Result<(), Failure> {
        let checker = self.checker;
        let ticket = checker.model.lock().begin_commit();
        let result = self.transaction.commit().await;
        let open_ms = (checker.session.now() - self.began).as_millis() as u64 + 1;
        for write in self.writes.values_mut() {
            if let Write::Expiring(_, expiry) = write {
                expiry.latest_ms += open_ms;
            }
        }
        let outcome = match &result {
            Ok(at) => Some(Outcome::Committed(Ts(at.version()))),
            Err(TransactionError::Undetermined { token, .. }) => decide(checker, token).await,
            Err(_) => Some(Outcome::Aborted),
        };
        // Without an outcome the commit stays open, so that no read is checked that may have seen it.
        if let Some(outcome) = outcome {
            let violations = checker
                .model
                .lock()
                .end_commit(ticket, outcome, self.writes);
            checker.report(violations);
        }
        // The lock has kept all other writers away until the commit.
        if let (Some(Outcome::Committed(at)), Some(locked)) = (outcome, self.locked) {
            checker.submit(Workload::TxnRead, locked, ReadTime::At(at.prev()));
        }
        result?;
        Ok(())
    }
}

/// Finds out what has become of a commit without a response. It gives up only once the run is out of time.
async fn decide(checker: &Checker, token: &CommitToken) -> Option<Outcome> {
    let session = &checker.session;
    loop {
        let decided = match checker.transactions.outcome(token).await {
            Ok(CommitOutcome::Committed(at)) => Ok(Outcome::Committed(Ts(at.version()))),
            Ok(CommitOutcome::Aborted) => Ok(Outcome::Aborted),
            Ok(CommitOutcome::TooOldToKnow) => checker.now().await.map(Outcome::Forgotten),
            Err(error) => Err(error),
        };
        match decided {
            Ok(outcome) => return Some(outcome),
            Err(error) if session.is_out_of_time() => {
                let reason = format!("the outcome of a commit cannot be found out: {error}");
                session.leave_unchecked(Workload::TxnRead, reason);
                return None;
            }
            Err(error) => session.record(Workload::TxnRead, Err(error.into())).await,
        }
    }
}
