//! The integration tests of the store's core.
#![allow(clippy::unwrap_used)]

mod expiry;
mod harness;
mod lease;
mod log_bytes;
mod other_clients;
mod script;
mod stepping_down;
mod tikv_responses;
mod transactions;
