//! The bank workload: optimistic and pessimistic transfers between accounts in several regions.
//!
//! | check | guarantee |
//! |---|---|
//! | Every snapshot has the initial total. | atomicity and snapshot isolation |
//! | A teller's counter has all its acknowledged transfers. | durability, and real-time order |
//! | It has none that was reported as failed. | a failed commit is invisible |
//!
//! The checks run with the transactions and keep no history, so a run may last any time.

use crate::prefix;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use yadkv_client::{Transaction, TransactionClient, TransactionError};

const INITIAL_BALANCE: u64 = 100;
const AMOUNT_MAX: u64 = 20;

/// The reason why a step has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The cluster has broken a guarantee.
    Violation(String),
    /// The transaction has failed, which is allowed.
    Transaction(TransactionError),
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        Self::Transaction(error)
    }
}

/// The size of a bank.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    /// At least two.
    pub accounts: usize,
    pub tellers: usize,
    /// The length to which a balance is padded with zeros.
    pub balance_bytes: usize,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            accounts: 32,
            tellers: 4,
            balance_bytes: 0,
        }
    }
}

/// The keys of one run.
#[derive(Clone)]
pub struct Bank {
    client: TransactionClient,
    run: u64,
    layout: Layout,
}

impl Bank {
    pub fn new(client: TransactionClient, run: u64) -> Self {
        Self::with_layout(client, run, Layout::default())
    }

    pub fn with_layout(client: TransactionClient, run: u64, layout: Layout) -> Self {
        assert!(layout.accounts >= 2, "a transfer needs two accounts");
        Self {
            client,
            run,
            layout,
        }
    }

    fn balance(&self, amount: u64) -> String {
        format!("{amount:0width$}", width = self.layout.balance_bytes)
    }

    fn accounts(&self) -> impl Iterator<Item = String> {
        (0..self.layout.accounts).map(|number| self.account(number))
    }

    fn account(&self, number: usize) -> String {
        format!("{}account{number}", prefix(number, self.run))
    }

    fn counter(&self, teller: usize) -> String {
        format!("{}teller{teller}", prefix(teller, self.run))
    }

    fn initial_values(&self) -> impl Iterator<Item = (String, String)> {
        let accounts = self
            .accounts()
            .map(|key| (key, self.balance(INITIAL_BALANCE)));
        let counters = (0..self.layout.tellers).map(|teller| (self.counter(teller), "0".into()));
        accounts.chain(counters)
    }

    /// Creates the keys.
    pub async fn open(&self) -> Result<(), TransactionError> {
        let transaction = self.client.begin().await?;
        self.initial_values()
            .try_for_each(|(key, value)| transaction.put(key, value))?;
        transaction.commit().await.map(drop)
    }

    /// Deletes the keys.
    pub async fn close(&self) -> Result<(), TransactionError> {
        let transaction = self.client.begin().await?;
        self.initial_values()
            .try_for_each(|(key, _)| transaction.delete(key))?;
        transaction.commit().await.map(drop)
    }

    /// Checks the total of one snapshot.
    pub async fn audit(&self) -> Result<(), Failure> {
        let transaction = self.client.begin().await?;
        let values = transaction.batch_get(self.accounts()).await?;
        let found = self.accounts().zip(values);
        let snapshot = found.filter_map(|(key, value)| Some((key.into(), value?)));
        let ts = transaction.start().await?.version();
        match self.check_total(&snapshot.collect()) {
            Err(Failure::Violation(reason)) => {
                Err(Failure::Violation(format!("{reason} at timestamp {ts}")))
            }
            result => result,
        }
    }

    /// Checks the total of a snapshot that the caller has read, for example from a restored cluster.
    pub fn check_total(&self, snapshot: &BTreeMap<Bytes, Bytes>) -> Result<(), Failure> {
        let mut total = 0_u64;
        for key in self.accounts() {
            let value = snapshot.get(key.as_bytes()).cloned();
            total = total.saturating_add(number(&key, value)?);
        }
        let expected = self.layout.accounts as u64 * INITIAL_BALANCE;
        if total != expected {
            return Err(Failure::Violation(format!(
                "the accounts have a total of {total} instead of {expected}"
            )));
        }
        Ok(())
    }

    /// Returns the tellers, which may work concurrently.
    pub fn tellers(&self) -> Vec<Teller> {
        let teller = |number| Teller {
            bank: self.clone(),
            counter: self.counter(number),
            commits: Commits(0..=0),
        };
        (0..self.layout.tellers).map(teller).collect()
    }
}

