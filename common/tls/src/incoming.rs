//! A listener for tonic and axum that performs TLS handshakes concurrently.
//!
//! Each handshake runs in its own task, so a slow or failing client affects no other. At the
//! concurrency limit, new connections wait in the kernel's backlog. Each needs a [seat](crate::seats). Failures are logged as
//! rate-limited warnings, and the suppressed ones at debug level.

#[cfg(feature = "axum")]
use crate::Caller;
use crate::connection::buffered;
use crate::seats::{SEATS, Seat};
use crate::{Connection, Protocol, Tls, error_text};
use futures::Stream;
use rustls::ServerConfig;
use socket2::{SockRef, TcpKeepalive};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
#[cfg(feature = "axum")]
use tonic::transport::server::Connected;
use yadkv_util::LogThrottle;

/// The limit on concurrent TLS handshakes.
const HANDSHAKES_MAX: usize = 1024;
/// The limit on plain-text connections that await their first byte, which are much cheaper.
const SILENT_MAX: usize = 65_536;
/// The record type with which a TLS handshake begins.
const TLS_FIRST: u8 = 0x16;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A rejected connection is drained for this long, because closing it with unread data would
/// discard the TLS alert.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// The backoff after `accept` fails, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The kernel probes a quiet connection, and closes it about two minutes after its client has vanished. The probes also
/// keep it open in the firewalls on its way.
const KEEP_ALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10));

type Accepted = (Connection, SocketAddr);
type HandshakeResult = (Result<Connection, Failure>, SocketAddr);

#[derive(Debug)]
enum Failure {
    /// The client closed the connection without a handshake, as a TCP health check does.
    Nothing,
    Refused(String),
}

#[derive(Debug)]
pub struct Incoming {
    listener: TcpListener,
    tls: Tls,
    protocol: Protocol,
    handshakes: JoinSet<HandshakeResult>,
    warnings: LogThrottle,
}

impl Incoming {
    pub(crate) fn new(listener: TcpListener, tls: Tls, protocol: Protocol) -> Self {
        LazyLock::force(&SEATS);
        Self {
            listener,
            tls,
            protocol,
            handshakes: JoinSet::new(),
            warnings: LogThrottle::default(),
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns an endless stream of connections. Dropping it closes the port and aborts pending
    /// handshakes.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<Connection>> + Send {
        futures::stream::unfold(self, async |mut incoming| {
            let (connection, _) = incoming.accept().await;
            Some((Ok(connection), incoming))
        })
    }

    /// Returns the next established connection. It is cancel safe.
    pub async fn accept(&mut self) -> Accepted {
        loop {
            tokio::select! {
                Some(handshake_result) = self.handshakes.join_next() => {
                    // The panic hook already ends the process if a task panics.
                    let Ok((handshake_result, peer)) = handshake_result else { continue };
                    match handshake_result {
                        Ok(connection) => return (connection, peer),
                        Err(failure) => self.log_failure(&failure, peer),
                    }
                }
                accepted = self.listener.accept(), if self.handshakes.len() < self.handshakes_max() => {
                    let (stream, peer) = match accepted {
                        Ok(accepted) => accepted,
                        Err(error) => {
                            back_off_after(&error).await;
                            continue;
                        }
                    };
                    let seat = match SEATS.take(peer) {
                        Ok(seat) => seat,
                        Err(reason) => {
                            self.log_failure(&Failure::Refused(reason.into()), peer);
                            continue;
                        }
                    };
                    // A failure costs only latency.
                    let _ = stream.set_nodelay(true);
                    if let Err(error) = SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE) {
                        tracing::debug!(%peer, %error, "cannot turn on TCP keep-alive");
                    }
                    if !self.tls.is_on() && self.protocol != Protocol::Grpc {
                        return (Connection::plain(stream).on(seat), peer);
                    }
                    let (tls, protocol) = (self.tls.clone(), self.protocol);
                    self.handshakes.spawn(async move { (while_seated(seat, handshake(tls, protocol, stream)).await, peer) });
                }
            }
        }
    }

