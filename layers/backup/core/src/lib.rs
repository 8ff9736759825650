//! Backup, restore, bulk import and migration.
//!
//! The crate has no I/O of its own. It reaches the cluster through the SDK, and a destination through
//! [`storage::Storage`]. A store, the `--local` commands and the simulation therefore run the same code.
//!
//! # Layers
//!
//! Each module uses only those in lower rows.
//!
//! | module | purpose |
//! |---|---|
//! | [`job`] | coordinators, which claim a job in PD and divide it into tasks; start reading here |
//! | [`task`] | the work on one key range, and its distribution over the stores |
//! | [`verify`], [`prune`], [`undelete`], [`repair`], [`copy`], [`sort`] | operations on a repository that need no cluster |
//! | [`repository`] | the objects in a destination, its catalog, and the keys and times that it can restore |
//! | [`mod@format`] | the bytes of data files and records |
//! | [`storage`] | the interfaces to an object store and to encryption, and the retries during an outage |
//!
//! "Backup and restore" in the manual's internals explains the design.

pub mod copy;
mod error;
pub mod format;
pub mod job;
mod limits;
pub mod prune;
pub mod repair;
pub mod repository;
pub mod sort;
pub mod storage;
pub mod task;
pub mod undelete;
pub mod verify;

pub use error::{Error, Result};
pub use limits::JobLimits;
#[doc(hidden)]
pub use yadkv_planted as planted;
