//! Mutual TLS for the servers, the SDK and the CLI.
//!
//! A process builds one [`Tls`] from its [`Settings`] and uses it for all inbound ([`Incoming`])
//! and outbound ([`Connector`]) connections. Without certificate files it uses plain TCP.
//!
//! Both sides verify each other unless [`ClientAuth`] relaxes that. Changed files are reloaded, and the
//! connections that depend on a removed CA end. A connection reports its peer's [`Identity`], and access control decides what
//! that may do.

#[cfg(feature = "axum")]
pub mod admit;
#[cfg(feature = "authority")]
pub mod authority;
mod connection;
mod connector;
pub mod error_text;
mod files;
mod fingerprint;
mod held_back;
mod identity;
mod incoming;
mod lifetime;
mod peers;
mod reload;
mod seats;
pub mod settings;

pub use connection::{Caller, Connection};
pub use connector::{ConnectError, Connector};
pub use files::{LoadError, holder_in, identity_in};
pub use held_back::{HeldBack, held_back};
pub use identity::Identity;
pub use incoming::Incoming;
pub use lifetime::Lifetime;
pub use reload::Tls;
pub use seats::raise_open_file_limit;
pub use settings::{ClientAuth, Exposed, Settings, Transition};

/// The application protocol of a connection, negotiated with ALPN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC over HTTP/2. A gRPC listener also accepts [`Protocol::Peers`].
    Grpc,
    /// HTTP/1.1.
    Http,
    /// gRPC or HTTP/1.1, at the client's choice.
    Both,
    /// The store-to-store protocol, which does not use HTTP.
    Peers,
}

/// The first byte of a store-to-store connection, which distinguishes it from HTTP/2 without TLS.
pub const PEERS_FIRST: u8 = b'Y';
/// The ALPN name of the store-to-store protocol.
const PEERS: &str = "yadkv-peers";

impl Protocol {
    const ALL: [Self; 4] = [Self::Grpc, Self::Http, Self::Both, Self::Peers];

    /// Returns the ALPN names that a listener accepts.
    fn accepted(self) -> Vec<Vec<u8>> {
        match self {
            Self::Grpc => names(&["h2", PEERS]),
            Self::Http => names(&["http/1.1"]),
            Self::Both => names(&["h2", "http/1.1"]),
            Self::Peers => names(&[PEERS]),
        }
    }

    /// Returns the ALPN names that a client offers.
    fn offered(self) -> Vec<Vec<u8>> {
        match self {
            Self::Grpc => names(&["h2"]),
            other => other.accepted(),
        }
    }
}

fn names(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}
