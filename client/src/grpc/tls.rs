//! The TLS configuration of a client's connections.

use crate::{Error, Result, TlsFiles};
use yadkv_tls::Settings;

/// The certificates with which a [`GrpcRuntime`](super::GrpcRuntime) connects.
#[derive(Clone, Debug)]
pub struct Tls(pub(super) yadkv_tls::Tls);

impl Tls {
    /// Connects in plain text.
    pub fn off() -> Self {
        Self(yadkv_tls::Tls::off())
    }

    /// Connects with TLS. If the files change later, new connections use their new contents.
    pub fn load(files: &TlsFiles) -> Result<Self> {
        let (cert, key) = files.identity.clone().unwrap_or_default();
        let settings = Settings {
            ca: files.ca.clone(),
            cert,
            key,
            ..Settings::default()
        };
        if !settings.is_on() {
            return Err(Error::Options("tls: no CA file is configured".into()));
        }
        let tls = yadkv_tls::Tls::client(&settings);
        tls.map(Self)
            .map_err(|error| Error::Options(error.to_string()))
    }
}

#[cfg(feature = "internal")]
impl From<yadkv_tls::Tls> for Tls {
    fn from(tls: yadkv_tls::Tls) -> Self {
        Self(tls)
    }
}
