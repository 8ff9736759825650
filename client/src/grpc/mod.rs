//! The production [`Runtime`], built on tokio and gRPC.
//!
//! All tasks share one connection per server, or [several](lanes) to a store that they keep busy. Store requests are
//! multiplexed over a `BatchCommands` stream where the protocol allows it, and are unary calls otherwise.
//!
//! A failure is `NotSent` only if the request never reached an open stream or connection. Queues
//! are bounded, and callers wait for capacity within their timeout. A broken connection fails its
//! in-flight requests immediately. While reconnection backs off, calls fail fast, so that the
//! router tries other peers.
// This module supplies the real clock and sockets that the rest of the crate must not use.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod calls;
mod connection;
mod lanes;
mod pd;
mod pool;
mod stream;
mod tls;

use crate::error::STALLED;
use crate::runtime::{CallError, Runtime};
use arc_swap::{ArcSwap, Guard};
use connection::Connection;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use lanes::Lanes;
use pool::Pool;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
pub use tls::Tls;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::oneshot;
use tonic::transport::Uri;
use tonic::{Code, Status};
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::time::Moment;
use yadkv_tls::ConnectError;

/// A [`Runtime`] that uses tokio's clock and tasks, and gRPC connections.
///
/// ```no_run
/// # async fn example() -> Result<(), yadkv_client::Error> {
/// use std::sync::Arc;
/// use yadkv_client::grpc::{GrpcRuntime, Tls};
/// use yadkv_client::{Client, Options};
///
/// let runtime = Arc::new(GrpcRuntime::new(Tls::off()));
/// let client = Client::connect_with(runtime, ["127.0.0.1:2379"], Options::default()).await?;
/// # Ok(())
/// # }
/// ```
// Every call updates the `Arc` count, which must not share a cache line with these fields.
#[repr(align(64))]
pub struct GrpcRuntime {
    started: Instant,
    random: AtomicU64,
    tls: yadkv_tls::Tls,
    home: ArcSwap<Home>,
}

/// A tokio runtime, and the connections whose tasks run on it.
struct Home {
    handle: Handle,
    /// Closed when the runtime shuts down, which drops the task that holds the receiver.
    is_running: oneshot::Sender<()>,
    stores: Pool<Lanes>,
    pds: Pool<pd::PdConnection>,
}

impl Home {
    fn new(handle: Handle) -> Self {
        let (is_running, receiver) = oneshot::channel();
        handle.spawn(receiver);
        Self {
            handle,
            is_running,
            stores: Pool::new(),
            pds: Pool::new(),
        }
    }

    /// Keeps a call from blaming its server for a timeout if this runtime has run no task meanwhile. A runtime without
    /// threads of its own runs tasks only inside `block_on`.
    fn detect_stall<T: 'static>(
        &self,
        timeout: Duration,
        call: BoxFuture<'static, Result<T, CallError>>,
    ) -> BoxFuture<'static, Result<T, CallError>> {
        if self.handle.runtime_flavor() != RuntimeFlavor::CurrentThread {
            return call;
        }
        let probe = self.handle.spawn(async {});
        let explain = move |error| {
            if !probe.is_finished() && error == timed_out(timeout) {
                return CallError::Lost(STALLED.into());
            }
            error
        };
        call.map_err(explain).boxed()
    }
}

/// Refuses an address that no connection attempt could use.
pub(crate) fn check_address(address: &str) -> crate::Result<()> {
    let uri = format!("http://{address}").parse::<Uri>().ok();
    let authority = uri.as_ref().and_then(Uri::authority);
    let is_valid = authority.is_some_and(|authority| {
        let (host, port) = (authority.host(), authority.port_u16().unwrap_or(0));
        !host.is_empty() && port != 0 && authority.as_str() == address && address.starts_with(host)
    });
    if is_valid {
        return Ok(());
    }
    Err(crate::Error::Options(format!(
        "{address:?} is not the address of a PD member: write host:port, and separate several with commas"
    )))
}

