//! The bank workload: optimistic transactions transfer money between accounts or read all balances.
//! [`crate::check::snapshot_isolation`] checks the history.
//!
//! Some clients crash at a random point of their commit, with requests still in flight.

use super::{ClientTask, KEYS};
use crate::check::atomicity::GC_LIFE;
use crate::check::snapshot_isolation;
use crate::history::bank::{Balance, INITIAL_BALANCE, Transaction as Noted, TxnOutcome};
use bytes::Bytes;
use futures::future::{Either, select};
use futures::{StreamExt, TryStreamExt};
use std::pin::pin;
use std::time::Duration;
use yadkv_client::{
    CommitOutcome, Error, Timestamp, Transaction, TransactionClient, TransactionError,
    TransactionResult,
};

/// Encodes a balance together with its writer and write count.
pub(super) fn stored(balance: Balance) -> Bytes {
    let by = balance.writer.unwrap_or(0);
    Bytes::from(format!("{} {by} {}", balance.amount, balance.times))
}

pub(super) fn balance(value: Option<&Bytes>) -> Balance {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    let read = text.and_then(|text| {
        let mut parts = text.split(' ');
        let amount = parts.next()?.parse().ok()?;
        Some((
            amount,
            parts.next()?.parse().ok()?,
            parts.next()?.parse().ok()?,
        ))
    });
    match (value, read) {
        (Some(_), Some((amount, by, times))) => Balance {
            amount,
            writer: Some(by),
            times,
        },
        // Map an invalid value to one that fails the check.
        (Some(_), None) => Balance {
            amount: i64::MIN / 64,
            writer: Some(usize::MAX),
            times: 0,
        },
        (None, _) => Balance {
            amount: INITIAL_BALANCE,
            writer: None,
            times: 0,
        },
    }
}

/// Begins a transaction in a healthy cluster and returns its `start_ts` too.
pub(super) async fn begin_with_ts(client: &TransactionClient) -> (Transaction, Timestamp) {
    let transaction = client.begin().await.expect("begin sends no request");
    let start = transaction.start().await;
    (
        transaction,
        start.expect("a quiet cluster gives timestamps"),
    )
}

/// Returns whether a `TooOld` error is legitimate. A crashed client's lock can block a reader for
/// longer than the simulation's GC life time.
pub(super) async fn is_past_gc_life(
    client: &TransactionClient,
    start: Timestamp,
    error: &TransactionError,
) -> bool {
    let (_, now) = begin_with_ts(client).await;
    let age = Duration::from_millis(now.physical_ms - start.physical_ms);
    matches!(error, TransactionError::TooOld { .. }) && age >= GC_LIFE
}

/// The transactions that a task runs.
#[derive(Clone, Copy)]
enum Mix {
    /// Transfers and reads of all accounts, some of which crash in their commit.
    All,
    Transfers,
    Scans,
}

impl ClientTask {
    /// Runs transactions of every kind until the workload is stopped.
    pub async fn transfers(self) {
        self.run_transactions(Mix::All).await;
    }

    /// Runs only transfers, and abandons none, so that their locks come and go quickly.
    pub async fn transfers_without_crashes(self) {
        self.run_transactions(Mix::Transfers).await;
    }

    /// Only scans the accounts.
    pub async fn audits(self) {
        self.run_transactions(Mix::Scans).await;
    }

    async fn run_transactions(mut self, mix: Mix) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let acknowledged_ts = self.history.lock().bank.acknowledged_ts;
            let transaction = client.begin().await.expect("begin sends no request");
            if let Ok(start) = transaction.start().await {
                let number = self.note(start, acknowledged_ts);
                let end = self.execute(&client, mix, number, transaction).await;
                let mut history = self.history.lock();
                if let TxnOutcome::Committed(commit) = end {
                    history.bank.acknowledged_ts = history.bank.acknowledged_ts.max(commit);
                }
                history.bank.transactions[number].end = end;
                drop(history);
                crate::note!(
                    self.scheduler.lock(),
                    "client{} transaction {number}: {end:?}",
                    self.client
                );
            }
            let pause = self.random.between(1, 40);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Reads all accounts once and checks their write counts.
    pub async fn verify_accounts(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        let (number, looked) = loop {
            let acknowledged_ts = self.history.lock().bank.acknowledged_ts;
            let (transaction, start) = begin_with_ts(&client).await;
            let number = self.note(start, acknowledged_ts);
            match self.read_accounts(number, &transaction).await {
                Err(error) if is_past_gc_life(&client, start, &error).await => {}
                looked => break (number, looked),
            }
        };
        if let Err(error) = looked {
            let violation = format!("a quiet cluster does not return the accounts: {error}");
            self.scheduler.lock().violated(violation);
        }
        let counted = {
            let bank = &self.history.lock().bank;
            snapshot_isolation::count(bank, &bank.transactions[number].reads)
        };
        if let Err(violation) = counted {
            self.scheduler.lock().violated(violation);
        }
    }

