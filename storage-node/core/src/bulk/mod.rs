//! The requests with which backups read regions and restores load them.
//!
//! [`export`] evaluates a read on an engine snapshot, and [`ingest`] converts the writes to Raft log
//! operations. Restored rows travel in the Raft log like any others, so replication, crash recovery
//! and epoch checks need no special case. [`crate::region::fence`] keeps clients out meanwhile.

pub mod estimate;
pub mod export;
pub mod ingest;
