//! The server around a [front](yadkv_etcd_core::Front): one port for etcd's gRPC API, its JSON gateway and its probes.
//!
//! [`methods`] lists every call once. [`grpc`] and [`gateway`] are two encodings of that list.

mod admission;
mod call;
pub mod config;
mod gateway;
mod grpc;
mod listener;
mod method;
mod methods;
mod peers;
mod probes;
mod routing;
mod server;
mod unsent;

pub use server::{Server, ServerError};
