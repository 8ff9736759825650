//! The workloads of simulated clients. Each runs as a method of [`ClientTask`], through the real SDK or
//! with handcrafted RPCs.
//!
//! Clients differ by their number in API version. They have the default options, except that the first two give up
//! sooner.

pub mod bank;
pub mod caches;
pub mod client_go;
pub mod counters;
pub mod crash_in_commit;
pub mod hot_keys;
pub mod intercept;
pub mod legacy_resolver;
pub mod markers;
pub mod raw;
pub mod reinsert;
pub mod replica_read;
mod rpc;
pub mod self_conflict;
pub mod serializable;
pub mod service;
pub mod session;
pub mod stale_read;
pub mod stale_route;
pub mod two_phase;
pub mod unique_insert;
pub mod watch;
pub mod watched_writes;

use crate::history::History;
use crate::machine::{Machine, PD_MEMBERS};
use crate::random::Random;
use crate::scheduler::Shared;
use crate::sdk_runtime::SimulatedRuntime;
use crate::tasks::sleep;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Api, Client, Options};

/// The keys of each key space. There are few, so that clients contend.
pub const KEYS: [&str; 6] = ["b", "q", "a", "h", "i", "p"];

/// The clients below this number have short timeouts.
const HASTY_CLIENTS: usize = 2;

/// One concurrent task of a simulated client.
#[derive(Clone)]
pub struct ClientTask {
    pub scheduler: Shared,
    pub history: Arc<Mutex<History>>,
    /// The client's number.
    pub client: usize,
    /// True if the client uses API V2.
    pub v2: bool,
    /// True if the task only reads, so that only a failed read can redirect it to another store.
    pub reads_only: bool,
    pub random: Random,
}

impl ClientTask {
    fn machine(&self) -> Machine {
        Machine::Client(self.client)
    }

    pub(crate) fn runtime(&self) -> SimulatedRuntime {
        SimulatedRuntime {
            scheduler: self.scheduler.clone(),
            machine: self.machine(),
            copies: None,
        }
    }

    pub(crate) async fn connect<R: Runtime>(&self, runtime: impl Fn() -> R) -> Client {
        self.connect_with(runtime, self.options()).await
    }

    fn options(&self) -> Options {
        let mut options = Options::default();
        if !self.v2 {
            options.api = Api::V1;
        }
        // Some clients wait for a slow response, while others have already moved on to the next leader.
        if self.client < HASTY_CLIENTS {
            options.timeout = Duration::from_secs(6);
            options.attempt_timeout = Duration::from_millis(500);
        }
        options
    }

    async fn connect_with<R: Runtime>(&self, runtime: impl Fn() -> R, options: Options) -> Client {
        loop {
            let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
            let connected =
                Client::connect_with(Arc::new(runtime()), endpoints, options.clone()).await;
            match connected {
                Ok(client) => return client,
                Err(_) => self.sleep(100).await,
            }
        }
    }

    pub(crate) async fn sleep(&self, ms: u64) {
        sleep(&self.scheduler, self.machine(), Duration::from_millis(ms)).await;
    }
}
