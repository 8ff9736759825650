//! A workload that alternately puts and deletes one key, and reinserts it around the time that GC
//! collects the deletion.
//!
//! Each key has a single writer, so every read must return the last write.

use super::ClientTask;
use yadkv_client::{Error, TransactionClient, TransactionError, TransactionResult};

impl ClientTask {
    /// Runs until the workload is stopped.
    pub async fn reinsert(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        let key = format!("return/{}", self.client);
        // The last written value, or `None` after an unknown outcome.
        let (mut last, mut visits) = (Some(None), 0_u64);
        while !self.history.lock().stop {
            if let Ok(found) = read(&client, &key).await
                && let Some(last) = &last
                && found != *last
            {
                let violation = format!("{key} is {found:?}, although {last:?} was written last");
                self.scheduler.lock().violated(violation);
            }
            visits += 1;
            let value = (visits % 2 == 1).then(|| visits.to_string());
            let done = write(&client, &key, value.clone()).await;
            crate::note!(self.scheduler.lock(), "{key} {value:?}: {done:?}");
            match done {
                Ok(()) => last = Some(value.clone()),
                Err(TransactionError::Undetermined { .. }) => last = None,
                Err(
                    TransactionError::Conflict { .. }
                    | TransactionError::TooOld { .. }
                    | TransactionError::Client(Error::Unavailable { .. }),
                ) => {}
                Err(error) => {
                    let violation = format!("{key} cannot be written: {error}");
                    self.scheduler.lock().violated(violation);
                }
            }
            let pause = match value {
                Some(_) => self.random.between(20, 1500),
                // Wait for about the GC life time, or longer.
                None => self.random.between(2800, 7000),
            };
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }
}

async fn read(client: &TransactionClient, key: &str) -> TransactionResult<Option<String>> {
    let found = client.begin().await?.get(key.to_owned()).await?;
    Ok(found.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

async fn write(
    client: &TransactionClient,
    key: &str,
    value: Option<String>,
) -> TransactionResult<()> {
    let transaction = client.begin().await?;
    match value {
        Some(value) => transaction.put(key, value)?,
        None => transaction.delete(key)?,
    }
    transaction.commit().await.map(|_| ())
}
