//! Two workloads of serializable transactions that invite write skew.
//!
//! In the first, a transaction reads several accounts in various ways, and overwrites only one of them.
//! [`crate::check::cycles`] checks its history. Accounts are never deleted, so the second is the rota of
//! `yadkv verify`, whose rule depends on deletions and empty ranges.

use super::bank::{balance, stored};
use super::{ClientTask, KEYS};
use crate::history::bank::{Balance, TxnOutcome};
use futures::TryStreamExt;
use yadkv_client::{
    Isolation, Pair, ScanOptions, Transaction, TransactionClient, TransactionError,
    TransactionResult,
};
use yadkv_verify::bank::Failure;
use yadkv_verify::rota::Rota;

/// Crashes are rare, because each blocks the few accounts until its locks expire.
const CRASH_PERMILLE: u64 = 20;
/// Two keys of this size make a transaction too large for async commit.
const PADDING_KEY_BYTES: usize = 4200;

/// Locks keys that no other transaction uses, so that readers may push this one's commit. One of them is
/// the primary key, unless the transaction has a pessimistic lock.
pub(crate) fn make_large(transaction: &Transaction, owner: usize) -> TransactionResult<()> {
    for number in 0..2 {
        transaction.lock(format!("A{owner}/{number:0PADDING_KEY_BYTES$}"))?;
    }
    Ok(())
}

impl ClientTask {
    async fn isolated(&self, isolation: Isolation) -> TransactionClient {
        let client = self.connect(|| self.runtime()).await;
        client.transactions().with_isolation(isolation)
    }

    /// Runs transactions on the accounts until the workload is stopped.
    pub(crate) async fn skewed_writes(mut self, isolation: Isolation) {
        let client = self.isolated(isolation).await;
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("begin sends no request");
            if let Ok(start) = transaction.start().await {
                let number = self.note(start, 0);
                let end = match self.read_and_write(number, &transaction, isolation).await {
                    Ok(()) => {
                        self.commit_or_crash(&client, transaction, CRASH_PERMILLE)
                            .await
                    }
                    Err(TransactionError::Deadlock { .. }) => TxnOutcome::Aborted,
                    Err(error) => self.ended(&error),
                };
                self.history.lock().bank.transactions[number].end = end;
            }
            let pause = self.random.between(1, 60);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    async fn read_and_write(
        &mut self,
        number: usize,
        transaction: &Transaction,
        isolation: Isolation,
    ) -> TransactionResult<()> {
        let is_serializable = isolation == Isolation::Serializable;
        let mut reads = self.read_some(transaction).await?;
        let mut writes = Vec::new();
        if self.random.chance(800) {
            let position = self.random.below(reads.len() as u64) as usize;
            let (mut account, mut found) = reads[position];
            match self.random.below(8) {
                // This lock comes after the reads, and must conflict if it is granted on a newer version.
                0 | 1 => {
                    let (locked, _) = self.random.pick(&reads);
                    transaction.lock_for_update([KEYS[locked]]).await?;
                }
                2 if is_serializable => {
                    account = self.random.below(KEYS.len() as u64) as usize;
                    found = balance(transaction.get_for_update(KEYS[account]).await?.as_ref());
                    if !reads.contains(&(account, found)) {
                        reads.push((account, found));
                    }
                }
                3 => make_large(transaction, number)?,
                _ => {}
            }
            let new = Balance {
                writer: Some(number),
                times: found.times + 1,
                ..found
            };
            transaction.put(KEYS[account], stored(new))?;
            writes.push(account);
        }
        let noted = &mut self.history.lock().bank.transactions[number];
        noted.reads = reads;
        noted.writes = writes;
        Ok(())
    }

    /// Reads at least two accounts from the snapshot.
    async fn read_some(
        &mut self,
        transaction: &Transaction,
    ) -> TransactionResult<Vec<(usize, Balance)>> {
        let mut accounts = Vec::from_iter(0..KEYS.len());
        accounts.sort_by_key(|account| KEYS[*account]);
        let first = self.random.below(KEYS.len() as u64 - 1) as usize;
        let last = self.random.between(first as u64 + 1, KEYS.len() as u64) as usize;
        let accounts = &accounts[first..=last];
        let keys = Vec::from_iter(accounts.iter().map(|account| KEYS[*account]));
        let mut values = Vec::new();
        match self.random.below(3) {
            0 => values = transaction.batch_get(keys).await?,
            1 => {
                for key in keys {
                    values.push(transaction.get(key).await?);
                }
            }
            _ => {
                let options = ScanOptions {
                    reverse: self.random.chance(500),
                    ..ScanOptions::default()
                };
                let end = format!("{}\0", keys[keys.len() - 1]);
                let pairs: Vec<Pair> = transaction
                    .scan(keys[0], end, options)
                    .try_collect()
                    .await?;
                for key in keys {
                    let pair = pairs.iter().find(|pair| pair.key == key);
                    values.push(pair.map(|pair| pair.value.clone()));
                }
            }
        }
        let balances = values.iter().map(|value| balance(value.as_ref()));
        Ok(accounts.iter().copied().zip(balances).collect())
    }

    pub(crate) async fn rota(&self, isolation: Isolation) -> Rota {
        Rota::new(self.isolated(isolation).await, 0)
    }

    /// Lets a doctor join and leave the rota until the workload is stopped.
    pub(crate) async fn doctor(mut self, doctor: usize, isolation: Isolation) {
        let rota = self.rota(isolation).await;
        while !self.history.lock().stop {
            match rota.decide(doctor, self.random.draw()).await {
                Ok(()) => {}
                Err(Failure::Violation(violation)) => self.scheduler.lock().violated(violation),
                // Any outcome is allowed, but not every error.
                Err(Failure::Transaction(error)) => drop(self.ended(&error)),
            }
            let pause = self.random.between(1, 60);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }
}
