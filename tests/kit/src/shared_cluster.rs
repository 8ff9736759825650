//! Lets tests share a cluster, which saves starting six processes for each of them.

use crate::Cluster;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use yadkv_client::{Api, Client, Options};

/// A cluster that runs for as long as any test holds it.
///
/// Rust never drops a `static`, so a strong reference here would leave the servers running after the tests.
#[derive(Debug)]
pub struct SharedCluster {
    settings: &'static [&'static str],
    running: Mutex<Weak<Cluster>>,
}

impl SharedCluster {
    /// Describes the cluster without starting it.
    pub const fn new(settings: &'static [&'static str]) -> Self {
        Self {
            settings,
            running: Mutex::new(Weak::new()),
        }
    }

    /// Returns the running cluster, or starts one if no other test holds it.
    pub fn get(&self) -> Arc<Cluster> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.upgrade().unwrap_or_else(|| {
            let cluster = Arc::new(Cluster::start(self.settings));
            *running = Arc::downgrade(&cluster);
            cluster
        })
    }
}

/// An empty keyspace on a shared cluster with the default settings, for a test that needs nothing else to itself.
#[derive(Debug)]
pub struct OwnKeyspace {
    pub cluster: Arc<Cluster>,
    pub name: &'static str,
}

impl OwnKeyspace {
    /// Creates the keyspace. No other test may use its name.
    pub fn create(name: &'static str) -> Self {
        static CLUSTER: SharedCluster = SharedCluster::new(&[]);
        let cluster = CLUSTER.get();
        cluster.ctl(&["keyspace", "create", name]);
        Self { cluster, name }
    }

    /// Connects the SDK to the keyspace, with default options otherwise.
    pub async fn connect(&self) -> Client {
        let options = Options {
            api: Api::V2 {
                keyspace: self.name.into(),
            },
            ..Options::default()
        };
        let client = Client::connect(self.cluster.endpoints.clone(), options);
        client.await.expect("the SDK connects")
    }
}
