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
use yadkv_client::{Api, Client, Error, Options, TlsFiles};
use yadkv_engine::Engine;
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
        for view in dispatcher.registry.contended() {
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
    v1: OnceCell<Client>,
    v2: OnceCell<Client>,
}

impl Clients {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            pd: config.store.pd.clone(),
            tls: config.client_tls(),
            v1: OnceCell::new(),
            v2: OnceCell::new(),
        }
    }

    /// Returns the client for the locks of API V2 or V1.
    pub(crate) async fn get(&self, v2: bool) -> Result<&Client, Error> {
        let (client, api) = match v2 {
            true => (&self.v2, Api::default()),
            false => (&self.v1, Api::V1),
        };
        let options = || Options {
            api,
            tls: self.tls.clone(),
            ..Options::default()
        };
        client
            .get_or_try_init(|| Client::connect(self.pd.clone(), options()))
            .await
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
    clients.get(v2).await?.transactions().settle(lock).await
}
