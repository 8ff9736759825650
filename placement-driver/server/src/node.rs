//! Starts and stops a PD server.
//!
//! [`run`] validates the settings, determines the member's identity, opens the data directory,
//! starts the driver thread and the transport, and serves gRPC and HTTP. On shutdown or a fatal
//! error it ends the streams, drains requests and joins the driver. No thread or task outlives it.

use crate::clock;
use crate::config::Config;
use crate::data_dir::{DataDir, Identity, OpenError};
use crate::discovery::Discovery;
use crate::driver::Driver;
use crate::flush::Flusher;
use crate::forward::Forwarder;
use crate::handle::{self, Handle};
use crate::http::{self, Http, KeyFormat, console, history};
use crate::join;
use crate::join::JoinError;
use crate::listener::{self, DRAIN_TIMEOUT};
use crate::metrics::cluster::Cluster;
use crate::metrics::{self, Metrics};
use crate::online::{self, Settings};
use crate::service::etcd::Etcd;
use crate::service::heartbeats::Streams;
use crate::service::{LeaderDispatcher, Service};
use crate::transport::{Incoming, Outgoing};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use yadkv_access_server::cross_site::{Guard, require_grpc};
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_access_server::{CannotEnforce, Gate, Principal};
use yadkv_metrics::MetricRegistry;
use yadkv_placement_core::{Config as CoreConfig, ConfigError, Fatal, Member};
use yadkv_proto::etcdserverpb::cluster_server::ClusterServer;
use yadkv_proto::etcdserverpb::kv_server::KvServer;
use yadkv_proto::keyspacepb::keyspace_server::KeyspaceServer;
use yadkv_proto::pdpb::pd_server::PdServer;
use yadkv_proto::yadkvpb::placement_server::PlacementServer;
use yadkv_proto::yadkvpb::transport_server::TransportServer;
use yadkv_tls::{LoadError, Protocol, Tls};

/// The size limit of a request, such as a Raft frame or a large batch of keys. tonic rejects larger
/// and malformed messages.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// The time allowed for a leader transfer during graceful shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);

