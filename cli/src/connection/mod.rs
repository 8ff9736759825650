//! Connections to a running cluster, through the SDK or over [`http`].

pub(crate) mod args;
pub(crate) mod http;
pub(crate) mod new_keyspace;
pub(crate) mod wait_notice;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::bail;
use yadkv_client::grpc::GrpcRuntime;
use yadkv_client::{Api, Client, Options, TlsFiles};
use yadkv_proto::yadkvpb::{GetMetadataRequest, GetMetadataResponse};
use yadkv_tls::Tls;
use yadkv_util::needs_tls;

use crate::error::{CliResult, Context};
use crate::tls;

/// The time after which a command reports that PD is unreachable: slightly more than two connection
/// attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2300);
/// The delay before the reachability probe starts. Most connections succeed sooner.
const PROBE_DELAY: Duration = Duration::from_millis(200);

/// Refuses to send plain text to an `https://` address in a list. `flag` is the one that turns TLS on.
pub(crate) fn check_schemes(addresses: &str, has_tls: bool, flag: &str) -> CliResult {
    match addresses.split(',').find(|url| needs_tls(url)) {
        Some(url) if !has_tls => {
            bail!("{url} needs TLS: name the CA's certificate with {flag}, or omit https://")
        }
        _ => Ok(()),
    }
}

/// Server addresses and the TLS configuration for connecting to them. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Endpoints {
    /// Comma-separated addresses, usually of the PD members.
    pub(crate) addresses: String,
    /// Certificate files, or `None` for plaintext.
    pub(crate) files: Option<TlsFiles>,
    pub(crate) tls: Tls,
    /// The first address that responded over HTTP.
    first: Arc<OnceLock<String>>,
}

impl Endpoints {
    /// Loads the TLS files, and fails with the file's name if one is unusable.
    pub(crate) fn new(addresses: &str, files: Option<TlsFiles>) -> CliResult<Self> {
        check_schemes(addresses, files.is_some(), "--tls-ca")?;
        let tls = Tls::client(&tls::settings(files.as_ref())).context("TLS")?;
        Ok(Self {
            addresses: addresses.to_owned(),
            files,
            tls,
            first: Arc::default(),
        })
    }

    /// Returns the endpoint of another server with the same TLS configuration.
    pub(crate) fn at(&self, address: &str) -> Self {
        Self {
            addresses: address.to_owned(),
            first: Arc::default(),
            ..self.clone()
        }
    }

    pub(crate) fn list(&self) -> impl Iterator<Item = &str> {
        self.addresses.split(',').map(str::trim)
    }

    /// Refuses addresses of different clusters, and those of a release that is too old. A command that begins by connecting the
    /// SDK need not call this.
    pub(crate) async fn check_one_cluster(&self) -> CliResult {
        let runtime = GrpcRuntime::new(self.tls.clone());
        Ok(Client::check_one_cluster(&runtime, &self.addresses).await?)
    }

    /// Connects the SDK to PD.
    pub(crate) async fn connect(&self, api: Api) -> CliResult<Client> {
        let options = Options {
            api,
            ..Options::default()
        };
        self.connect_with(options).await
    }

    /// Connects with custom options. Fails within [`CONNECT_TIMEOUT`] if no PD member responds, whatever
    /// the request timeout is.
    pub(crate) async fn connect_with(&self, options: Options) -> CliResult<Client> {
        let brief = Options {
            timeout: CONNECT_TIMEOUT,
            ..options.clone()
        };
        let silence = async {
            // The main attempt usually succeeds during this delay.
            tokio::time::sleep(PROBE_DELAY).await;
            match self.connect_without_probe(brief).await {
                Ok(_) => std::future::pending().await,
                Err(failure) => failure,
            }
        };
        let connected = async {
            tokio::select! {
                connected = self.connect_without_probe(options) => connected,
                failure = silence => Err(failure),
            }
        };
        wait_notice::with_notice(self.named(), connected).await
    }

    /// Connects, waiting for as long as `options.timeout` allows.
    pub(crate) async fn connect_without_probe(&self, options: Options) -> CliResult<Client> {
        let options = Options {
            tls: self.files.clone(),
            ..options
        };
        let connected = Client::connect([&self.addresses], options).await;
        connected.context(self.named())
    }

    /// Returns what the caller may know of the keyspaces. It needs no keyspace of its own.
    pub(crate) async fn metadata(&self) -> CliResult<GetMetadataResponse> {
        let admin = self.connect(Api::V1).await?.admin();
        let found = admin.ask("keyspaces", |header| {
            GetMetadataRequest {
                header,
                with_policy: false,
            }
            .into()
        });
        found.await.context(self.named())
    }

    fn named(&self) -> String {
        format!("placement driver {}", self.addresses)
    }
}
