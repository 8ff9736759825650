//! The `tls.*` settings, which PD, stores and clients share.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// The `[tls]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The PEM file of trusted CA certificates, which may hold several during a rotation. TLS is
    /// off if no file is set.
    pub ca: PathBuf,
    /// The PEM file of this process's certificate and any intermediate certificates.
    pub cert: PathBuf,
    /// The PEM file of the unencrypted private key.
    pub key: PathBuf,
    /// The policy for client certificates: `required` (the default), `except-probes` or `none`.
    pub client_auth: ClientAuth,
    /// The minimum time between checks for changed files, from 10 ms to 1 h; default 5 s. A short
    /// interval slows down new connections, and a long one delays a new certificate.
    #[serde(with = "humantime_serde")]
    pub reload_interval: Duration,
}

/// A server's policy for client certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientAuth {
    /// Every client needs a certificate from a trusted CA.
    #[default]
    Required,
    /// Clients without a certificate may use only the health and metrics endpoints.
    ExceptProbes,
    /// Connections are encrypted, but clients are not authenticated.
    None,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            ca: PathBuf::new(),
            cert: PathBuf::new(),
            key: PathBuf::new(),
            client_auth: ClientAuth::default(),
            reload_interval: Duration::from_secs(5),
        }
    }
}

impl Settings {
    pub const RELOAD_INTERVAL_MIN: Duration = Duration::from_millis(10);
    pub const RELOAD_INTERVAL_MAX: Duration = Duration::from_secs(3600);

    /// Returns whether any file is set.
    pub fn is_on(&self) -> bool {
        self.files().iter().any(|(_, named)| *named)
    }

    /// Returns the first setting that a server lacks. A server needs all three files or none.
    pub fn missing(&self) -> Option<&'static str> {
        let files = self.files();
        let missing = files.iter().find(|(_, named)| !named);
        missing.filter(|_| self.is_on()).map(|(field, _)| *field)
    }

    /// Returns the setting that a client lacks. Its own certificate is optional.
    pub fn missing_to_connect(&self) -> Option<&'static str> {
        let [ca, cert, key] = self.files().map(|(_, named)| named);
        match (cert, key) {
            (true, false) => Some("tls.key"),
            (false, true) => Some("tls.cert"),
            (true, true) if !ca => Some("tls.ca"),
            _ => None,
        }
    }

    pub fn has_valid_interval(&self) -> bool {
        (Self::RELOAD_INTERVAL_MIN..=Self::RELOAD_INTERVAL_MAX).contains(&self.reload_interval)
    }

    fn files(&self) -> [(&'static str, bool); 3] {
        [
            ("tls.ca", &self.ca),
            ("tls.cert", &self.cert),
            ("tls.key", &self.key),
        ]
        .map(|(field, path)| (field, !path.as_os_str().is_empty()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_missing_setting_is_named() {
        let named = |ca: &str, cert: &str, key: &str| Settings {
            ca: ca.into(),
            cert: cert.into(),
            key: key.into(),
            ..Settings::default()
        };
        let cases = [
            (named("", "", ""), None, None),
            (named("a", "b", "c"), None, None),
            (named("a", "", ""), Some("tls.cert"), None),
            (named("a", "b", ""), Some("tls.key"), Some("tls.key")),
            (named("", "b", "c"), Some("tls.ca"), Some("tls.ca")),
            (named("", "", "c"), Some("tls.ca"), Some("tls.cert")),
        ];
        for (settings, server, client) in cases {
            assert_eq!(settings.missing(), server, "{settings:?}");
            assert_eq!(settings.missing_to_connect(), client, "{settings:?}");
        }
    }
}
