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
use yadkv_storage_core::front::Front;
use yadkv_storage_core::txn::met::Unsettled;

/// Time between two looks. Longer: readers wait longer for a client that is gone.
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs as long as the store.
pub async fn run(front: Arc<Front>, kv: Arc<dyn Engine>, settler: Sender<Unsettled>) {
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        for view in front.directory.contended() {
            match view.met().left(clock::moment(), &*kv) {
                Ok(left) => left.into_iter().for_each(|one| {
                    // Whoever meets it again notes it again.
                    let _ = settler.try_send(one);
                }),
                Err(error) => tracing::warn!(%error, "a lock cannot be read"),
            }
        }
    }
}

const QUEUE: usize = 1024;
const AT_ONCE: usize = 16;

/// Clients of the store's own cluster, connected when they are needed.
#[derive(Default)]
struct Clients {
    v1: OnceCell<Client>,
    v2: OnceCell<Client>,
}

/// Settles what comes, as long as anybody can send it.
pub(crate) fn start(config: &Config) -> Sender<Unsettled> {
    let (sender, mut receiver) = mpsc::channel(QUEUE);
    let (pd, tls) = (config.store.pd.clone(), files(config));
    let clients = Arc::new(Clients::default());
    let met = stream::poll_fn(move |context| receiver.poll_recv(context));
    let settling = met.for_each_concurrent(AT_ONCE, move |met: Unsettled| {
        let (clients, pd, tls) = (clients.clone(), pd.clone(), tls.clone());
        async move {
            let start = met.lock.lock_version;
            match settle(&clients, (pd, tls), met).await {
                Ok(()) => tracing::debug!(start, "checked the status of a transaction"),
                Err(error) => tracing::warn!(start, %error, "a transaction cannot be settled yet"),
            }
        }
    });
    tokio::spawn(settling);
    sender
}

async fn settle(
    clients: &Clients,
    (pd, tls): (Vec<String>, Option<TlsFiles>),
    Unsettled { lock, v2 }: Unsettled,
) -> Result<(), Error> {
    let (client, api) = match v2 {
        true => (&clients.v2, Api::default()),
        false => (&clients.v1, Api::V1),
    };
    let options = Options {
        api,
        tls,
        ..Options::default()
    };
    let client = client
        .get_or_try_init(|| Client::connect(pd, options))
        .await?;
    client.transactions().settle(lock).await
}

/// A server's certificate is one of a client, too.
fn files(config: &Config) -> Option<TlsFiles> {
    let tls = &config.tls;
    let given = !tls.ca.as_os_str().is_empty();
    given.then(|| TlsFiles {
        ca: tls.ca.clone(),
        identity: Some((tls.cert.clone(), tls.key.clone())),
    })
}