/// The reason why the server stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] LoadError),
    #[error(transparent)]
    Access(#[from] CannotEnforce),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot join the cluster: {0}")]
    Join(String),
    #[error(transparent)]
    Member(#[from] yadkv_placement_core::OpenError),
    #[error("cannot serve: {0}")]
    Serve(String),
    #[error(transparent)]
    Fatal(#[from] Fatal),
    #[error("the driver thread panicked")]
    Panicked,
}

impl From<JoinError> for NodeError {
    fn from(error: JoinError) -> Self {
        match error {
            JoinError::Config(error) => Self::Config(error),
            JoinError::Open(error) => Self::Open(error),
            JoinError::Rejected(reason) => Self::Join(reason),
        }
    }
}

/// Runs a member on `listener` until it fails or is stopped. `leave` shuts down after a leader
/// transfer, and `stop` does so immediately. `more` adds HTTP endpoints.
pub async fn run(
    config: Config,
    listener: TcpListener,
    more: axum::Router,
    (leave, stop): (CancellationToken, CancellationToken),
) -> Result<(), NodeError> {
    config.validate()?;
    let tls = Tls::server(&config.tls)?;
    let bound = listener
        .local_addr()
        .map_err(|error| NodeError::Serve(error.to_string()))?;
    tls.require_address(&config.own_address(bound)?)?;
    let stop = stop.child_token();
    let reported = tokio::select! {
        reported = join::configuration(&config, bound, &tls, &stop) => reported?,
        // A member that has not joined yet has nothing to transfer.
        () = leave.cancelled() => None,
    };
    let Some((core, incarnation)) = reported else {
        return Ok(());
    };
    let opening = {
        let config = config.clone();
        let core = core.clone();
        tokio::task::spawn_blocking(move || open(&config, core, incarnation))
    };
    let (data, member) = opening.await.map_err(|_| NodeError::Panicked)??;
    let (meters, metrics, shown) = meters().map_err(|error| NodeError::Serve(error.to_string()))?;
    let tasks = TaskTracker::new();
    let streams = Streams::default();
    let (handle, inputs, state) = handle::inbox(&metrics);
    let outgoing = Outgoing::new(core.member, &tls, &handle, &metrics, &tasks, &stop);
    let discovery = Discovery {
        handle: handle.clone(),
        incarnation: data.incarnation,
        stored_cluster_id: data.identity.cluster_id(),
    };
    let announcing = discovery
        .clone()
        .run(config.configured_addresses(), tls.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(announcing));
    let certificates = metrics.certificates.clone().watch(tls.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(certificates));
    let DataDir {
        kv,
        log,
        identity,
        lock,
        ..
    } = data;
    let gate = Gate::new(tls.clone(), config.tls.is_insecure(), &config.pd.data_dir);
    gate.count_refusals(metrics.access_refusals.clone());
    let flusher = Flusher::start(kv, handle.clone(), gate.clone(), stop.clone())
        .map_err(|error| NodeError::Serve(error.to_string()))?;
    tasks.spawn(record_identity(identity, handle.clone(), stop.clone()));
    let driver = Driver::new(
        member,
        log,
        (inputs, state),
        (outgoing, flusher),
        streams.clone(),
        (metrics.clone(), gate.clone()),
        stop.clone(),
    );
    let driven = start(driver, stop.clone())?;
    tasks.spawn(graceful_shutdown(
        leave.clone(),
        handle.clone(),
        stop.clone(),
    ));
    let dispatcher = LeaderDispatcher {
        shares: Arc::default(),
        handle,
        forwarder: Arc::new(Forwarder::new(tls.clone())),
        metrics,
        gate: gate.clone(),
    };
    let settings = online::endpoint_state(&config, &dispatcher);
    tasks.spawn(online::follow(
        settings.0.clone(),
        dispatcher.handle.clone(),
        stop.clone(),
    ));
    let service = Service {
        dispatcher,
        discovery,
        streams,
        shows_keys: !config.pd.redact,
        tasks: tasks.clone(),
        stop: stop.clone(),
    };
    let serving = serve(
        (listener, tls, config.cross_site_guard()),
        &core,
        service,
        ((meters, shown), settings, more),
        KeyFormat {
            redact: config.pd.redact,
        },
        (leave, stop.clone()),
    );
    let served = tokio::select! {
        () = serving => Ok(()),
        failure = gate.failure() => Err(failure.into()),
    };
    let ended = shut_down(stop, tasks, driven).await;
    drop(lock);
    ended.and(served)
}

fn meters() -> Result<(MetricRegistry, Metrics, Cluster), yadkv_metrics::Error> {
    let meters = MetricRegistry::new(metrics::PREFIX);
    let metrics = Metrics::new(&meters)?;
    let cluster = Cluster::new(&meters)?;
    meters.add_process()?;
    meters.add_runtime()?;
    Ok((meters, metrics, cluster))
}

/// Stops all tasks and joins the driver thread.
async fn shut_down(
    stop: CancellationToken,
    tasks: TaskTracker,
    driven: JoinHandle<Result<(), Fatal>>,
) -> Result<(), NodeError> {
    stop.cancel();
    tasks.close();
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, tasks.wait()).await;
    match tokio::task::spawn_blocking(move || driven.join()).await {
        Ok(Ok(ended)) => Ok(ended?),
        _ => Err(NodeError::Panicked),
    }
}

fn open(
    config: &Config,
    core: CoreConfig,
    incarnation: NonZeroU64,
) -> Result<(DataDir, Member), NodeError> {
    let mut data = DataDir::open(
        &config.pd.data_dir,
        config.memory_bytes(),
        &core,
        incarnation,
    )?;
    let member = Member::open(
        core,
        data.incarnation,
        data.kv.clone(),
        data.log.clone(),
        data.start,
        clock::now(),
    )?;
    if let Some(cluster) = member.cluster_id() {
        data.identity.record_cluster_id(cluster.0)?;
    }
    Ok((data, member))
}

/// Starts the driver thread, whose exit stops the server.
fn start(
    driver: Driver,
    stop: CancellationToken,
) -> Result<JoinHandle<Result<(), Fatal>>, NodeError> {
    let run = move || {
        let _stops = stop.drop_guard();
        let ended = driver.run();
        if let Err(fatal) = &ended {
            tracing::error!(%fatal, "PD is shutting down");
        }
        ended
    };
    std::thread::Builder::new()
        .name("pd-driver".to_owned())
        .spawn(run)
        .map_err(|error| NodeError::Serve(error.to_string()))
}

/// Waits for graceful shutdown, transfers leadership, and stops the server.
async fn graceful_shutdown(leave: CancellationToken, handle: Handle, stop: CancellationToken) {
    tokio::select! {
        () = leave.cancelled() => {}
        () = stop.cancelled() => return,
    }
    let handed_over = tokio::time::timeout(TRANSFER_TIMEOUT, handle.resign());
    tokio::select! {
        over = handed_over => if over.is_err() {
            tracing::warn!("could not transfer leadership before shutdown");
        },
        () = stop.cancelled() => {}
    }
    stop.cancel();
}

/// Records the cluster id in the data directory once it is known, and later every change of the
/// members or their addresses.
async fn record_identity(identity: Identity, handle: Handle, stop: CancellationToken) {
    let mut state = handle.state();
    let noting = async {
        let known = state.wait_for(|state| state.cluster_id != 0).await;
        let Ok(cluster_id) = known.map(|state| state.cluster_id) else {
            return Ok(());
        };
        let mut identity = write(identity, move |identity| {
            identity.record_cluster_id(cluster_id)
        })
        .await?;
        let members_of =
            |state: &handle::State| (state.members.clone(), state.member_id_bound != 0);
        let mut recorded = None;
        while let Ok(current) = state
            .wait_for(|state| Some(members_of(state)) != recorded)
            .await
            .map(|state| members_of(&state))
        {
            let (members, has_changed) = recorded.insert(current).clone();
            identity = write(identity, move |identity| {
                identity.record_members(&members, has_changed)
            })
            .await?;
        }
        Ok::<(), OpenError>(())
    };
    let recorded = tokio::select! {
        recorded = noting => recorded,
        () = stop.cancelled() => return,
    };
    if let Err(error) = recorded {
        tracing::error!(%error, "cannot record the cluster identity in the data directory");
        stop.cancel();
    }
}

async fn write(
    mut identity: Identity,
    change: impl FnOnce(&mut Identity) -> Result<(), OpenError> + Send + 'static,
) -> Result<Identity, OpenError> {
    let written = tokio::task::spawn_blocking(move || change(&mut identity).map(|()| identity));
    // Propagate a panic of the blocking task.
    written
        .await
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// Joins the gRPC services and the HTTP endpoints behind the checks that every request must pass.
fn router(grpc: Routes, endpoints: axum::Router, guard: Guard, gate: Gate) -> axum::Router {
    let grpc = require_grpc(grpc.into_axum_router().reset_fallback());
    let endpoints = endpoints.merge(yadkv_access_server::http::routes(gate.clone()));
    let all = grpc.merge(endpoints).fallback(http::unknown);
    let guarded = guard.except(console::is_static).protect(all);
    yadkv_access_server::http::protect(guarded, gate, console::is_static)
}

async fn serve(
    (listener, tls, guard): (TcpListener, Tls, Guard),
    core: &CoreConfig,
    service: Service,
    ((meters, cluster), (settings, local_only), more): (
        (MetricRegistry, Cluster),
        (Settings, LocalOnly),
        axum::Router,
    ),
    keys: KeyFormat,
    (leave, stop): (CancellationToken, CancellationToken),
) {
    let handle = service.dispatcher.handle.clone();
    let tasks = service.tasks.clone();
    let etcd = Etcd {
        dispatcher: service.dispatcher.clone(),
        member_id: core.member.0,
    };
    let incoming = Incoming {
        handle,
        stop: stop.clone(),
    };
    let (_health, health) = tonic_health::server::health_reporter();
    let http = Http {
        dispatcher: service.dispatcher.clone(),
        own: core.member,
        meters,
        cluster,
        leave,
        settings,
        local_only,
        keys,
        principal: Principal::own(),
        cache: Default::default(),
        survey: Default::default(),
        history: history::History::default(),
        activity: Default::default(),
    };
    tasks.spawn(history::watch(http.clone(), stop.clone()));
    macro_rules! limited {
        ($server:expr) => {
            $server
                .max_decoding_message_size(REQUEST_BYTES_MAX)
                .max_encoding_message_size(usize::MAX)
        };
    }
    let routes = Routes::new(limited!(PdServer::new(service.clone())))
        .add_service(limited!(KeyspaceServer::new(service.clone())))
        .add_service(limited!(PlacementServer::new(service)))
        .add_service(limited!(TransportServer::new(incoming)))
        .add_service(KvServer::new(etcd.clone()))
        .add_service(ClusterServer::new(etcd))
        .add_service(health);
    let gate = http.dispatcher.gate.clone();
    let router = router(routes, http::routes(http).merge(more), guard, gate);
    listener::serve(tls.incoming(listener, Protocol::Both), router, stop).await;
}
