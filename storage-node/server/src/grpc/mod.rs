//! gRPC for the store's clients, straight on h2's connections.
//!
//! *Place*: between the sockets of `yadkv_tls` and [`crate::service`]. It knows nothing of keys and regions.
//!
//! *Why not tonic's server*: that gives each call a task, a dozen layers and two buffers, an eighth of the servers' time for a put
//! that comes by itself (`benches/EXPERIMENTS.md`). Services that are seldom called are tonic's all the same ([`routed`]).
//!
//! *Types to know*: [`Service`], [`Call`], [`Messages`].
//!
//! *Life of a connection*: h2's handshake → one task reads, runs the unary calls and writes their answers ([`gather`]); streams have
//! tasks of their own → the client ends it, or falls silent, or the store stops: then calls under way are still answered.
//!
//! *Limits and failure*: [`STREAMS_MAX`] calls a connection. One that is silent for [`KEEP_ALIVE`] is pinged, and ends with all that
//! waits for its client if that is not answered in as long a time.
//!
//! *Source*: gRPC over HTTP/2 (`doc/PROTOCOL-HTTP2.md` of the gRPC project).
//!
//! *Next stop*: [`call`].

pub mod call;
pub mod gather;
pub mod guarded;
pub mod messages;
pub mod routed;
#[cfg(test)]
mod tests;

pub use call::Call;
pub use messages::Messages;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{Stream, StreamExt};
use gather::Gathered;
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
use yadkv_proto::grpc::{CONNECTION_WINDOW, PIECE, STREAM_WINDOW};

/// How long a connection may be silent, and then not answer.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Calls of one connection that may be under way; clients queue more.
const STREAMS_MAX: u32 = 4096;
/// Bytes of a call's headers.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Bytes of a stream that may wait for the socket before its next message does.
const UNSENT_BYTES_MAX: usize = 400 << 10;

/// What answers calls.
pub trait Service: Clone + Send + Sync + 'static {
    /// Takes a call, without waiting. What is left to do is run by the task of the connection, and holds up all of its calls while it
    /// computes.
    fn take(&self, call: Call) -> Option<impl Future<Output = ()> + Send>;
}

/// Serves connections until `stop`, and then until they have ended.
pub async fn serve<C>(
    connections: impl Stream<Item = C>,
    service: impl Service,
    stop: CancellationToken,
) where
    C: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let tasks = TaskTracker::new();
    let begin = |socket| {
        let (service, stop) = (service.clone(), stop.child_token());
        tasks.spawn(async move {
            if let Err(error) = serve_one(socket, &service, &stop, KEEP_ALIVE).await {
                tracing::debug!(%error, "a client's connection ends");
            }
        });
        std::future::ready(())
    };
    // The port is closed before the wait: whoever came then would hear nothing.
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
    let heard = Mutex::new(Instant::now());
    let socket = InspectReader::new(Gathered::new(socket), |_| *heard.lock() = Instant::now());
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(PIECE)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_send_buffer_size(UNSENT_BYTES_MAX)
        // They are counted over the whole life of a connection, which may be months.
        .max_local_error_reset_streams(None)
        .handshake(socket);
    let handshake = stop.run_until_cancelled(timeout(2 * keep_alive, handshake));
    let Some(Ok(connection)) = handshake.await else {
        return Ok(());
    };
    let mut connection = connection?;
    let pings = connection.ping_pong().expect("nobody has taken them");
    let mut stopped = pin!(futures::FutureExt::fuse(stop.cancelled()));
    let mut calls = FuturesUnordered::new();
    let served = poll_fn(|context| {
        if stopped.as_mut().poll(context).is_ready() {
            connection.graceful_shutdown();
        }
        let ended = accept_all(&mut connection, context, |call| {
            calls.extend(service.take(call));
        });
        // They are few enough. Under the runtime's budget the most would be woken again and again for nothing.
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
        () = silence(&heard, pings, keep_alive) => Ok(()),
    }
}

/// Reads and writes what can be, and hands on the calls that have come; ready when the connection has ended.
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

/// Ends when the client is given up.
async fn silence(heard: &Mutex<Instant>, mut pings: PingPong, keep_alive: Duration) {
    loop {
        let last = *heard.lock();
        sleep_until(last + keep_alive).await;
        let is_silent = *heard.lock() == last;
        if is_silent {
            let Ok(Ok(_)) = timeout(keep_alive, pings.ping(Ping::opaque())).await else {
                return;
            };
        }
    }
}
