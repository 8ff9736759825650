//! Builds and starts the programs that several tests use.

pub(crate) mod clients;
pub(crate) mod control_plane;
pub(crate) mod daemon;
pub(crate) mod prometheus;
