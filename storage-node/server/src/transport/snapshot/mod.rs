//! Snapshot transfer over gRPC. Each snapshot has its own connection, so it does not block Raft
//! messages. The core produces, verifies and installs the chunks.

mod latency;
pub mod pace;
pub mod receive;
pub mod send;
pub mod service;
pub mod slots;
