//! The raw (non-transactional) API, as pure functions.
//!
//! [`mod@write`] converts a request into a Raft log operation, and [`read`] evaluates a request on
//! an engine snapshot. The V1 and V2 key spaces ([`keys`]) are isolated from each other. An empty
//! value is distinct from a missing one. [`ttl`] decides when expired values leave the disk.
//!
//! See "Raw calls" in `proto/README.md`.

pub mod keys;
pub mod read;
pub mod ttl;
pub mod write;
