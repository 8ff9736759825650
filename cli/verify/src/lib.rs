//! Workloads that check a cluster's guarantees from the outside, with only the calls that TiKV serves too.
//!
//! | module | responsibility |
//! |---|---|
//! | [`register`] | raw calls on single keys, which it records as a [`history`] |
//! | [`linearizable`] | checks such a history |
//! | [`bank`] | transfers between accounts, which check atomicity, isolation and durability |
//! | [`rota`] | doctors who go on and off call, which checks serializability |
//!
//! The caller supplies time, randomness and concurrency. `yadkv verify` runs all workloads, the fault tests run
//! the first, and the simulation uses the checker and the rota.

pub mod bank;
pub mod history;
pub mod linearizable;
pub mod register;
pub mod rota;

/// The number of key prefixes over which the workloads spread. Each should be a region of its own.
pub const PARTITIONS: usize = 4;

/// Returns the prefix of a run's keys in a partition.
pub fn prefix(partition: usize, run: u64) -> String {
    format!("{}/{run}/", partition % PARTITIONS)
}
