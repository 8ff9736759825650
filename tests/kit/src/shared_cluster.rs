//! Lets the tests of one file share a cluster, which saves starting six processes for each of them.

use crate::Cluster;
use std::sync::{Arc, Mutex, PoisonError, Weak};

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
