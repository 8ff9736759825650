//! Transactional scans, which overlay the transaction's buffered writes on its snapshot.
//!
//! Each buffered write is merged into the one page that covers its key, so none is lost or
//! repeated.

use super::change::Change;
use super::snapshot::Snapshot;
use super::{TransactionResult, without_effect};
use crate::cursor::Cursor;
use crate::error::Error;
use crate::raw::{Pair, ScanOptions, range};
use crate::routing::expect;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{KvPair, ScanRequest, ScanResponse};

const CALL: &str = "transaction scan";

struct Scan {
    snapshot: Snapshot,
    buffered: BTreeMap<Bytes, Change>,
    options: ScanOptions,
    cursor: Cursor,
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
            start.into(),
            end.into(),
            options,
        )
    }
}

pub(super) fn scan(
    snapshot: Snapshot,
    buffered: BTreeMap<Bytes, Change>,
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
        snapshot,
        buffered,
        cursor: Cursor::new(range, options.reverse),
        remaining: options.limit.unwrap_or(usize::MAX),
        options,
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
        if self.cursor.is_done() || self.remaining == 0 {
            return Ok(None);
        }
        let mut budget = self
            .snapshot
            .shared
            .router
            .budget(CALL, self.snapshot.reads);
        loop {
            let mut limit = self.cursor.limit(self.remaining);
            let shared = &self.snapshot.shared;
            let target = self.cursor.target(&shared.router.keyspace);
            let sent = shared.router.send(&mut budget, &target, |context, _| {
                let (start_key, end_key) = self.cursor.bounds();
                ScanRequest {
                    context: self.snapshot.context(context),
                    start_key,
                    end_key,
                    limit: limit as u32,
                    version: self.snapshot.timestamp().version(),
                    key_only: self.options.keys_only,
                    reverse: self.options.reverse,
                    ..Default::default()
                }
                .into()
            });
            let (route, response) = match sent.await {
                Err(Error::TooLarge { .. }) if limit > 1 => {
                    self.cursor.shrink_page(limit);
                    continue;
                }
                sent => sent.map_err(without_effect)?,
            };
            let mut response: ScanResponse = expect(&budget, response)?;
            // TiKV reports an in-memory lock for the whole request, and a stored one in place of its pair.
            let first_error = response.pairs.first().and_then(|pair| pair.error.clone());
            if let Some(error) = response.error.take().or(first_error) {
                self.snapshot.handle_key_error(&mut budget, *error).await?;
                continue;
            }
            // The page ends before its first lock. Reading it again could take for ever, because a snapshot
            // remembers only so many pushed transactions.
            let first_lock = response.pairs.iter().position(|pair| pair.error.is_some());
            if let Some(locked) = first_lock {
                response.pairs.truncate(locked);
                limit = locked;
            }
            let keyspace = &self.snapshot.shared.router.keyspace;
            let covered = self
                .cursor
                .advance(keyspace, &response.pairs, limit, &route);
            if first_lock.is_some() {
                // More locks may follow, and the rest of each such page is read in vain.
                self.cursor.shrink_page(4 * limit);
            }
            let mut page = self.overlay_writes(response.pairs, &covered);
            page.truncate(self.remaining);
            self.remaining -= page.len();
            return Ok(Some(page));
        }
    }

    /// Merges the buffered writes in `covered` into a page.
    fn overlay_writes(&self, pairs: Vec<KvPair>, covered: &KeyRange) -> Vec<Pair> {
        let mut all: BTreeMap<Bytes, Bytes> = pairs
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect();
        let buffered = self.buffered.range(covered.start.clone()..);
        for (key, change) in
            buffered.take_while(|(key, _)| covered.end.is_empty() || **key < covered.end)
        {
            match change.value() {
                Some(_) if self.options.keys_only => all.insert(key.clone(), Bytes::new()),
                Some(value) => all.insert(key.clone(), value.clone()),
                None => all.remove(key),
            };
        }
        let user_key = |(key, value)| Pair {
            key: self.snapshot.shared.user_key(key),
            value,
        };
        if self.options.reverse {
            all.into_iter().rev().map(user_key).collect()
        } else {
            all.into_iter().map(user_key).collect()
        }
    }
}
