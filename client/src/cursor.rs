//! The position of a paged raw or transactional scan, forward or reverse.
//!
//! The position is a key rather than a region, so splits and merges do not disturb a scan. A full
//! page moves it past the last key, and a short page moves it to the region's boundary. The page
//! size adapts to the values, aiming at [`PAGE_BYTES`]. A store ends a page at that size in any case, but TiKV
//! only counts its pairs. A store also ends a page after [`PAGE_ROWS`], and then names the last key that it covers.

use crate::keyspace::Keyspace;
use crate::routing::cache::Route;
use crate::routing::{Router, Target};
use bytes::{BufMut, Bytes, BytesMut};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::KvPair;

/// The number of pairs in the first page.
const PAGE_FIRST: u32 = 128;
/// The same for a scan that wants no more than this, from stores that are known to end a page at [`PAGE_BYTES`].
const PAGE_FIRST_LIMITED: u32 = 1024;
/// The maximum number of pairs in a page, as in TiKV's clients.
const PAGE_MAX: u32 = 10_240;
pub(crate) const PAGE_BYTES: u32 = 1024 * 1024;
/// The stored rows that one request may pass. A scan behind many deleted or expired keys thus advances with each request.
pub(crate) const PAGE_ROWS: u32 = 32_768;

pub(crate) struct Cursor {
    /// The remaining range, in wire keys.
    left: KeyRange,
    reverse: bool,
    page: u32,
    done: bool,
}

impl Cursor {
    /// Starts a scan of a range of wire keys.
    pub(crate) fn new(range: KeyRange, reverse: bool) -> Self {
        Self {
            done: range.is_empty(),
            left: range,
            reverse,
            page: PAGE_FIRST,
        }
    }

    /// Starts an application's scan, which takes a single round trip if it has a moderate limit.
    pub(crate) fn for_scan(
        router: &Router,
        range: KeyRange,
        reverse: bool,
        limit: Option<usize>,
    ) -> Self {
        let mut cursor = Self::new(range, reverse);
        if let Some(limit) = limit
            && (PAGE_FIRST as usize + 1..=PAGE_FIRST_LIMITED as usize).contains(&limit)
            && router.writers.has_seen_yadkv()
        {
            cursor.page = limit as u32;
        }
        cursor
    }

    pub(crate) fn is_done(&self) -> bool {
        self.done
    }

    /// Returns the limit of the next request when the caller wants `wanted` more pairs.
    pub(crate) fn limit(&self, wanted: usize) -> usize {
        wanted.min(self.page as usize)
    }

    /// Limits the page size to half of `limit`, after a response with that many pairs was too large.
    pub(crate) fn shrink_page(&mut self, limit: usize) {
        self.page = self.page.min((limit / 2).max(1) as u32);
    }

    pub(crate) fn target(&self, keyspace: &Keyspace) -> Target {
        if !self.reverse {
            Target::At(keyspace.routing_key(&self.left.start))
        } else if self.left.end.is_empty() {
            // An empty end stays infinite.
            Target::Below(Bytes::new())
        } else {
            Target::Below(keyspace.routing_key(&self.left.end))
        }
    }

    /// Returns the request's `start_key` and `end_key`, which a reverse scan swaps.
    ///
    /// They lie within the region, because TiKV refuses a transactional scan that reaches beyond it.
    pub(crate) fn bounds(&self, keyspace: &Keyspace, route: &Route) -> (Bytes, Bytes) {
        let region = KeyRange::new(
            keyspace.decode_boundary(&route.region.start_key),
            keyspace.decode_boundary(&route.region.end_key),
        );
        let KeyRange { start, end } = self.left.intersect(&region);
        if self.reverse {
            (end, start)
        } else {
            (start, end)
        }
    }

    /// Moves past a page and returns the range that the page covers. A page that has ended early needs its own length as
    /// the `limit`, or the store's `last_key`. Otherwise the rest of the region would be skipped.
    pub(crate) fn advance(
        &mut self,
        keyspace: &Keyspace,
        pairs: &[KvPair],
        limit: usize,
        last_key: Option<&Bytes>,
        route: &Route,
    ) -> KeyRange {
        let bytes = pairs.iter().map(|pair| pair.key.len() + pair.value.len());
        let bytes: usize = bytes.sum();
        if bytes > PAGE_BYTES as usize {
            self.page = (self.page / 2).max(1);
        } else if bytes < PAGE_BYTES as usize / 4 && pairs.len() == limit {
            self.page = (self.page * 2).min(PAGE_MAX);
        }
        let mut covered = self.left.clone();
        // The caller may have shortened the page, so its last pair comes first.
        let last_pair = pairs.last().filter(|_| pairs.len() >= limit);
        if let Some(last) = last_pair.map(|pair| &pair.key).or(last_key) {
            // The region may have more keys.
            if self.reverse {
                // No key precedes the empty key, and as an end bound it would mean infinity.
                self.done |= last.is_empty();
                self.left.end = last.clone();
            } else {
                self.left.start = after(last);
            }
        } else if self.reverse {
            let boundary = keyspace.decode_boundary(&route.region.start_key);
            self.done |= boundary.is_empty();
            self.left.end = boundary;
        } else {
            let boundary = keyspace.decode_boundary(&route.region.end_key);
            self.done |= boundary.is_empty();
            self.left.start = boundary;
        }
        self.done |= self.left.is_empty();
        if self.done {
            return covered;
        }
        if self.reverse {
            covered.start = self.left.end.clone();
        } else {
            covered.end = self.left.start.clone();
        }
        covered
    }
}

fn after(key: &Bytes) -> Bytes {
    let mut out = BytesMut::with_capacity(key.len() + 1);
    out.put_slice(key);
    out.put_u8(0);
    out.freeze()
}
