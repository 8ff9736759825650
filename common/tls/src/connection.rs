//! An inbound or outbound connection, with or without TLS.
//!
//! In TLS 1.3 a client learns that its certificate was rejected only after its handshake has
//! completed. An outbound connection therefore translates an error in its first read into a
//! handshake error message.

use crate::files::Side;
use crate::peers::Peer;
use crate::seats::Seat;
use crate::{ClientAuth, Identity, PEERS, PEERS_FIRST, Tls, error_text};
use parking_lot::Mutex;
use std::io::{Error, ErrorKind, IoSlice, Result};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;
use yadkv_fair::Client;

/// The size of the read buffer below TLS, which would otherwise read at most 4 KiB per system call.
const READ_BYTES: usize = 32 << 10;

pub(crate) type Buffered = BufReader<TcpStream>;

pub(crate) fn buffered(stream: TcpStream) -> Buffered {
    BufReader::with_capacity(READ_BYTES, stream)
}

#[derive(Debug)]
pub struct Connection {
    transport: Transport,
    /// The other side, if it has shown a certificate.
    peer: Option<Arc<Peer>>,
    /// Set on an outbound connection until the first read.
    silent: Option<Dialled>,
    /// True for the store-to-store protocol, false for HTTP.
    is_of_peer: bool,
    /// True if the client has no certificate and may use only the probe endpoints.
    only_probes: bool,
    is_node: bool,
    /// Set on an inbound connection.
    seat: Option<Seat>,
}

/// The client of an inbound connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The remote address, or `None` if the connection is closed.
    pub address: Option<SocketAddr>,
    /// True if the client may use only the probe endpoints.
    pub only_probes: bool,
    /// The identity in its certificate, if it has one.
    pub identity: Option<Identity>,
    /// True if it counts as one of the cluster's servers. Without `tls.node_names`, every client does.
    pub is_node: bool,
    pub is_encrypted: bool,
    /// The connection, by which the server divides its budgets.
    pub client: Client,
}

/// A server that has not sent any data yet.
#[derive(Debug)]
pub(crate) struct Dialled {
    pub(crate) address: Arc<str>,
    /// Keeps the reason for a rejection, because later calls see only a closed connection.
    pub(crate) refusal: Arc<Mutex<Option<String>>>,
}

#[derive(Debug)]
enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<Buffered>>),
}

impl Connection {
    pub(crate) fn plain(stream: TcpStream) -> Self {
        Self {
            transport: Transport::Plain(stream),
            peer: None,
            // A server with node names accepts no plain text.
            is_node: true,
            silent: None,
            is_of_peer: false,
            only_probes: false,
            seat: None,
        }
    }

    pub(crate) fn tls(stream: impl Into<TlsStream<Buffered>>) -> Self {
        let stream = stream.into();
        let side = match stream {
            TlsStream::Client(_) => Side::Server,
            TlsStream::Server(_) => Side::Client,
        };
        let chain = stream.get_ref().1.peer_certificates();
        Self {
            peer: chain.and_then(|chain| Peer::new(chain, side)),
            transport: Transport::Tls(Box::new(stream)),
            is_node: false,
            silent: None,
            is_of_peer: false,
            only_probes: false,
            seat: None,
        }
    }

    /// Classifies an inbound connection by its certificate and ALPN protocol.
    pub(crate) fn accepted_under(self, tls: &Tls) -> Self {
        let (certified, is_of_peer) = match &self.transport {
            Transport::Plain(_) => (true, self.is_of_peer),
            Transport::Tls(stream) => {
                let session = stream.get_ref().1;
                let agreed = session.alpn_protocol();
                (
                    session.peer_certificates().is_some(),
                    agreed == Some(PEERS.as_bytes()),
                )
            }
        };
        Self {
            is_of_peer,
            only_probes: tls.client_auth() == ClientAuth::ExceptProbes && !certified,
            is_node: tls.is_node(&self.identity().unwrap_or_default().name),
            ..self
        }
    }

    /// Returns the identity in the other side's certificate.
    pub(crate) fn identity(&self) -> Option<Identity> {
        Some(self.peer.as_ref()?.identity.clone())
    }

