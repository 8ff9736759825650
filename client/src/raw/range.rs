//! Raw range operations, executed one region at a time.
//!
//! Each step starts at the end of the region that served the previous one, so the steps cover the
//! range exactly once despite splits and merges.

use super::{RawClient, no_error, range};
use crate::error::Result;
use crate::key::{Prefix, destroyed_range};
use crate::routing::Target;
use crate::routing::expect;
use crate::routing::retry::{Effect, RetryBudget};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::key::{KeyRange, min_end};
use yadkv_proto::kvrpcpb;

/// The checksum of a range, which does not depend on region boundaries.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// let sum = raw.checksum("", "").await?;
/// println!("{} pairs of {} bytes", sum.total_kvs, sum.total_bytes);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum {
    /// The XOR of CRC-64/XZ over each key and value. API V2 keys include their prefix.
    pub checksum: u64,
    /// The number of pairs.
    pub total_kvs: u64,
    /// The total size of keys and values.
    pub total_bytes: u64,
}

impl RawClient {
    /// Deletes the keys with a prefix, or those of a [`Subspace`](crate::Subspace), as [`delete_range`](Self::delete_range) does.
    ///
    /// It refuses the empty prefix, which is more often a mistake than a wish to delete everything.
    pub async fn delete_prefix(&self, prefix: impl Prefix) -> Result<()> {
        let KeyRange { start, end } = destroyed_range("raw delete range", prefix)?;
        self.delete_range(start, end).await
    }

    /// Deletes every key with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// The deletion is not atomic: after a failure, it may have been applied in only some regions.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// // `0` follows `/`: everything that begins with `user/`.
    /// raw.delete_range("user/", "user0").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn delete_range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Result<()> {
        let call = "raw delete range";
        let make = |context, range: KeyRange| {
            kvrpcpb::RawDeleteRangeRequest {
                context: Some(context),
                start_key: range.start,
                end_key: range.end,
                ..Default::default()
            }
            .into()
        };
        let range = range(call, start, end)?;
        let mut budget = self.router.budget(call, Effect::OncePerKey);
        let done = |budget: &RetryBudget, response| {
            let response: kvrpcpb::RawDeleteRangeResponse = expect(budget, response)?;
            no_error(call, &response.error)
        };
        self.each_region(&mut budget, &range, make, done).await
    }

    /// Returns the checksum of all pairs with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let before = raw.checksum("user/", "user0").await?;
    /// assert_eq!(raw.checksum("user/", "user0").await?, before, "the range is unchanged");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn checksum(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> Result<Checksum> {
        self.sum(range("raw checksum", start, end)?, false).await
    }

    /// Estimates the bytes that one replica of a range takes up, without reading a large one. An empty `end` is unbounded.
    ///
    /// The figure can be off by a factor of several: files are compressed and keep deleted keys for a while, and a large
    /// range lacks its latest writes. [`checksum`](Self::checksum) has the exact number and size of the pairs.
    pub async fn estimate_size(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> Result<u64> {
        Ok(self
            .sum(range("raw checksum", start, end)?, true)
            .await?
            .total_bytes)
    }

    async fn sum(&self, range: KeyRange, estimates_size: bool) -> Result<Checksum> {
        let call = "raw checksum";
        let make = |context, range: KeyRange| {
            kvrpcpb::RawChecksumRequest {
                context: Some(context),
                algorithm: kvrpcpb::ChecksumAlgorithm::Crc64Xor.into(),
                ranges: vec![kvrpcpb::KeyRange {
                    start_key: range.start,
                    end_key: range.end,
                }],
                estimates_size,
            }
            .into()
        };
        let mut budget = self.router.budget(call, self.reads).with_growing_timeout();
        let mut sum = Checksum::default();
        let done = |budget: &RetryBudget, response| {
            let response: kvrpcpb::RawChecksumResponse = expect(budget, response)?;
            no_error(call, &response.error)?;
            sum.checksum ^= response.checksum;
            sum.total_kvs += response.total_kvs;
            sum.total_bytes += response.total_bytes;
            Ok(())
        };
        self.each_region(&mut budget, &range, make, done).await?;
        Ok(sum)
    }

    /// Sends each region its part of `range`, with a fresh deadline for each.
    async fn each_region(
        &self,
        budget: &mut RetryBudget,
        range: &KeyRange,
        make: impl Fn(Box<kvrpcpb::Context>, KeyRange) -> StoreRequest,
        mut done: impl FnMut(&RetryBudget, StoreResponse) -> Result<()>,
    ) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let keyspace = &self.router.keyspace;
        let mut left = keyspace.wire_range(range);
        loop {
            let target = Target::At(keyspace.routing_key(&left.start));
            let (route, response) = self
                .router
                .send(budget, &target, |context, route| {
                    let end = keyspace.decode_boundary(&route.region.end_key);
                    let end = min_end(&left.end, &end).clone();
                    make(context, KeyRange::new(left.start.clone(), end))
                })
                .await?;
            done(budget, response)?;
            budget.renew(&self.router.options);
            left.start = keyspace.decode_boundary(&route.region.end_key);
            if left.start.is_empty() || left.is_empty() {
                return Ok(());
            }
        }
    }
}
