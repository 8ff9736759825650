//! A yadkv cluster for an application's tests. It runs the real cores of three PD members and three stores on one
//! thread of the test's process, with their data in memory, and hands out ordinary clients.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), yadkv_client::TransactionError> {
//! use std::time::Duration;
//!
//! let cluster = yadkv_test_cluster::TestCluster::start().await;
//! let db = cluster.client().transactions();
//! db.run(async |transaction| transaction.put_with_ttl("login", "ada", Duration::from_secs(3600))).await?;
//! cluster.advance(Duration::from_secs(3601)).await;
//! assert_eq!(db.get("login").await?, None);
//! # Ok(())
//! # }
//! ```
//!
//! The cluster's time passes as real time does, and [`TestCluster::advance`] adds to it. It does not follow tokio's paused
//! clock. There is one keyspace, and neither TLS nor access control.

mod client_runtime;
mod commit_points;
mod driver;
#[doc(hidden)]
pub mod model;

use client_runtime::{ClientRuntime, Fault, Faults};
use driver::{Driver, Handle};
use model::machine::{Machine, PD_MEMBERS};
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{Client, Error, Options};

/// A running cluster. Dropping it discards its data, and makes the calls of its clients fail.
pub struct TestCluster {
    driver: Arc<Handle>,
    faults: Arc<Faults>,
    client: Client,
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("TestCluster")
            .finish_non_exhaustive()
    }
}

impl TestCluster {
    /// Starts an empty cluster.
    pub async fn start() -> Self {
        let driver = Handle::start().await;
        let faults = Arc::default();
        let client = connect(&driver, &faults, Options::default()).await;
        let client = client.expect("a new cluster accepts the default options");
        Self {
            driver,
            faults,
            client,
        }
    }

    /// Returns a client with the default options.
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    /// Connects a separate client, as another process would.
    pub async fn connect(&self, options: Options) -> Result<Client, Error> {
        connect(&self.driver, &self.faults, options).await
    }

    /// Moves the time of the cluster and its clients forward.
    ///
    /// Up to a minute, everything happens that would in that time, so leases are renewed. A longer time is skipped, as if
    /// all processes had been paused, so leases are lost.
    pub async fn advance(&self, duration: Duration) {
        self.driver
            .run(move |driver| driver.advance(duration))
            .await;
    }

    /// Moves the leadership of every region to another store. The clients learn of that with their next requests.
    pub async fn change_leaders(&self) {
        self.driver.run(Driver::change_leaders).await;
    }

    /// Makes the next commit of any client lose a write conflict, so that `run` calls its closure again.
    /// A blind write of counters repeats itself instead.
    pub fn conflict_next_commit(&self) {
        self.faults.arm(Fault::Conflict);
    }

    /// Executes the next commit or raw write, but loses its response. The client finds out the result by itself.
    pub fn lose_next_response(&self) {
        self.faults.arm(Fault::LostResponse);
    }

    /// Executes the next commit or raw write, but lets its client's timeout pass at once without a response. The call
    /// ends as undetermined, as does any other that this client has in flight.
    pub fn leave_next_write_undetermined(&self) {
        self.faults.arm(Fault::Undetermined);
    }
}

async fn connect(
    driver: &Arc<Handle>,
    faults: &Arc<Faults>,
    options: Options,
) -> Result<Client, Error> {
    let runtime = ClientRuntime::new(driver.clone(), faults.clone(), options.timeout);
    let members = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
    Client::connect_with(Arc::new(runtime), members, options).await
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        self.driver.stop();
    }
}
