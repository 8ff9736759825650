//! Starts and stops a storage node.
//!
//! [`run`] validates the settings, opens the data directory, loads or allocates the store id,
//! recovers the regions and starts the threads. It then serves requests while it registers with PD.
//! No thread or task outlives it, and an engine error anywhere becomes its result.
//!
//! A store that a disaster recovery has frozen serves only that recovery, until it is thawed.

mod serve;
mod start;

use crate::addresses::Addresses;
use crate::config::Config;
use crate::data_dir::{DataDir, OpenError};
use crate::disk::is_full;
use crate::feed::FeedHandle;
use crate::lifecycle::Lifecycle;
use crate::lock_resolver;
use crate::online_config::Settings;
use crate::pd::transport;
use crate::recovery::{RecoveryService, frozen};
use crate::router::Router;
use crate::service::RequestHandler;
use crate::standby;
use crate::status::resources;
use crate::threads::Failure;
use crate::transport::AddressResolver;
use crate::transport::snapshot::pace::Pace;
use crate::transport::snapshot::send::SnapshotProgress;
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use yadkv_access_server::{CannotEnforce, Gate};
use yadkv_engine::rocks::Rocks;
use yadkv_engine::{Engine, LogEngine};
use yadkv_metrics::MetricRegistry;
use yadkv_proto::id::ClusterId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::config::ConfigError;
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::raftstore::route::PdJob;
use yadkv_storage_core::recovery::mark_outdated;
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_node_pd::foreign_locks::Blocked;
use yadkv_storage_node_pd::register::RegisterError;
use yadkv_storage_node_pd::{Pd, register};
use yadkv_tls::{LoadError, Tls};

/// The reason why a node stopped.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] LoadError),
    #[error(transparent)]
    Access(#[from] CannotEnforce),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The regions cannot be recovered.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The placement driver refuses this store.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// An address is malformed or cannot be advertised.
    #[error("address: {0}")]
    Address(String),
    /// A server failed.
    #[error("cannot serve: {0}")]
    Serve(String),
    /// A thread failed.
    #[error("{0}")]
    Fatal(String),
    /// A compaction hit corruption, so the data engine rejects all writes. After a restart, the
    /// node avoids the file and has its replicas replaced.
    #[error("{0}")]
    Corrupt(String),
    /// The disk is full. Restart after [`crate::disk::wait_for_space`].
    #[error("{0}: free space on the disk")]
    DiskFull(String),
    /// The node must restart at once, without its Raft workers.
    #[error("the store has been frozen")]
    Frozen,
}

/// Runs a node until a fatal error or shutdown. `leave` starts a graceful shutdown, which transfers
/// leaders first; `stop` skips that. `status` is the listener for [`crate::status`], with extra
/// routes.
pub async fn run(
    mut config: Config,
    listener: TcpListener,
    status: Option<(TcpListener, axum::Router)>,
    (leave, stop): (CancellationToken, CancellationToken),
) -> Result<(), NodeError> {
    config.validate()?;
    let tls = Tls::server(&config.tls)?;
    let bound = listener
        .local_addr()
        .map_err(|error| NodeError::Serve(error.to_string()))?;
    let advertised = Addresses::of(&config, bound, None).map_err(NodeError::Address)?;
    tls.require_address(&advertised.clients)?;
    let data = DataDir::open(&config).map_err(|error| {
        if is_full(&error) {
            NodeError::DiskFull(error.to_string())
        } else {
            error.into()
        }
    })?;
    let listeners = (&listener, status.as_ref().map(|(listener, _)| listener));
    let (record, pd, recovery) = tokio::select! {
        admitted = admit(&mut config, &data, listeners, &tls) => admitted?,
        () = leave.cancelled() => return Ok(()),
        () = stop.cancelled() => return Ok(()),
    };
    let kv = data.rocks.clone();
    let raft = data.log.engine().clone();
    let node = Node::start(&config, data, record, (Arc::new(pd), tls), recovery.clone())?;
    let failure = node.failure.clone();
    tokio::spawn({
        let lifecycle = node.lifecycle.clone();
        let stopped = failure.stop.clone();
        let leaving = async move {
            leave.cancelled().await;
            lifecycle.evict_leaders().await;
        };
        async move {
            tokio::select! {
                () = leaving => {}
                () = stop.cancelled() => {}
                () = stopped.cancelled() => {}
            }
            stopped.cancel();
        }
    });
    let clients = Arc::new(lock_resolver::Clients::new(
        &config,
        node.handler.dispatcher.clone(),
    ));
    let certificates = node.handler.metrics.access.certificates.clone();
    let served = tokio::select! {
        () = node.run_tenant_tasks(&clients) => Ok(()),
        () = certificates.watch(node.tls.clone()) => Ok(()),
        served = node.serve(&config, listener, status) => served,
        () = node.run_txn_tasks(lock_resolver::start(clients.clone())) => Ok(()),
        failure = recovery.gate().failure() => Err(failure.into()),
        () = recovery.restart_requested() => Err(NodeError::Frozen),
    };
    failure.stop.cancel();
    let store_state = node.handler.dispatcher.store_state.clone();
    let ended = tokio::task::spawn_blocking(move || node.join()).await;
    if matches!(served, Err(NodeError::Register(RegisterError::Outdated))) {
        mark_outdated(&*kv, &store_state.sequences)?;
        return Err(NodeError::Frozen);
    }
    match failure.reason() {
        Some(reason) if is_full(&reason) => Err(NodeError::DiskFull(reason)),
        Some(reason) if is_corrupt(&kv, &*raft) => Err(NodeError::Corrupt(reason)),
        Some(reason) => Err(NodeError::Fatal(reason)),
        None => ended
            .map_err(|error| NodeError::Fatal(error.to_string()))
            .and(served),
    }
}

