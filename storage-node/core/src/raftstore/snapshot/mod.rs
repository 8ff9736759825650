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
//!
//! For example, a follower returns after its region has split and the log has been compacted:
//!
//! ```text
//! local replica   region 2, [a, z), applied 40
//! snapshot        region 2, [m, z), applied 900
//! afterwards      [m, z) is replaced, [a, m) is deleted, and the log continues at 901
//! ```
//!
//! The keys in `[a, m)` come back with a snapshot of their new region. If that region has lost its quorum,
//! the local ones may be the last copy, so the store first asks for evidence that it has not.

pub mod install;
pub mod receive;
pub mod send;

/// Wire format of a snapshot.
pub const FORMAT: u32 = 1;

#[cfg(test)]
mod tests;
