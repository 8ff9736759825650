//! Runs an application's closure in one transaction after another, until one commits.
//!
//! The application's error type may hide the conflict that has made the closure fail. The transaction therefore
//! remembers the retryable error that it has returned, and that decides whether the closure runs again.

use super::buffer::Ending;
use super::escalation::Escalation;
use super::transaction::Mode;
use super::{Transaction, TransactionClient, TransactionError, TransactionResult};
use crate::routing::retry::{Effect, Retry, Wait};
use crate::tso::Timestamp;

/// The result of [`TransactionClient::run_with_timestamp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed<T> {
    /// What the closure has returned.
    pub value: T,
    /// The commit timestamp, or that of the snapshot if the transaction has only read.
    pub timestamp: Timestamp,
}

/// The reason why an attempt has not committed.
enum Failure<E> {
    Transaction(TransactionError),
    /// The closure has failed, and would do so again.
    Application(E),
}

impl<E> From<TransactionError> for Failure<E> {
    fn from(error: TransactionError) -> Self {
        Self::Transaction(error)
    }
}

impl TransactionClient {
    /// Runs `work` in a transaction and commits it. If `work` fails, the transaction is rolled back, and the call
    /// returns that error. Any type can be the error if it is `From<TransactionError>`.
    ///
    /// After a [retryable](TransactionError::is_retryable) error of the transaction it starts again, until
    /// [`crate::Options::timeout`]. After that time it starts no attempt and waits for no lock, but it cancels neither
    /// `work` nor a commit. `work` may run several times, so it should have no side effects outside the transaction.
    ///
    /// After a conflict, the next attempt first locks the keys that the last one wrote, and waits its turn for them.
    /// It therefore succeeds even on a hot key, but other writers of those keys wait while `work` runs. See
    /// [`without_escalation`](Self::without_escalation).
    ///
    /// ```no_run
    /// use yadkv_client::{TransactionClient, TransactionError};
    ///
    /// #[derive(Debug, thiserror::Error)]
    /// enum ShopError {
    ///     #[error("the seat is not for sale")]
    ///     NotForSale,
    ///     #[error(transparent)]
    ///     Storage(#[from] TransactionError),
    /// }
    ///
    /// async fn buy(shop: &TransactionClient, seat: &str) -> Result<(), ShopError> {
    ///     shop.run(async |transaction| {
    ///         transaction.put(format!("sold/{seat}"), "ada")?;
    ///         // This error discards the put.
    ///         transaction.get(seat).await?.ok_or(ShopError::NotForSale)?;
    ///         Ok(transaction.delete(seat)?)
    ///     })
    ///     .await
    /// }
    /// ```
    pub async fn run<T, E, F>(&self, work: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        Ok(self.run_with_timestamp(work).await?.value)
    }

    /// Does the same as [`run`](Self::run), and also returns the commit timestamp.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::TransactionClient) -> Result<(), yadkv_client::TransactionError> {
    /// let done = client.run_with_timestamp(async |transaction| transaction.put("a", "1")).await?;
    /// assert!(client.snapshot(done.timestamp).get("a").await?.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_with_timestamp<T, E, F>(
        &self,
        work: impl FnMut(Transaction) -> F,
    ) -> Result<Committed<T>, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        self.repeat(work, |_| None).await
    }

    /// Does the same as [`run`](Self::run) for a closure whose error is a [`TransactionError`]. It also starts again if
    /// that error is retryable but comes from elsewhere, such as a snapshot.
    pub async fn retry<T, F: Future<Output = TransactionResult<T>>>(
        &self,
        work: impl FnMut(Transaction) -> F,
    ) -> TransactionResult<T> {
        Ok(self.repeat(work, |error| Some(error.clone())).await?.value)
    }

    /// `reveal` returns the transaction's error within the application's, if the type allows that.
    async fn repeat<T, E, F>(
        &self,
        mut work: impl FnMut(Transaction) -> F,
        reveal: fn(&E) -> Option<TransactionError>,
    ) -> Result<Committed<T>, E>
    where
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        let mut budget = self.shared.router.budget("transaction", Effect::Read);
        let mut escalation = Escalation::new(self.escalates);
        let mode = Mode {
            lock_deadline: Some(budget.deadline()),
            ..self.mode
        };
        loop {
            budget.attempt().map_err(TransactionError::from)?;
            let error = match self.attempt(mode, &mut escalation, &mut work, reveal).await {
                Ok(committed) => return Ok(committed),
                Err(Failure::Transaction(error)) if error.is_retryable() => error,
                Err(Failure::Transaction(error)) => return Err(error.into()),
                Err(Failure::Application(error)) => return Err(error),
            };
            if let TransactionError::Conflict { key } = &error {
                escalation.on_conflict(&self.shared, key);
            }
            // An escalated attempt waits in the stores' queues instead.
            let backoff = if escalation.is_due() {
                Wait::None
            } else {
                Wait::Exponential
            };
            let retry = Retry::not_executed(backoff, error.to_string());
            budget
                .backoff(retry)
                .await
                .map_err(TransactionError::from)?;
        }
    }

    async fn attempt<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        mode: Mode,
        escalation: &mut Escalation,
        work: &mut impl FnMut(Transaction) -> F,
        reveal: fn(&E) -> Option<TransactionError>,
    ) -> Result<Committed<T>, Failure<E>> {
        let transaction = loop {
            let transaction = Transaction::new(self.shared.clone(), mode, escalation.yields());
            if !escalation.is_due() || escalation.prepare(&transaction).await? {
                break transaction;
            }
        };
        let value = match work(transaction.clone()).await {
            Ok(value) => value,
            Err(error) => {
                let cause = reveal(&error).or_else(|| transaction.inner.retryable.lock().take());
                // A clone that outlives the closure must neither keep the locks nor commit the writes.
                transaction.rollback();
                return Err(cause.map_or(Failure::Application(error), Failure::Transaction));
            }
        };
        // The work has committed by itself. An error would make the application repeat it.
        if let Some(&timestamp) = transaction.inner.committed_at.get() {
            return Ok(Committed { value, timestamp });
        }
        escalation.on_commit(&transaction);
        let timestamp = transaction.commit().await?;
        Ok(Committed { value, timestamp })
    }
}

impl Transaction {
    /// Remembers the error of a read or a lock, if another attempt may succeed.
    pub(super) fn note_failure(&self, error: &TransactionError) {
        let writes = self.inner.writes.lock();
        // Once the commit has begun, only its own result says whether the work may run again.
        if error.is_retryable() && !matches!(writes.ending(), Some(Ending::Commit)) {
            *self.inner.retryable.lock() = Some(error.clone());
        }
    }
}
