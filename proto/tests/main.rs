//! The integration tests of the protocol definitions and the key encoding.
#![allow(clippy::unwrap_used)]

mod codec;
mod fields;
mod key;
mod tags;
mod timeout;
