//! The history of client operations in global virtual time, which the workloads record and the
//! checkers read.

pub mod bank;
pub mod registers;
pub mod unique_insert;

use crate::history::bank::Bank;
use crate::history::registers::Registers;
use crate::history::unique_insert::Attempt;
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_client::Timestamp;

pub use yadkv_verify::history::{Key, Kind, Operation, Outcome};

/// The records of all workloads.
#[derive(Default)]
pub struct History {
    /// The raw operations in invocation order.
    pub operations: Vec<Operation>,
    /// The number of operations that certainly had no effect.
    pub failed: u64,
    /// The attempts of raw writes that had an unknown outcome.
    pub copies: usize,
    /// The number of timestamps issued.
    pub timestamps: u64,
    /// Set to stop the workloads.
    pub stop: bool,
    /// The number of running workload tasks.
    pub working: usize,
    /// The bank workload's transactions.
    pub bank: Bank,
    /// The counter workload's outcomes.
    pub counts: Counts,
    /// The blind writes and reads of the hot-key workload.
    pub registers: Registers,
    /// The unique-insert workload's attempts.
    pub inserts: Vec<Attempt>,
    highest: u64,
    seen: BTreeSet<u64>,
    next_value: u64,
}

impl History {
    /// Returns a unique value.
    pub fn value(&mut self) -> Bytes {
        self.next_value += 1;
        Bytes::from(format!("v{}", self.next_value))
    }

    /// Returns the highest timestamp issued so far. A request that starts now must get a higher
    /// one.
    pub fn floor(&self) -> u64 {
        self.highest
    }

    /// Records a timestamp whose request started at `floor`. Returns a violation if it is not
    /// higher, or not unique.
    pub fn timestamp(&mut self, floor: u64, given: Timestamp) -> Option<String> {
        let version = given.version();
        self.timestamps += 1;
        self.highest = self.highest.max(version);
        if version <= floor {
            let before = Timestamp::from_version(floor);
            return Some(format!("timestamp {given:?} was issued after {before:?}"));
        }
        (!self.seen.insert(version)).then(|| format!("timestamp {given:?} was issued twice"))
    }
}

/// The outcomes of the counter transactions, as their clients know them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub committed: u64,
    pub unknown: u64,
}
