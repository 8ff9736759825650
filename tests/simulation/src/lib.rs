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
//! The servers, virtual time and I/O are those of `yadkv_test_cluster::model`.
//! [`planted`] injects bugs to test the simulation itself. [`fleet`] is a separate simulator for
//! PD's scheduling.
//!
//! The model never duplicates RPCs, because they travel on connections. Monotonic clocks drift by
//! at most 0.2 %. Wall clocks are off by at most 2.5 s on stores and 25 s on PD members.

pub mod backup;
pub mod check;
pub mod etcd;
pub mod failure_report;
pub mod fleet;
pub mod history;
pub mod nemesis;
pub mod parallel;
pub mod planted;
pub mod recovery;
pub mod run;
pub mod sdk_runtime;
pub mod seed;
pub mod shrink;
pub mod tenants;
pub mod workload;
pub mod world;

pub use yadkv_test_cluster::model::{
    calls, event, event_log, fault, lifecycle, machine, network, pd, random, scheduler, store,
    tasks, trace, waiters,
};
pub use yadkv_test_cluster::note;
