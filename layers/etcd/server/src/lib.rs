//! The server around a [front](yadkv_etcd_core::Front): one port for etcd's gRPC API, its JSON gateway and its probes.
//!
//! [`methods`] lists every call once. [`grpc`] and [`gateway`] are two encodings of that list.

mod admission;
mod authority;
mod call;
mod cluster_policy;
pub mod config;
mod etcd_metrics;
mod frames;
mod gateway;
mod grpc;
mod listener;
mod method;
mod methods;
pub mod metrics;
mod passwords;
mod peers;
mod probes;
mod refusals;
mod reporter;
mod routing;
mod secret;
mod server;
pub mod source;
mod unsent;

pub use passwords::Argon2Passwords;
pub use secret::random_secret;
pub use server::{Server, ServerError};
