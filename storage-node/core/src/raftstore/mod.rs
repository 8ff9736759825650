//! Multi-Raft: replicates each region with its own Raft group.
//!
//! A [`worker`] drives the [`peer`]s of many regions, and persists their entries with one log write
//! per round. [`apply`] executes the committed entries on the data engine. [`message`] defines a
//! worker's inputs and effects, [`route`] passes the effects on, and [`read`] serves reads without the log.
//!
//! Splits, merges and membership changes are log entries too. Each raises the region's epoch:
//! `version` for the key range and `conf_ver` for the members. A command carries the version under
//! which it was validated, and apply rejects it if that has changed. Such an operation has a file
//! of the same name in `peer`, which proposes it, and in `apply`, which executes it.
//!
//! A new or lagging peer catches up by [`snapshot`], and a [`consistency_check`] verifies that the
//! replicas agree.

pub mod apply;
pub mod conf_change;
pub mod consistency_check;
pub mod inspect;
pub mod message;
pub mod peer;
pub mod read;
mod read_load;
pub mod route;
pub mod shard;
pub mod snapshot;
pub mod split;
pub mod stats;
pub mod task;
pub mod worker;
