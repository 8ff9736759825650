//! A server's certificates. Times are Unix seconds.

use serde::{Deserialize, Serialize};

/// The response of `GET /certificates` at the root of each server. Its lists are empty without TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Certificates {
    /// The server's own certificate, its intermediates and the CAs that it trusts.
    pub certificates: Vec<Certificate>,
    /// The certificates, among its own and those that have connected since its start, that rely on an ambiguous name.
    pub ambiguous_names: Vec<AmbiguousName>,
    /// The reason why the server does not use the files that are on its disk now.
    pub reload_error: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Certificate {
    pub file: String,
    pub subject: String,
    pub is_ca: bool,
    pub expires_at: u64,
    /// The time until then by the server's clock, which is 0 once it has expired.
    pub seconds_left: u64,
    /// True within the last 30 days or the last third of its lifetime, whichever is shorter.
    pub is_expiring: bool,
}

/// A certificate with several common names that has its rights under the first of them, as in 0.3.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq, PartialOrd, Ord)]
pub struct AmbiguousName {
    pub name: String,
    pub former_name: String,
    /// True if the former name is in `tls.node_names`, and false if it has grants.
    pub is_node: bool,
}
