//! Calls on whole ranges of transactional keys.

use super::lock_resolver::{Others, Resolution, resolves_others};
use super::{Snapshot, TransactionClient, TransactionError, TransactionResult};
use crate::cursor::Cursor;
use crate::error::{Error, Result};
use crate::key::Prefix;
use crate::raw::{Checksum, ScanOptions, range};
use crate::routing::retry::{Effect, Retry, RetryBudget, Wait};
use crate::routing::{Target, expect};
use bytes::Bytes;
use futures::TryStreamExt;
use yadkv_proto::checksum::RowChecksum;
use yadkv_proto::extensionpb::RangeDeletion;
use yadkv_proto::key::{KeyRange, min_end};
use yadkv_proto::kvrpcpb::{
    KeyError, PrewriteRequest, PrewriteResponse, ScanRequest, ScanResponse,
};

const CALL: &str = "transaction delete range";

impl TransactionClient {
    /// Deletes the keys with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// The stores delete some thousand keys in each transaction, so the call is **not atomic** as a whole. It waits for locks.
    /// Older snapshots still read the keys, watches see each deletion, and a key that is written during the call may stay.
    /// After an error, some of the keys may be gone, and the call can be repeated.
    ///
    /// ```no_run
    /// # async fn example(client: yadkv_client::TransactionClient) -> Result<(), yadkv_client::Error> {
    /// client.delete_range("log/2025", "log/2026").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete_range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Result<()> {
        let range = range(CALL, start, end)?;
        if range.is_empty() {
            return Ok(());
        }
        let router = &self.shared.router;
        let mut left = router.keyspace.wire_range(&range);
        let mut budget = router.budget(CALL, Effect::Checked);
        router.require_yadkv(&mut budget, &left.start).await?;
        loop {
            left.start = self.delete_first_keys(&mut budget, &left).await?;
            if left.start.is_empty() || left.is_empty() {
                return Ok(());
            }
            budget.renew(&router.options);
        }
    }

    /// Deletes the keys with a prefix, or those of a [`Subspace`](crate::Subspace), as [`delete_range`](Self::delete_range) does.
    ///
    /// It refuses the empty prefix, which is more often a mistake than a wish to delete everything.
    pub async fn delete_prefix(&self, prefix: impl Prefix) -> Result<()> {
        let KeyRange { start, end } = crate::key::destroyed_range(CALL, prefix)?;
        self.delete_range(start, end).await
    }

    /// Estimates the bytes that one replica of a range takes up, as [`RawClient::estimate_size`](crate::RawClient::estimate_size)
    /// does. It includes the versions that GC has not removed yet.
    pub async fn estimate_size(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> Result<u64> {
        let call = "transaction size estimate";
        let range = range(call, start, end)?;
        if range.is_empty() {
            return Ok(0);
        }
        let router = &self.shared.router;
        let keyspace = &router.keyspace;
        let mut cursor = Cursor::new(keyspace.wire_range(&range), false);
        let mut total = 0;
        while !cursor.is_done() {
            let mut budget = router.budget(call, Effect::Read);
            let target = cursor.target(keyspace);
            let sent = router.send(&mut budget, &target, |context, route| {
                let (start_key, end_key) = cursor.bounds(keyspace, route);
                ScanRequest {
                    context: Some(context),
                    start_key,
                    end_key,
                    version: u64::MAX,
                    estimates_size: true,
                    ..Default::default()
                }
                .into()
            });
            let (route, response) = sent.await?;
            let response: ScanResponse = expect(&budget, response)?;
            total += response.estimated_bytes.ok_or_else(|| Error::NotServed {
                call,
                reason: response.error.map_or(
                    "it needs yadkv, because TiKV has no such estimate".into(),
                    |error| error.abort,
                ),
            })?;
            cursor.advance(keyspace, &[], 1, None, &route);
        }
        Ok(total)
    }

    /// Returns the wire key at which the deletion continues, which is empty after the last region.
    async fn delete_first_keys(&self, budget: &mut RetryBudget, left: &KeyRange) -> Result<Bytes> {
        let router = &self.shared.router;
        let keyspace = &router.keyspace;
        let target = Target::At(keyspace.routing_key(&left.start));
        loop {
            let start = budget
                .wait_for(self.shared.tso.timestamp())
                .await??
                .version();
            let sent = router.send(budget, &target, |context, route| {
                let region_end = keyspace.decode_boundary(&route.region.end_key);
                let deletion = RangeDeletion {
                    start_key: left.start.clone(),
                    end_key: min_end(&left.end, &region_end).clone(),
                    next_key: None,
                };
                PrewriteRequest {
                    context: Some(context),
                    start_version: start,
                    min_commit_ts: start + 1,
                    try_one_pc: true,
                    range_deletion: Some(Box::new(deletion)),
                    ..Default::default()
                }
                .into()
            });
            let (route, response) = sent.await?;
            let response: PrewriteResponse = expect(budget, response)?;
            if response.errors.is_empty() {
                return Ok(response
                    .next_key
                    .unwrap_or_else(|| keyspace.decode_boundary(&route.region.end_key)));
            }
            self.clear_obstacles(budget, response.errors).await?;
        }
    }

    /// Resolves locks until one makes it wait, and backs off after a conflict.
    async fn clear_obstacles(&self, budget: &mut RetryBudget, errors: Vec<KeyError>) -> Result<()> {
        for error in &errors {
            if let Some(lock) = &error.locked {
                let others = Others::Listed(&errors);
                let resolution = self.shared.resolve_or_wait(budget, lock, others, 0).await?;
                // Many of the remaining locks may be gone, and the next attempt lists the rest.
                if resolution == Resolution::Alive || resolves_others(lock) {
                    break;
                }
                continue;
            }
            match TransactionError::of(CALL, error.clone(), &Bytes::new(), |key| {
                self.shared.user_key(key)
            }) {
                TransactionError::Client(error) => return Err(error),
                error => {
                    budget
                        .backoff(Retry::not_executed(Wait::Exponential, error.to_string()))
                        .await?
                }
            }
        }
        Ok(())
    }
}

impl Snapshot {
    /// Counts the keys with a prefix, or those of a [`Subspace`](crate::Subspace). It reads every key, but no value.
    pub async fn count_prefix(&self, prefix: impl Prefix) -> TransactionResult<u64> {
        let options = ScanOptions {
            keys_only: true,
            ..ScanOptions::default()
        };
        let keys = self.scan_prefix(prefix, options);
        keys.try_fold(0, async |count, _| Ok(count + 1)).await
    }

    /// Returns the checksum, the number and the size of the pairs with `start <= key < end`. It reads every pair.
    ///
    /// Equal pairs have the same checksum in any keyspace. It cannot be compared with that of raw keys.
    pub async fn checksum(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> TransactionResult<Checksum> {
        let mut pairs = self.scan(start, end, ScanOptions::default());
        let mut rows = RowChecksum::default();
        let mut total_bytes = 0;
        while let Some(pair) = pairs.try_next().await? {
            rows.add(&pair.key, &pair.value, 0);
            total_bytes += (pair.key.len() + pair.value.len()) as u64;
        }
        Ok(Checksum {
            checksum: rows.sum,
            total_kvs: rows.rows,
            total_bytes,
        })
    }
}
