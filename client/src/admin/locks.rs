//! Lists the locks of many regions.

use super::AdminClient;
use crate::error::Result;
use crate::routing::cache::Route;
use crate::routing::retry::Effect;
use crate::routing::{Target, expect};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use yadkv_proto::key::KeyRange;
use yadkv_proto::{codec, kvrpcpb};

/// The page size of `ScanLock` requests.
const LOCKS_MAX: u32 = 1024;
/// The number of regions whose boundaries one request to PD returns.
const REGIONS_PER_PAGE: u32 = 1024;
/// A hibernating region needs a round of Raft before it answers, and concurrent ones share its messages.
const REGIONS_AT_ONCE: usize = 64;

impl AdminClient {
    /// Returns up to `limit` transaction locks from all keyspaces, in key order.
    ///
    /// ```no_run
    /// # async fn example(admin: yadkv_client::AdminClient) -> Result<(), yadkv_client::Error> {
    /// for lock in admin.locks(100).await? {
    ///     println!("{:?} is locked since {}", lock.key, lock.lock_version);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn locks(&self, limit: usize) -> Result<Vec<kvrpcpb::LockInfo>> {
        self.locks_in(KeyRange::default(), limit).await
    }

    /// Returns the locks in the regions of a range of routing keys.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn locks_in(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<kvrpcpb::LockInfo>> {
        Ok(self.list_locks(range, limit).await?.locks)
    }

    /// As [`Self::locks_in`], but also says whether the caller's grants may hide some locks.
    #[cfg_attr(feature = "internal", visibility::make(pub))]
    pub(crate) async fn list_locks(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<kvrpcpb::ScanLockResponse> {
        let mut all = kvrpcpb::ScanLockResponse::default();
        let mut start = range.start.clone();
        loop {
            let pieces = self.pieces(KeyRange::new(start, range.end.clone())).await?;
            start = pieces.last().map_or(Bytes::new(), |last| last.end.clone());
            let mut found = stream::iter(pieces)
                .map(|piece| self.walk_locks(piece, limit))
                .buffered(REGIONS_AT_ONCE);
            while all.locks.len() < limit
                && let Some(piece) = found.try_next().await?
            {
                all.is_incomplete |= piece.is_incomplete;
                // After a merge, two pieces lie in one region.
                let last = all.locks.last().map(|lock| lock.key.clone());
                let new = piece.locks.into_iter();
                all.locks
                    .extend(new.filter(|lock| Some(&lock.key) > last.as_ref()));
            }
            if all.locks.len() >= limit || start == range.end {
                all.locks.truncate(limit);
                return Ok(all);
            }
        }
    }

    /// Divides the start of a range at the boundaries of its regions. The last piece may cover the rest.
    async fn pieces(&self, range: KeyRange) -> Result<Vec<KeyRange>> {
        let regions = self.regions(&range.start, REGIONS_PER_PAGE).await?;
        let mut pieces = Vec::new();
        let mut start = range.start.clone();
        for region in regions.into_iter().filter_map(|found| found.region) {
            if region.end_key > start && range.contains(&region.end_key) {
                pieces.push(KeyRange::new(start, region.end_key.clone()));
                start = region.end_key;
            }
        }
        if pieces.len() < REGIONS_PER_PAGE as usize {
            pieces.push(KeyRange::new(start, range.end));
        }
        Ok(pieces)
    }

    /// Returns up to `limit` locks of the regions that overlap a range, one region after another.
    async fn walk_locks(&self, range: KeyRange, limit: usize) -> Result<kvrpcpb::ScanLockResponse> {
        let mut budget = self.router.budget("locks", Effect::Read);
        let mut is_incomplete = false;
        let mut locks = Vec::new();
        let mut start_key = Bytes::new();
        let mut place = range.start.clone();
        while locks.len() < limit {
            let page =
                u32::try_from(limit - locks.len()).map_or(LOCKS_MAX, |rest| rest.min(LOCKS_MAX));
            let request = |context, _: &Route| {
                kvrpcpb::ScanLockRequest {
                    context: Some(context),
                    max_version: u64::MAX,
                    start_key: start_key.clone(),
                    limit: page,
                    ..Default::default()
                }
                .into()
            };
            let at = Target::At(place);
            let (route, response) = self.router.send(&mut budget, &at, request).await?;
            let response: kvrpcpb::ScanLockResponse = expect(&budget, response)?;
            if let Some(error) = response.error {
                return Err(budget.refused(error.abort));
            }
            let is_full = response.locks.len() >= page as usize;
            locks.extend(response.locks);
            is_incomplete |= response.is_incomplete;
            if let Some(last) = locks.last().filter(|_| is_full) {
                start_key = Bytes::from([&last.key[..], &[0]].concat());
                place = codec::encode(&start_key);
            } else {
                start_key = Bytes::new();
                place = route.range().end.clone();
            }
            if place.is_empty() || !range.contains(&place) {
                break;
            }
            budget.renew(&self.options);
        }
        Ok(kvrpcpb::ScanLockResponse {
            locks,
            is_incomplete,
            ..Default::default()
        })
    }
}
