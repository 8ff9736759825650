//! Paged raw scans across regions.
//!
//! A scan returns every key that exists for its whole duration exactly once, in order. A page that
//! the store rejects as too large is retried with half the limit.

use super::{Pair, RawClient, no_pair_error, range};
use crate::cursor::{Cursor, PAGE_BYTES, PAGE_ROWS};
use crate::error::{Error, Result};
use crate::key::{Prefix, owned};
use crate::routing::Router;
use crate::routing::expect;
use crate::routing::retry::Effect;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb;

const CALL: &str = "raw scan";

/// The options of a scan.
///
/// ```no_run
/// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
/// use yadkv_client::ScanOptions;
///
/// let last = ScanOptions { limit: Some(1), reverse: true, keys_only: true };
/// let found = raw.scan_all("log/", "log0", last).await?;
/// println!("the newest is {:?}", found.first().map(|pair| &pair.key));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// The maximum number of pairs, or `None` for no limit.
    pub limit: Option<usize>,
    /// Returns keys in descending order.
    pub reverse: bool,
    /// Omits the values.
    pub keys_only: bool,
}

struct Scan {
    router: Arc<Router>,
    reads: Effect,
    options: ScanOptions,
    cursor: Cursor,
    remaining: usize,
}

impl RawClient {
    /// Streams the pairs with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// Each page is a point-in-time read, but the scan as a whole is not.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// use futures::TryStreamExt;
    /// use yadkv_client::ScanOptions;
    ///
    /// let newest = ScanOptions { reverse: true, limit: Some(10), ..Default::default() };
    /// let mut pairs = raw.scan("log/", "log0", newest);
    /// while let Some(pair) = pairs.try_next().await? {
    ///     println!("{:?} = {:?}", pair.key, pair.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<Pair>> {
        let scan = match self.begin(start, end, options) {
            Ok(scan) => scan,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        stream::try_unfold(scan, |mut scan| async move {
            let page = scan.next_page().await?;
            Ok::<_, crate::Error>(page.map(|page| (stream::iter(page.into_iter().map(Ok)), scan)))
        })
        .try_flatten()
        .boxed()
    }

    /// Streams the pairs whose keys have a prefix, or belong to a [`Subspace`](crate::Subspace), as [`scan`](Self::scan) does.
    pub fn scan_prefix(
        &self,
        prefix: impl Prefix,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<Pair>> {
        let KeyRange { start, end } = prefix.range();
        self.scan(start, end, options)
    }

    /// Collects the result of [`RawClient::scan`] into a vector.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let all = raw.scan_all("user/", "user0", Default::default()).await?;
    /// println!("{} users", all.len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn scan_all(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> Result<Vec<Pair>> {
        let mut scan = self.begin(start, end, options)?;
        let mut pairs = Vec::new();
        while let Some(page) = scan.next_page().await? {
            if pairs.is_empty() {
                pairs = page;
            } else {
                pairs.extend(page);
            }
        }
        Ok(pairs)
    }

    fn begin(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> Result<Scan> {
        let range = range(CALL, start, end)?;
        Ok(Scan {
            cursor: Cursor::for_scan(
                &self.router,
                self.router.keyspace.wire_range(&range),
                options.reverse,
                options.limit,
            ),
            router: self.router.clone(),
            reads: self.reads,
            remaining: options.limit.unwrap_or(usize::MAX),
            options,
        })
    }

    /// Scans several ranges and returns up to `each_limit` pairs for each, in the given order.
    ///
    /// ```no_run
    /// # async fn example(raw: yadkv_client::RawClient) -> Result<(), yadkv_client::Error> {
    /// let ranges = [("user/a", "user/b"), ("user/x", "user/y")];
    /// let found = raw.batch_scan(ranges, 10, Default::default()).await?;
    /// println!("{} and {} pairs", found[0].len(), found[1].len());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch_scan(
        &self,
        ranges: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
        each_limit: usize,
        options: ScanOptions,
    ) -> Result<Vec<Vec<Pair>>> {
        let options = ScanOptions {
            limit: Some(each_limit),
            ..options
        };
        let scans: Vec<_> = ranges
            .into_iter()
            .map(|(start, end)| (owned(start), owned(end)))
            .collect();
        let scans = scans
            .into_iter()
            .map(|(start, end): (Bytes, Bytes)| Ok(self.scan_all(start, end, options)));
        stream::iter(scans)
            .try_buffered(self.router.options.concurrency.max(1))
            .try_collect()
            .await
    }
}

impl Scan {
    async fn next_page(&mut self) -> Result<Option<Vec<Pair>>> {
        if self.cursor.is_done() || self.remaining == 0 {
            return Ok(None);
        }
        loop {
            let limit = self.cursor.limit(self.remaining);
            match self.ask(limit).await {
                Err(Error::TooLarge { .. }) if limit > 1 => self.cursor.shrink_page(limit),
                page => return page.map(Some),
            }
        }
    }

    async fn ask(&mut self, mut limit: usize) -> Result<Vec<Pair>> {
        let mut budget = self.router.budget(CALL, self.reads);
        let target = self.cursor.target(&self.router.keyspace);
        let (route, response) = self
            .router
            .send(&mut budget, &target, |context, route| {
                let (start_key, end_key) = self.cursor.bounds(&self.router.keyspace, route);
                kvrpcpb::RawScanRequest {
                    context: Some(context),
                    start_key,
                    end_key,
                    limit: limit as u32,
                    bytes_limit: PAGE_BYTES,
                    rows_limit: PAGE_ROWS,
                    key_only: self.options.keys_only,
                    reverse: self.options.reverse,
                    ..Default::default()
                }
                .into()
            })
            .await?;
        let response: kvrpcpb::RawScanResponse = expect(&budget, response)?;
        no_pair_error(CALL, &response.kvs)?;
        if response.is_full {
            limit = response.kvs.len();
        }
        self.remaining -= response.kvs.len().min(self.remaining);
        self.cursor.advance(
            &self.router.keyspace,
            &response.kvs,
            limit,
            response.last_key.as_ref(),
            &route,
        );
        Ok(self.pairs(response.kvs))
    }

    fn pairs(&self, kvs: Vec<kvrpcpb::KvPair>) -> Vec<Pair> {
        let keyspace = &self.router.keyspace;
        kvs.into_iter()
            .filter_map(|pair| {
                Some(Pair {
                    key: keyspace.user_key(pair.key)?,
                    value: pair.value,
                })
            })
            .collect()
    }
}
