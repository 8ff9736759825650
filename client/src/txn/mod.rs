//! Transactions: many keys read and changed as at one moment.
//!
//! *Place*: the application calls [`TransactionClient`]; it calls `routing`, like raw access, with keys of its own.
//!
//! *Types to know*: [`TransactionClient`], [`Transaction`], [`Snapshot`], [`TransactionError`].
//!
//! *Life of a transaction*:
//! ```text
//! get          the first time a timestamp: reads see what was committed by then, and the transaction's own writes
//! put, delete  kept here until the end
//! commit       in one round trip if there are few keys, else in two phases
//! ```
//!
//! *Invariants*: it happens whole or not at all, whoever dies. No two that change the same key both happen if they ran at the
//! same time. Two that only read what the other one writes may: what has to stay as it was read is written as well.
//!
//! *Limits and failure*: see [`TransactionError`]. All that is written waits in memory. A process that is about to exit should
//! call [`TransactionClient::wait_for_background`], so that it leaves no locks behind.
//!
//! *Source*: Peng and Dabek, "Large-scale incremental processing using distributed transactions and notifications", 2010.
//!
//! *Next stop*: [`commit`](self).

mod background;
mod change;
mod commit;
mod error;
mod for_update;
mod resolve;
mod scan;
mod settle;
mod snapshot;
mod transaction;

pub use background::BackgroundError;
pub use error::{TransactionError, TransactionResult};
pub use snapshot::Snapshot;
pub use transaction::{Savepoint, Transaction};

use crate::error::{Error, Result};
use crate::raw::expect;
use crate::routing::budget::{Budget, Effect, Trouble, Wait};
use crate::routing::{Place, Router};
use crate::tso::{Timestamp, Tso};
use background::Background;
use bytes::Bytes;
use resolve::Fates;
use std::sync::Arc;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::Context;

/// Begins transactions. Cheap to clone; clones share everything.
///
/// ```no_run
/// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
/// let bank = client.transactions();
/// // Begun again, a few times, when somebody else changes the same accounts meanwhile.
/// bank.retry(|transaction| async move {
///     let balance = |value: Option<bytes::Bytes>| value.map_or(0, |value| value[0]);
///     let (ada, bob) = (balance(transaction.get("ada").await?), balance(transaction.get("bob").await?));
///     transaction.put("ada", vec![ada - 1])?;
///     transaction.put("bob", vec![bob + 1])
/// })
/// .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct TransactionClient {
    shared: Arc<Shared>,
}

/// What all transactions of a client share.
struct Shared {
    router: Router,
    tso: Arc<Tso>,
    fates: Fates,
    background: Background,
}

impl TransactionClient {
    pub(crate) fn new(router: Router, tso: Arc<Tso>) -> Self {
        let shared = Shared {
            router,
            tso,
            fates: Fates::default(),
            background: Background::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Begins a transaction. What it reads is of the moment when it reads first.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let transaction = client.transactions().begin().await?;
    /// transaction.put("greeting", "hello")?;
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn begin(&self) -> TransactionResult<Transaction> {
        Ok(Transaction::new(self.shared.clone()))
    }

    /// What was committed by a timestamp, to be read.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let before = client.timestamp().await?;
    /// // …
    /// let then = client.transactions().snapshot(before);
    /// println!("{:?}", then.get("greeting").await?);
    /// # Ok(())
    /// # }
    /// ```
    pub fn snapshot(&self, timestamp: Timestamp) -> Snapshot {
        Snapshot::new(self.shared.clone(), timestamp)
    }

    /// Does some work in a transaction and commits it; does it again in a new one if somebody else was quicker, within
    /// [`crate::Options::timeout`]. The work may be done several times: it should have no effect but through the transaction.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::Client) -> Result<(), yadkv_client::TransactionError> {
    /// let count = client
    ///     .transactions()
    ///     .retry(|transaction| async move {
    ///         let count = transaction.get("visits").await?.map_or(0, |count| count[0]) + 1;
    ///         transaction.put("visits", vec![count])?;
    ///         Ok(count)
    ///     })
    ///     .await?;
    /// println!("visit {count}");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn retry<T, F: Future<Output = TransactionResult<T>>>(
        &self,
        mut work: impl FnMut(Transaction) -> F,
    ) -> TransactionResult<T> {
        let mut budget = self.shared.router.budget("transaction", Effect::Read);
        loop {
            let transaction = self.begin().await?;
            let done = match work(transaction.clone()).await {
                Ok(done) => transaction.commit().await.map(|_| done),
                Err(error) => Err(error),
            };
            match done {
                Err(error) if error.is_retryable() => {
                    let trouble = Trouble::not_done(Wait::Grow, error.to_string());
                    budget.pause(trouble).await?;
                }
                done => return done,
            }
        }
    }
}

impl Shared {
    /// Sends a command about one key, as commands carry it.
    async fn point<T: TryFrom<StoreResponse, Error = StoreResponse>>(
        &self,
        budget: &mut Budget,
        key: &Bytes,
        make: impl Fn(Box<Context>) -> StoreRequest,
    ) -> Result<T> {
        let place = Place::At(self.router.keyspace.place(key));
        let (_, response) = self
            .router
            .send(budget, &place, |context, _| make(context))
            .await?;
        expect(budget, response)
    }

    /// A key as the application knows it.
    fn shown(&self, key: Bytes) -> Bytes {
        self.router.keyspace.application(key).unwrap_or_default()
    }
}

/// An error of a call that only prepares or reads: whatever came of its requests, nothing has happened.
fn harmless(error: Error) -> Error {
    match error {
        Error::OutcomeUnknown {
            call,
            attempts,
            last,
        } => Error::Unavailable {
            call,
            waited: std::time::Duration::ZERO,
            attempts,
            last,
        },
        error => error,
    }
}
