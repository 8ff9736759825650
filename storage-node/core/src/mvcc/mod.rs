//! Multi-version concurrency control (MVCC): the storage format and read path of transactions.
//!
//! Each commit adds a version at its `commit_ts`, and a read at timestamp `t` sees the newest
//! version at or below `t`. An uncommitted write is a lock, which blocks the reads that its commit
//! could affect. Together these give each transaction a consistent snapshot.
//!
//! Start with [`mod@format`]. [`key_reader`] loads the records of one key, and [`reader`] serves
//! client reads. The write path is [`crate::txn`].

pub(crate) mod cache_reader;
pub(crate) mod cached_get;
pub mod debug;
pub mod errors;
pub mod format;
pub mod key_reader;
pub mod keys;
pub mod reader;
mod scan;
pub mod unresolved;