fn number(key: &str, value: Option<Bytes>) -> Result<u64, Failure> {
    let value = value.ok_or_else(|| Failure::Violation(format!("key {key} has disappeared")))?;
    let number = std::str::from_utf8(&value)
        .ok()
        .and_then(|text| text.parse().ok());
    number.ok_or_else(|| {
        Failure::Violation(format!(
            "key {key} has the value \"{}\", which was never written",
            value.escape_ascii()
        ))
    })
}

/// A client that makes one transfer at a time, and counts them in a key of its own.
pub struct Teller {
    bank: Bank,
    counter: String,
    commits: Commits,
}

impl Teller {
    /// Makes the transfer that `random` selects.
    pub async fn transfer(&mut self, random: u64) -> Result<(), Failure> {
        self.transfer_with(random, |_, _| Ok(())).await
    }

    /// Makes a transfer to which `extend` adds its own writes. It gets the transfer's three keys.
    pub async fn transfer_with(
        &mut self,
        random: u64,
        extend: impl FnOnce(&Transaction, [&str; 3]) -> Result<(), TransactionError>,
    ) -> Result<(), Failure> {
        let [from, step, amount, mode] =
            [0, 16, 32, 48].map(|shift| usize::from((random >> shift) as u16));
        let accounts = self.bank.layout.accounts;
        let to = from + 1 + step % (accounts - 1);
        let [from, to] = [from, to].map(|number| self.bank.account(number % accounts));
        let transaction = self.bank.client.begin().await?;
        let read = async |key: &String| {
            let value = match mode % 2 {
                0 => transaction.get(key.clone()).await?,
                _ => transaction.get_for_update(key.clone()).await?,
            };
            number(key, value)
        };
        let count = read(&self.counter).await?;
        self.commits.observe(&self.counter, count)?;
        let (source, target) = (read(&from).await?, read(&to).await?);
        let amount = source.min(1 + amount as u64 % AMOUNT_MAX);
        extend(&transaction, [&from, &to, &self.counter])?;
        transaction.put(from, self.bank.balance(source - amount))?;
        transaction.put(to, self.bank.balance(target.saturating_add(amount)))?;
        transaction.put(self.counter.clone(), (count + 1).to_string())?;
        let result = transaction.commit().await.map(drop);
        self.commits.record(count + 1, &result);
        Ok(result?)
    }

    /// Accepts any value of the counter at the next transfer, so that the teller can continue after
    /// a violation.
    pub fn resume(&mut self) {
        self.commits = Commits(0..=u64::MAX);
    }

    /// Checks the counter after the last transfer.
    pub async fn audit(&mut self) -> Result<(), Failure> {
        let value = self
            .bank
            .client
            .begin()
            .await?
            .get(self.counter.clone())
            .await?;
        self.commits
            .observe(&self.counter, number(&self.counter, value)?)
    }
}

/// The values that a counter may have, given what its teller has been told.
#[derive(Debug)]
struct Commits(RangeInclusive<u64>);

impl Commits {
    fn observe(&mut self, key: &str, count: u64) -> Result<(), Failure> {
        let (least, most) = (*self.0.start(), *self.0.end());
        if count < least {
            return Err(Failure::Violation(format!(
                "a commit is lost: {key} counts {count} transfers, but {least} were acknowledged or read"
            )));
        }
        if count > most {
            return Err(Failure::Violation(format!(
                "a failed commit is visible: {key} counts {count} transfers, but at most {most} can have committed"
            )));
        }
        self.0 = count..=most;
        Ok(())
    }

    fn record(&mut self, count: u64, result: &Result<(), TransactionError>) {
        match result {
            // An earlier transfer with an unknown outcome now conflicts with this one.
            Ok(()) => self.0 = count..=count,
            Err(TransactionError::Undetermined { .. }) => self.0 = *self.0.start()..=count,
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_may_show_only_what_its_commits_allow() {
        let unknown = Err(TransactionError::Undetermined {
            last: String::new(),
            token: "1-2a-7-10000000000-616461-7bb69d63"
                .parse()
                .expect("it is valid"),
        });
        let failed = Err(TransactionError::Conflict { key: Bytes::new() });
        for (results, reads, is_allowed) in [
            (&[&Ok(())][..], &[1][..], true),
            (&[&Ok(())], &[0], false),
            (&[&failed], &[0], true),
            (&[&failed], &[1], false),
            (&[&unknown, &failed], &[0, 1], true),
            (&[&unknown], &[1, 0], false),
            (&[&unknown, &Ok(())], &[2], false),
        ] {
            let mut commits = Commits(0..=0);
            results.iter().for_each(|result| commits.record(1, result));
            let observed = reads
                .iter()
                .try_for_each(|count| commits.observe("k", *count));
            assert_eq!(observed.is_ok(), is_allowed, "{results:?} {reads:?}");
        }
    }
}
