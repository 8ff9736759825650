//! Correctness checkers. They depend on neither the simulated hosts nor the world.
//!
//! | module | runs | checks |
//! |---|---|---|
//! | [`laws`] | after every step | Leader and lease uniqueness, log matching, epochs and PD's state. |
//! | [`promises`] | on every Raft message | Votes and acknowledgements are durable before they are sent. |
//! | [`fates`] | on every applied batch | A transaction has one outcome on all of its keys. |
//! | [`replicas`] | on every report | Consistency checks pass, and region sizes are plausible. |
//! | [`counters`] | on reads and at the end | Pessimistic increments are not lost. |
//! | [`linearizable`] | at the end | The raw history of every key is linearizable. |
//! | [`snapshots`] | at the end | Snapshot isolation, using timestamps. |
//! | [`cycles`] | at the end | Snapshot isolation, using only the dependency graph. |
//! | [`seats`] | at the end | An insert succeeds only if its key is absent. |
//! | [`rules`] | at the end | The placement that placement rules require. |
//!
//! [`crate::history::History::timestamp`] checks timestamps as they are issued. The checks for
//! convergence and hibernation need the whole cluster and are in [`crate::run`].

pub mod counters;
pub mod cycles;
pub mod fates;
pub mod laws;
pub mod linearizable;
pub mod promises;
pub mod replicas;
pub mod rests;
pub mod rules;
pub mod seats;
pub mod snapshots;
