//! The validation of a serializable transaction's reads.
//!
//! The transaction prewrites, gets its commit timestamp, and repeats its reads at that timestamp. If they give the
//! same results, it could have run at that instant, and commits there. Two doctors who both want to leave, with
//! snapshots at 10 and 11:
//!
//! | Ada | Bob |
//! |---|---|
//! | She reads `bob`, and prewrites the deletion of `ada`. | He reads `ada`, and prewrites the deletion of `bob`. |
//! | At 12 she finds the lock of a younger transaction on `bob`, and rolls back. | At 13 he finds her lock, and waits. |
//! | | `ada` is unchanged, so he commits at 13. |
//!
//! The order of the steps matters. If both validated before they prewrite, neither would see the other.
//!
//! A writer that the validation does not see commits above it. With 2PC it gets its timestamp after its prewrite, and
//! with 1PC or async commit it stays above the `max_ts` that the validation has raised.
//!
//! A key is unchanged if it still exists, or still does not, and has no version above the snapshot. A range is
//! unchanged if it has as many keys as before and none has such a version: each of them was then in the snapshot
//! too, so none can be missing. That detects insertions and deletions without a list of the keys.

use super::pages::Pages;
use super::read_set::{ReadSet, ScannedRange};
use super::snapshot::Snapshot;
use super::{TransactionError, TransactionResult};
use crate::error::Error;
use crate::planted::{self, Planted};
use crate::raw::ScanOptions;
use bytes::Bytes;
use futures::future::try_join;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use yadkv_proto::kvrpcpb::KvPair;

/// The number of keys that are read together. It bounds the values in memory, which a batch get cannot leave out.
const BATCH_KEYS_MAX: usize = 1024;

/// One attempt to validate a transaction's reads.
pub(super) struct Validation {
    /// The timestamp at which the transaction has read.
    pub(super) start: u64,
    /// The data at the commit timestamp, without the transaction's own writes.
    pub(super) at_commit: Snapshot,
}

impl Validation {
    /// Returns [`TransactionError::Conflict`] if one of the reads now has another result.
    pub(super) async fn check(&self, reads: &ReadSet) -> TransactionResult<()> {
        if let Some(first) = &reads.first_expiry
            && first.expires_ms <= self.at_commit.timestamp().physical_ms
            && !planted::is(Planted::ExpiryNotValidated)
        {
            return Err(self.conflict(&first.key));
        }
        let concurrency = self.at_commit.shared.router.options.concurrency.max(1);
        let ranges = stream::iter(0..reads.ranges.len())
            .map(|index| self.check_range(&reads.ranges[index]))
            .buffer_unordered(concurrency)
            .try_collect::<()>()
            .boxed();
        try_join(self.check_keys(&reads.keys), ranges).await?;
        Ok(())
    }

    async fn check_keys(&self, was_found: &BTreeMap<Bytes, bool>) -> TransactionResult<()> {
        let keys: Vec<Bytes> = was_found.keys().cloned().collect();
        let mut rest = &keys[..];
        let mut batch_keys = BATCH_KEYS_MAX;
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(batch_keys.min(rest.len()));
            let found = match self.at_commit.get_wire_keys(batch.to_vec()).await {
                // The application may have read these values one by one.
                Err(TransactionError::Client(Error::TooLarge { .. })) if batch.len() > 1 => {
                    batch_keys = batch.len() / 2;
                    continue;
                }
                found => found?,
            };
            for key in batch {
                match found.get(key) {
                    Some(pair) => self.check_version(pair)?,
                    None if was_found[key] => return Err(self.conflict(key)),
                    None => {}
                }
            }
            rest = later;
        }
        Ok(())
    }

    async fn check_range(&self, scanned: &ScannedRange) -> TransactionResult<()> {
        let options = ScanOptions {
            keys_only: true,
            ..ScanOptions::default()
        };
        let mut pages = Pages::new(self.at_commit.clone(), scanned.range.clone(), options);
        let mut found = 0;
        while let Some(page) = pages.next(usize::MAX).await? {
            for pair in page
                .pairs
                .iter()
                .filter(|pair| !scanned.skipped.contains(&pair.key))
            {
                self.check_version(pair)?;
                found += 1;
            }
        }
        if found != scanned.found {
            // A key has been deleted, but the read set cannot say which.
            return Err(self.conflict(&scanned.range.start));
        }
        Ok(())
    }

    fn check_version(&self, pair: &KvPair) -> TransactionResult<()> {
        if pair.commit_ts == 0 {
            let reason = "the store reports no commit timestamps, which serializable isolation needs: \
                          use `Isolation::Snapshot` or `begin snapshot` with this cluster";
            return Err(TransactionError::Client(Error::Refused {
                call: "transaction validation",
                reason: reason.into(),
            }));
        }
        if pair.commit_ts > self.start {
            return Err(self.conflict(&pair.key));
        }
        Ok(())
    }

    fn conflict(&self, key: &Bytes) -> TransactionError {
        let key = self.at_commit.shared.user_key(key.clone());
        TransactionError::Conflict { key }
    }
}
