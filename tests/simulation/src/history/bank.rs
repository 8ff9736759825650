//! The records of the bank workload.

/// The initial balance of an account.
pub const INITIAL_BALANCE: i64 = 100;

/// The outcome of a transaction, as its client knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// Committed at this timestamp.
    Committed(u64),
    /// The transaction had no effect.
    Aborted,
    Unknown,
}

/// One version of an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balance {
    pub amount: i64,
    /// The index of the writing transaction, or `None` for the initial balance.
    pub writer: Option<usize>,
    /// The number of writes up to and including this version.
    pub times: u64,
}

/// The record of one transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// The transaction's `start_ts`.
    pub start: u64,
    /// The highest `commit_ts` that was acknowledged to any client before the transaction began.
    pub acknowledged_ts: u64,
    /// The accounts read, with the versions found.
    pub reads: Vec<(usize, Balance)>,
    /// The accounts written.
    pub writes: Vec<usize>,
    pub end: TxnOutcome,
}

/// The history of the bank workload.
#[derive(Clone, Debug, Default)]
pub struct Bank {
    /// The transactions, indexed by their number.
    pub transactions: Vec<Transaction>,
    /// The highest `commit_ts` acknowledged to any client.
    pub acknowledged_ts: u64,
}

impl Bank {
    /// Counts the transactions that are known to have committed.
    pub fn committed(&self) -> usize {
        let happened = |one: &&Transaction| matches!(one.end, TxnOutcome::Committed(_));
        self.transactions.iter().filter(happened).count()
    }
}
