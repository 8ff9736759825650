//! The watchers of one stream, and their registration with the hub.

use crate::ids::Revision;
use crate::index::{Interest, Span};
use crate::node::Node;
use crate::proto::etcdserverpb::WatchCreateRequest;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::wake::{StreamId, WatchId, WatcherKey, watcher_bytes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_fair::{Client, Held, Resource, Share};

/// The reasons for refusing a watcher. All but the last are etcd's.
const NEGATIVE_REVISION: &str = "etcdserver: mvcc: required revision has been compacted";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
pub(crate) const TOO_MANY_WATCHERS: &str =
    "yadkv: this front has too many watchers: cancel some, or use another front";

pub(super) fn span_of(request: &WatchCreateRequest) -> Span {
    // An empty key stands for the lowest one.
    let lowest = Bytes::from_static(&[0]);
    let key = Some(&request.key).filter(|key| !key.is_empty());
    Span::new(key.unwrap_or(&lowest), &request.range_end)
}

pub(super) struct Watcher {
    pub(super) interest: Interest,
    /// The revision that the client has asked for, or zero.
    pub(super) start: Revision,
    /// The front's revision when the watcher was created.
    pub(super) created_at: Revision,
    pub(super) allows_fragments: bool,
    pub(super) wants_progress: bool,
    /// Whether it has had events since the last periodic notification was due.
    pub(super) has_had_events: bool,
    _memory: Held,
}

pub(super) struct Watchers {
    node: Arc<Node>,
    pub(super) stream: StreamId,
    pub(super) by_id: BTreeMap<WatchId, Watcher>,
    next_id: WatchId,
    memory: Share,
}

impl Watchers {
    pub(super) fn new(node: Arc<Node>, client: &Client) -> Self {
        Self {
            stream: node.hub.open(),
            by_id: BTreeMap::new(),
            next_id: WatchId(0),
            memory: node.hub.share(client),
            node,
        }
    }

    /// Adds a watcher, which the hub wakes for the events after its `created_at`.
    pub(super) fn add(
        &mut self,
        request: &WatchCreateRequest,
    ) -> Result<(WatchId, &Watcher), &'static str> {
        if request.start_revision < 0 {
            return Err(NEGATIVE_REVISION);
        }
        let span = span_of(request);
        if span.is_empty() {
            return Err(EMPTY_RANGE);
        }
        let span = span.detached();
        let id = self.choose_id(WatchId(request.watch_id))?;
        let Some(_memory) = self.memory.try_take(watcher_bytes(&span)) else {
            self.memory.note_held_back(Resource::Requests);
            return Err(TOO_MANY_WATCHERS);
        };
        let created_at = self.node.hub.add(self.key(id), &span);
        // As in etcd, the events at the compaction revision lack their previous values. Kubernetes then lists again.
        let compacted = self.node.state.read().head.compacted;
        let wants = |filter: FilterType| !request.filters.contains(&filter.into());
        let watcher = Watcher {
            interest: Interest {
                span,
                puts: wants(FilterType::Noput),
                deletions: wants(FilterType::Nodelete),
                previous_after: request.prev_kv.then_some(compacted),
            },
            start: Revision(request.start_revision),
            created_at,
            allows_fragments: request.fragment,
            wants_progress: request.progress_notify,
            has_had_events: false,
            _memory,
        };
        Ok((id, self.by_id.entry(id).or_insert(watcher)))
    }

    /// Returns whether the watcher existed.
    pub(super) fn remove(&mut self, id: WatchId) -> bool {
        let Some(watcher) = self.by_id.remove(&id) else {
            return false;
        };
        self.node.hub.remove(self.key(id), &watcher.interest.span);
        true
    }

    fn choose_id(&mut self, wanted: WatchId) -> Result<WatchId, &'static str> {
        if wanted != WatchId(0) {
            if self.by_id.contains_key(&wanted) {
                return Err(DUPLICATE_ID);
            }
            return Ok(wanted);
        }
        loop {
            let id = self.next_id;
            self.next_id.0 += 1;
            if !self.by_id.contains_key(&id) {
                return Ok(id);
            }
        }
    }

    fn key(&self, id: WatchId) -> WatcherKey {
        WatcherKey {
            stream: self.stream,
            id,
        }
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        for (id, watcher) in &self.by_id {
            self.node.hub.remove(self.key(*id), &watcher.interest.span);
        }
        self.node.hub.close(self.stream);
    }
}
