//! Evaluates a range on the index. It can stop after any key, so that a long walk releases the index now and then.

use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::index::{Entry, Index, Key, Span, Version};
use crate::limits::RESPONSE_BYTES_MAX;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::{RangeRequest, RangeResponse};
use bytes::Bytes;
use std::cmp::Ordering;

/// A sorted selection with a limit is cut back to it once it has this many entries beyond twice the limit.
const SORT_SLACK: usize = 1024;

/// The part of a range that one message carries. It ends with the key that reaches either size.
#[derive(Clone, Copy)]
pub(crate) struct Chunk {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

impl Chunk {
    pub(crate) const WHOLE: Self = Self {
        keys: usize::MAX,
        bytes: usize::MAX,
    };
}

pub(crate) struct Selection {
    request: RangeRequest,
    span: Span,
    revision: Revision,
    /// The last key of a walk that has stopped early.
    after: Option<Key>,
    is_complete: bool,
    entries: Vec<Entry>,
    /// The size of `entries` in a response.
    bytes: usize,
    /// The number of keys that have passed the filters.
    matches: usize,
    count: usize,
    /// The count of the whole range, if an earlier page has found it.
    known_count: Option<usize>,
}

/// Returns whether a revision passes a filter, in which zero means no bound.
fn passes(revision: Revision, min: i64, max: i64) -> bool {
    (min == 0 || revision.0 >= min) && (max == 0 || revision.0 <= max)
}

impl Selection {
    /// Selects at the request's revision, or at `current` if it names none.
    pub(crate) fn new(request: RangeRequest, current: Revision) -> Self {
        let revision = if request.revision > 0 {
            Revision(request.revision)
        } else {
            current
        };
        Self {
            span: Span::new(&request.key, &request.range_end),
            request,
            revision,
            after: None,
            is_complete: false,
            entries: Vec::new(),
            bytes: 0,
            matches: 0,
            count: 0,
            known_count: None,
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    pub(crate) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn count(&self) -> usize {
        self.known_count.unwrap_or(self.count)
    }

    pub(crate) fn has_more(&self) -> bool {
        self.matches > self.limit()
    }

    pub(crate) fn is_in_key_order(&self) -> bool {
        self.request.sort_target() == SortTarget::Key
            && self.request.sort_order() != SortOrder::Descend
    }

    pub(crate) fn has_filters(&self) -> bool {
        let request = &self.request;
        request.min_mod_revision != 0
            || request.max_mod_revision != 0
            || request.min_create_revision != 0
            || request.max_create_revision != 0
    }

    /// Returns whether the request asks for the first keys of a range, as a client does that reads it in pages.
    pub(crate) fn is_page(&self) -> bool {
        self.request.limit > 0
            && !self.request.count_only
            && self.is_in_key_order()
            && !self.has_filters()
    }

    /// Lets the walk of a [page](Self::is_page) end at the limit.
    pub(crate) fn set_count(&mut self, count: usize) {
        self.known_count = Some(count);
    }

    pub(crate) fn needs_values(&self) -> bool {
        !self.request.keys_only || self.request.sort_target() == SortTarget::Value
    }

    fn limit(&self) -> usize {
        let limit = usize::try_from(self.request.limit).ok();
        limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX)
    }

    /// Returns whether the entries so far fill a chunk.
    pub(crate) fn fills(&self, chunk: Chunk) -> bool {
        self.entries.len() >= chunk.keys || self.bytes >= chunk.bytes
    }

    /// Walks on until it has visited `visits_max` keys or fills the chunk, and returns the number of visited keys.
    pub(crate) fn advance(
        &mut self,
        index: &Index,
        visits_max: usize,
        chunk: Chunk,
    ) -> Result<usize> {
        let after = self.after.take();
        let keys = index
            .keys()
            .walk(&self.span, after.as_deref(), self.revision);
        let mut visits = 0;
        for (key, version) in keys {
            visits += 1;
            if let Some(version) = version {
                self.add(key, version)?;
            }
            if self.known_count.is_some() && self.has_more() {
                break;
            }
            if visits >= visits_max || self.fills(chunk) {
                self.after = Some(key.clone());
                return Ok(visits);
            }
        }
        self.is_complete = true;
        self.sort_and_cut();
        Ok(visits)
    }

    fn add(&mut self, key: &Key, version: &Version) -> Result<()> {
        self.count += 1;
        let request = &self.request;
        let put = &version.put;
        let is_wanted = !request.count_only
            && passes(
                put.revision,
                request.min_mod_revision,
                request.max_mod_revision,
            )
            && passes(
                put.create_revision,
                request.min_create_revision,
                request.max_create_revision,
            );
        if !is_wanted {
            return Ok(());
        }
        self.matches += 1;
        if self.has_more() && self.is_in_key_order() {
            return Ok(());
        }
        let entry = Entry::new(key, version);
        self.bytes += entry.response_bytes(self.needs_values());
        self.entries.push(entry);
        let is_long = self.entries.len() / 2 > self.limit().saturating_add(SORT_SLACK / 2);
        if is_long || self.bytes > RESPONSE_BYTES_MAX {
            self.sort_and_cut();
        }
        if self.bytes > RESPONSE_BYTES_MAX {
            return Err(Error::ResponseTooLarge);
        }
        Ok(())
    }

    /// Sorts by anything but the values. The sort is stable, so ties stay in key order.
    fn sort_and_cut(&mut self) {
        let compare: fn(&Entry, &Entry) -> Ordering = match self.request.sort_target() {
            _ if self.is_in_key_order() => return,
            SortTarget::Value => return,
            SortTarget::Key => |left, right| left.key.cmp(&right.key),
            SortTarget::Version => {
                |left, right| left.version.put.version.cmp(&right.version.put.version)
            }
            SortTarget::Create => |left, right| {
                let created = left.version.put.create_revision;
                created.cmp(&right.version.put.create_revision)
            },
            SortTarget::Mod => {
                |left, right| left.version.put.revision.cmp(&right.version.put.revision)
            }
        };
        let order = self.request.sort_order();
        self.entries
            .sort_by(|left, right| directed(order, compare(left, right)));
        self.entries.truncate(self.limit());
        let with_values = self.needs_values();
        let sizes = self.entries.iter();
        self.bytes = sizes.map(|entry| entry.response_bytes(with_values)).sum();
    }

    /// Moves the entries so far into a response without a header. It takes one value for each if it
    /// [needs them](Self::needs_values). Only the response of a complete walk has `more` and `count`.
    pub(crate) fn take_response(
        &mut self,
        values: &mut impl Iterator<Item = Bytes>,
    ) -> RangeResponse {
        let mut kvs = Vec::with_capacity(self.entries.len());
        for entry in &self.entries {
            let value = self.needs_values().then(|| values.next()).flatten();
            kvs.push(entry.to_key_value(value.unwrap_or_default()));
        }
        self.entries.clear();
        self.bytes = 0;
        if self.request.sort_target() == SortTarget::Value {
            let order = self.request.sort_order();
            kvs.sort_by(|left, right| directed(order, left.value.cmp(&right.value)));
            kvs.truncate(self.limit());
            if self.request.keys_only {
                kvs.iter_mut().for_each(|kv| kv.value.clear());
            }
        }
        let mut response = RangeResponse {
            kvs,
            ..RangeResponse::default()
        };
        if self.is_complete {
            response.more = self.has_more();
            response.count = self.count() as i64;
        }
        response
    }
}

fn directed(order: SortOrder, ascending: Ordering) -> Ordering {
    if order == SortOrder::Descend {
        ascending.reverse()
    } else {
        ascending
    }
}
