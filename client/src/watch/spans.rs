//! Divides a watch's range into spans, each with its own position.
//!
//! A snapshot, or one large transaction in a catch-up, arrives in key order. When its subscription ends, the
//! span is **cut** after the last key, so that nothing is read twice:
//!
//! ```text
//! before    a ───────────── snapshot at 7, last row f ───────────── z
//! after     a ── changes after 7 ── f\0 ─────── snapshot ────────── z
//! ```

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;
use yadkv_proto::codec;
use yadkv_proto::feedpb::Origin;
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;
use yadkv_proto::time::ts_elapsed;

/// Neighbours that follow their live changes may be joined if they are this close. The later one repeats that
/// much after a failure.
const JOIN_DISTANCE_MAX: Duration = Duration::from_secs(2);

/// States that a span's keys up to and including `key` have all their changes up to `ts`.
#[derive(Clone)]
pub(super) struct Progress {
    pub(super) key: Bytes,
    pub(super) ts: u64,
}

#[derive(Clone)]
pub(super) struct WatchSpan {
    /// Routing keys.
    pub(super) range: KeyRange,
    /// The way in which the next subscription starts.
    pub(super) origin: Origin,
    /// The consumer has the keys as of this timestamp, so changes up to it are not delivered.
    pub(super) base: u64,
    /// All changes from `base` up to this timestamp have arrived. It is 0 until a store has accepted `base`.
    pub(super) resolved: u64,
    pub(super) progress: Option<Progress>,
    pub(super) is_subscribed: bool,
    /// True if the last subscription has got past its snapshot or catch-up.
    pub(super) is_live: bool,
}

impl WatchSpan {
    pub(super) fn new(range: KeyRange, origin: Origin, base: u64) -> Self {
        Self {
            range,
            origin,
            base,
            resolved: 0,
            progress: None,
            is_subscribed: false,
            is_live: false,
        }
    }

    /// Returns the timestamp after which a subscription continues.
    pub(super) fn position(&self) -> u64 {
        self.base.max(self.resolved)
    }

    /// Removes the keys that have got further than the others, and returns them as a span. Returns `None`
    /// if those are none or all.
    pub(super) fn cut(&mut self, space: Space) -> Option<Self> {
        let Progress { key, ts } = self.progress.take()?;
        let mut first = self.clone();
        // The delivered keys continue with their changes. Another snapshot would not report those that have been
        // deleted since.
        first.origin = Origin::Cursor;
        first.resolved = ts;
        let next = next_key(space, &key);
        if !self.range.contains(&next) {
            *self = first;
            return None;
        }
        first.range.end = next.clone();
        self.range.start = next;
        Some(first)
    }

    /// Takes over the next span if one subscription can serve both. If `is_lossy`, it may go back a little.
    pub(super) fn join(&mut self, next: &Self, is_lossy: bool) -> bool {
        let earlier = self.resolved.min(next.resolved);
        let later = self.resolved.max(next.resolved);
        let is_close = is_lossy
            && self.is_live
            && next.is_live
            && ts_elapsed(earlier, later) <= JOIN_DISTANCE_MAX;
        let has_same_position = match self.origin {
            Origin::Snapshot => true,
            Origin::Cursor | Origin::Now => {
                // The base decides which changes are delivered. Joining different ones would skip changes of one
                // part, or repeat old ones over the newer snapshot of the other.
                self.base == next.base && (earlier == later || is_close)
            }
        };
        let joins =
            self.range.end == next.range.start && self.origin == next.origin && has_same_position;
        if joins {
            self.range.end = next.range.end.clone();
            // The joined span continues from the earlier position, which can repeat changes but skips none.
            self.resolved = earlier;
            self.is_live &= next.is_live;
        }
        joins
    }
}

/// Returns the lowest routing key above one of the space.
fn next_key(space: Space, key: &[u8]) -> Bytes {
    let next = [key, &[0]].concat();
    if space.keyspace.is_none() && !space.txn {
        next.into()
    } else {
        codec::ceil(&next)
    }
}

/// Spans by start key. They cover the range exactly once.
pub(super) struct Spans(BTreeMap<Bytes, WatchSpan>);

impl FromIterator<WatchSpan> for Spans {
    fn from_iter<I: IntoIterator<Item = WatchSpan>>(spans: I) -> Self {
        let mut all = Self(BTreeMap::new());
        for span in spans {
            all.insert(span);
        }
        all
    }
}

impl Spans {
    pub(super) fn iter(&self) -> impl Iterator<Item = &WatchSpan> {
        self.0.values()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut WatchSpan> {
        self.0.values_mut()
    }

    /// Returns the span that contains a key of the watched range.
    pub(super) fn at(&self, key: &[u8]) -> Option<&WatchSpan> {
        let mut before = self
            .0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map(|(_, span)| span)
    }

    pub(super) fn at_mut(&mut self, key: &[u8]) -> Option<&mut WatchSpan> {
        let mut before = self
            .0
            .range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        before.next_back().map(|(_, span)| span)
    }

    fn insert(&mut self, span: WatchSpan) {
        self.0.insert(span.range.start.clone(), span);
    }

    /// Ends the subscription of the span that starts at `start`, and keeps its progress.
    pub(super) fn unsubscribe(&mut self, start: &[u8], space: Space) {
        let Some(mut span) = self.0.remove(start) else {
            return;
        };
        span.is_subscribed = false;
        if let Some(first) = span.cut(space) {
            self.insert(first);
        }
        self.insert(span);
    }

    /// Returns the ranges that need a subscription. Neighbours are joined first, so that the boundaries of
    /// merged regions and of cuts do not accumulate.
    pub(super) fn unsubscribed(&mut self, is_lossy: bool) -> Vec<KeyRange> {
        let free = self.0.extract_if(.., |_, span| !span.is_subscribed);
        let mut free: Vec<WatchSpan> = free.map(|(_, span)| span).collect();
        free.dedup_by(|next, joined| joined.join(next, is_lossy));
        let ranges = free.iter().map(|span| span.range.clone()).collect();
        for span in free {
            self.insert(span);
        }
        ranges
    }

    /// Splits `range` off the start of an unsubscribed span, and returns that part.
    pub(super) fn subscribe(&mut self, range: &KeyRange) -> Option<&WatchSpan> {
        let span = self.0.get_mut(&range.start)?;
        // The spans may have changed while the range was being located.
        if span.is_subscribed || !span.range.covers(range) {
            return None;
        }
        let mut rest = span.clone();
        span.range.end = range.end.clone();
        span.is_subscribed = true;
        span.is_live = false;
        if rest.range.end != range.end {
            rest.range.start = range.end.clone();
            self.insert(rest);
        }
        self.0.get(&range.start)
    }
}
