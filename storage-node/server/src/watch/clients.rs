//! The SDK clients through which a store runs its callers' watches.
//!
//! The watches of a keyspace share one client, with its routes and its batches of timestamps. Thousands that
//! reconnect together would otherwise each look those up, and PD would answer none in time.

use crate::config::Config;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;
use yadkv_client::{Api, Client, Error, Options};

/// The number of keyspaces whose clients are kept. A further one replaces the first, whose watches continue.
const CLIENTS_MAX: usize = 256;
/// A caller chooses the name. A longer one is not kept, and PD refuses it.
const NAME_BYTES_MAX: usize = 1 << 10;

/// A client, or the attempt to connect it, whose failure all its waiters share.
type Connecting = Shared<BoxFuture<'static, Result<Client, Error>>>;

/// A keyspace's name, which is `None` in API V1, and its id as far as the store knows it. A keyspace that is deleted
/// and created again therefore gets a new client. Keys without an id sort first, so that made-up names replace each
/// other instead of the clients of real keyspaces.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    id: Option<u32>,
    name: Option<String>,
}

pub(super) struct Clients {
    pd: Vec<String>,
    options: Options,
    /// All clients share this one's connections.
    first: Arc<OnceCell<Client>>,
    by_keyspace: Mutex<BTreeMap<Key, Connecting>>,
}

impl Clients {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            pd: config.store.pd.clone(),
            options: Options {
                tls: config.client_tls(),
                ..Options::default()
            },
            first: Arc::default(),
            by_keyspace: Mutex::default(),
        }
    }

    pub(super) async fn get(&self, api: Api, id: Option<u32>) -> Result<Client, Error> {
        let name = match &api {
            Api::V1 => None,
            Api::V2 { keyspace } if keyspace.len() > NAME_BYTES_MAX => {
                return self.connect(api).await;
            }
            Api::V2 { keyspace } => Some(keyspace.clone()),
        };
        let key = Key { id, name };
        let connecting = {
            let mut clients = self.by_keyspace.lock();
            if clients.len() >= CLIENTS_MAX && !clients.contains_key(&key) {
                clients.pop_first();
            }
            clients
                .entry(key.clone())
                .or_insert_with(|| self.connect(api))
                .clone()
        };
        let connected = connecting.clone().await;
        // A name without a known id may mean another keyspace the next time.
        if connected.is_err() || (key.name.is_some() && key.id.is_none()) {
            // If each waiter removed whatever it finds, the watches that arrive meanwhile would share no attempt.
            let mut clients = self.by_keyspace.lock();
            if clients
                .get(&key)
                .is_some_and(|kept| kept.ptr_eq(&connecting))
            {
                clients.remove(&key);
            }
        }
        connected
    }

    fn connect(&self, api: Api) -> Connecting {
        let first = self.first.clone();
        let pd = self.pd.clone();
        let options = self.options.clone();
        let connecting = async move {
            let first = first
                .get_or_try_init(|| Client::connect(&pd, options.clone()))
                .await?;
            if api == options.api {
                return Ok(first.clone());
            }
            Client::connect_with(first.runtime().clone(), &pd, Options { api, ..options }).await
        };
        connecting.boxed().shared()
    }
}
