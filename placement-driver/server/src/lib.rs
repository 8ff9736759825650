//! The placement driver (PD) server: threads, sockets, disks and clocks around the sans-IO core.
//!
//! [`node::run`] starts a member. Clients, stores and other members all use its one port.
//!
//! ```text
//!     listener: one port for gRPC (HTTP/2) and HTTP/1.1
//!  service/ streams   http   transport (Raft of the other members)
//!        \      |      |      /            ▲
//!         ▼     ▼      ▼     ▼             │ frames
//!        driver: one thread, owns the core's Member ──▶ raft/ (synced), kv/
//! ```
//!
//! [`service`] decodes a request and the [`driver`] passes it to the core. If the core names
//! another leader, [`forward`] sends it there. When the driver's inbox is full, requests are
//! rejected and Raft messages dropped. A disk failure or a corrupt log stops the server with an
//! error.

pub mod clock;
pub mod config;
pub mod data_dir;
pub mod discovery;
pub mod driver;
pub mod flush;
pub mod forward;
pub mod handle;
pub mod http;
mod http_client;
pub mod join;
mod listener;
pub mod member_status;
pub mod metrics;
pub mod node;
pub mod online;
pub mod rebuild;
pub mod service;
pub mod transport;

pub use config::Config;
pub use node::{NodeError, run};
pub use yadkv_placement_core::KEYSPACE_NOT_SPLIT;