impl GrpcRuntime {
    /// Creates a runtime whose connections use `tls`.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    pub fn new(tls: impl Into<Tls>) -> Self {
        Self {
            started: Instant::now(),
            // The hasher's keys are the standard library's only stable source of randomness.
            random: AtomicU64::new(RandomState::new().build_hasher().finish()),
            tls: tls.into().0,
            home: ArcSwap::from_pointee(Home::new(Handle::current())),
        }
    }

    /// Returns the home of the tasks. If its runtime has shut down, they move to the caller's and connect again.
    fn home(&self) -> Guard<Arc<Home>> {
        let home = self.home.load();
        if home.is_running.is_closed()
            && let Ok(current) = Handle::try_current()
        {
            self.home
                .compare_and_swap(&home, Arc::new(Home::new(current)));
            return self.home.load();
        }
        home
    }
}

impl Runtime for GrpcRuntime {
    fn now(&self) -> Moment {
        Moment::default().after(self.started.elapsed())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        tokio::time::sleep(duration).boxed()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.home().handle.spawn(task);
    }

    fn random(&self) -> u64 {
        // SplitMix64, from a random seed, is good enough for jitter and ids.
        let mut next = self
            .random
            .fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
        next = (next ^ (next >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        next = (next ^ (next >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        next ^ (next >> 31)
    }

    fn pd(
        &self,
        address: &str,
        request: PdRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<PdResponse, CallError>> {
        let make = || pd::PdConnection::new(Arc::new(Connection::new(address, &self.tls)));
        let home = self.home();
        let connection = home.pds.with(address, make, Arc::clone);
        let call = async move { within(timeout, connection.call(request)).await };
        home.detect_stall(timeout, call.boxed())
    }

    fn detects_lost_calls(&self) -> bool {
        // A runtime without threads of its own sends no pings while another one runs the caller.
        let home = &self.home().handle;
        home.runtime_flavor() != RuntimeFlavor::CurrentThread
            || Handle::try_current().is_ok_and(|current| current.id() == home.id())
    }

    fn store(
        &self,
        address: &str,
        request: StoreRequest,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
        let home = self.home();
        let make = || Lanes::new(&home.handle, Connection::new(address, &self.tls));
        let call = home
            .stores
            .with(address, make, |lanes| call_store(lanes, request, timeout));
        home.detect_stall(timeout, call)
    }
}

fn call_store(
    lanes: &Arc<Lanes>,
    mut request: StoreRequest,
    timeout: Duration,
) -> BoxFuture<'static, Result<StoreResponse, CallError>> {
    let patience_ms = request
        .context_mut()
        .map(|context| context.busy_threshold_ms);
    let refuse_at = patience_ms
        .filter(|ms| *ms > 0)
        .map(|ms| tokio::time::Instant::now() + Duration::from_millis(ms.into()));
    match calls::framed(request) {
        // Enqueueing immediately keeps the command out of the returned future.
        Ok(command) => match lanes.choose().frames.enqueue(command, refuse_at) {
            Ok(answer) => answer.within(timeout).boxed(),
            Err(call) => {
                let lanes = lanes.clone();
                async move { lanes.choose().frames.call_when_ready(call, timeout).await }.boxed()
            }
        },
        Err(request) => {
            let lanes = lanes.clone();
            async move { within(timeout, calls::unary(&lanes.first.connection, *request)).await }
                .boxed()
        }
    }
}

async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T, CallError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(result) => result,
        Err(_) => Err(timed_out(timeout)),
    }
}

fn timed_out(timeout: Duration) -> CallError {
    CallError::Lost(format!("timed out after {timeout:.1?}"))
}

/// Classifies a gRPC status by whether the request may have been executed.
fn call_error(connection: &Connection, status: &Status) -> CallError {
    let text = format!("{:?}: {}", status.code(), connection.explain(status));
    match status.code() {
        Code::Unimplemented => CallError::NotServed(text),
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::OutOfRange => CallError::Refused(text),
        _ if never_connected(status) => CallError::NotSent(text),
        _ => CallError::Lost(text),
    }
}

/// Returns whether the connection attempt itself failed, so that nothing was sent.
fn never_connected(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if let Some(ConnectError::Tls(_)) = error.downcast_ref::<ConnectError>() {
            return true;
        }
        if let Some(error) = error.downcast_ref::<std::io::Error>() {
            return matches!(
                error.kind(),
                std::io::ErrorKind::ConnectionRefused
                    | std::io::ErrorKind::HostUnreachable
                    | std::io::ErrorKind::NetworkUnreachable
                    | std::io::ErrorKind::AddrNotAvailable
            );
        }
        source = error.source();
    }
    false
}
