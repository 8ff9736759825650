//! Correctness checkers. They depend on neither the simulated hosts nor the world.
//!
//! | module | runs | checks |
//! |---|---|---|
//! | [`invariants`] | after every step | Leader and lease uniqueness, log matching, epochs and PD's state. |
//! | [`durability`] | on every Raft message | Votes and acknowledgements are durable before they are sent. |
//! | [`atomicity`] | on every applied batch | A transaction has one outcome on all of its keys. |
//! | [`changes`] | on every applied batch | No change lands below a closed timestamp, and replicas agree on stamps. |
//! | [`mirror`] | on every event | A watch delivers exactly the committed changes. |
//! | [`cache`] | at every checkpoint | A consumer that is killed and resumes has the committed data. |
//! | [`replicas`] | on every report | Consistency checks pass, and region sizes are plausible. |
//! | [`counters`] | on reads and at the end | Pessimistic increments are not lost. |
//! | [`linearizable`] | at the end | The raw history of every key is linearizable. |
//! | [`snapshot_isolation`] | at the end | Snapshot isolation, using timestamps. |
//! | [`cycles`] | at the end | Snapshot isolation or serializability, using only the dependency graph. |
//! | [`registers`] | at the end | Blind writes commit once and in real-time order, and reads return the latest. |
//! | [`unique_insert`] | at the end | An insert succeeds only if its key is absent. |
//! | [`rules`] | at the end | The placement that placement rules require. |
//!
//! [`crate::history::History::timestamp`] checks timestamps as they are issued. The checks for
//! convergence and hibernation need the whole cluster and are in [`crate::run`].

pub mod atomicity;
pub mod cache;
pub mod changes;
pub mod counters;
pub mod cycles;
pub mod durability;
pub mod invariants;
pub mod mirror;
pub mod observer;
pub mod registers;
pub mod replicas;
pub mod rules;
pub mod snapshot_isolation;
pub mod unique_insert;

pub use yadkv_verify::linearizable;
