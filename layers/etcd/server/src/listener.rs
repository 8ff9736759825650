//! Accepts connections, and serves HTTP/1.1 and HTTP/2 on each.

use crate::authority::WithValidAuthority;
use crate::routing::Routes;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use yadkv_fair::Reservation;
use yadkv_proto::grpc::CANCELLED_STREAMS_MAX;
use yadkv_tls::{Connection, Incoming};

/// The open calls of one connection. Further ones wait in the client.
const STREAMS_MAX: u32 = 65_536;
/// Flow control for requests. The larger window keeps a few stalled streams from blocking their connection.
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 32 << 20;
/// A silent connection is probed after this time and closed after twice that, which frees a dead client's watchers.
const KEEP_ALIVE: Duration = Duration::from_secs(60);
/// The time for which a stopping front lets calls finish.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves until `stopping` is cancelled, and then until the open calls have ended.
pub(crate) async fn serve(mut incoming: Incoming, routes: Routes, stopping: CancellationToken) {
    let mut builder = Builder::new(TokioExecutor::new());
    // hyper's timeout would also close a connection between its requests, which many clients take for an error. An idle
    // connection gives up its seat if another needs it.
    builder.http1().header_read_timeout(None);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE)
        .auto_date_header(false);
    let builder = Arc::new(builder);
    let routes = Arc::new(routes);
    let connections = TaskTracker::new();
    while let Some((connection, _)) = stopping.run_until_cancelled(incoming.accept()).await {
        connections.spawn(serve_connection(
            builder.clone(),
            routes.clone(),
            connection,
            stopping.child_token(),
        ));
    }
    drop(incoming);
    connections.close();
    let drained = tokio::time::timeout(DRAIN_TIMEOUT, connections.wait()).await;
    if drained.is_err() {
        tracing::info!(connections = connections.len(), "closing busy connections");
    }
}

async fn serve_connection(
    builder: Arc<Builder<TokioExecutor>>,
    routes: Arc<Routes>,
    connection: Connection,
    stopping: CancellationToken,
) {
    let caller = Arc::new(connection.caller());
    let outbox = routes.front.outbox(&caller.client);
    let service = service_fn(move |request| {
        let (routes, caller) = (routes.clone(), caller.clone());
        let reservation = Reservation::new(&outbox);
        async move { Ok::<_, Infallible>(routes.serve(&caller, reservation, request).await) }
    });
    let mut serving = std::pin::pin!(
        builder.serve_connection(TokioIo::new(WithValidAuthority::new(connection)), service)
    );
    let ended = match stopping.run_until_cancelled(serving.as_mut()).await {
        Some(ended) => ended,
        None => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection has failed");
    }
}
