//! Transactional scans, which overlay the transaction's own values on its snapshot.
//!
//! A scan visits the keys of the snapshot, and those that had an own value when it was opened. Later keys stay out,
//! or a loop that adds keys ahead of its scan would never end. The value of a key is looked up when the caller takes it,
//! so a loop cannot overwrite its own change with one that it has computed from the old value.

use super::pages::{CALL, Page, Pages};
use super::read_set::ScanRecorder;
use super::snapshot::Snapshot;
use super::{Shared, Transaction, TransactionError, TransactionResult};
use crate::key::{Prefix, owned};
use crate::raw::{Pair, ScanOptions, range};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::key::KeyRange;

/// The transaction to which a scan belongs.
pub(super) struct Owner {
    pub(super) transaction: Transaction,
    /// The wire keys that had an own value when the scan was opened.
    pub(super) keys: BTreeSet<Bytes>,
    pub(super) recorder: Option<ScanRecorder>,
}

struct Scan {
    pages: Pages,
    owner: Option<Owner>,
    /// The rest of the current page: wire keys, and their values in the snapshot.
    ready: std::vec::IntoIter<(Bytes, Option<Bytes>)>,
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
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        match wire_range(&self.shared, owned(start), owned(end)) {
            Ok(range) => scan(self.clone(), range, options, None),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }

    /// Streams the pairs whose keys have a prefix, or belong to a [`Subspace`](crate::Subspace), as [`scan`](Self::scan) does.
    pub fn scan_prefix(
        &self,
        prefix: impl Prefix,
        options: ScanOptions,
    ) -> BoxStream<'static, TransactionResult<Pair>> {
        let KeyRange { start, end } = prefix.range();
        self.scan(start, end, options)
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
    owner: Option<Owner>,
) -> BoxStream<'static, TransactionResult<Pair>> {
    let scan = Box::new(Scan {
        pages: Pages::new(snapshot, wire_range, options),
        owner,
        ready: Vec::new().into_iter(),
        remaining: options.limit.unwrap_or(usize::MAX),
    });
    stream::try_unfold(scan, |mut scan| async move {
        let pair = scan.next().await?;
        Ok::<_, TransactionError>(pair.map(|pair| (pair, scan)))
    })
    .boxed()
}

impl Owner {
    /// Returns the value that the transaction now reads for a key, and records the read.
    fn read(&self, key: &Bytes, stored: Option<Bytes>) -> TransactionResult<Option<Bytes>> {
        let own = self.transaction.own_value(key)?;
        if let Some(recorder) = &self.recorder {
            match (&own, &stored) {
                (Some(own), _) => recorder.on_own_key(key, own.is_some()),
                (None, Some(_)) => recorder.on_stored_key(key),
                (None, None) => recorder.on_missing_key(key),
            }
        }
        own.map_or_else(|| self.transaction.with_counter(key, stored), Ok)
    }
}

impl Scan {
    async fn next(&mut self) -> TransactionResult<Option<Pair>> {
        // The limit ends the scan at its last key, whatever follows that.
        while self.remaining > 0 {
            if let Some((key, mut value)) = self.ready.next() {
                if let Some(owner) = &self.owner {
                    value = owner.read(&key, value)?;
                }
                let Some(mut value) = value else {
                    continue;
                };
                if self.pages.options.keys_only {
                    value = Bytes::new();
                }
                self.remaining -= 1;
                let key = self.pages.snapshot.shared.user_key(key);
                return Ok(Some(Pair { key, value }));
            }
            // Boxed, so that the future of each pair stays small.
            let Some(page) = Box::pin(self.pages.next(self.remaining)).await? else {
                let owner = self.owner.as_ref();
                if let Some(recorder) = owner.and_then(|owner| owner.recorder.as_ref()) {
                    recorder.on_exhausted();
                }
                break;
            };
            self.ready = self.add_own_keys(page).into_iter();
        }
        Ok(None)
    }

    /// Merges the transaction's own keys in a page's range into its pairs, in the order of the scan. Each key is in the
    /// range of exactly one page, so none is lost or repeated.
    fn add_own_keys(&self, page: Page) -> Vec<(Bytes, Option<Bytes>)> {
        let Page { covered, pairs } = page;
        let stored = pairs.into_iter().map(|pair| (pair.key, Some(pair.value)));
        let Some(owner) = &self.owner else {
            return stored.collect();
        };
        let own = owner.keys.range(covered.start.clone()..);
        let mut own = own.take_while(|key| covered.contains(key)).peekable();
        if own.peek().is_none() {
            return stored.collect();
        }
        let mut all: BTreeMap<Bytes, Option<Bytes>> = stored.collect();
        for key in own {
            all.entry(key.clone()).or_default();
        }
        if self.pages.options.reverse {
            all.into_iter().rev().collect()
        } else {
            all.into_iter().collect()
        }
    }
}

#[cfg(feature = "internal")]
impl Snapshot {
    /// Streams the pairs of a range with their expiries, which a copy must keep.
    pub fn rows(
        &self,
        range: KeyRange,
    ) -> BoxStream<'static, TransactionResult<yadkv_proto::backuppb::Row>> {
        use futures::TryStreamExt;
        let pages = match wire_range(&self.shared, range.start, range.end) {
            Ok(range) => Pages::new(self.clone(), range, ScanOptions::default()),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let pages = stream::try_unfold(Box::new(pages), |mut pages| async move {
            let Some(page) = pages.next(usize::MAX).await? else {
                return Ok::<_, TransactionError>(None);
            };
            let shared = pages.snapshot.shared.clone();
            let rows = page.pairs.into_iter().map(move |pair| {
                Ok(yadkv_proto::backuppb::Row {
                    key: shared.user_key(pair.key),
                    value: Some(pair.value),
                    expires_ms: pair.expires_ms,
                })
            });
            Ok(Some((stream::iter(rows), pages)))
        });
        pages.try_flatten().boxed()
    }
}
