//! The integration tests of TLS between real sockets.
#![allow(clippy::unwrap_used)]

mod grpc;
mod handshakes;
mod probes;
mod rotation;
mod support;
