//! The identity of a request's caller, and the header in which a node forwards it.

use axum::http::HeaderValue;
use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use yadkv_access::{Credential, Table};
use yadkv_fair::Client;
use yadkv_tls::{Caller, Identity, Tls};

/// The HTTP header and gRPC metadata key with the original caller. Servers accept it only from a node.
pub const FORWARDED_FOR: &str = "yadkv-principal";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// Empty if the caller has no certificate.
    pub name: Arc<str>,
    pub credential: Credential,
    pub address: Option<SocketAddr>,
    /// The fingerprint of the caller's certificate, if it has shown one to this server.
    pub fingerprint: Arc<str>,
    /// True if the request was admitted elsewhere, which has then written the audit log.
    pub is_relayed: bool,
    /// True if the caller's connection has TLS.
    pub is_encrypted: bool,
    /// The connection, whose shares of the server its requests use.
    pub client: Client,
    /// The certificate that the caller has shown to this server.
    pub(crate) identity: Option<Identity>,
}

impl Principal {
    pub fn of(caller: &Caller) -> Self {
        let identity = caller.identity.clone().unwrap_or_default();
        Self {
            name: identity.name,
            credential: if caller.is_node {
                Credential::Node
            } else {
                Credential::Certificate(identity.fingerprint.clone())
            },
            address: caller.address,
            fingerprint: identity.fingerprint,
            is_relayed: false,
            is_encrypted: caller.is_encrypted,
            client: caller.client.clone(),
            identity: caller.identity.clone(),
        }
    }

    /// Returns the principal of the requests that a server makes itself.
    pub fn own() -> Self {
        Self {
            name: Arc::default(),
            credential: Credential::Node,
            address: None,
            fingerprint: Arc::default(),
            is_relayed: true,
            is_encrypted: false,
            client: Client::default(),
            identity: None,
        }
    }

    /// Returns the principal with the fingerprint by which a policy has revoked its certificate, if that is so.
    pub(crate) fn under(&self, table: &Table, tls: &Tls) -> Cow<'_, Self> {
        // The holder of a revoked certificate can change its signature, and with it the fingerprint.
        let mut fingerprints = self.identity.iter().flat_map(Identity::fingerprints);
        let Some(revoked) = fingerprints.find(|one| table.is_revoked(one)) else {
            return Cow::Borrowed(self);
        };
        let is_exempt = match self.credential {
            Credential::Certificate(_) => false,
            Credential::Token(_) => true,
            // Without node names every caller counts as a node, and only the server's own certificate surely is one.
            Credential::Node => tls.has_node_names() || tls.is_own(revoked),
        };
        if is_exempt {
            return Cow::Borrowed(self);
        }
        Cow::Owned(self.with_certificate(revoked))
    }

    /// Returns the principal as the mere holder of a certificate.
    pub(crate) fn with_certificate(&self, fingerprint: &Arc<str>) -> Self {
        Self {
            credential: Credential::Certificate(fingerprint.clone()),
            ..self.clone()
        }
    }

    /// Returns the same principal for a further request on its behalf.
    pub fn relayed(&self) -> Self {
        Self {
            is_relayed: true,
            ..self.clone()
        }
    }

    pub fn is_node(&self) -> bool {
        self.credential == Credential::Node
    }

    /// Returns the value of [`FORWARDED_FOR`]. The name is in hexadecimal, because it can be any text.
    pub fn to_header(&self) -> HeaderValue {
        let (kind, hash) = match &self.credential {
            Credential::Node => ("node", ""),
            Credential::Certificate(fingerprint) => ("certificate", &**fingerprint),
            Credential::Token(hash) => ("token", &**hash),
        };
        let name = hex::encode(self.name.as_bytes());
        HeaderValue::try_from(format!("{kind}:{hash}:{name}"))
            .unwrap_or(HeaderValue::from_static(""))
    }

    /// Returns the caller for which this node forwards a request, or `None` if the header is malformed.
    pub(crate) fn forwarding(&self, header: &HeaderValue) -> Option<Self> {
        let [kind, hash, name] = Vec::from_iter(header.to_str().ok()?.split(':'))[..] else {
            return None;
        };
        let name = hex::decode(name).ok()?;
        Some(Self {
            name: String::from_utf8(name).ok()?.into(),
            credential: match kind {
                "node" => Credential::Node,
                "certificate" => Credential::Certificate(hash.into()),
                "token" => Credential::Token(hash.into()),
                _ => return None,
            },
            fingerprint: Arc::default(),
            identity: None,
            ..self.relayed()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_name_survives_forwarding(name in ".*", hash in "[0-9a-f]{64}", kind in 0..3_usize) {
            let credentials = [Credential::Node, Credential::Certificate(hash.clone().into()), Credential::Token(hash.into())];
            let original = Principal { name: name.into(), credential: credentials[kind].clone(), ..Principal::own() };
            prop_assert_eq!(Principal::own().forwarding(&original.to_header()), Some(original));
        }

        #[test]
        fn no_header_panics(text in "(node|token)?:?[0-9a-g]{0,3}:?[0-9a-g:+]{0,5}") {
            let header = HeaderValue::try_from(&text).expect("printable ASCII");
            prop_assert!(Principal::own().forwarding(&header).is_none() || text.matches(':').count() == 2);
        }
    }
}
