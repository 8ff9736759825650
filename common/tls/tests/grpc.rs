//! Tests that the status of a gRPC call explains a TLS failure.

use crate::support::{CertDir, authority, pair};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::Status;
use tonic::transport::Server;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use yadkv_tls::authority::Authority;
use yadkv_tls::{Protocol, Tls, error_text};

async fn serve(tls: &Tls) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = tls.incoming(listener, Protocol::Grpc).into_stream();
    let (_, health) = tonic_health::server::health_reporter();
    tokio::spawn(
        Server::builder()
            .add_service(health)
            .serve_with_incoming(incoming),
    );
    address
}

async fn call(tls: &Tls, address: SocketAddr) -> Result<(), Status> {
    let endpoint = tls.endpoint(&address.to_string()).unwrap();
    let endpoint = endpoint.connect_timeout(Duration::from_secs(5));
    let channel = endpoint.connect_with_connector_lazy(tls.connector());
    let request = HealthCheckRequest::default();
    HealthClient::new(channel).check(request).await.map(|_| ())
}

#[tokio::test]
async fn a_status_says_what_is_wrong() {
    let (dir, ca, other) = (
        CertDir::new(),
        authority(),
        Authority::new("another CA", crate::support::DAY).unwrap(),
    );
    let settings = dir.settings("server", &ca.pem(), Some(&pair(&ca)));
    let server = Tls::server(&settings).unwrap();
    let (secure, plain) = (serve(&server).await, serve(&Tls::off()).await);
    call(&server, secure).await.unwrap();
    call(&Tls::off(), plain).await.unwrap();
    let stranger = dir.client("stranger", &ca.pem(), Some(&pair(&other)));
    let misled = dir.client("misled", &other.pem(), Some(&pair(&ca)));
    let anonymous = dir.client("anonymous", &ca.pem(), None);
    for (tls, address, words) in [
        (
            &stranger,
            secure,
            "refuses our certificate: it is not signed by the CA there",
        ),
        (
            &anonymous,
            secure,
            "asks for a certificate and we have none",
        ),
        (&misled, secure, "is not signed by our CA"),
        (&Tls::off(), secure, "speaks TLS only"),
        (&server, plain, "speaks plain text, no TLS"),
    ] {
        let status = call(tls, address).await.unwrap_err();
        let message = error_text::of_status(&status);
        assert!(
            message.contains(words),
            "{message:?} without {words:?}: {status:?}"
        );
    }
}

/// In TLS 1.3 the server may reject a connection after the client's handshake and before its first
/// call, which then sees only a closed connection.
#[tokio::test]
async fn a_rejection_before_the_first_call_is_remembered() {
    let (dir, ca, other) = (
        CertDir::new(),
        authority(),
        Authority::new("another CA", crate::support::DAY).unwrap(),
    );
    let settings = dir.settings("server", &ca.pem(), Some(&pair(&ca)));
    let address = serve(&Tls::server(&settings).unwrap()).await;
    let stranger = dir.client("stranger", &ca.pem(), Some(&pair(&other)));
    let connector = stranger.connector();
    let endpoint = stranger.endpoint(&address.to_string()).unwrap();
    let connecting = endpoint.connect_with_connector(connector.clone());
    let _channel = connecting.await.unwrap();
    let late = Status::unavailable("connection closed");
    let explained = async {
        while !connector
            .explain(&late)
            .contains("refuses our certificate: it is not signed by the CA there")
        {
            tokio::task::yield_now().await;
        }
    };
    let limit = Duration::from_secs(10);
    let heard = tokio::time::timeout(limit, explained).await;
    assert!(heard.is_ok(), "{}", connector.explain(&late));
}
