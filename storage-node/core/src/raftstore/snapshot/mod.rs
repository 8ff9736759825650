//! Raft snapshots: a copy of a region for a peer that is new or behind the log (Raft paper, section
//! 7).
//!
//! 1. The leader's store reads a header and chunks from one engine snapshot ([`send`]).
//! 2. The receiver verifies each chunk and stages it outside the engine ([`receive`]).
//! 3. Its worker stops the existing peer if the snapshot is newer. A log that already contains the
//!    snapshot's entry is kept, so nothing acknowledged is lost.
//! 4. After the region's earlier apply tasks, the files are ingested ([`install`]).
//! 5. A new peer starts at the snapshot's index, and the leader gets the result. The receiving Raft
//!    node never sees the snapshot.
//!
//! A corrupt or reordered chunk aborts the transfer, and the leader retries. The server limits
//! concurrency and bandwidth.

pub mod install;
pub mod receive;
pub mod send;

/// Wire format of a snapshot.
pub const FORMAT: u32 = 1;

#[cfg(test)]
mod tests;
