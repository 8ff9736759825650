//! Small helpers that the servers, the SDK's transport and the CLI share.
//!
//! The SDK depends on this crate, so it is published with it and has only optional dependencies.

mod address;
#[cfg(feature = "frame")]
pub mod frame;
mod log_throttle;
pub mod text;

pub use address::{host_and_port, needs_tls};
pub use log_throttle::LogThrottle;