    pub(super) fn note(&self, start: Timestamp, acknowledged_ts: u64) -> usize {
        let mut history = self.history.lock();
        history.bank.transactions.push(Noted {
            start: start.version(),
            acknowledged_ts,
            reads: Vec::new(),
            writes: Vec::new(),
            end: TxnOutcome::Unknown,
        });
        history.bank.transactions.len() - 1
    }

    async fn execute(
        &mut self,
        client: &TransactionClient,
        mix: Mix,
        number: usize,
        transaction: Transaction,
    ) -> TxnOutcome {
        let prepared = match mix {
            Mix::All if self.random.below(100) < 30 => {
                self.read_accounts(number, &transaction).await
            }
            Mix::All | Mix::Transfers => self.transfer(number, &transaction).await,
            Mix::Scans => self.scan_accounts(number, &transaction).await,
        };
        if let Err(error) = prepared {
            return self.ended(&error);
        }
        let crash_permille = if matches!(mix, Mix::All) { 120 } else { 0 };
        self.commit_or_crash(client, transaction, crash_permille)
            .await
    }

    pub(super) async fn commit_or_crash(
        &mut self,
        client: &TransactionClient,
        transaction: Transaction,
        crash_permille: u64,
    ) -> TxnOutcome {
        let crashes = self.random.chance(crash_permille);
        let crash_ms = self.random.between(0, 60);
        let commit = pin!(transaction.commit());
        let done = if crashes {
            let death = pin!(self.sleep(crash_ms));
            match select(commit, death).await {
                Either::Left((done, _)) => done,
                Either::Right(_) => return TxnOutcome::Unknown,
            }
        } else {
            commit.await
        };
        match done {
            Ok(commit) => TxnOutcome::Committed(commit.version()),
            Err(TransactionError::Undetermined { token, .. }) => match client.outcome(&token).await
            {
                Ok(CommitOutcome::Committed(commit)) => TxnOutcome::Committed(commit.version()),
                Ok(CommitOutcome::Aborted) => TxnOutcome::Aborted,
                Ok(CommitOutcome::TooOldToKnow) | Err(Error::Unavailable { .. }) => {
                    TxnOutcome::Unknown
                }
                Err(error) => self.ended(&error.into()),
            },
            Err(error) => self.ended(&error),
        }
    }

    /// Converts an error to an outcome. An unexpected error is a violation.
    pub(super) fn ended(&self, error: &TransactionError) -> TxnOutcome {
        match error {
            TransactionError::Undetermined { .. } => return TxnOutcome::Unknown,
            TransactionError::Conflict { .. }
            | TransactionError::TooOld { .. }
            | TransactionError::Client(Error::Unavailable { .. }) => {}
            error => {
                let violation = format!("client{}: a transaction fails: {error}", self.client);
                self.scheduler.lock().violated(violation);
            }
        }
        TxnOutcome::Aborted
    }

    /// Reads all accounts from one snapshot.
    async fn read_accounts(
        &mut self,
        number: usize,
        transaction: &Transaction,
    ) -> TransactionResult<()> {
        if !self.random.chance(500) {
            return self.scan_accounts(number, transaction).await;
        }
        let values = transaction.batch_get(KEYS).await?;
        let found = values.iter().map(|value| balance(value.as_ref()));
        self.history.lock().bank.transactions[number].reads = found.enumerate().collect();
        Ok(())
    }

    /// Reads all accounts with a scan in either direction.
    async fn scan_accounts(
        &mut self,
        number: usize,
        transaction: &Transaction,
    ) -> TransactionResult<()> {
        let options = yadkv_client::ScanOptions {
            reverse: self.random.chance(500),
            ..Default::default()
        };
        let pairs: Vec<_> = transaction
            .scan("", "", options)
            .boxed()
            .try_collect()
            .await?;
        let value = |key: &str| {
            pairs
                .iter()
                .find(|pair| pair.key == key)
                .map(|pair| &pair.value)
        };
        let found = KEYS.iter().map(|key| balance(value(key)));
        self.history.lock().bank.transactions[number].reads = found.enumerate().collect();
        Ok(())
    }

    /// Transfers a random amount between two accounts.
    async fn transfer(
        &mut self,
        number: usize,
        transaction: &Transaction,
    ) -> TransactionResult<()> {
        let from = self.random.below(KEYS.len() as u64) as usize;
        let to = (from + 1 + self.random.below(KEYS.len() as u64 - 1) as usize) % KEYS.len();
        let amount = self.random.between(1, 9) as i64;
        let mut reads = Vec::new();
        for (account, change) in [(from, -amount), (to, amount)] {
            let found = balance(transaction.get(KEYS[account]).await?.as_ref());
            reads.push((account, found));
            let new = Balance {
                amount: found.amount + change,
                writer: Some(number),
                times: found.times + 1,
            };
            transaction.put(KEYS[account], stored(new))?;
        }
        let mut history = self.history.lock();
        let noted = &mut history.bank.transactions[number];
        (noted.reads, noted.writes) = (reads, vec![from, to]);
        Ok(())
    }
}
