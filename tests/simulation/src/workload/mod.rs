//! The workloads of simulated clients. Each runs as a method of [`ClientTask`], through the real SDK or
//! with handcrafted RPCs.
//!
//! Clients differ by their number in API version, attempt timeout, and whether they resend lost
//! writes.

pub mod bank;
pub mod caches;
pub mod client_go;
pub mod counters;
pub mod crash_in_commit;
pub mod hot_keys;
pub mod intercept;
pub mod legacy_resolver;
pub mod raw;
pub mod reinsert;
pub mod replica_read;
mod rpc;
pub mod self_conflict;
pub mod serializable;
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

/// The timeout of a client's calls.
const TIMEOUT: Duration = Duration::from_secs(6);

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
    /// True if the client resends a put or delete that got no response.
    pub repeats: bool,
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
        self.connect_with_timeout(runtime, TIMEOUT).await
    }

    async fn connect_with_timeout<R: Runtime>(
        &self,
        runtime: impl Fn() -> R,
        timeout: Duration,
    ) -> Client {
        let options = Options {
            api: if self.v2 { Api::default() } else { Api::V1 },
            timeout,
            // Some clients wait for a slow response, while others have already moved on to the next
            // leader.
            attempt_timeout: Duration::from_millis(if self.client < 2 { 500 } else { 3000 }),
            repeat_lost_writes: self.repeats,
            ..Options::default()
        };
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
