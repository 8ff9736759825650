//! The store's own lock resolver, which recovers the transactions of dead clients.
//!
//! Some clients never resolve async-commit locks, and others would resolve them wrongly. The store
//! queues such locks and resolves them through the SDK, as a client of its own cluster. A lock that
//! does not fit the queue, or whose resolution fails, is queued again by the next request that
//! encounters it.

use crate::clock;
use crate::config::Config;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::MissedTickBehavior;
use yadkv_client::{Api, Client, Error, Options, TlsFiles, TransactionClient};
use yadkv_engine::Engine;
use yadkv_proto::yadkvpb::DataKind;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::mvcc::unresolved::{self, UnresolvedLock};

/// The interval between polls of the regions' queues. It adds to the wait of readers behind a dead
/// client's lock.
const INTERVAL: Duration = Duration::from_millis(100);
/// Maximum locks that wait for the resolver. Further ones are dropped.
const QUEUE: usize = 1024;
/// Maximum transactions that are resolved concurrently.
const CONCURRENCY: usize = 16;

/// Passes the due locks of all contended regions to the resolver. Never returns.
pub async fn poll_queues(
    dispatcher: Arc<Dispatcher>,
    kv: Arc<dyn Engine>,
    lock_resolver: Sender<UnresolvedLock>,
) {
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        for view in dispatcher.store_state.regions.contended() {
            match unresolved::take_due(&view, clock::moment(), &*kv) {
                Ok(locks) => locks.into_iter().for_each(|lock| {
                    // The next request that encounters a dropped lock queues it again.
                    let _ = lock_resolver.try_send(lock);
                }),
                Err(error) => tracing::warn!(%error, "cannot read a queued lock"),
            }
        }
    }
}

/// Lazily connected clients of the store's own cluster.
pub(crate) struct Clients {
    pd: Vec<String>,
    tls: Option<TlsFiles>,
    dispatcher: Arc<Dispatcher>,
    v1: OnceCell<Resolvers>,
    v2: OnceCell<Resolvers>,
}

/// The clients for the locks of one API version.
pub(crate) struct Resolvers {
    /// Exempt from the state and the quota of a keyspace, so that its tenant cannot hold back GC with them.
    own: TransactionClient,
    /// Subject to both, because a tenant decides how much work it gets.
    pub(crate) for_tenants: TransactionClient,
}

impl Clients {
    pub(crate) fn new(config: &Config, dispatcher: Arc<Dispatcher>) -> Self {
        Self {
            pd: config.store.pd.clone(),
            tls: config.client_tls(),
            dispatcher,
            v1: OnceCell::new(),
            v2: OnceCell::new(),
        }
    }

    /// Returns the clients for a lock within or outside the keyspaces.
    pub(crate) async fn get(&self, is_in_keyspace: bool) -> Result<&Resolvers, Error> {
        // If raw clients own the V1 key space, only API V2 can have left a lock, whatever its key is.
        let v1_owner = &self.dispatcher.v1_owner;
        let is_v2 = is_in_keyspace || v1_owner.denies_reading(DataKind::TxnV1Data).is_some();
        let (resolvers, api) = if is_v2 {
            (&self.v2, Api::default())
        } else {
            (&self.v1, Api::V1)
        };
        resolvers.get_or_try_init(|| self.connect(api)).await
    }

    async fn connect(&self, api: Api) -> Result<Resolvers, Error> {
        let options = Options {
            api,
            tls: self.tls.clone(),
            ..Options::default()
        };
        let client = Client::connect(self.pd.clone(), options).await?;
        Ok(Resolvers {
            own: client.space(client.own_space(true)).transactions(),
            for_tenants: client.transactions().clone(),
        })
    }
}

/// Spawns the resolver, which runs until all senders are dropped.
pub(crate) fn start(clients: Arc<Clients>) -> Sender<UnresolvedLock> {
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    let locks = stream::poll_fn(move |context| receiver.poll_recv(context));
    let resolving = locks.for_each_concurrent(CONCURRENCY, move |queued: UnresolvedLock| {
        let clients = clients.clone();
        async move {
            let start = queued.lock.lock_version;
            match resolve(&clients, queued).await {
                Ok(()) => tracing::debug!(start, "checked the status of a transaction"),
                Err(error) => tracing::warn!(start, %error, "cannot resolve a transaction yet"),
            }
        }
    });
    tokio::spawn(resolving);
    sender
}

async fn resolve(
    clients: &Clients,
    UnresolvedLock { lock, v2 }: UnresolvedLock,
) -> Result<(), Error> {
    clients.get(v2).await?.own.settle(lock).await
}
