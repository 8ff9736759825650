//! Decides from a connection's certificate what it may call. The probes are open to every connection.

use crate::config::Config;
use crate::method::Method;
use yadkv_etcd_core::{Code, Error, Result};
use yadkv_tls::Caller;

pub(crate) struct Admission {
    client_names: Vec<String>,
    /// Without `tls.node_names` every caller counts as a node, which must not get it past `client_names`.
    knows_nodes: bool,
}

impl Admission {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            client_names: config.etcd.client_names.clone(),
            knows_nodes: !config.tls.node_names.is_empty(),
        }
    }

    pub(crate) fn check(&self, caller: &Caller, method: &Method) -> Result<()> {
        if caller.only_probes {
            let reason =
                "yadkv: this front needs a client certificate for everything but its probes";
            return Err(Error::relayed(Code::UNAUTHENTICATED, reason));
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

    fn is_listed(&self, name: &str) -> bool {
        self.client_names
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == pattern,
            })
    }
}
