//! The Rust SDK for yadkv.
//!
//! Start with [`Client::connect`]. A [`Client`] provides:
//!
//! - [`RawClient`] for linearizable single-key operations, batches, scans and TTLs.
//! - [`TransactionClient`] for serializable transactions on many keys.
//! - A [`watch`] on either of them, which follows the changes of a key range.
//! - [`AdminClient`] for inspecting stores, regions and locks, and for backups.
//!
//! The client caches the location of regions, sends each request to its region's leader, and
//! retries until [`Options::timeout`]. As long as every region and the placement driver (PD) have a
//! quorum, a failed server adds latency rather than errors. An [`Error`] never claims that a write
//! had no effect if it may have been applied.
//!
//! Everything outside the `grpc` module is deterministic. It gets time, randomness, tasks and
//! network calls from a [`runtime::Runtime`], so the same code runs in the simulation.

// The compiler generates an `async fn` again in every crate and code unit that awaits it, and its
// state becomes part of the caller's future. The large and slow ones therefore return a `BoxFuture`:
// calls to PD, region lookups and lock resolution. Gets and puts do not, to save the allocation.
#![warn(missing_docs, missing_debug_implementations)]

mod admin;
#[cfg(feature = "internal")]
pub mod bulk;
mod client;
mod cursor;
mod debug;
mod error;
#[cfg(feature = "grpc")]
pub mod grpc;
mod key;
mod keyspace;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod observer;
mod options;
mod page;
#[cfg(not(feature = "planted-bugs"))]
mod planted;
#[cfg(feature = "planted-bugs")]
pub mod planted;
pub mod proto;
pub mod raw;
mod routing;
pub mod runtime;
mod spans;
#[cfg(test)]
mod testing;
mod tso;
mod txn;
pub mod watch;
#[cfg(not(feature = "internal"))]
mod wrapper;
#[cfg(feature = "internal")]
pub mod wrapper;

pub use admin::{AdminClient, Members};
pub use bytes::Bytes;
pub use client::Client;
pub use error::{Error, Result};
pub use key::{Prefix, Subspace, TuplePack, TupleUnpack};
pub use options::{Api, DEFAULT_KEYSPACE, Options, TlsFiles};
pub use page::{Page, PageRequest, PageToken};
pub use raw::{Checksum, Pair, RawClient, ScanOptions, Swap, Ttl};
#[cfg(feature = "internal")]
pub use routing::WhenFull;
pub use tso::Timestamp;
pub use txn::{
    BackgroundError, CommitOutcome, CommitToken, Committed, Isolation, Lease, LeaseHolder,
    Savepoint, Snapshot, Transaction, TransactionClient, TransactionError, TransactionResult,
};
