//! Communication between stores: [`raft`] messages over a framed TCP protocol, and each
//! [`snapshot`] over its own gRPC connection.

pub mod raft;
pub mod snapshot;

use std::time::Duration;
use yadkv_proto::id::StoreId;

/// The ping interval. TCP alone would take minutes to detect a dead peer.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Resolves store addresses. It is queried again after each connection failure.
pub trait AddressResolver: Send + Sync {
    /// Returns a store's `host:port`, if known.
    fn resolve(&self, store: StoreId) -> futures::future::BoxFuture<'_, Option<String>>;
}
