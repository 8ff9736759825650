//! The integration tests of one Raft group.
#![allow(clippy::unwrap_used)]

mod busy_group;
mod harness;
mod invalid_messages;
mod log_store;
mod pipelined_ready;
#[cfg(feature = "planted-bugs")]
mod planted;
mod scripts;
mod uninitialized;
