//! Gets a client past the locks that it may not resolve itself.
//!
//! The store resolves them as a node, or pushes a live transaction past the reader's timestamp, and then
//! repeats the request. After [`WAIT_MAX`], or if too many requests wait, the client gets `ServerIsBusy` and
//! retries.

use super::RequestHandler;
use crate::access::foreign_locks::{self, Blocked};
use crate::lock_resolver::Clients;
use futures::future::join_all;
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::codec;
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_storage_core::mvcc::keys;
use yadkv_storage_core::request::region_error;

/// The number of requests that may wait for their turn.
pub const QUEUE: usize = 1024;
const CONCURRENCY: usize = 256;
/// The longest time for resolving the locks of one request. It is below the clients' 2 s timeout.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause before looking at a live transaction again.
const BACKOFF: Duration = Duration::from_millis(20);

/// Serves blocked requests until the future is dropped.
pub(crate) async fn run(
    handler: &RequestHandler,
    clients: &Clients,
    mut blocked: mpsc::Receiver<Blocked>,
) {
    let blocked = stream::poll_fn(|context| blocked.poll_recv(context));
    blocked
        .for_each_concurrent(CONCURRENCY, |one| serve(handler, clients, one))
        .await;
}

async fn serve(handler: &RequestHandler, clients: &Clients, mut blocked: Blocked) {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let read_ts = read_ts(&blocked.request);
        let locks = blocked.locks.iter();
        let resolving = join_all(locks.map(|lock| resolve(clients, lock, read_ts)));
        let Ok(pushed) = timeout_at(deadline, resolving).await else {
            return blocked.reject();
        };
        ignore_locks(&mut blocked.request, pushed.into_iter().flatten());
        // The deadline must not interrupt this. A prewrite may commit, and `ServerIsBusy` would deny that.
        let Ok((response, _)) = handler.execute(None, blocked.request.clone()).await else {
            return blocked.fail(region_error::outcome_unknown());
        };
        blocked.locks = foreign_locks::find(&blocked.rights, &response);
        if blocked.locks.is_empty() {
            return (blocked.respond)(response);
        }
        if Instant::now() + BACKOFF >= deadline {
            return blocked.reject();
        }
        tokio::time::sleep(BACKOFF).await;
    }
}

/// Returns the lock's transaction if it is alive, but the reader may ignore it.
async fn resolve(clients: &Clients, lock: &LockInfo, read_ts: u64) -> Option<u64> {
    let resolved = async {
        let client = clients
            .get(keys::is_in_keyspace(&codec::encode(&lock.key)))
            .await?;
        client.transactions().resolve_or_push(lock, read_ts).await
    };
    let is_pushed = resolved
        .await
        .inspect_err(|error| tracing::debug!(%error, "cannot resolve a lock for a client"));
    is_pushed.ok()?.then_some(lock.lock_version)
}

/// Returns the timestamp of a read, or 0 for a write.
fn read_ts(request: &StoreRequest) -> u64 {
    match request {
        StoreRequest::KvGet(get) => get.version,
        StoreRequest::KvBatchGet(get) => get.version,
        StoreRequest::KvScan(scan) => scan.version,
        _ => 0,
    }
}

fn ignore_locks(request: &mut StoreRequest, transactions: impl Iterator<Item = u64>) {
    let context = match request {
        StoreRequest::KvGet(get) => &mut get.context,
        StoreRequest::KvBatchGet(get) => &mut get.context,
        StoreRequest::KvScan(scan) => &mut scan.context,
        _ => return,
    };
    context
        .get_or_insert_default()
        .resolved_locks
        .extend(transactions);
}
