//! A pessimistic workload that locks two counters in random order and increments both, which
//! exercises deadlock detection. [`crate::check::counters`] checks the results.

use super::Work;
use super::bank::{begun, has_aged};
use crate::check::counters;
use bytes::Bytes;
use yadkv_client::{Error, Transaction, TransactionError, TransactionResult};

/// The counters start in different regions.
const NUMBERS: [&str; 2] = ["count/c", "count/r"];

fn number(value: Option<&Bytes>) -> u64 {
    let text = value.and_then(|value| std::str::from_utf8(value).ok());
    // Map an invalid value to one that fails the check.
    text.map_or(0, |text| text.parse().unwrap_or(u64::MAX))
}

impl Work {
    /// Increments the counters until the workload is stopped.
    pub async fn counts(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let transaction = client.begin().await.expect("begin sends no request");
            let names = match self.random.chance(500) {
                true => NUMBERS,
                false => [NUMBERS[1], NUMBERS[0]],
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
                    let law = format!("client{}: counting fails: {error}", self.client);
                    self.scheduler.lock().violated(law);
                }
            }
            if self.random.chance(300)
                && let Ok(look) = client.begin().await
                && let Ok(found) = numbers(&look).await
                && let Err(law) = counters::check(&found, None)
            {
                self.scheduler.lock().violated(law);
            }
            let pause = self.random.between(5, 80);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Checks the final values after all clients have stopped.
    pub async fn counted(self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        let counts = self.history.lock().counts;
        let found = loop {
            let (transaction, start) = begun(&client).await;
            match numbers(&transaction).await {
                Err(error) if has_aged(&client, start, &error).await => {}
                found => break found,
            }
        };
        let judged = match found {
            Ok(found) => counters::check(&found, Some(counts)),
            Err(error) => Err(format!(
                "a quiet cluster does not return the counters: {error}"
            )),
        };
        if let Err(law) = judged {
            self.scheduler.lock().violated(law);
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
