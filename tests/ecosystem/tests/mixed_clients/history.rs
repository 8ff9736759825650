//! The record of a run: what each transaction read and wrote, and what its client reported.

use std::collections::BTreeMap;
use std::fmt;

/// The balance of an account that no transaction has written.
pub(crate) const INITIAL_BALANCE: i64 = 100;

pub(crate) type TxnId = u64;

/// The value of a key. A write changes the balance and appends the writer's id, so a value names all of its earlier versions.
///
/// A list is a key whose balance never changes. A missing key has the default value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) balance: i64,
    pub(crate) writers: Vec<TxnId>,
}

impl Default for Value {
    fn default() -> Self {
        Self {
            balance: INITIAL_BALANCE,
            writers: Vec::new(),
        }
    }
}

impl Value {
    /// Parses the text that [`fmt::Display`] writes: the balance and the writers, separated by spaces.
    pub(crate) fn parse(text: &str) -> Self {
        let mut numbers = text.split(' ');
        let balance = numbers.next().and_then(|number| number.parse().ok());
        let writers: Option<_> = numbers.map(|number| number.parse().ok()).collect();
        let parsed = balance.zip(writers);
        let (balance, writers) = parsed.unwrap_or_else(|| panic!("malformed value {text:?}"));
        Self { balance, writers }
    }

    /// Returns the version that a transaction writes after reading this one.
    pub(crate) fn updated(&self, writer: TxnId, amount: i64) -> Self {
        Self {
            balance: self.balance + amount,
            writers: [&self.writers[..], &[writer]].concat(),
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.balance)?;
        let mut writers = self.writers.iter();
        writers.try_for_each(|writer| write!(formatter, " {writer}"))
    }
}

pub(crate) type Values = BTreeMap<String, Value>;

/// The result of a transaction, as the client reported it to the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The commit succeeded, with this commit timestamp.
    Committed(u64),
    /// The commit failed for certain, or the client never tried to commit.
    #[default]
    Failed,
    /// The client reported an undetermined result, or was stopped during the commit.
    Unknown,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Transaction {
    /// The client, the plan and the errors, for the failure report.
    pub(crate) description: String,
    pub(crate) start_ts: u64,
    /// The highest commit timestamp that any client had acknowledged before this transaction began.
    pub(crate) acknowledged_before: u64,
    /// The values read at `start_ts`.
    pub(crate) snapshot_reads: Values,
    /// The values returned with pessimistic locks, which are the latest ones at that moment.
    pub(crate) locked_reads: Values,
    /// The amount added to each written key.
    pub(crate) writes: BTreeMap<String, i64>,
    pub(crate) outcome: Outcome,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) transactions: BTreeMap<TxnId, Transaction>,
    /// All keys, read after every client had stopped.
    pub(crate) final_values: Values,
}
