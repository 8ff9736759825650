//! Decides from a connection's certificate what it may call. The probes are open to every connection.

use crate::config::Config;
use crate::method::Method;
use crate::reporter::Revoked;
use tokio::sync::watch;
use yadkv_etcd_core::{Code, Error, Result};
use yadkv_tls::{Caller, Identity};

fn is_revoked(revoked: &Revoked, identity: &Identity) -> bool {
    identity.fingerprints().any(|one| revoked.contains(&**one))
}

fn revocation() -> Error {
    Error::relayed(
        Code::PERMISSION_DENIED,
        "yadkv: the certificate has been revoked",
    )
}

pub(crate) struct Admission {
    client_names: Vec<String>,
    /// Without `tls.node_names` every caller counts as a node, which must not get it past `client_names`.
    knows_nodes: bool,
    revoked: watch::Receiver<Revoked>,
}

impl Admission {
    pub(crate) fn new(config: &Config, revoked: watch::Receiver<Revoked>) -> Self {
        Self {
            client_names: config.etcd.client_names.clone(),
            knows_nodes: !config.tls.node_names.is_empty(),
            revoked,
        }
    }

    pub(crate) fn check(&self, caller: &Caller, method: &Method) -> Result<()> {
        if caller.only_probes {
            let reason =
                "yadkv: this front needs a client certificate for everything but its probes";
            return Err(Error::relayed(Code::UNAUTHENTICATED, reason));
        }
        if let Some(identity) = &caller.identity
            && is_revoked(&self.revoked.borrow(), identity)
        {
            return Err(revocation());
        }
        if self.knows_nodes && caller.is_node {
            return Ok(());
        }
        let name = caller
            .identity
            .as_ref()
            .map_or("", |identity| &identity.name);
        let refusal = |setting: &str| {
            let reason =
                format!("yadkv: the certificate's name {name:?} is not in the front's {setting}");
            Err(Error::relayed(Code::PERMISSION_DENIED, reason))
        };
        if self.knows_nodes && method.is_for_fronts {
            return refusal("tls.node_names");
        }
        if !self.client_names.is_empty() && !self.is_listed(name) {
            return refusal("etcd.client_names");
        }
        Ok(())
    }

    /// Waits until a caller's certificate is revoked.
    pub(crate) fn revocation_of(&self, caller: &Caller) -> impl Future<Output = Error> + use<> {
        let identity = caller.identity.clone();
        let mut revoked = self.revoked.clone();
        async move {
            if let Some(identity) = identity
                && revoked
                    .wait_for(|all| is_revoked(all, &identity))
                    .await
                    .is_ok()
            {
                return revocation();
            }
            std::future::pending().await
        }
    }

    fn is_listed(&self, name: &str) -> bool {
        self.client_names
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == pattern,
            })
    }
}
