//! A server's certificates. Times are Unix seconds.

use serde::{Deserialize, Serialize};

/// The response of `GET /certificates` at the root of each server. Its lists are empty without TLS.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Certificates {
    /// The server's own certificate, its intermediates and the CAs that it trusts.
    pub certificates: Vec<Certificate>,
    /// The reason why the server does not use the files that are on its disk now.
    pub reload_error: Option<String>,
    pub protection: Option<Protection>,
}

/// What stands between a client and a server's data, from the least to the most.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protection {
    /// Nothing, because the server runs with `--insecure`.
    Insecure,
    /// Nothing, because `tls.client_auth` is `none`.
    Anonymous,
    /// The server accepts plain text, but listens only on loopback.
    Loopback,
    /// A client needs a certificate, and may then do everything.
    Certificates,
    /// A client needs a certificate and a grant.
    Enforced,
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
