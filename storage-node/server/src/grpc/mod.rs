//! A minimal gRPC server directly on h2. It knows nothing of keys or regions.
//!
//! tonic's server spends a task, many layers and two buffers on each call. Here one task per
//! connection reads the requests, runs the unary calls and writes their responses. Streams get
//! their own tasks, and rarely used services still run on tonic ([`routed`]). Calls in flight are
//! completed on shutdown.
//!
//! See `doc/PROTOCOL-HTTP2.md` in the gRPC project.

pub mod call;
pub mod coalesce;
pub mod guarded;
pub mod messages;
pub mod routed;
#[cfg(test)]
mod tests;

pub use call::Call;
pub use messages::Messages;

use bytes::Bytes;
use coalesce::Coalescing;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use h2::server::{Builder, Connection};
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use yadkv_proto::grpc::{CANCELLED_STREAMS_MAX, CONNECTION_WINDOW, PIECE, STREAM_WINDOW};

/// The idle time before a ping, and the time after which an unanswered ping closes the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Maximum concurrent calls per connection. Clients queue the rest.
const STREAMS_MAX: u32 = 4096;
/// Bytes of a call's headers.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// The send buffer of each stream.
const UNSENT_BYTES_MAX: usize = 400 << 10;

/// A handler of gRPC calls.
pub trait Service: Clone + Send + Sync + 'static {
    /// Accepts a call without blocking. The returned future runs on the connection's task, so its
    /// CPU time delays the other calls.
    fn accept(&self, call: Call) -> Option<impl Future<Output = ()> + Send>;
}

/// Serves connections until `stop`, and then until they have ended. Each has its own service.
pub async fn serve<C, S: Service>(
    connections: impl Stream<Item = C>,
    service_for: impl Fn(&C) -> S,
    stop: CancellationToken,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let tasks = TaskTracker::new();
    let begin = |socket: C| {
        let service = service_for(&socket);
        let stop = stop.child_token();
        tasks.spawn(async move {
            if let Err(error) = serve_one(socket, &service, &stop, KEEP_ALIVE).await {
                tracing::debug!(%error, "client connection failed");
            }
        });
        std::future::ready(())
    };
    // Close the listener before draining, or new clients would hang.
    let connections = connections.take_until(stop.cancelled());
    connections.for_each(begin).await;
    tasks.close();
    tasks.wait().await;
}

async fn serve_one(
    socket: impl AsyncRead + AsyncWrite + Unpin,
    service: &impl Service,
    stop: &CancellationToken,
    keep_alive: Duration,
) -> Result<(), h2::Error> {
    let last_read = Mutex::new(Instant::now());
    let socket = InspectReader::new(Coalescing::new(socket), |_| {
        *last_read.lock() = Instant::now()
    });
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(PIECE)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_send_buffer_size(UNSENT_BYTES_MAX)
        // The limit applies to a connection's whole lifetime, which may be months.
        .max_local_error_reset_streams(None)
        .handshake(socket);
    let handshake = stop.run_until_cancelled(timeout(2 * keep_alive, handshake));
    let Some(Ok(connection)) = handshake.await else {
        return Ok(());
    };
    let mut connection = connection?;
    let pings = connection.ping_pong().expect("taken only once");
    let mut stopped = pin!(futures::FutureExt::fuse(stop.cancelled()));
    let mut calls = FuturesUnordered::new();
    let served = poll_fn(|context| {
        if stopped.as_mut().poll(context).is_ready() {
            connection.graceful_shutdown();
        }
        let ended = accept_all(&mut connection, context, |call| {
            calls.extend(service.accept(call));
        });
        // The number of calls is bounded. Under tokio's cooperative budget, most would be woken
        // repeatedly without progress.
        let run = poll_fn(|context| {
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(context) {}
            Poll::Ready(())
        });
        let _ = pin!(unconstrained(run)).poll(context);
        ended
    });
    tokio::select! {
        biased;
        ended = served => ended,
        () = keep_alive_timeout(&last_read, pings, keep_alive) => Ok(()),
    }
}

/// Drives the connection and passes on new calls. Returns `Ready` when it has closed.
fn accept_all(
    connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
    context: &mut Context<'_>,
    mut take: impl FnMut(Call),
) -> Poll<Result<(), h2::Error>> {
    while let Some(accepted) = std::task::ready!(connection.poll_accept(context)) {
        let (request, respond) = accepted?;
        take(Call { request, respond });
    }
    Poll::Ready(Ok(()))
}

/// Completes when an idle client fails to answer a ping.
async fn keep_alive_timeout(last_read: &Mutex<Instant>, mut pings: PingPong, keep_alive: Duration) {
    loop {
        let last = *last_read.lock();
        sleep_until(last + keep_alive).await;
        let is_idle = *last_read.lock() == last;
        if is_idle {
            let Ok(Ok(_)) = timeout(keep_alive, pings.ping(Ping::opaque())).await else {
                return;
            };
        }
    }
}
