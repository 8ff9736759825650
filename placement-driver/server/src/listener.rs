//! Accepts connections, and lets them take turns on the network threads.
//!
//! The runtime serves its tasks in order. With a task for each call, a message of Raft or a request for a timestamp would wait
//! behind every call of every client. A connection therefore runs all its calls in one task, and only a few of them in each
//! turn. One that sends little then waits for the number of busy connections, however many calls those have open.

use axum::Router;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hyper::rt::Executor;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use yadkv_proto::grpc::CANCELLED_STREAMS_MAX;
use yadkv_tls::{Connection, Incoming};

/// The open calls of one connection. Further ones wait in the client.
const STREAMS_MAX: u32 = 128;
/// Cancelled calls do not count as open. With more calls than this, a connection is not read until it has dropped some.
const CALLS_MAX: usize = 2 * STREAMS_MAX as usize;
/// The number of times that a connection's calls are polled in one turn. Fewer would need more writes to the socket.
const STEPS_PER_TURN: usize = 16;
/// The time allowed for requests in flight during shutdown.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves until `stop` is cancelled, and then until the open calls have ended.
pub(crate) async fn serve(mut incoming: Incoming, router: Router, stop: CancellationToken) {
    // This builds the routes once instead of for each request.
    let router = router.with_state(());
    let connections = TaskTracker::new();
    while let Some((connection, _)) = stop.run_until_cancelled(incoming.accept()).await {
        connections.spawn(serve_connection(
            connection,
            router.clone(),
            stop.child_token(),
        ));
    }
    drop(incoming);
    connections.close();
    // Clients that never close their connections must not block shutdown.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, connections.wait()).await;
}

async fn serve_connection(connection: Connection, router: Router, stop: CancellationToken) {
    let calls = Calls::default();
    let mut builder = Builder::new(calls.clone());
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX);
    let caller = connection.caller();
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(caller.clone());
        router.call(request)
    });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(connection), service));
    let until_closed = async {
        if let Some(ended) = stop.run_until_cancelled(serving.as_mut()).await {
            return ended;
        }
        serving.as_mut().graceful_shutdown();
        serving.await
    };
    if let Err(error) = calls.run_beside(until_closed).await {
        tracing::debug!(%error, "a connection has failed");
    }
}

/// The executor of one connection's calls.
#[derive(Clone, Default)]
struct Calls {
    /// The calls that the connection has accepted in its current turn.
    accepted: Arc<Mutex<Vec<BoxFuture<'static, ()>>>>,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Calls {
    fn execute(&self, call: F) {
        self.accepted.lock().push(Box::pin(call));
    }
}

impl Calls {
    /// Runs a connection and its calls, and drops those that are left when it ends.
    async fn run_beside<T>(&self, connection: impl Future<Output = T>) -> T {
        let mut connection = pin!(connection);
        let steps = &AtomicUsize::new(0);
        let mut running = FuturesUnordered::new();
        poll_fn(|context| {
            if running.len() > CALLS_MAX {
                context.waker().wake_by_ref();
            } else if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(ended);
            }
            let accepted = std::mem::take(&mut *self.accepted.lock());
            running.extend(accepted.into_iter().map(|call| in_steps(call, steps)));
            steps.store(0, Ordering::Relaxed);
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            Poll::Pending
        })
        .await
    }
}

/// Polls a call only while its connection's turn lasts.
async fn in_steps(mut call: BoxFuture<'static, ()>, steps: &AtomicUsize) {
    poll_fn(|context| {
        if steps.fetch_add(1, Ordering::Relaxed) < STEPS_PER_TURN {
            return call.as_mut().poll(context);
        }
        // `FuturesUnordered` yields to the runtime once two of its futures have woken themselves.
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a connection that accepts `count` calls whenever it is read. Returns the number of calls that have run.
    fn accepting(count: usize, accepted: &Arc<AtomicUsize>) -> Arc<AtomicUsize> {
        let served = Arc::new(AtomicUsize::new(0));
        let (accepted, counter) = (accepted.clone(), served.clone());
        tokio::spawn(async move {
            let calls = Calls::default();
            let connection = poll_fn(|context| {
                for _ in 0..count {
                    let counter = counter.clone();
                    calls.execute(async move {
                        counter.fetch_add(1, Ordering::Relaxed);
                    });
                }
                accepted.fetch_add(count, Ordering::Relaxed);
                context.waker().wake_by_ref();
                Poll::<()>::Pending
            });
            calls.run_beside(connection).await;
        });
        served
    }

    #[tokio::test]
    async fn a_flood_gets_a_few_steps_for_each_turn_of_a_light_connection_and_is_read_no_faster() {
        const BURST: usize = 1000;
        let accepted = Arc::default();
        let flood = accepting(BURST, &accepted);
        let light = accepting(1, &Arc::default());
        while light.load(Ordering::Relaxed) < 500 {
            tokio::task::yield_now().await;
        }
        let [flood, light, accepted] = [flood, light, accepted].map(|n| n.load(Ordering::Relaxed));
        let fair = (light - 1) * STEPS_PER_TURN..=(light + 1) * STEPS_PER_TURN;
        assert!(fair.contains(&flood), "{flood} and {light}");
        assert!(accepted - flood <= CALLS_MAX + BURST, "{accepted}");
    }
}
