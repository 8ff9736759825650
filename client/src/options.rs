//! Client configuration.

use crate::observer::Observer;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The API version and keyspace. Keys written through one are not visible through another.
///
/// ```
/// use yadkv_client::{Api, Options};
///
/// let team = Options { api: Api::V2 { keyspace: "team".into() }, ..Options::default() };
/// let shared = Options { api: Api::V1, ..Options::default() };
/// assert_ne!(team.api, shared.api);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Api {
    /// API V1, with unprefixed keys. This is the default of TiKV's clients.
    V1,
    /// API V2, with keys in a named keyspace. This is the SDK's default.
    V2 {
        /// The keyspace name. `DEFAULT` always exists.
        keyspace: String,
    },
}

impl Default for Api {
    fn default() -> Self {
        Self::V2 {
            keyspace: DEFAULT_KEYSPACE.to_owned(),
        }
    }
}

/// The keyspace that every cluster has, with id 0.
///
/// ```
/// use yadkv_client::{Api, DEFAULT_KEYSPACE};
///
/// assert_eq!(Api::default(), Api::V2 { keyspace: DEFAULT_KEYSPACE.into() });
/// ```
pub const DEFAULT_KEYSPACE: &str = "DEFAULT";

/// The client's PEM files for TLS. Changed files are reloaded and used for new connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA certificates that verify the servers.
    pub ca: PathBuf,
    /// The client's certificate and private key, which servers require by default.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// Client settings. [`Options::default`] suits most applications.
///
/// ```
/// use std::time::Duration;
/// use yadkv_client::Options;
///
/// let impatient = Options { timeout: Duration::from_secs(3), ..Options::default() };
/// assert!(impatient.attempt_timeout < impatient.timeout);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// The API version and keyspace. The default is API V2 with the keyspace `DEFAULT`.
    pub api: Api,
    /// The deadline of a call, including retries. The default is 20 s. Below the duration of an
    /// election (about 2 s), calls fail when a store dies. A long one delays noticing an outage.
    ///
    /// A large batch or commit gets one more second for each 100 KiB or 1,000 keys that it has finished, up to a whole
    /// timeout from then.
    pub timeout: Duration,
    /// The time after which a request without a response is sent to another peer, unless PD still names its store as the
    /// leader. The default is 2 s. A long one delays noticing a hung store.
    pub attempt_timeout: Duration,
    /// The first backoff, which doubles up to `backoff_max`, with jitter. The default is 2 ms.
    pub backoff_min: Duration,
    /// The maximum backoff. The default is 250 ms. A short one floods the cluster during an
    /// election, and a long one delays recovery.
    pub backoff_max: Duration,
    /// The capacity of the region cache, at about 300 bytes per region. The default is 65,536.
    pub regions_max: usize,
    /// The maximum number of in-flight requests of one batch call. The default is 16.
    pub concurrency: usize,
    /// Enables sending a raw write again if it got no response. The default is `true`.
    ///
    /// The store recognises the copy, so the write takes effect once, and the call gets the first result. With `false`,
    /// or on a cluster that cannot recognise copies, such as TiKV, the call returns [`crate::Error::OutcomeUnknown`].
    pub repeat_lost_writes: bool,
    /// An optional observer of calls and requests.
    pub observer: Option<Arc<dyn Observer>>,
    /// The TLS files for `Client::connect`. The default is plain text.
    pub tls: Option<TlsFiles>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            api: Api::default(),
            timeout: Duration::from_secs(20),
            attempt_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(2),
            backoff_max: Duration::from_millis(250),
            regions_max: 65_536,
            concurrency: 16,
            repeat_lost_writes: true,
            observer: None,
            tls: None,
        }
    }
}
