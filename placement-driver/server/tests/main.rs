//! The integration tests of PD's server.
#![allow(clippy::unwrap_used)]

mod cluster;
mod etcd;
mod http;
mod invalid_input;
mod lost_directory;
mod membership;
mod overload;
mod support;
