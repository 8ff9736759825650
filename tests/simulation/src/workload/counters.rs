//! A pessimistic workload that locks two counters in random order and increments both, which
//! exercises deadlock detection. [`crate::check::counters`] checks the results.

use super::ClientTask;
use super::bank::{begin_with_ts, is_past_gc_life};
use crate::check::counters;
use bytes::Bytes;
use yadkv_client::{Error, Transaction, TransactionError, TransactionResult};

/// The counters start in different regions.
const NUMBERS: [&str; 2] = ["count/c", "count/r"];

pub(super) fn number(value: Option<&Bytes>) -> u64 {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    // Map an invalid value to one that fails the check.
    text.map_or(0, |text| text.parse().unwrap_or(u64::MAX))
}

impl ClientTask {
    /// Increments the counters until the workload is stopped.
    pub async fn increment_counters(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("begin sends no request");
            let names = if self.random.chance(500) {
                NUMBERS
            } else {
                [NUMBERS[1], NUMBERS[0]]
            };
            let done = match count_up(&transaction, names).await {
                Ok(()) => transaction.commit().await,
                Err(error) => Err(error),
            };
            crate::note!(
                self.scheduler.lock(),
                "client{} counts: {done:?}",
                self.client
            );
            match done {
                Ok(_) => self.history.lock().counts.committed += 1,
                Err(TransactionError::Undetermined { .. }) => {
                    self.history.lock().counts.unknown += 1;
                }
                Err(
                    TransactionError::Conflict { .. }
                    | TransactionError::TooOld { .. }
                    | TransactionError::Deadlock { .. }
                    | TransactionError::Client(Error::Unavailable { .. }),
                ) => {}
                Err(error) => {
                    let violation = format!("client{}: counting fails: {error}", self.client);
                    self.scheduler.lock().violated(violation);
                }
            }
            if self.random.chance(300)
                && let Ok(lookup) = client.begin().await
                && let Ok(found) = numbers(&lookup).await
                && let Err(violation) = counters::check(&found, None)
            {
                self.scheduler.lock().violated(violation);
            }
            let pause = self.random.between(5, 80);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Checks the final values after all clients have stopped.
    pub async fn verify_counters(self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        let counts = self.history.lock().counts;
        let found = loop {
            let (transaction, start) = begin_with_ts(&client).await;
            match numbers(&transaction).await {
                Err(error) if is_past_gc_life(&client, start, &error).await => {}
                found => break found,
            }
        };
        let evaluated = match found {
            Ok(found) => counters::check(&found, Some(counts)),
            Err(error) => Err(format!(
                "a quiet cluster does not return the counters: {error}"
            )),
        };
        if let Err(violation) = evaluated {
            self.scheduler.lock().violated(violation);
        }
    }
}

async fn count_up(transaction: &Transaction, names: [&str; 2]) -> TransactionResult<()> {
    for name in names {
        let name = name.to_owned();
        let found = transaction.get_for_update(name.clone()).await?;
        transaction.put(name, (number(found.as_ref()) + 1).to_string())?;
    }
    Ok(())
}

/// Reads both counters from one snapshot.
async fn numbers(transaction: &Transaction) -> TransactionResult<Vec<u64>> {
    let found = transaction.batch_get(NUMBERS).await?;
    Ok(found.iter().map(|value| number(value.as_ref())).collect())
}
