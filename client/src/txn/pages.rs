//! Reads a range of a snapshot page by page, and resolves the locks in it.

use super::TransactionResult;
use super::lock_resolver::{Others, is_huge};
use super::snapshot::Snapshot;
use crate::cursor::{Cursor, PAGE_BYTES, PAGE_ROWS};
use crate::error::Error;
use crate::raw::ScanOptions;
use crate::routing::expect;
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{KvPair, LockInfo, ScanRequest, ScanResponse};

pub(super) const CALL: &str = "transaction scan";

/// The position of a scan. The limit in its options only sizes its first page.
pub(super) struct Pages {
    pub(super) snapshot: Snapshot,
    pub(super) options: ScanOptions,
    cursor: Cursor,
}

/// All stored pairs of a range of wire keys.
pub(super) struct Page {
    pub(super) covered: KeyRange,
    pub(super) pairs: Vec<KvPair>,
}

impl Pages {
    pub(super) fn new(snapshot: Snapshot, wire_range: KeyRange, options: ScanOptions) -> Self {
        Self {
            cursor: Cursor::for_scan(
                &snapshot.shared.router,
                wire_range,
                options.reverse,
                options.limit,
            ),
            snapshot,
            options,
        }
    }

    /// Returns the next page, which has at most `wanted` pairs and may have none.
    pub(super) async fn next(&mut self, wanted: usize) -> TransactionResult<Option<Page>> {
        if self.cursor.is_done() || wanted == 0 {
            return Ok(None);
        }
        let mut budget = self.snapshot.budget(CALL, self.snapshot.reads);
        loop {
            let mut limit = self.cursor.limit(wanted);
            let shared = &self.snapshot.shared;
            let target = self.cursor.target(&shared.router.keyspace);
            let sent = shared.router.send(&mut budget, &target, |context, route| {
                let (start_key, end_key) = self.cursor.bounds(&shared.router.keyspace, route);
                ScanRequest {
                    context: self.snapshot.context(context),
                    start_key,
                    end_key,
                    limit: limit as u32,
                    bytes_limit: PAGE_BYTES,
                    rows_limit: PAGE_ROWS,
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
                sent => sent.map_err(|error| budget.without_effect(error))?,
            };
            let mut response: ScanResponse = expect(&budget, response)?;
            let first_lock = response.pairs.iter().position(|pair| pair.error.is_some());
            // TiKV reports an in-memory lock for the whole request, and a stored one in place of its pair.
            let of_pair = first_lock.and_then(|position| {
                let error = response.pairs[position].error.as_ref()?;
                // Ending the page at each of a huge transaction's locks would resolve only a few in each request.
                let is_abandoned = |lock: &LockInfo| is_huge(lock) && shared.has_ended(lock);
                // The page is read again afterwards, which is not worth it for a few locks at its end.
                let is_early = position < response.pairs.len() / 2;
                let goes_first = position == 0
                    || (is_early && error.locked.as_deref().is_some_and(is_abandoned));
                goes_first.then(|| error.clone())
            });
            if let Some(error) = response.error.take().or(of_pair) {
                let of_pairs = response.pairs.into_iter().filter_map(|pair| pair.error);
                let errors = Vec::from_iter(of_pairs.map(|error| *error));
                self.snapshot
                    .handle_key_error(&mut budget, *error, Others::Listed(&errors))
                    .await?;
                continue;
            }
            if response.is_full {
                limit = response.pairs.len();
            }
            // The page ends before its first lock. Reading it again could take for ever, because a snapshot
            // remembers only so many pushed transactions.
            if let Some(locked) = first_lock {
                response.pairs.truncate(locked);
                limit = locked;
            }
            let keyspace = &self.snapshot.shared.router.keyspace;
            let covered = self.cursor.advance(
                keyspace,
                &response.pairs,
                limit,
                response.last_key.as_ref(),
                &route,
            );
            if first_lock.is_some() {
                // More locks may follow, and the rest of each such page is read in vain.
                self.cursor.shrink_page(4 * limit);
            }
            return Ok(Some(Page {
                covered,
                pairs: response.pairs,
            }));
        }
    }
}
