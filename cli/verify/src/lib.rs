//! Workloads that check a cluster's guarantees from the outside, with the calls of the SDK.
//!
//! | module | responsibility |
//! |---|---|
//! | [`run`] | runs all workloads at once, and keeps a [`tally`] of each |
//! | [`register`] | raw calls on single keys, which it records as a [`history`] |
//! | [`linearizable`] | checks such a history |
//! | [`bank`] | transfers between accounts, which check atomicity, isolation and durability |
//! | [`rota`] | doctors who go on and off call, which checks serializability |
//! | `txn_reads` | compares every way to read transactional keys with a model of the commits |
//! | `raw_reads` | compares every way to read raw keys with their histories |
//! | `query` | makes the reads of the last two, and keeps a `digest` of each value |
//!
//! The caller supplies the clock and the seed, and polls the futures. `yadkv verify` and the soak test run all
//! workloads, the fault tests run the register and the bank, and the simulation uses the linearizability checker and
//! the rota.

pub mod bank;
mod digest;
pub mod history;
pub mod linearizable;
mod query;
mod raw_reads;
pub mod register;
pub mod rota;
pub mod run;
mod session;
pub mod tally;
mod txn_reads;

/// The number of key prefixes over which the workloads spread. Each should be a region of its own.
pub const PARTITIONS: usize = 4;

/// Returns the prefix of a run's keys in a partition.
pub fn prefix(partition: usize, run: u64) -> String {
    format!("{}/{run}/", partition % PARTITIONS)
}
