//! Serves the requests that have encountered a lock which their tenant may not resolve. See
//! [`yadkv_storage_node_pd::foreign_locks`].

use super::RequestHandler;
use crate::access::TENANT_BLOCKED_MAX;
use crate::clock;
use crate::lock_resolver::Clients;
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::mpsc;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::mvcc::keys;
use yadkv_storage_node_pd::foreign_locks::{Blocked, Node};

/// The number of requests that may wait for their turn. Further ones get `ServerIsBusy`.
pub const QUEUE: usize = 1024;
/// The number of requests that are served at once. One tenant can take only half of these places.
const CONCURRENCY: usize = 2 * TENANT_BLOCKED_MAX;

/// Serves blocked requests until the future is dropped.
pub(crate) async fn run(
    handler: &RequestHandler,
    clients: &Clients,
    mut blocked: mpsc::Receiver<Blocked>,
) {
    let store = Store { handler, clients };
    let blocked = stream::poll_fn(|context| blocked.poll_recv(context));
    blocked
        .for_each_concurrent(CONCURRENCY, |one| one.serve(&store))
        .await;
}

struct Store<'a> {
    handler: &'a RequestHandler,
    clients: &'a Clients,
}

impl Node for Store<'_> {
    fn now(&self) -> Moment {
        clock::moment()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    async fn resolve_or_push(&self, lock: &LockInfo, read_ts: Ts) -> bool {
        let resolved = async {
            let is_in_keyspace = keys::is_in_keyspace(&codec::encode(&lock.key));
            let resolvers = self.clients.get(is_in_keyspace).await?;
            resolvers.for_tenants.resolve_or_push(lock, read_ts.0).await
        };
        resolved.await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot resolve a lock for a client");
            false
        })
    }

    async fn execute(&self, request: StoreRequest) -> Option<StoreResponse> {
        // The only error is that the store is stopping.
        let (response, _) = self.handler.execute(None, request, None).await.ok()?;
        Some(response)
    }
}
