//! The HTTP client with which the command line and PD reach the servers, and the [`survey`] of their health.

mod request;
pub mod survey;

pub use request::{Error, send};
