//! Stale reads, which any replica may serve.
//!
//! A transactional one must return the model's data at its timestamp. A raw
//! one must see every write that was acknowledged more than `region.stale_max` before it began.

use super::{ClientTask, KEYS};
use crate::check::changes::SharedModel;
use std::collections::BTreeMap;
use yadkv_client::Client;
use yadkv_proto::yadkvpb::DataKind;
use yadkv_storage_core::config::Config;

impl ClientTask {
    /// Runs until the workload is stopped.
    pub async fn stale_reads(mut self, model: SharedModel) {
        let client = self.connect(|| self.runtime()).await;
        // The counter only grows, because a delayed compare-and-swap has no effect.
        let (key, mut current, mut acknowledged) =
            (format!("a-stale/{}", self.client), None, BTreeMap::new());
        let count = |value: &Option<bytes::Bytes>| {
            value
                .as_ref()
                .and_then(|value| value.first_chunk())
                .map_or(0, |bytes| u64::from_be_bytes(*bytes))
        };
        // Allow for the drift of the store's clock.
        let bound = Config::default().stale_max.mul_f64(1.01).as_nanos() as u64;
        while !self.history.lock().stop {
            let next = bytes::Bytes::from((count(&current) + 1).to_be_bytes().to_vec());
            if let Ok(swap) = client
                .raw()
                .compare_and_swap(key.clone(), current.clone(), next.clone())
                .await
            {
                current = if swap.swapped {
                    Some(next)
                } else {
                    swap.previous
                };
                acknowledged.insert(self.scheduler.lock().now, count(&current));
            }
            let began = self.scheduler.lock().now;
            let least = acknowledged
                .range(..began.saturating_sub(bound))
                .next_back()
                .map_or(0, |(_, count)| *count);
            if let Ok(found) = client.raw().stale().get(key.clone()).await
                && count(&found) < least
            {
                self.scheduler.lock().violated(format!(
                    "a stale read of {key} returns {}, long after {least}",
                    count(&found)
                ));
            }
            if self.v2
                && let Some(violation) = self.read_stale_snapshot(&client, &model).await
            {
                self.scheduler.lock().violated(violation);
            }
            let pause = self.random.between(20, 300);
            self.sleep(pause).await;
        }
        self.history.lock().working -= 1;
    }

    /// Returns a violation, if there is one.
    async fn read_stale_snapshot(
        &mut self,
        client: &Client,
        model: &SharedModel,
    ) -> Option<String> {
        let snapshot = client
            .transactions()
            .stale_snapshot(self.random.millis(0, 1500))
            .await
            .ok()?;
        let (ts, mut values) = (
            snapshot.timestamp().version(),
            snapshot.batch_get(KEYS).await.ok()?,
        );
        values[0] = snapshot.get(KEYS[0]).await.ok()?;
        let model = model.lock();
        let expected = KEYS.map(|key| {
            Some(
                model
                    .timeline(DataKind::TxnV2Data, key)
                    .range(..=ts)
                    .next_back()?
                    .1
                    .clone()?
                    .0,
            )
        });
        (values != expected)
            .then(|| format!("a stale read at {ts} returns {values:?} instead of {expected:?}"))
    }
}