    fn handshakes_max(&self) -> usize {
        if self.tls.accepts_plain_text() {
            SILENT_MAX
        } else {
            HANDSHAKES_MAX
        }
    }

    fn log_failure(&mut self, failure: &Failure, peer: SocketAddr) {
        let reason = match failure {
            Failure::Nothing => {
                return tracing::debug!(%peer, "a connection closed before its handshake");
            }
            Failure::Refused(reason) => reason,
        };
        match self.warnings.warn() {
            Some(more) => tracing::warn!(%peer, reason, more, "a connection was refused"),
            None => tracing::debug!(%peer, reason, "a connection was refused"),
        }
    }
}

/// Backs off after an `accept` error, unless it concerns only one connection.
async fn back_off_after(error: &io::Error) {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    if matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset
    ) {
        return;
    }
    tracing::warn!(%error, "cannot accept connections");
    tokio::time::sleep(ACCEPT_BACKOFF).await;
}

/// Runs a handshake unless its connection has to give way first.
async fn while_seated(
    seat: Seat,
    handshake: impl Future<Output = Result<Connection, Failure>>,
) -> Result<Connection, Failure> {
    let closed = poll_fn(|context| {
        seat.client().wake_on_close(context.waker());
        seat.client()
            .close_reason()
            .map_or(Poll::Pending, Poll::Ready)
    });
    let connection = tokio::select! {
        connection = handshake => connection?,
        reason = closed => return Err(Failure::Refused(reason.into())),
    };
    Ok(connection.on(seat))
}

async fn handshake(tls: Tls, protocol: Protocol, stream: TcpStream) -> Result<Connection, Failure> {
    let handshake_result = tokio::time::timeout(HANDSHAKE_TIMEOUT, async {
        let first = if tls.accepts_plain_text() {
            first_byte(&stream).await?
        } else {
            TLS_FIRST
        };
        let Some(loaded) = tls.current().await.filter(|_| first == TLS_FIRST) else {
            return Ok(Connection::plain(stream).beginning_with(first));
        };
        match &loaded.server {
            Some(server) => {
                let connection = accept_tls(server.of(protocol), stream).await?;
                tls.track(&connection, &loaded);
                Ok(connection.accepted_under(&tls))
            }
            None => Err(Failure::Refused(
                "this process has no server certificate".into(),
            )),
        }
    });
    handshake_result.await.unwrap_or_else(|_| {
        let reason =
            format!("the client did not complete its handshake within {HANDSHAKE_TIMEOUT:?}");
        Err(Failure::Refused(reason))
    })
}

/// Returns the first byte of a connection, which tells its protocol, without consuming it.
async fn first_byte(stream: &TcpStream) -> Result<u8, Failure> {
    let mut first = [0];
    match stream.peek(&mut first).await {
        Ok(1) => Ok(first[0]),
        Ok(_) => Err(Failure::Nothing),
        Err(error) => Err(Failure::Refused(error.to_string())),
    }
}

async fn accept_tls(config: Arc<ServerConfig>, stream: TcpStream) -> Result<Connection, Failure> {
    let accepted = TlsAcceptor::from(config).accept(buffered(stream));
    let (error, mut stream) = match accepted.into_fallible().await {
        Ok(stream) => return Ok(Connection::tls(stream)),
        Err(failed) => failed,
    };
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return Err(Failure::Nothing);
    }
    let reason = error_text::of_client(&error);
    // Give the client time to read the alert.
    let lingering = async {
        let mut sink = [0; 1024];
        let _ = stream.shutdown().await;
        while stream.read(&mut sink).await.is_ok_and(|read| read > 0) {}
    };
    let _ = tokio::time::timeout(LINGER_MAX, lingering).await;
    Err(Failure::Refused(reason))
}

#[cfg(feature = "axum")]
impl axum::extract::connect_info::Connected<axum::serve::IncomingStream<'_, Incoming>> for Caller {
    fn connect_info(stream: axum::serve::IncomingStream<'_, Incoming>) -> Self {
        stream.io().connect_info()
    }
}

#[cfg(feature = "axum")]
impl axum::serve::Listener for Incoming {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Accepted {
        Incoming::accept(self).await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Incoming::local_addr(self)
    }
}
