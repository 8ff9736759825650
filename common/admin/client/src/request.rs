//! Sends one HTTP/1.1 request to a server of the cluster.
//!
//! Each request dials through [`yadkv_tls`], so it uses the current certificates, checks the server's node name and
//! explains a failed handshake. A general-purpose client would do its own dialling. There is no connection pool, no
//! proxy and no redirect. The caller sets the timeout, and dropping the future closes the connection.

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use std::pin::pin;
use yadkv_tls::{Connector, Tls};
use yadkv_util::host_and_port;

pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Sends a request whose URI is a path to `address`, which is `host:port` or a URL. It returns the response whatever
/// its status is, and fails if the body exceeds `response_bytes_max`.
pub async fn send(
    tls: &Tls,
    address: &str,
    request: Request<Bytes>,
    response_bytes_max: usize,
) -> Result<Response<Bytes>, Error> {
    let connector = tls.http_connector();
    let address = host_and_port(address);
    let result = exchange(&connector, address, request, response_bytes_max).await;
    // After a TLS rejection the request sees only a closed connection, so prefer the connector's
    // error.
    result.map_err(|error| connector.refusal().map_or(error, Error::from))
}

async fn exchange(
    connector: &Connector,
    address: &str,
    mut request: Request<Bytes>,
    response_bytes_max: usize,
) -> Result<Response<Bytes>, Error> {
    let stream = connector.dial(address).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    request.headers_mut().insert(header::HOST, address.parse()?);
    let mut response = pin!(async {
        let (head, body) = sender
            .send_request(request.map(Full::new))
            .await?
            .into_parts();
        let body = Limited::new(body, response_bytes_max).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    });
    tokio::select! {
        result = &mut response => result,
        // The connection may close together with the response. If it has failed, so does the response.
        _ = connection => response.await,
    }
}
