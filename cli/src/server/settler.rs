//! Ends transactions whose clients are gone, for other clients that do not know how.
//!
//! *Place*: a store hands over what it has met; the SDK settles it, as it does for its own transactions.
//!
//! *Limits and failure*: [`QUEUE`] wait, [`AT_ONCE`] are settled at the same time. What fails is handed over again when somebody
//! meets it again.
//!
//! *Next stop*: the SDK's `txn::settle`.

use futures::{StreamExt, stream};
use std::sync::Arc;
use tokio::sync::{OnceCell, mpsc};
use yadkv_client::{Api, Client, Error, Options, TlsFiles};
use yadkv_storage_node::Unsettled;
use yadkv_storage_node::config::Config;

const QUEUE: usize = 1024;
const AT_ONCE: usize = 16;

/// Clients of the store's own cluster, connected when they are needed.
#[derive(Default)]
struct Clients {
    v1: OnceCell<Client>,
    v2: OnceCell<Client>,
}

/// Settles what comes, as long as anybody can send it.
pub(super) fn start(config: &Config) -> mpsc::Sender<Unsettled> {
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
