//! Builds and starts the programs that several tests use.

pub(crate) mod clients;
pub(crate) mod prometheus;
