//! Tells each watch stream which of its watchers a batch concerns.
//!
//! The [`Hub`] stores no events. For a woken watcher it keeps only the first revision that the stream has not asked
//! about, so a stalled stream costs no memory and slows nobody. Any other watcher is complete up to the hub's revision.

mod spans;

use crate::ids::Revision;
use crate::index::Span;
use crate::limits::WATCHERS_BYTES_MAX;
use parking_lot::Mutex;
use spans::Spans;
use std::collections::BTreeMap;
use std::task::Waker;
use yadkv_fair::{Budget, Client, Share};

/// Returns the memory of a watcher in the hub and in its stream. The hub has a copy of the span's prefix.
pub(crate) fn watcher_bytes(span: &Span) -> usize {
    500 + span.bytes() + span.common_prefix().len()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(u64);

/// The number of a watcher within its stream, which the client may choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchId(pub(crate) i64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatcherKey {
    pub(crate) stream: StreamId,
    pub(crate) id: WatchId,
}

/// What has happened since a stream last asked.
pub(crate) struct News {
    /// For each watcher that has an event up to `revision`, the first revision of that event's batch.
    pub(crate) woken: BTreeMap<WatchId, Revision>,
    pub(crate) revision: Revision,
}

#[derive(Default)]
struct Slot {
    woken: BTreeMap<WatchId, Revision>,
    waker: Option<Waker>,
}

/// The watchers of all streams. Its lock is taken after that of the state, if both are needed.
pub(crate) struct Hub(Mutex<Inner>);

struct Inner {
    revision: Revision,
    spans: Spans<WatcherKey>,
    streams: BTreeMap<StreamId, Slot>,
    next_stream: u64,
    watchers: usize,
    memory: Budget,
}

fn wake(streams: &mut BTreeMap<StreamId, Slot>, watcher: WatcherKey, revision: Revision) {
    if let Some(slot) = streams.get_mut(&watcher.stream) {
        // An earlier revision stays, or the watcher would skip the events of a batch that its stream has not read yet.
        slot.woken.entry(watcher.id).or_insert(revision);
        if let Some(waker) = slot.waker.take() {
            waker.wake();
        }
    }
}

impl Hub {
    pub(crate) fn new(revision: Revision) -> Self {
        Self(Mutex::new(Inner {
            revision,
            spans: Spans::new(),
            streams: BTreeMap::new(),
            next_stream: 0,
            watchers: 0,
            memory: Budget::new(WATCHERS_BYTES_MAX),
        }))
    }

    pub(crate) fn open(&self) -> StreamId {
        let mut inner = self.0.lock();
        let stream = StreamId(inner.next_stream);
        inner.next_stream += 1;
        inner.streams.insert(stream, Slot::default());
        stream
    }

    /// Forgets a stream whose watchers are all removed.
    pub(crate) fn close(&self, stream: StreamId) {
        self.0.lock().streams.remove(&stream);
    }

    /// Returns a connection's share of the memory for watchers.
    pub(crate) fn share(&self, client: &Client) -> Share {
        self.0.lock().memory.share(client)
    }

    /// Wakes a watcher for the events after the returned revision.
    pub(crate) fn add(&self, watcher: WatcherKey, span: &Span) -> Revision {
        let mut inner = self.0.lock();
        inner.watchers += 1;
        inner.spans.insert(span, watcher);
        inner.revision
    }

    pub(crate) fn remove(&self, watcher: WatcherKey, span: &Span) {
        let mut inner = self.0.lock();
        inner.watchers -= 1;
        inner.spans.remove(span, watcher);
        // The client may reuse the id, and the new watcher must not start at the old one's revision.
        if let Some(slot) = inner.streams.get_mut(&watcher.stream) {
            slot.woken.remove(&watcher.id);
        }
    }

    /// Moves on to a revision. `changed` returns the keys that have changed since the last one, sorted.
    pub(crate) fn publish<'a>(&self, revision: Revision, changed: impl FnOnce() -> Vec<&'a [u8]>) {
        let inner = &mut *self.0.lock();
        let first = inner.revision.next();
        inner.revision = revision;
        if !inner.spans.is_empty() {
            let streams = &mut inner.streams;
            inner
                .spans
                .visit(&changed(), |watcher| wake(streams, watcher, first));
        }
    }

    /// Moves on to a revision, and wakes every watcher, because its keys or its permissions may have changed.
    pub(crate) fn publish_unknown(&self, revision: Revision) {
        let inner = &mut *self.0.lock();
        for watcher in inner.spans.watchers() {
            wake(&mut inner.streams, watcher, inner.revision.next());
        }
        inner.revision = inner.revision.max(revision);
    }

    pub(crate) fn watchers(&self) -> usize {
        self.0.lock().watchers
    }

    pub(crate) fn take_news(&self, stream: StreamId) -> News {
        let mut inner = self.0.lock();
        let slot = inner.streams.get_mut(&stream);
        let woken = slot.map(|slot| std::mem::take(&mut slot.woken));
        News {
            woken: woken.unwrap_or_default(),
            revision: inner.revision,
        }
    }

    /// Returns whether one of the stream's watchers is woken. If not, `waker` is woken with the next one.
    pub(crate) fn has_news(&self, stream: StreamId, waker: &Waker) -> bool {
        let mut inner = self.0.lock();
        let Some(slot) = inner.streams.get_mut(&stream) else {
            return false;
        };
        if slot.woken.is_empty() {
            slot.waker = Some(waker.clone());
        }
        !slot.woken.is_empty()
    }
}