    pub(crate) fn peer(&self) -> Option<&Arc<Peer>> {
        self.peer.as_ref()
    }

    fn check_peer(&self) -> Result<()> {
        self.peer.as_ref().map_or(Ok(()), |peer| peer.check())
    }

    /// Returns the client of an inbound connection.
    pub fn caller(&self) -> Caller {
        Caller {
            address: self.socket().peer_addr().ok(),
            only_probes: self.only_probes,
            identity: self.identity(),
            is_node: self.is_node,
            is_encrypted: matches!(self.transport, Transport::Tls(_)),
            client: self
                .seat
                .as_ref()
                .map_or_else(Client::default, |seat| seat.client().clone()),
        }
    }

    /// Marks the connection as inbound.
    pub(crate) fn on(self, seat: Seat) -> Self {
        if self.is_of_peer && self.is_node {
            seat.reserve_for_peer();
        }
        seat.observe_as(self.identity().unwrap_or_default().name);
        Self {
            seat: Some(seat),
            ..self
        }
    }

    /// Fails once the server has decided to close the connection, which wakes the task.
    fn check_seat(&self, context: &Context<'_>) -> Result<()> {
        let Some(client) = self.seat.as_ref().map(Seat::client) else {
            return Ok(());
        };
        client.wake_on_close(context.waker());
        match client.close_reason() {
            Some(reason) => Err(Error::new(ErrorKind::ConnectionAborted, reason)),
            None => Ok(()),
        }
    }

    fn note_sent(&self, written: Poll<Result<usize>>) -> Poll<Result<usize>> {
        if let (Some(seat), Poll::Ready(Ok(bytes))) = (&self.seat, &written) {
            seat.note_sent(*bytes);
        }
        written
    }

    /// Classifies a plain-text connection by its first byte.
    pub(crate) fn beginning_with(self, first: u8) -> Self {
        Self {
            is_of_peer: first == PEERS_FIRST,
            ..self
        }
    }

    /// Returns whether the connection uses the store-to-store protocol.
    pub fn is_of_peer(&self) -> bool {
        self.is_of_peer
    }

    /// Marks the connection as outbound.
    pub(crate) fn to(self, dialled: Dialled) -> Self {
        Self {
            silent: Some(dialled),
            ..self
        }
    }

    fn socket(&self) -> &TcpStream {
        match &self.transport {
            Transport::Plain(stream) => stream,
            Transport::Tls(stream) => stream.get_ref().0.get_ref(),
        }
    }

    /// Checks the first read for signs of a rejected certificate or a TLS mismatch.
    fn check_first_read(&mut self, read: Result<&[u8]>) -> Result<()> {
        let Some(Dialled { address, refusal }) = self.silent.take() else {
            return read.map(|_| ());
        };
        let (kind, reason) = match (read, &self.transport) {
            (Ok(first), Transport::Plain(_)) if error_text::is_tls(first) => {
                (ErrorKind::InvalidData, error_text::wants_tls(&address))
            }
            (Err(error), Transport::Tls(_)) => {
                (error.kind(), error_text::of_refusal(&address, &error))
            }
            (read, _) => return read.map(|_| ()),
        };
        *refusal.lock() = Some(reason.clone());
        Err(Error::new(kind, reason))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        if let Some(peer) = &self.peer {
            peer.check_and_register(context.waker())?;
        }
        self.check_seat(context)?;
        let before = buffer.filled().len();
        let polled = match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Transport::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        };
        if let Some(seat) = self.seat.as_ref().filter(|_| polled.is_ready()) {
            seat.note_received(buffer.filled().len() - before);
        }
        if self.silent.is_none() {
            return polled;
        }
        polled.map(|read| self.check_first_read(read.map(|()| &buffer.filled()[before..])))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        self.check_peer()?;
        self.check_seat(context)?;
        let written = match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Transport::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        };
        self.note_sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        self.check_peer()?;
        self.check_seat(context)?;
        let written = match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Transport::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        };
        self.note_sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Plain(stream) => stream.is_write_vectored(),
            Transport::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.check_seat(context)?;
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(context),
            Transport::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        self.check_seat(context)?;
        match &mut self.transport {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller()
    }
}
