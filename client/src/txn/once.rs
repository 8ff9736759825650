//! Runs a closure once for each request id.
//!
//! The id is a key. The transaction that does the work also stores its result there, as `{"result":…}` in JSON. Two
//! concurrent copies both write that key, so only one of them commits.

use super::{Transaction, TransactionClient, TransactionError, TransactionResult};
use crate::error::{Error, quote};
use crate::key::owned;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use std::time::Duration;

const CALL: &str = "transaction run_once";

/// Without the variant's name, a result such as `None` could not be told from another value of the key.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Record<T> {
    Result(T),
}

fn refused(reason: String) -> TransactionError {
    Error::Refused { call: CALL, reason }.into()
}

fn decode<T: DeserializeOwned>(id: &[u8], stored: &[u8]) -> TransactionResult<T> {
    let Record::Result(result) = serde_json::from_slice(stored).map_err(|error| {
        refused(format!("key {} holds no result of this call's type: give each kind of request its own prefix ({error})", quote(id)))
    })?;
    Ok(result)
}

/// Returns the record, and the result as a repeat will get it. JSON cannot hold every value, such as NaN.
fn encode<T: Serialize + DeserializeOwned>(result: T) -> TransactionResult<(Vec<u8>, T)> {
    let unfit = |error| refused(format!("the result cannot be stored as JSON: {error}"));
    let record = serde_json::to_vec(&Record::Result(result)).map_err(unfit)?;
    let Record::Result(result) = serde_json::from_slice(&record).map_err(unfit)?;
    Ok((record, result))
}

impl TransactionClient {
    /// Does the same as [`run`](Self::run), unless a call with this `id` has committed within `ttl`, in any process. It then
    /// returns that call's result. A zero `ttl` keeps the result for ever.
    ///
    /// The id is the key at which the result is stored as JSON, so `Some(None)` comes back as `None`. A closure that fails
    /// stores nothing. After any error, including [`TransactionError::Undetermined`], it is safe to make the call again.
    ///
    /// ```no_run
    /// # use yadkv_client::{TransactionClient, TransactionError};
    /// # async fn example(client: TransactionClient, id: &str) -> Result<(), TransactionError> {
    /// let day = std::time::Duration::from_secs(24 * 3600);
    /// let receipt: String = client
    ///     .run_once(format!("payments/{id}"), day, async |transaction| {
    ///         transaction.add("balance/ada", 30)?;
    ///         Ok::<_, TransactionError>("paid 30".to_owned())
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn run_once<T, E, F>(
        &self,
        id: impl AsRef<[u8]>,
        ttl: Duration,
        work: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<TransactionError>,
        F: Future<Output = Result<T, E>>,
    {
        let id = &owned(id);
        if id.is_empty() {
            return Err(refused("the request id is empty".into()).into());
        }
        // Each attempt's future calls the closure, and only if the id is new.
        let work = &Mutex::new(work);
        let attempt = |transaction: Transaction| async move {
            if let Some(stored) = transaction.get(id).await? {
                return Ok(decode(id, &stored)?);
            }
            let awaits_result = &transaction.inner.awaits_result;
            awaits_result.store(true, Ordering::SeqCst);
            let working = work.lock()(transaction.clone());
            let (record, result) = encode(working.await?)?;
            if transaction
                .open_writes(CALL)?
                .changes()
                .contains_key(&transaction.wire_key(id))
            {
                let reason = format!(
                    "the closure writes {}, where its result is stored: give request ids a prefix of their own",
                    quote(id)
                );
                return Err(refused(reason).into());
            }
            transaction.put_with_ttl(id, record, ttl)?;
            awaits_result.store(false, Ordering::SeqCst);
            Ok(result)
        };
        let error: E = match self.run(attempt).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        // The work may have failed only because a concurrent copy has done it, as an insert or a debit would.
        match self.get(id).await {
            Ok(Some(stored)) => Ok(decode(id, &stored)?),
            // A failure of this read says less than the first error, and must not hide an undetermined commit.
            Ok(None) | Err(_) => Err(error),
        }
    }
}
