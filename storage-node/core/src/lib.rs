//! The deterministic core of a storage node: Multi-Raft over a log engine and a data engine, with
//! raw and transactional commands.
//!
//! The crate has no threads, sockets or clocks. The server and the simulation supply them, and call
//! the same functions in the same order.
//!
//! # Layers
//!
//! Each module uses only those in lower rows.
//!
//! | module | purpose |
//! |---|---|
//! | [`admission`] | decides when a write may start |
//! | [`dispatch`] | validates and routes requests; start reading here |
//! | [`recovery`] | disaster recovery and dumps, which work on the engines while Raft is stopped |
//! | [`feed`] | the change feed that serves watches |
//! | [`txn`] | Percolator commands, their scheduler, deadlock reports and GC |
//! | [`raftstore`] | Raft workers, peers, apply, lease reads, snapshots, split and merge |
//! | [`row_format`] | what test builds need to compare shortcuts with plain reads |
//! | [`bulk`] | the reads of backups and the writes of restores |
//! | [`raw`], [`mvcc`] | the two data models, evaluated on engine snapshots |
//! | [`health`] | corruption, disk space and disk stalls |
//! | [`region`] | region state that threads share, and the key layout |
//! | [`closed_ts`] | closed timestamps: stamps, closing rounds and the demand of watches |
//! | [`request`] | responders, read results and region errors |
//! | [`config`], [`planted`] | settings and queue bounds; injected bugs |
//!
//! # Write path
//!
//! 1. [`dispatch::Dispatcher`] validates a put and builds its command.
//! 2. [`raftstore::worker::Worker`] queues it in `handle`. Its `round` proposes the queued commands
//!    and returns one log batch for all touched regions.
//! 3. The driver writes and syncs that batch and calls `persisted`. A later `round` yields the
//!    committed entries.
//! 4. [`raftstore::apply::Applier`] prepares one batch with both the data and the applied index,
//!    and the driver writes it.
//! 5. Only then does `finish` advance the region clock and respond. The worker receives the
//!    progress as `Input::Applied`.
//!
//! Reads bypass the worker while the leader holds a lease, and use ReadIndex otherwise
//! ([`raftstore::read`]). A failed engine write is fatal for the node.

// Region errors are protobuf messages with one field per variant. They are large, but rare and
// seldom moved.
#![allow(clippy::result_large_err, clippy::large_enum_variant)]

pub mod admission;
pub mod bulk;
pub mod closed_ts;
pub mod config;
pub mod dispatch;
pub mod feed;
pub mod health;
pub mod mvcc;
pub mod raftstore;
pub mod raw;
pub mod recovery;
pub mod region;
pub mod request;
pub mod row_format;
pub mod txn;

pub use yadkv_planted as planted;
