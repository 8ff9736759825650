//! A small distributed key-value store. Each paragraph of modules below is one step.

/// The code that is generated from `kv.proto`.
pub mod proto {
    tonic::include_proto!("kv");
}

pub mod api;
pub mod client;
pub mod map;
pub mod net;
pub mod service;
// STEP 2

pub mod disk;
pub mod host;
pub mod log;
pub mod message;
pub mod node;
pub mod raft;
pub mod transport;
// END STEP
// STEP 3

pub mod group;
pub mod replica;
pub mod store;
// END STEP
// STEP 4

pub mod controller;
pub mod router;
pub mod shard;
pub mod table;
// END STEP
