//! Transactional scans, which overlay the transaction's own values on its snapshot.
//!
//! Each of those values is merged into the one page that covers its key, so none is lost or
//! repeated.

use super::pages::{CALL, Page, Pages};
use super::read_set::ScanRecorder;
use super::snapshot::Snapshot;
use super::{Shared, TransactionError, TransactionResult};
use crate::raw::{Pair, ScanOptions, range};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use yadkv_proto::key::KeyRange;

/// The values that a transaction reads instead of those of its snapshot, by wire key. `None` hides a key.
pub(super) type OwnValues = BTreeMap<Bytes, Option<Bytes>>;

struct Scan {
    pages: Pages,
    own: OwnValues,
    recorder: Option<ScanRecorder>,
    /// The rest of the current page, with wire keys.
    ready: std::vec::IntoIter<(Bytes, Bytes)>,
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
        match wire_range(&self.shared, start.into(), end.into()) {
            Ok(range) => scan(self.clone(), range, options, OwnValues::new(), None),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }
}

/// Checks the bounds of a scan, and converts them.
pub(super) fn wire_range(shared: &Shared, start: Bytes, end: Bytes) -> TransactionResult<KeyRange> {
    let range = range(CALL, start, end)?;
    if range.is_empty() {
        return Ok(range);
    }
    Ok(shared.router.keyspace.wire_range(&range))
}

pub(super) fn scan(
    snapshot: Snapshot,
    wire_range: KeyRange,
    options: ScanOptions,
    own: OwnValues,
    recorder: Option<ScanRecorder>,
) -> BoxStream<'static, TransactionResult<Pair>> {
    let scan = Box::new(Scan {
        pages: Pages::new(snapshot, wire_range, options),
        own,
        recorder,
        ready: Vec::new().into_iter(),
        remaining: options.limit.unwrap_or(usize::MAX),
    });
    stream::try_unfold(scan, |mut scan| async move {
        let pair = scan.next().await?;
        Ok::<_, TransactionError>(pair.map(|pair| (pair, scan)))
    })
    .boxed()
}

impl Scan {
    async fn next(&mut self) -> TransactionResult<Option<Pair>> {
        // The limit ends the scan at its last key, whatever follows that.
        while self.remaining > 0 {
            if let Some((key, value)) = self.ready.next() {
                if let Some(recorder) = &self.recorder {
                    recorder.on_key(&key);
                }
                self.remaining -= 1;
                let key = self.pages.snapshot.shared.user_key(key);
                return Ok(Some(Pair { key, value }));
            }
            // Boxed, so that the future of each pair stays small.
            let Some(page) = Box::pin(self.pages.next(self.remaining)).await? else {
                if let Some(recorder) = &self.recorder {
                    recorder.on_exhausted();
                }
                break;
            };
            self.ready = self.overlay(page).into_iter();
        }
        Ok(None)
    }

    /// Merges the transaction's own values in a page's range into its pairs, in the order of the scan.
    fn overlay(&self, page: Page) -> Vec<(Bytes, Bytes)> {
        let Page { covered, pairs } = page;
        let stored = pairs.into_iter().map(|pair| (pair.key, pair.value));
        let own = self.own.range(covered.start.clone()..);
        let mut own = own.take_while(|(key, _)| covered.contains(key)).peekable();
        if own.peek().is_none() {
            return stored.collect();
        }
        let mut all: BTreeMap<Bytes, Bytes> = stored.collect();
        for (key, value) in own {
            match value {
                Some(_) if self.pages.options.keys_only => all.insert(key.clone(), Bytes::new()),
                Some(value) => all.insert(key.clone(), value.clone()),
                None => all.remove(key),
            };
        }
        if self.pages.options.reverse {
            all.into_iter().rev().collect()
        } else {
            all.into_iter().collect()
        }
    }
}
