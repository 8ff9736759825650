//! Outbound connections.
//!
//! With TLS, the server's certificate must be signed by a configured CA and match the dialled host
//! name or address. A server that has node names connects only to nodes. The caller sets the connect timeout.

use crate::connection::{Dialled, buffered};
use crate::{Connection, Protocol, Tls, error_text};
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::transport::Uri;
use tower::{Service, ServiceExt};

/// A failure to connect, after which no request was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("{0} is not an address: use host:port")]
    Address(String),
    /// The server is unreachable. Retry, or try another server.
    #[error("{address}: {}", error_text::cause(source.as_ref()))]
    Tcp {
        address: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The TLS handshake failed. Correct the certificates or settings of either side.
    #[error("{0}")]
    Tls(String),
}

/// Opens connections, directly or as tonic's [`tower::Service`]. Clones share their state.
#[derive(Clone, Debug)]
pub struct Connector {
    tls: Tls,
    protocol: Protocol,
    tcp: HttpConnector,
    /// The reason why the server rejected the last connection, if it did.
    refusal: Arc<Mutex<Option<String>>>,
}

impl Connector {
    pub(crate) fn new(tls: Tls, protocol: Protocol) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        Self {
            tls,
            protocol,
            tcp,
            refusal: Arc::default(),
        }
    }

    /// Sets `TCP_USER_TIMEOUT`, which closes a connection whose data stays unacknowledged for this
    /// long. It has no effect outside Linux.
    pub fn gives_up_after(mut self, timeout: Duration) -> Self {
        #[cfg(target_os = "linux")]
        self.tcp.set_tcp_user_timeout(Some(timeout));
        #[cfg(not(target_os = "linux"))]
        let _ = timeout;
        self
    }

    /// Connects to `host:port`, or to the host and port of a URL.
    pub async fn dial(&self, address: &str) -> Result<Connection, ConnectError> {
        let address = yadkv_util::host_and_port(address);
        let uri = format!("http://{address}").parse::<Uri>();
        let uri = uri.map_err(|_| ConnectError::Address(address.to_owned()))?;
        self.connect(uri).await
    }

    /// Describes a failed call. The connector must be used for only one server.
    pub fn explain(&self, status: &Status) -> String {
        self.refusal()
            .unwrap_or_else(|| error_text::of_status(status))
    }

    /// Returns the reason why the server rejected the last connection, if it did.
    pub fn refusal(&self) -> Option<String> {
        self.refusal.lock().clone()
    }

    async fn connect(&self, uri: Uri) -> Result<Connection, ConnectError> {
        let address = uri.authority().map_or("", |authority| authority.as_str());
        let address: Arc<str> = address.into();
        *self.refusal.lock() = None;
        let host = uri.host().unwrap_or_default().to_owned();
        let connected = self.tcp.clone().oneshot(uri).await;
        let stream = connected.map_err(|error| ConnectError::Tcp {
            address: address.to_string(),
            source: error.into(),
        })?;
        let stream = stream.into_inner();
        let connection = match self.tls.current().await.filter(|_| self.tls.dials_tls()) {
            None => Connection::plain(stream),
            Some(loaded) => {
                let config = loaded.client.of(self.protocol);
                let connection = self::handshake(config, &host, &address, stream).await?;
                self.tls.track(&connection, &loaded);
                connection
            }
        };
        let identity = connection.identity().unwrap_or_default();
        if !self.tls.is_node(&identity.name) {
            let name = identity.name;
            return Err(ConnectError::Tls(format!(
                "{address} has a certificate for {name:?}, which is not in tls.node_names: add it on every server"
            )));
        }
        let refusal = self.refusal.clone();
        Ok(connection.to(Dialled { address, refusal }))
    }
}

async fn handshake(
    config: Arc<rustls::ClientConfig>,
    host: &str,
    address: &str,
    stream: TcpStream,
) -> Result<Connection, ConnectError> {
    // A URL encloses an IPv6 address in brackets.
    let name = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(name.to_owned());
    let name = name.map_err(|_| ConnectError::Address(address.to_owned()))?;
    let handshake_result = TlsConnector::from(config).connect(name, buffered(stream));
    match handshake_result.await {
        Ok(stream) => Ok(Connection::tls(stream)),
        Err(error) => Err(ConnectError::Tls(error_text::of_server(address, &error))),
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Connection>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        async move { connector.connect(uri).await.map(TokioIo::new) }.boxed()
    }
}
