//! Gets a tenant past the locks that it may not resolve, because it lacks write access to their transactions.
//!
//! Such a client never sees the lock. The store resolves it as a node, or pushes a live transaction past the
//! reader's timestamp, and then repeats the request. After [`WAIT_MAX`], the client gets `ServerIsBusy` and
//! retries.

use futures::future::{Either, join_all, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_access::{Rights, responses};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::errorpb;
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::time::Moment;
use yadkv_proto::transaction;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::request::{describe, region_error, tenant};

/// The longest time for resolving the locks of one request. It is below the clients' 2 s timeout.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time between two looks at a live transaction. It does not grow, because the request waits for that to end.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The store, acting as a node.
pub trait Node {
    fn now(&self) -> Moment;

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send;

    /// Makes one attempt to resolve a lock. Returns whether its transaction is alive but will commit above
    /// `read_ts`, which is 0 for a writer.
    fn resolve_or_push(&self, lock: &LockInfo, read_ts: Ts) -> impl Future<Output = bool> + Send;

    /// Runs a request. Returns `None` if the store stops before it has a response.
    fn execute(&self, request: StoreRequest) -> impl Future<Output = Option<StoreResponse>> + Send;
}

/// A request that has encountered foreign locks.
pub struct Blocked {
    pub request: StoreRequest,
    pub rights: Arc<Rights>,
    /// One lock of each transaction.
    pub locks: Vec<LockInfo>,
    pub respond: Box<dyn FnOnce(StoreResponse) + Send>,
}

impl Blocked {
    /// Tells the client that its request had no effect, and to retry.
    pub fn reject(self) {
        self.fail(tenant::foreign_lock());
    }

    fn fail(self, error: errorpb::Error) {
        if let Some((kind, _)) = describe(&self.request) {
            (self.respond)(kind.rejected(error));
        }
    }

    /// Resolves the locks and repeats the request, until it has a response.
    pub async fn serve(mut self, node: &impl Node) {
        let deadline = node.now().after(WAIT_MAX);
        let read_ts = read_ts(&self.request);
        loop {
            let locks = std::mem::take(&mut self.locks);
            let resolving = join_all(locks.iter().map(|lock| node.resolve_or_push(lock, read_ts)));
            let timeout = pin!(node.sleep(deadline.since(node.now())));
            let Either::Left((are_pushed, _)) = select(pin!(resolving), timeout).await else {
                return self.reject();
            };
            for (lock, is_pushed) in locks.iter().zip(are_pushed) {
                if is_pushed {
                    ignore_locks_like(&mut self.request, lock);
                }
            }
            // The deadline must not interrupt this. A prewrite may commit, and `ServerIsBusy` would deny that.
            let Some(response) = node.execute(self.request.clone()).await else {
                return self.fail(region_error::outcome_unknown());
            };
            self.locks = responses::foreign_locks(&self.rights, &response);
            if self.locks.is_empty() {
                return (self.respond)(response);
            }
            if node.now().after(POLL_INTERVAL) >= deadline {
                return self.reject();
            }
            node.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the timestamp of a read, or 0 for a write.
fn read_ts(request: &StoreRequest) -> Ts {
    match request {
        StoreRequest::KvGet(get) => Ts(get.version),
        StoreRequest::KvBatchGet(get) => Ts(get.version),
        StoreRequest::KvScan(scan) => Ts(scan.version),
        _ => Ts::ZERO,
    }
}

/// Lets a read pass all locks of one lock's transaction.
fn ignore_locks_like(request: &mut StoreRequest, lock: &LockInfo) {
    let context = match request {
        StoreRequest::KvGet(get) => &mut get.context,
        StoreRequest::KvBatchGet(get) => &mut get.context,
        StoreRequest::KvScan(scan) => &mut scan.context,
        _ => return,
    };
    transaction::mark_resolved(context.get_or_insert_default(), transaction::of_lock(lock));
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::channel::oneshot;
    use parking_lot::Mutex;
    use std::future::pending;
    use yadkv_proto::kvrpcpb::{PrewriteRequest, PrewriteResponse};

    /// A node whose sleeps end at once.
    struct Scripted {
        now: Mutex<Moment>,
        resolves: bool,
        /// The response to the repeated request, which takes longer than the deadline allows.
        response: Option<PrewriteResponse>,
    }

    impl Node for Scripted {
        fn now(&self) -> Moment {
            *self.now.lock()
        }

        async fn sleep(&self, duration: Duration) {
            let mut now = self.now.lock();
            *now = now.after(duration);
        }

        async fn resolve_or_push(&self, _: &LockInfo, _: Ts) -> bool {
            if self.resolves {
                false
            } else {
                pending().await
            }
        }

        async fn execute(&self, _: StoreRequest) -> Option<StoreResponse> {
            assert!(self.resolves, "the request is repeated");
            self.sleep(2 * WAIT_MAX).await;
            self.response.clone().map(StoreResponse::KvPrewrite)
        }
    }

    fn prewrite(resolves: bool, response: Option<PrewriteResponse>) -> PrewriteResponse {
        let (sender, receiver) = oneshot::channel();
        let blocked = Blocked {
            request: PrewriteRequest::default().into(),
            rights: Default::default(),
            locks: vec![LockInfo::default()],
            respond: Box::new(|response| drop(sender.send(response))),
        };
        let node = Scripted {
            now: Mutex::default(),
            resolves,
            response,
        };
        blocked.serve(&node).now_or_never().unwrap();
        receiver
            .now_or_never()
            .unwrap()
            .unwrap()
            .try_into()
            .unwrap()
    }

    #[test]
    fn a_prewrite_that_commits_after_the_deadline_is_reported() {
        let committed = PrewriteResponse {
            one_pc_commit_ts: 7,
            ..Default::default()
        };
        assert_eq!(prewrite(true, Some(committed.clone())), committed);
    }

    #[test]
    fn a_stopping_store_reports_an_unknown_outcome() {
        let response = prewrite(true, None);
        assert!(response.region_error.unwrap().undetermined_result.is_some());
    }

    #[test]
    fn a_request_is_not_repeated_if_its_locks_outlast_the_deadline() {
        let response = prewrite(false, None);
        assert!(response.region_error.unwrap().server_is_busy.is_some());
    }
}
