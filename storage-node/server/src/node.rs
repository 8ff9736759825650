//! A storage node from start to stop.
//!
//! *Place*: `yadkv store` and the tests call [`run`] with bound listeners.
//!
//! *Life of a node*: check settings → open the data directory → learn who we are → recover regions and start
//! threads → serve → register, create the first regions, heartbeats → shutdown or a fatal error → stop taking
//! requests → join threads.
//!
//! *Invariants*: no thread or task outlives [`run`]; an engine error anywhere ends it with that error.
//!
//! *Next stop*: [`crate::grpc`].

mod serve;
mod start;

use crate::config::Config;
use crate::data::{Data, OpenError};
use crate::disk::is_full;
use crate::life::Life;
use crate::lock_resolver;
use crate::online::Settings;
use crate::pd::register::RegisterError;
use crate::pd::{Pd, register, splits};
use crate::resources;
use crate::router::Router;
use crate::service::Door;
use crate::threads::inbox::Spawner;
use crate::threads::{Failure, reads};
use crate::transport::Resolver;
use crate::transport::snapshots::UnderWay;
use parking_lot::Mutex;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use yadkv_engine::{Engine, LogEngine};
use yadkv_metrics::Meters;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_core::config::ConfigError;
use yadkv_storage_core::front::Question;
use yadkv_storage_core::records::StoreError;
use yadkv_tls::{LoadError, Tls};

/// Why a node stopped; tell the operator.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A setting is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] LoadError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The regions cannot be recovered.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The placement driver refuses this store.
    #[error(transparent)]
    Register(#[from] RegisterError),
    /// An address is malformed or of no use to others.
    #[error("address: {0}")]
    Address(String),
    /// A server failed.
    #[error("cannot serve: {0}")]
    Serve(String),
    /// A thread met a fatal error.
    #[error("{0}")]
    Fatal(String),
    /// The data engine met damaged bytes in the background and takes no more writes. A node that starts again knows the
    /// file, leaves it alone, and gives its replicas away.
    #[error("{0}")]
    Damaged(String),
    /// The disk was full: begin again when there is room ([`crate::disk::wait_for_room`]).
    #[error("{0}: free space on the disk")]
    Full(String),
}

/// Runs a node until something fatal happens, or it is told to stop: `leave` has it hand over first what it leads, `stop`
/// cuts that short. `status` serves [`crate::status`], and more pages beside it.
pub async fn run(
    config: Config,
    listener: TcpListener,
    status: Option<(TcpListener, axum::Router)>,
    (leave, stop): (CancellationToken, CancellationToken),
) -> Result<(), NodeError> {
    config.validate()?;
    let tls = Tls::server(&config.tls)?;
    let data = Data::open(&config).map_err(|error| match is_full(&error) {
        true => NodeError::Full(error.to_string()),
        false => error.into(),
    })?;
    let pd = Pd::new(&config.store.pd, tls.clone());
    let pd = Arc::new(pd.map_err(|error| NodeError::Address(error.to_string()))?);
    let identity = register::identity(&pd, &*data.kv, data.record);
    let record = tokio::select! {
        record = identity => record?,
        () = leave.cancelled() => return Ok(()),
        () = stop.cancelled() => return Ok(()),
    };
    let (kv, raft) = (data.kv.clone(), data.log.engine().clone());
    let node = Node::start(&config, data, record, (pd, tls))?;
    let failure = node.failure.clone();
    tokio::spawn({
        let (life, stopped) = (node.life.clone(), failure.stop.clone());
        let leaving = async move {
            leave.cancelled().await;
            life.leave().await;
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
    let served = tokio::select! {
        served = node.serve(&config, listener, status) => served,
        () = node.look_after_locks(lock_resolver::start(&config)) => Ok(()),
    };
    failure.stop.cancel();
    let ended = tokio::task::spawn_blocking(move || node.join()).await;
    match failure.take() {
        Some(reason) if is_full(&reason) => Err(NodeError::Full(reason)),
        Some(reason) if is_damaged(&*kv, &*raft) => Err(NodeError::Damaged(reason)),
        Some(reason) => Err(NodeError::Fatal(reason)),
        None => ended
            .map_err(|error| NodeError::Fatal(error.to_string()))
            .and(served),
    }
}

/// Whether it was damaged data, and nothing else, that ended the writes.
fn is_damaged(kv: &dyn Engine, raft: &dyn LogEngine) -> bool {
    let known = kv.damaged().is_ok_and(|files| !files.is_empty());
    known && kv.sync().is_err() && raft.sync().is_ok()
}

/// What workers tell the placement driver.
struct Conversations {
    reports: mpsc::Receiver<RegionHeartbeatRequest>,
    splits: mpsc::Receiver<splits::Job>,
}

struct Node {
    record: StoreRecord,
    data: Data,
    pd: Arc<Pd>,
    /// Where the others are.
    stores: Arc<dyn Resolver>,
    tls: Tls,
    router: Router,
    /// None if there are several.
    only_worker: Option<Spawner>,
    door: Door,
    meters: Meters,
    /// What they look at.
    sources: Option<Arc<resources::Sources>>,
    under_way: UnderWay,
    life: Life,
    settings: Settings,
    failure: Failure,
    conversations: Mutex<Option<Conversations>>,
    questioned: Mutex<Option<mpsc::Receiver<Box<Question>>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Node {
    /// Waits for the threads; the data directory is released afterwards.
    fn join(self) {
        self.router.wake_all();
        for _ in 0..self.threads.len() {
            // One for each read thread and to spare: a full queue drains, its threads still run.
            let _ = self.door.reads.send(reads::ReadJob::Stop);
        }
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a thread panicked");
            }
        }
    }
}

/// A metric that there is already, or one with a malformed name.
fn unmeasured(error: yadkv_metrics::Error) -> NodeError {
    NodeError::Serve(error.to_string())
}

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, NodeError> {
    std::thread::Builder::new()
        .name(name.into())
        .spawn(run)
        .map_err(|error| NodeError::Serve(format!("thread {name}: {error}")))
}
