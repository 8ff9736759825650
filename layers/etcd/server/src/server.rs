//! Starts and stops a front.

use crate::admission::Admission;
use crate::config::Config;
use crate::listener;
use crate::metrics::Metrics;
use crate::peers::GrpcPeers;
use crate::reporter::Reporter;
use crate::routing::Routes;
use crate::secret::{NoRandomness, random_secret};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use yadkv_client::grpc::GrpcRuntime;
use yadkv_client::{Api, Client, Options};
use yadkv_etcd_core::{Fatal, Front};
use yadkv_tls::{Exposed, LoadError, Protocol, Tls};

/// The SDK's deadline for one call. It outlasts an election in the stores, and ends before a client's request does.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for the batch with which a stopping leader hands over.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(3);
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);
const BACKLOG: u32 = 4096;

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("cannot listen on {address} (is it in use? choose another --addr): {source}")]
    Listen { address: String, source: io::Error },
    #[error("TLS: {0}")]
    Tls(#[from] LoadError),
    #[error(
        "this front's name {0:?} is not in tls.node_names: add it on every front, but not on PD or the stores"
    )]
    NotListed(String),
    #[error(transparent)]
    Exposed(#[from] Exposed),
    #[error(
        "the cluster enforces its access policy, so this front would admit nobody. Name each application's certificate \
         with `yadkv ctl access grant NAME etcd --keyspace {0}`, or in etcd.client_names"
    )]
    AdmitsNobody(String),
    #[error(transparent)]
    Cluster(#[from] yadkv_client::Error),
    #[error(transparent)]
    Log(#[from] Fatal),
    #[error(transparent)]
    Randomness(#[from] NoRandomness),
    #[error("metrics: {0}")]
    Metrics(#[from] yadkv_metrics::Error),
}

/// A front that has its port, and does not accept connections yet.
///
/// It listens only once it has loaded the log. Until then, clients are refused at once and use another front.
pub struct Server {
    config: Config,
    socket: TcpSocket,
    url: String,
    tls: Tls,
    runtime: Arc<GrpcRuntime>,
}

impl Server {
    /// Binds the port and loads the certificates. The settings must be valid.
    pub async fn bind(config: Config) -> Result<Self, ServerError> {
        let etcd = &config.etcd;
        let resolved = resolve(&etcd.addr)
            .await
            .map_err(listen_error(&etcd.addr))?;
        config.tls.check_listener(resolved)?;
        let socket = bind(resolved).map_err(listen_error(&etcd.addr))?;
        let mut address = etcd.advertise_addr.clone();
        if address.is_empty() {
            let port = socket
                .local_addr()
                .map_err(listen_error(&etcd.addr))?
                .port();
            let host = etcd.addr.rsplit_once(':').map_or("", |(host, _)| host);
            address = format!("{host}:{port}");
        }
        let tls = match Tls::server(&config.tls) {
            // The advice for the other servers would make the front an admin of the cluster.
            Err(LoadError::NotANode { name, .. }) => return Err(ServerError::NotListed(name)),
            loaded => loaded?,
        };
        tls.require_address(&address)?;
        Ok(Self {
            url: format!("{}://{address}", tls.scheme()),
            runtime: Arc::new(GrpcRuntime::new(tls.clone())),
            config,
            socket,
            tls,
        })
    }

    /// Connects to the front's keyspace.
    pub async fn connect(&self) -> Result<Client, yadkv_client::Error> {
        let etcd = &self.config.etcd;
        let options = Options {
            api: Api::V2 {
                keyspace: etcd.keyspace.clone(),
            },
            timeout: CLUSTER_TIMEOUT,
            ..Options::default()
        };
        Client::connect_with(self.runtime.clone(), &etcd.pd, options).await
    }

    /// Loads the log and serves until `stop` is cancelled. A leader then hands over, and open calls may finish.
    pub async fn serve(self, client: Client, stop: CancellationToken) -> Result<(), ServerError> {
        let etcd = &self.config.etcd;
        let config = etcd.for_core(self.url.clone(), random_secret()?);
        let opening = Front::open(config, client.clone(), self.runtime);
        let Some(front) = stop.run_until_cancelled(opening).await.transpose()? else {
            return Ok(());
        };
        let is_insecure = self.config.tls.is_insecure();
        let mut reporter = Reporter::new(client, front.clone(), self.url.clone(), is_insecure);
        // Without the policy, the front would admit callers that the cluster refuses.
        let Some(policy) = stop.run_until_cancelled(reporter.first_policy()).await else {
            return Ok(());
        };
        let policy = watch::Sender::new(policy);
        let admission = Admission::new(
            &self.config,
            policy.subscribe(),
            reporter.refusals.clone(),
            front.clone(),
        );
        if admission.admits_nobody() {
            reporter.report(true).await;
            return Err(ServerError::AdmitsNobody(etcd.keyspace.clone()));
        }
        let socket = self
            .socket
            .listen(BACKLOG)
            .map_err(listen_error(&etcd.addr))?;
        let incoming = self.tls.incoming(socket, Protocol::Both);
        tracing::info!(
            url = self.url,
            keyspace = etcd.keyspace,
            "serving etcd's API"
        );
        let metrics = Metrics::new(Some(front.clone()))?;
        let certificates = metrics.certificates.clone().watch(self.tls.clone());
        let _certificates = AbortOnDropHandle::new(tokio::spawn(certificates));
        let peers = GrpcPeers::new(self.tls);
        let running = front.clone();
        // It is a task of its own, so that it runs on the threads that serve the requests.
        let running = tokio::spawn(async move { running.run(&peers).await });
        let stopping = CancellationToken::new();
        let routes = Routes::new(front.clone(), admission, metrics, stopping.clone());
        let serving = listener::serve(incoming, routes, stopping.clone());
        let leaving = async {
            stop.run_until_cancelled(reporter.run(&policy)).await;
            if tokio::time::timeout(RESIGN_TIMEOUT, front.resign())
                .await
                .is_err()
            {
                tracing::warn!("cannot hand over: another front takes over after its usual delay");
            }
            stopping.cancel();
        };
        let ended = tokio::select! {
            // A panic ends the process, so the task has no other error.
            Ok(fatal) = AbortOnDropHandle::new(running) => Err(fatal.into()),
            _ = async { tokio::join!(serving, leaving) } => Ok(()),
        };
        // After a fatal error the process must end at once, because its open connections would still be served.
        if ended.is_ok() {
            // Without this report, PD shows the front as silent for a while.
            let _ = tokio::time::timeout(FAREWELL_TIMEOUT, reporter.report(true)).await;
        }
        ended
    }
}

fn listen_error(address: &str) -> impl FnOnce(io::Error) -> ServerError {
    let address = address.to_owned();
    |source| ServerError::Listen { address, source }
}

async fn resolve(address: &str) -> io::Result<SocketAddr> {
    let resolved = tokio::net::lookup_host(address).await?.next();
    resolved.ok_or_else(|| io::Error::other("the name has no address"))
}

fn bind(resolved: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if resolved.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // A restarted front must not wait for its old connections to time out.
    socket.set_reuseaddr(true)?;
    socket.bind(resolved)?;
    Ok(socket)
}
