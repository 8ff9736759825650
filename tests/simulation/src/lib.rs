//! Deterministic simulation testing, modelled on FoundationDB and TigerBeetle. PD members, stores
//! and SDK clients run in one thread with virtual time, a faulty network and disks that lose
//! unsynced writes.
//!
//! The simulation drives the same sans-IO cores as the servers, from an event queue instead of
//! threads. A seed determines every event, which a test verifies by hashing the trace. Start
//! reading at [`run::run`].
//!
//! Each layer uses only those below it:
//!
//! | layer | modules |
//! |---|---|
//! | Running seeds | [`run`], [`backup`], [`etcd`], [`recovery`], [`tenants`], [`parallel`], [`shrink`], [`failure_report`] |
//! | The cluster and its faults | [`world`], [`nemesis`] |
//! | Simulated processes | [`pd`], [`store`], [`workload`] |
//! | Checkers | [`check`] |
//! | Virtual time and I/O | [`scheduler`], [`network`], [`calls`], [`tasks`], [`lifecycle`] |
//! | Plain data | [`event`], [`fault`], [`history`], [`machine`], [`seed`] |
//!
//! [`planted`] injects bugs to test the simulation itself. [`fleet`] is a separate simulator for
//! PD's scheduling.
//!
//! The model never duplicates RPCs, because they travel on connections. Monotonic clocks drift by
//! at most 0.2 %. Wall clocks are off by at most 2.5 s on stores and 25 s on PD members.

pub mod backup;
pub mod calls;
pub mod check;
pub mod etcd;
pub mod event;
pub mod event_log;
pub mod failure_report;
pub mod fault;
pub mod fleet;
pub mod history;
pub mod lifecycle;
pub mod machine;
pub mod nemesis;
pub mod network;
pub mod parallel;
pub mod pd;
pub mod planted;
pub mod random;
pub mod recovery;
pub mod run;
pub mod scheduler;
pub mod sdk_runtime;
pub mod seed;
pub mod shrink;
pub mod store;
pub mod tasks;
pub mod tenants;
pub mod trace;
pub mod waiters;
pub mod workload;
pub mod world;
