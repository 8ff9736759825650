//! Writes of every kind that a watch must report or leave out. The model learns their outcomes from apply.

use super::ClientTask;
use crate::check::changes::WATCHED_KEYS;
use bytes::Bytes;
use futures::future::join;
use std::time::Duration;
use yadkv_client::{TransactionClient, TransactionResult};

/// Ranges that cross region boundaries, and spare the keys of other workloads.
const DELETED: [(&str, &str); 3] = [("c", "h"), ("j", "p"), ("d", "e")];

impl ClientTask {
    /// Runs until the workload is stopped.
    pub async fn watched_writes(mut self) {
        let client = self.connect(|| self.runtime()).await;
        let (raw, history) = (client.raw(), self.history.clone());
        let value = || history.lock().value();
        while !self.history.lock().stop {
            let (key, (start, end)) = (self.random.pick(&WATCHED_KEYS), self.random.pick(&DELETED));
            match self.random.below(100) {
                0..2 => drop(raw.delete_range(start, end).await),
                2..12 => drop(raw.delete(key).await),
                12..20 => drop(raw.put_with_ttl(key, value(), Duration::from_secs(2)).await),
                20..30 => drop(raw.compare_and_swap(key, None, value()).await),
                30..35 => drop(raw.batch_put(WATCHED_KEYS.map(|key| (key, value()))).await),
                35..45 => drop(join(raw.put(key, value()), raw.put(key, value())).await),
                45..65 if self.v2 => drop(
                    self.watched_transaction(&client.transactions(), key, value())
                        .await,
                ),
                _ => drop(raw.put(key, value()).await),
            }
            let pause = self.random.between(1, 80);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Writes a long value or deletes a key, and merely locks another one.
    async fn watched_transaction(
        &mut self,
        client: &TransactionClient,
        key: &'static str,
        value: Bytes,
    ) -> TransactionResult<()> {
        let transaction = client.begin().await?;
        if self.random.chance(300) {
            transaction
                .get_for_update(self.random.pick(&WATCHED_KEYS))
                .await?;
        }
        if self.random.chance(400) {
            transaction.delete(key)?
        } else {
            transaction.put(key, value.repeat(70))?
        }
        transaction.commit().await.map(drop)
    }
}
