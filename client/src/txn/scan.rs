//! Transactional scans, which overlay the transaction's buffered writes on its snapshot.
//!
//! Each buffered write is merged into the one page that covers its key, so none is lost or
//! repeated.

use super::TransactionResult;
use super::change::Change;
use super::pages::{CALL, Page, Pages};
use super::read_set::ReadRecorder;
use super::snapshot::Snapshot;
use crate::raw::{Pair, ScanOptions, range};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;

struct Scan {
    pages: Pages,
    buffered: BTreeMap<Bytes, Change>,
    reads: ReadRecorder,
    remaining: usize,
}

impl Snapshot {
    /// Streams the snapshot's pairs with `start <= key < end`. An empty `end` is unbounded.
    ///
    /// ```no_run
    /// # async fn example(snapshot: yadkv_client::Snapshot) -> Result<(), yadkv_client::TransactionError> {
    /// use futures::TryStreamExt;
    ///
    /// let mut users = snapshot.scan("user/", "user0", Default::default());
    /// while let Some(pair) = users.try_next().await? {
    ///     println!("{:?}", pair.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(
        &self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        scan(
            self.clone(),
            BTreeMap::new(),
            ReadRecorder::default(),
            start.into(),
            end.into(),
            options,
        )
    }
}

pub(super) fn scan(
    snapshot: Snapshot,
    buffered: BTreeMap<Bytes, Change>,
    reads: ReadRecorder,
    start: Bytes,
    end: Bytes,
    options: ScanOptions,
) -> BoxStream<'static, TransactionResult<Pair>> {
    let range = match range(CALL, start, end) {
        Ok(range) => range,
        Err(error) => return stream::iter([Err(error.into())]).boxed(),
    };
    let range = if range.is_empty() {
        range
    } else {
        snapshot.shared.router.keyspace.wire_range(&range)
    };
    let scan = Scan {
        pages: Pages::new(snapshot, range, options),
        buffered,
        reads,
        remaining: options.limit.unwrap_or(usize::MAX),
    };
    stream::try_unfold(scan, |mut scan| async move {
        let page = scan.next_page().await?;
        Ok::<_, super::TransactionError>(
            page.map(|page| (stream::iter(page.into_iter().map(Ok)), scan)),
        )
    })
    .try_flatten()
    .boxed()
}

impl Scan {
    async fn next_page(&mut self) -> TransactionResult<Option<Vec<Pair>>> {
        let Some(stored) = self.pages.next(self.remaining).await? else {
            return Ok(None);
        };
        // The whole page counts as read, because its keys may reach the application at any time.
        self.reads.record_page(&stored.covered, stored.pairs.len());
        let mut page = self.overlay_writes(stored);
        page.truncate(self.remaining);
        self.remaining -= page.len();
        Ok(Some(page))
    }

    /// Merges the buffered writes in a page's range into its pairs.
    fn overlay_writes(&self, page: Page) -> Vec<Pair> {
        let Page { covered, pairs } = page;
        let mut all: BTreeMap<Bytes, Bytes> = pairs
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect();
        let buffered = self.buffered.range(covered.start.clone()..);
        for (key, change) in
            buffered.take_while(|(key, _)| covered.end.is_empty() || **key < covered.end)
        {
            match change.value() {
                Some(_) if self.pages.options.keys_only => all.insert(key.clone(), Bytes::new()),
                Some(value) => all.insert(key.clone(), value.clone()),
                None => all.remove(key),
            };
        }
        let user_key = |(key, value)| Pair {
            key: self.pages.snapshot.shared.user_key(key),
            value,
        };
        if self.pages.options.reverse {
            all.into_iter().rev().map(user_key).collect()
        } else {
            all.into_iter().map(user_key).collect()
        }
    }
}
