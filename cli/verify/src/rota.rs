//! The write-skew workload: doctors go on and off call, and one or two must be on call at all times.
//!
//! A doctor on call has a key, and writes no other. Each decision reads all keys, by a batch get or by scans. Under
//! snapshot isolation two doctors can leave together, or two can join although only one place is free. The latter
//! is a phantom, because each has read that the other's key does not exist.

use crate::bank::Failure;
use crate::{PARTITIONS, prefix};
use futures::TryStreamExt;
use std::ops::RangeInclusive;
use yadkv_client::proto::key::KeyRange;
use yadkv_client::{Pair, ScanOptions, Transaction, TransactionClient, TransactionError};

/// The number of doctors, each in a partition of their own.
pub const DOCTORS: usize = PARTITIONS;
const ALLOWED_ON_CALL: RangeInclusive<usize> = 1..=2;

/// The keys of one run.
#[derive(Clone)]
pub struct Rota {
    client: TransactionClient,
    run: u64,
}

impl Rota {
    /// The transactions have the isolation level of `client`.
    pub fn new(client: TransactionClient, run: u64) -> Self {
        Self { client, run }
    }

    fn key(&self, doctor: usize) -> String {
        format!("{}on-call", prefix(doctor, self.run))
    }

    /// Puts the first doctor on call.
    pub async fn open(&self) -> Result<(), TransactionError> {
        let transaction = self.client.begin().await?;
        transaction.put(self.key(0), "yes")?;
        transaction.commit().await.map(drop)
    }

    /// Deletes the keys.
    pub async fn close(&self) -> Result<(), TransactionError> {
        let transaction = self.client.begin().await?;
        for doctor in 0..DOCTORS {
            transaction.delete(self.key(doctor))?;
        }
        transaction.commit().await.map(drop)
    }

    /// Checks the rule, and lets a doctor join or leave if it allows that. `random` selects the kind of read.
    pub async fn decide(&self, doctor: usize, random: u64) -> Result<(), Failure> {
        let transaction = self.client.begin().await?;
        let is_on_call = if random.is_multiple_of(2) {
            self.get_all(&transaction).await?
        } else {
            self.scan_all(&transaction).await?
        };
        let count = is_on_call.iter().filter(|is_on_call| **is_on_call).count();
        if !ALLOWED_ON_CALL.contains(&count) {
            let ts = transaction.start().await?.version();
            return Err(Failure::Violation(format!(
                "write skew: {count} doctors are on call at timestamp {ts}, although every transaction has kept one or two"
            )));
        }
        if is_on_call[doctor] && ALLOWED_ON_CALL.contains(&(count - 1)) {
            transaction.delete(self.key(doctor))?;
        } else if !is_on_call[doctor] && ALLOWED_ON_CALL.contains(&(count + 1)) {
            transaction.put(self.key(doctor), "yes")?;
        }
        transaction.commit().await?;
        Ok(())
    }

    async fn get_all(&self, transaction: &Transaction) -> Result<Vec<bool>, TransactionError> {
        let keys = Vec::from_iter((0..DOCTORS).map(|doctor| self.key(doctor)));
        let values = transaction.batch_get(keys).await?;
        Ok(values.iter().map(Option::is_some).collect())
    }

    async fn scan_all(&self, transaction: &Transaction) -> Result<Vec<bool>, TransactionError> {
        let mut is_on_call = Vec::new();
        for doctor in 0..DOCTORS {
            let KeyRange { start, end } = KeyRange::prefix(self.key(doctor));
            let scan = transaction.scan(start, end, ScanOptions::default());
            let pairs: Vec<Pair> = scan.try_collect().await?;
            is_on_call.push(!pairs.is_empty());
        }
        Ok(is_on_call)
    }
}
