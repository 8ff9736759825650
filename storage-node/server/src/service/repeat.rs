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
use yadkv_proto::api::{StoreRequest, StoreResponse};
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
    let serve_one = |one| {
        let execute = |request| async {
            let executed = handler.execute(None, request).await;
            executed.ok().map(|(response, _)| response)
        };
        let resolve = |lock, read_ts| resolve(clients, lock, read_ts);
        serve(one, Instant::now() + WAIT_MAX, resolve, execute)
    };
    blocked.for_each_concurrent(CONCURRENCY, serve_one).await;
}

/// `execute` returns `None` if the store stops before it has a response.
async fn serve<Resolved, Executed>(
    mut blocked: Blocked,
    deadline: Instant,
    resolve: impl Fn(LockInfo, u64) -> Resolved,
    execute: impl Fn(StoreRequest) -> Executed,
) where
    Resolved: Future<Output = Option<u64>>,
    Executed: Future<Output = Option<StoreResponse>>,
{
    loop {
        let read_ts = read_ts(&blocked.request);
        let locks = blocked.locks.drain(..);
        let resolving = join_all(locks.map(|lock| resolve(lock, read_ts)));
        let Ok(pushed) = timeout_at(deadline, resolving).await else {
            return blocked.reject();
        };
        ignore_locks(&mut blocked.request, pushed.into_iter().flatten());
        // The deadline must not interrupt this. A prewrite may commit, and `ServerIsBusy` would deny that.
        let Some(response) = execute(blocked.request.clone()).await else {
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
async fn resolve(clients: &Clients, lock: LockInfo, read_ts: u64) -> Option<u64> {
    let resolved = async {
        let client = clients
            .get(keys::is_in_keyspace(&codec::encode(&lock.key)))
            .await?;
        client.transactions().resolve_or_push(&lock, read_ts).await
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

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::future::{pending, ready};
    use tokio::sync::oneshot;
    use tokio::time::sleep_until;
    use yadkv_proto::kvrpcpb::{PrewriteRequest, PrewriteResponse};

    /// Serves a blocked prewrite whose deadline is 10 ms away.
    async fn prewrite<Resolved, Executed>(
        resolve: impl Fn() -> Resolved,
        execute: impl Fn(Instant) -> Executed,
    ) -> PrewriteResponse
    where
        Resolved: Future<Output = Option<u64>>,
        Executed: Future<Output = Option<StoreResponse>>,
    {
        let (sender, receiver) = oneshot::channel();
        let blocked = Blocked {
            request: PrewriteRequest::default().into(),
            rights: Default::default(),
            locks: vec![LockInfo::default()],
            respond: Box::new(|response| drop(sender.send(response))),
        };
        let deadline = Instant::now() + Duration::from_millis(10);
        serve(blocked, deadline, |_, _| resolve(), |_| execute(deadline)).await;
        match receiver.await.unwrap() {
            StoreResponse::KvPrewrite(response) => response,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn a_prewrite_that_commits_after_the_deadline_is_reported() {
        let commit = |deadline| async move {
            sleep_until(deadline + BACKOFF).await;
            let committed = PrewriteResponse {
                one_pc_commit_ts: 7,
                ..Default::default()
            };
            Some(StoreResponse::KvPrewrite(committed))
        };
        let response = prewrite(|| ready(None), commit).await;
        assert_eq!(
            (response.region_error, response.one_pc_commit_ts),
            (None, 7)
        );
    }

    #[tokio::test]
    async fn a_stopping_store_reports_an_unknown_outcome() {
        let response = prewrite(|| ready(None), |_| ready(None)).await;
        assert!(response.region_error.unwrap().undetermined_result.is_some());
    }

    #[tokio::test]
    async fn a_request_is_not_repeated_if_its_locks_outlast_the_deadline() {
        let response = prewrite(pending, |_| async { panic!("repeated") }).await;
        assert!(response.region_error.unwrap().server_is_busy.is_some());
    }
}
