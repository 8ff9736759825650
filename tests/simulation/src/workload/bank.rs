//! The bank workload: optimistic transactions transfer money between accounts or read all balances.
//! [`crate::check::snapshot_isolation`] checks the history.
//!
//! Some clients crash at a random point of their commit, with requests still in flight.

use super::{KEYS, Work};
use crate::check::atomicity::GC_LIFE;
use crate::check::snapshot_isolation;
use crate::history::bank::{Balance, End, FIRST, Transaction as Noted};
use bytes::Bytes;
use futures::future::{Either, select};
use futures::{StreamExt, TryStreamExt};
use std::pin::pin;
use std::time::Duration;
use yadkv_client::{
    Error, Timestamp, Transaction, TransactionClient, TransactionError, TransactionResult,
};

/// Encodes a balance together with its writer and write count.
fn stored(balance: Balance) -> Bytes {
    let by = balance.by.unwrap_or(0);
    Bytes::from(format!("{} {by} {}", balance.amount, balance.times))
}

fn balance(value: Option<&Bytes>) -> Balance {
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
            by: Some(by),
            times,
        },
        // Map an invalid value to one that fails the check.
        (Some(_), None) => Balance {
            amount: i64::MIN / 64,
            by: Some(usize::MAX),
            times: 0,
        },
        (None, _) => Balance {
            amount: FIRST,
            by: None,
            times: 0,
        },
    }
}

/// Begins a transaction in a healthy cluster and returns its `start_ts` too.
pub(super) async fn begun(client: &TransactionClient) -> (Transaction, Timestamp) {
    let transaction = client.begin().await.expect("begin sends no request");
    let start = transaction.start().await;
    (
        transaction,
        start.expect("a quiet cluster gives timestamps"),
    )
}

/// Returns whether a `TooOld` error is legitimate. A crashed client's lock can block a reader for
/// longer than the simulation's GC life time.
pub(super) async fn has_aged(
    client: &TransactionClient,
    start: Timestamp,
    error: &TransactionError,
) -> bool {
    let (_, now) = begun(client).await;
    let age = Duration::from_millis(now.physical_ms - start.physical_ms);
    matches!(error, TransactionError::TooOld { .. }) && age >= GC_LIFE
}

impl Work {
    /// Runs transactions until the workload is stopped.
    pub async fn transfers(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let told = self.history.lock().bank.told;
            let transaction = client.begin().await.expect("begin sends no request");
            if let Ok(start) = transaction.start().await {
                let number = self.note(start, told);
                let end = self.carry_out(number, transaction).await;
                let mut history = self.history.lock();
                if let End::Committed(commit) = end {
                    history.bank.told = history.bank.told.max(commit);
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
    pub async fn look_once(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        let (number, looked) = loop {
            let told = self.history.lock().bank.told;
            let (transaction, start) = begun(&client).await;
            let number = self.note(start, told);
            match self.look(number, &transaction).await {
                Err(error) if has_aged(&client, start, &error).await => {}
                looked => break (number, looked),
            }
        };
        if let Err(error) = looked {
            let law = format!("a quiet cluster does not return the accounts: {error}");
            self.scheduler.lock().violated(law);
        }
        let counted = {
            let bank = &self.history.lock().bank;
            snapshot_isolation::count(bank, &bank.transactions[number].reads)
        };
        if let Err(law) = counted {
            self.scheduler.lock().violated(law);
        }
    }

    fn note(&self, start: Timestamp, told: u64) -> usize {
        let mut history = self.history.lock();
        history.bank.transactions.push(Noted {
            start: start.version(),
            told,
            reads: Vec::new(),
            writes: Vec::new(),
            end: End::Unknown,
        });
        history.bank.transactions.len() - 1
    }

    async fn carry_out(&mut self, number: usize, transaction: Transaction) -> End {
        let prepared = match self.random.below(100) {
            0..=29 => self.look(number, &transaction).await,
            _ => self.transfer(number, &transaction).await,
        };
        if let Err(error) = prepared {
            return self.ended(&error);
        }
        let is_mortal = self.random.chance(120);
        let life = self.random.between(0, 60);
        let commit = pin!(transaction.commit());
        let done = match is_mortal {
            false => commit.await,
            true => {
                let death = pin!(self.sleep(life));
                match select(commit, death).await {
                    Either::Left((done, _)) => done,
                    Either::Right(_) => return End::Unknown,
                }
            }
        };
        match done {
            Ok(commit) => End::Committed(commit.version()),
            Err(error) => self.ended(&error),
        }
    }

    /// Converts an error to an outcome. An unexpected error is a violation.
    fn ended(&self, error: &TransactionError) -> End {
        match error {
            TransactionError::Undetermined { .. } => return End::Unknown,
            TransactionError::Conflict { .. }
            | TransactionError::TooOld { .. }
            | TransactionError::Client(Error::Unavailable { .. }) => {}
            error => {
                let law = format!("client{}: a transaction fails: {error}", self.client);
                self.scheduler.lock().violated(law);
            }
        }
        End::Nothing
    }

    /// Reads all accounts from one snapshot.
    async fn look(&mut self, number: usize, transaction: &Transaction) -> TransactionResult<()> {
        let found: Vec<(usize, Balance)> = if self.random.chance(500) {
            let values = transaction.batch_get(KEYS).await?;
            values
                .iter()
                .map(|value| balance(value.as_ref()))
                .enumerate()
                .collect()
        } else {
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
            KEYS.iter()
                .map(|key| balance(value(key)))
                .enumerate()
                .collect()
        };
        self.history.lock().bank.transactions[number].reads = found;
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
                by: Some(number),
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
