//! A yadkv cluster with one transaction per operation, retried on conflict.
//!
//! Optionally, point reads share a snapshot, as the reads for one web page or report would.

use super::{CallResult, Target, failed};
use crate::Error;
use crate::workload::{Found, Request, Workload};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;
use std::time::{Duration, Instant};
use yadkv_client::{
    Client, Isolation, Options, ScanOptions, Snapshot, TransactionClient, TransactionError,
    TransactionResult,
};

const NAME: &str = "yadkv-txn";
const SNAPSHOT_NAME: &str = "yadkv-snapshot";
/// The time after which a shared snapshot is replaced.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(1);

/// The snapshot that point reads use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// Each read is a transaction of its own.
    PerTransaction,
    /// All reads share a snapshot for [`SNAPSHOT_LIFETIME`].
    Shared,
}

/// A connected client.
pub struct Transactions {
    client: TransactionClient,
    servers: Vec<u32>,
    reads: ReadMode,
    shared: Mutex<Option<(Instant, Snapshot)>>,
}

impl Transactions {
    /// Connects to a running cluster, as [`super::yadkv::Yadkv::connect`] does.
    pub async fn connect(
        pd: &str,
        servers: Vec<u32>,
        options: Options,
        reads: ReadMode,
    ) -> Result<Self, Error> {
        let connected = Client::connect([pd], options).await;
        let client = connected.map_err(|error| failed(NAME, error))?;
        Ok(Self {
            client: client.transactions(),
            servers,
            reads,
            shared: Mutex::default(),
        })
    }

    /// Gives the transactions another isolation level.
    #[must_use]
    pub fn with_isolation(self, isolation: Isolation) -> Self {
        Self {
            client: self.client.with_isolation(isolation),
            ..self
        }
    }

    async fn get(&self, key: Bytes) -> TransactionResult<Option<Bytes>> {
        if self.reads == ReadMode::PerTransaction {
            return self.client.get(key).await;
        }
        let young = |shared: &&(Instant, Snapshot)| shared.0.elapsed() < SNAPSHOT_LIFETIME;
        let shared = self.shared.lock().as_ref().filter(young).cloned();
        let snapshot = match shared {
            Some((_, snapshot)) => snapshot,
            None => {
                let now = self.client.begin().await?.start().await?;
                let snapshot = self.client.snapshot(now);
                *self.shared.lock() = Some((Instant::now(), snapshot.clone()));
                snapshot
            }
        };
        snapshot.get(key).await
    }

    async fn write(&self, records: &[(Bytes, Bytes)]) -> TransactionResult<Found> {
        let written = self.client.retry(|transaction| async move {
            for (key, value) in records {
                transaction.put(key.clone(), value.clone())?;
            }
            Ok(Found::NOTHING)
        });
        // Boxed, or every read would copy a future as large as that of a whole commit.
        Box::pin(written).await
    }

    async fn execute(&self, request: Request) -> TransactionResult<Found> {
        match request {
            Request::Put(key, value) => self.write(&[(key, value)]).await,
            Request::BatchPut(records) => self.write(&records).await,
            Request::Get(key) => Ok(Found::values(self.get(key).await?)),
            Request::BatchGet(keys) => {
                let values = self.client.begin().await?.batch_get(keys).await?;
                Ok(Found::values(values.into_iter().flatten()))
            }
            Request::Scan { start, end, count } => {
                let options = ScanOptions {
                    limit: Some(count as usize),
                    ..ScanOptions::default()
                };
                let pairs = self.client.begin().await?.scan(start, end, options);
                let pairs: Vec<_> = pairs.try_collect().await?;
                Ok(Found::values(pairs.into_iter().map(|pair| pair.value)))
            }
            Request::Modify(key, value) => {
                let read = [key.clone()];
                self.modify(&read, &[(key, value)]).await
            }
            Request::Atomic { reads, writes } => self.modify(&reads, &writes).await,
        }
    }

    /// Reads the keys and writes the records in one transaction.
    async fn modify(&self, keys: &[Bytes], records: &[(Bytes, Bytes)]) -> TransactionResult<Found> {
        let modified = self.client.retry(|transaction| async move {
            let found = transaction.batch_get(keys.iter().cloned()).await?;
            for (key, value) in records {
                transaction.put(key.clone(), value.clone())?;
            }
            Ok(Found::values(found.into_iter().flatten()))
        });
        Box::pin(modified).await
    }
}

impl Target for Transactions {
    fn name(&self) -> &'static str {
        match self.reads {
            ReadMode::PerTransaction => NAME,
            ReadMode::Shared => SNAPSHOT_NAME,
        }
    }

    fn supports(&self, _: Workload) -> bool {
        true
    }

    fn call(&self, _: usize, request: Request) -> BoxFuture<'_, CallResult> {
        async move {
            let answer = self.execute(request).await;
            answer.map_err(|error| kind(&error).to_owned())
        }
        .boxed()
    }

    fn processes(&self) -> Vec<u32> {
        self.servers.clone()
    }
}

fn kind(error: &TransactionError) -> &'static str {
    match error {
        TransactionError::Conflict { .. } => "conflict",
        TransactionError::TooOld { .. } => "too old",
        TransactionError::Undetermined { .. } => "outcome unknown",
        TransactionError::Client(error) => super::yadkv::kind(error),
        _ => "other",
    }
}
