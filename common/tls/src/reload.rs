//! A process's TLS configuration, which reloads changed certificate files.
//!
//! A new connection checks the files if [`crate::Settings::reload_interval`] has passed. Open
//! connections are unaffected. If the new files do not load, the old ones stay in use, one warning
//! is logged, and every later check retries: the files may be half replaced or not yet valid.
//!
//! One check runs at a time, on a blocking thread, so a hung disk stalls only one handshake.

use crate::files::{LoadError, LoadedConfig};
use crate::{ClientAuth, Connector, Incoming, Protocol, Settings};
use arc_swap::ArcSwap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tonic::transport::{Endpoint, Uri};

/// The TLS configuration of a process, which may be off. It is cheap to clone.
#[derive(Clone, Default)]
pub struct Tls(Option<Arc<Shared>>);

struct Shared {
    settings: Settings,
    load: fn(&Settings) -> Result<LoadedConfig, LoadError>,
    current: ArcSwap<LoadedConfig>,
    state: Arc<Mutex<ReloadState>>,
}

struct ReloadState {
    next: Instant,
    /// The files in use.
    used: Fingerprints,
    /// The files that failed to load and have been reported.
    refused: Option<Fingerprints>,
    /// True once the current certificate's expiry has been logged.
    expiry_logged: bool,
}

/// The modification time, length and inode of the three files.
type Fingerprints = [Option<(i64, i64, u64, u64)>; 3];

fn fingerprints(settings: &Settings) -> Fingerprints {
    let fingerprint = |path: &Path| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.mtime(), found.mtime_nsec(), found.len(), found.ino()))
    };
    [&settings.ca, &settings.cert, &settings.key].map(|path| fingerprint(path))
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.0 {
            None => out.write_str("Tls(off)"),
            Some(shared) => out.debug_tuple("Tls").field(&shared.settings).finish(),
        }
    }
}

impl Tls {
    /// Returns a configuration for plain text.
    pub fn off() -> Self {
        Self::default()
    }

    /// Loads a server's configuration. TLS is off if no file is set.
    pub fn server(settings: &Settings) -> Result<Self, LoadError> {
        match settings.contradiction() {
            Some(reason) => Err(LoadError::Contradictory(reason)),
            None => Self::load(settings, LoadedConfig::of_server),
        }
    }

    /// Loads a client's configuration. TLS is off if no file is set.
    pub fn client(settings: &Settings) -> Result<Self, LoadError> {
        Self::load(settings, LoadedConfig::of_client)
    }

    fn load(
        settings: &Settings,
        load: fn(&Settings) -> Result<LoadedConfig, LoadError>,
    ) -> Result<Self, LoadError> {
        if !settings.is_on() {
            return Ok(Self::off());
        }
        // Taking the metadata first lets the next check notice a change during the load.
        let used = fingerprints(settings);
        let loaded = load(settings)?;
        let state = ReloadState {
            next: Instant::now() + settings.reload_interval,
            used,
            refused: None,
            expiry_logged: false,
        };
        Ok(Self(Some(Arc::new(Shared {
            settings: settings.clone(),
            load,
            current: ArcSwap::from_pointee(loaded),
            state: Arc::new(Mutex::new(state)),
        }))))
    }

    /// Returns whether TLS is enabled.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    fn settings(&self) -> Option<&Settings> {
        self.0.as_ref().map(|shared| &shared.settings)
    }

    /// Returns whether the server can tell the other servers from clients.
    pub fn has_node_names(&self) -> bool {
        self.settings()
            .is_some_and(|settings| !settings.node_names.is_empty())
    }

    /// Returns whether a principal counts as one of the cluster's servers.
    pub fn is_node(&self, name: &str) -> bool {
        self.settings()
            .is_none_or(|settings| settings.is_node(name))
    }

    pub(crate) fn accepts_plain_text(&self) -> bool {
        self.settings().is_none_or(Settings::accepts_plain_text)
    }

    pub(crate) fn dials_tls(&self) -> bool {
        self.settings().is_some_and(Settings::dials_tls)
    }

    pub(crate) fn client_auth(&self) -> ClientAuth {
        self.0
            .as_ref()
            .map_or(ClientAuth::None, |shared| shared.settings.client_auth)
    }

    /// Returns the expiry of the current certificate, if there is one.
    pub fn valid_until(&self) -> Option<SystemTime> {
        self.0.as_ref()?.current.load().valid_until
    }

    /// Returns the scheme of outbound connections: `https` or `http`.
    pub fn scheme(&self) -> &'static str {
        match self.dials_tls() {
            true => "https",
            false => "http",
        }
    }

    /// Wraps a listener.
    pub fn incoming(&self, listener: TcpListener, protocol: Protocol) -> Incoming {
        Incoming::new(listener, self.clone(), protocol)
    }

    /// Returns a connector for gRPC.
    pub fn connector(&self) -> Connector {
        Connector::new(self.clone(), Protocol::Grpc)
    }

    /// Returns a connector for the store-to-store protocol.
    pub fn peers(&self) -> Connector {
        Connector::new(self.clone(), Protocol::Peers)
    }

    /// Returns a connector for HTTP/1.1.
    pub fn pages(&self) -> Connector {
        Connector::new(self.clone(), Protocol::Http)
    }

    /// Returns the endpoint for a `host:port` or URL, for use with [`Tls::connector`].
    pub fn endpoint(&self, address: &str) -> Result<Endpoint, tonic::transport::Error> {
        let address = yadkv_util::host_and_port(address);
        // The connector adds TLS, so only the origin that requests carry has the real scheme.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let origin = format!("{}://{address}", self.scheme()).parse::<Uri>();
        Ok(match origin {
            Ok(origin) => endpoint.origin(origin),
            Err(_) => endpoint,
        })
    }

    /// Returns the configuration for the next handshake, or `None` for plain text.
    pub(crate) async fn current(&self) -> Option<Arc<LoadedConfig>> {
        let shared = self.0.as_ref()?;
        // While one task reloads, the others use the current configuration.
        if let Ok(state) = shared.state.clone().try_lock_owned()
            && state.next <= Instant::now()
        {
            let shared = shared.clone();
            let reloading = tokio::task::spawn_blocking(move || shared.reload_if_changed(state));
            // The task fails only when the process is ending.
            let _ = reloading.await;
        }
        Some(shared.current.load_full())
    }
}

impl Shared {
    /// Holds the lock even if the caller is cancelled, so that a hung disk blocks only one thread.
    fn reload_if_changed(&self, mut state: OwnedMutexGuard<ReloadState>) {
        state.next = Instant::now() + self.settings.reload_interval;
        let now = fingerprints(&self.settings);
        if now != state.used {
            match (self.load)(&self.settings) {
                Ok(loaded) => {
                    self.current.store(Arc::new(loaded));
                    *state = ReloadState {
                        next: state.next,
                        used: now,
                        refused: None,
                        expiry_logged: false,
                    };
                    let (ca, cert) = (&self.settings.ca, &self.settings.cert);
                    tracing::info!(?ca, ?cert, "new certificate files are in use");
                }
                Err(error) if state.refused != Some(now) => {
                    tracing::warn!(%error, "cannot load the new certificate files; keeping the old ones");
                    state.refused = Some(now);
                }
                Err(_) => {}
            }
        }
        let end = self.current.load().valid_until;
        if !state.expiry_logged && end.is_some_and(|end| end < SystemTime::now()) {
            let cert = &self.settings.cert;
            tracing::warn!(
                ?cert,
                "our certificate has expired: peers will reject new connections"
            );
            state.expiry_logged = true;
        }
    }
}