/// Waits until the store has an identity and may take part in Raft.
async fn admit(
    config: &mut Config,
    data: &DataDir,
    listeners: (&TcpListener, Option<&TcpListener>),
    tls: &Tls,
) -> Result<(StoreRecord, Pd, RecoveryService), NodeError> {
    let connect = |config: &Config| {
        transport::connect(&config.store.pd, tls.clone())
            .map_err(|error| NodeError::Address(error.to_string()))
    };
    let mut pd = connect(config)?;
    let record = if let Some(record) = data.record {
        record
    } else {
        let notice = "the store is waiting for PD to give it an id";
        let _probes = standby::serve_beside(listeners.1, tls, notice)
            .map_err(|error| NodeError::Serve(error.to_string()))?;
        register::identity(&pd, &*data.kv, None).await?
    };
    let gate = Gate::new(
        tls.clone(),
        config.tls.is_insecure(),
        &config.store.data_dir,
    );
    let mut recovery = RecoveryService::open(config, data, record, &gate)?;
    while recovery.is_frozen() {
        let served = tokio::select! {
            served = frozen::serve(&recovery, config, listeners, tls) => served,
            failure = gate.failure() => return Err(failure.into()),
        };
        served.map_err(|error| NodeError::Serve(error.to_string()))?;
        let mut members = recovery.take_pd_addresses();
        members.retain(|address| !config.store.pd.contains(address));
        config.store.pd.splice(..0, members);
        pd = connect(config)?;
        recovery = RecoveryService::open(config, data, record, &gate)?;
    }
    pd.require_generation(ClusterId(record.cluster_id), recovery.generation());
    pd.require_state(ClusterId(record.cluster_id), &recovery.metadata().copy());
    Ok((record, pd, recovery))
}

/// Returns whether corruption in the data engine is the only cause of the write failure.
fn is_corrupt(kv: &Rocks, raft: &dyn LogEngine) -> bool {
    let known = kv.corrupt_files().is_ok_and(|files| !files.is_empty());
    (known || kv.has_unlocated_corruption()) && kv.sync().is_err() && raft.sync().is_ok()
}

/// The receiving ends of the workers' channels to the PD tasks.
struct PdChannels {
    reports: mpsc::Receiver<RegionHeartbeatRequest>,
    splits: mpsc::Receiver<PdJob>,
}

struct Node {
    record: StoreRecord,
    data: DataDir,
    pd: Arc<Pd>,
    stores: Arc<dyn AddressResolver>,
    tls: Tls,
    router: Router,
    handler: RequestHandler,
    feed: FeedHandle,
    meters: MetricRegistry,
    /// Keeps the sources of the scrape-time gauges alive.
    sources: Option<Arc<resources::Sources>>,
    snapshot_progress: SnapshotProgress,
    snapshot_pace: Arc<Pace>,
    lifecycle: Lifecycle,
    settings: Settings,
    recovery: RecoveryService,
    failure: Failure,
    pd_channels: Mutex<Option<PdChannels>>,
    lookups: Mutex<Option<mpsc::Receiver<Box<PendingLookup>>>>,
    waiting_groups: Mutex<Option<mpsc::Receiver<Box<Group>>>>,
    blocked: Mutex<Option<mpsc::Receiver<Blocked>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Node {
    /// Waits for the threads; the data directory is released afterwards.
    fn join(self) {
        self.router.wake_all();
        self.feed.wake();
        self.data.rocks.cancel_range_compactions();
        self.handler.reads.close();
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a thread panicked");
            }
        }
    }
}

/// Converts the error for a duplicate or malformed metric name.
fn metrics_error(error: yadkv_metrics::Error) -> NodeError {
    NodeError::Serve(error.to_string())
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, NodeError> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map_err(|error| NodeError::Serve(format!("thread {name}: {error}")))
}
