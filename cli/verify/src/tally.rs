//! The counts and the verdict of one workload.

use std::time::Duration;
use yadkv_client::{Error, TransactionError};

/// A workload, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    Register,
    Bank,
    WriteSkew,
    TxnRead,
    TxnWatch,
    RawRead,
    RawWatch,
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Bank => "bank",
            Self::WriteSkew => "write-skew",
            Self::TxnRead => "txn-read",
            Self::TxnWatch => "txn-watch",
            Self::RawRead => "raw-read",
            Self::RawWatch => "raw-watch",
        }
    }

    /// Returns the guarantees that the workload checks.
    pub fn guarantees(self) -> &'static str {
        match self {
            Self::Register => "linearizability",
            Self::Bank => "atomicity, isolation, durability",
            Self::WriteSkew => "serializability",
            Self::TxnRead => "exact snapshots",
            Self::TxnWatch => "exact checkpoints",
            Self::RawRead => "complete scans and batches",
            Self::RawWatch => "every change, in order",
        }
    }
}

/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Kept,
    Inconclusive,
    Violated,
}

#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub succeeded: u64,
    pub conflicts: u64,
    /// The calls that certainly had no effect.
    pub failed: u64,
    pub unknown: u64,
    pub last_error: Option<String>,
    /// The time since the start of the run.
    last_success: Duration,
    /// The longest time in which no call succeeded.
    pub stall: Duration,
    /// The first violation. The later ones usually follow from it.
    pub violation: Option<String>,
    /// The reason why a check could not be completed.
    pub unchecked: Option<String>,
}

impl Tally {
    /// Counts a call, and returns whether it has failed for another reason than a conflict.
    pub(crate) fn count(&mut self, result: Result<(), TransactionError>, now: Duration) -> bool {
        self.stall = self.stall.max(now.saturating_sub(self.last_success));
        let error = match result {
            Ok(()) => {
                self.succeeded += 1;
                self.last_success = now;
                return false;
            }
            Err(error) if error.is_retryable() => {
                self.conflicts += 1;
                return false;
            }
            Err(error) => error,
        };
        match error {
            TransactionError::Undetermined { .. }
            | TransactionError::Client(Error::OutcomeUnknown { .. }) => self.unknown += 1,
            TransactionError::Client(Error::TimestampFallback { .. }) => {
                self.violate(error.to_string())
            }
            _ => self.failed += 1,
        }
        self.last_error = Some(error.to_string());
        true
    }

    pub(crate) fn violate(&mut self, description: String) {
        self.violation.get_or_insert(description);
    }

    pub fn verdict(&self) -> Verdict {
        match (&self.violation, &self.unchecked) {
            (Some(_), _) => Verdict::Violated,
            (None, None) if self.succeeded > 0 => Verdict::Kept,
            (None, _) => Verdict::Inconclusive,
        }
    }
}
