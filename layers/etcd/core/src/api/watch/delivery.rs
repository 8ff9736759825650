//! Reads the values of a watcher's changes, and sends them in one response or in fragments.

use crate::error::Result;
use crate::index::Change;
use crate::limits::REQUEST_BYTES_MAX;
use crate::node::Node;
use crate::proto::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use crate::wake::WatchId;
use std::collections::VecDeque;
use yadkv_client::Timestamp;

/// The size of a fragment, as in etcd. A larger event gets a fragment of its own.
const FRAGMENT_BYTES_MAX: usize = REQUEST_BYTES_MAX;

pub(super) struct Delivery {
    pub(super) id: WatchId,
    pub(super) changes: VecDeque<Change>,
    pub(super) allows_fragments: bool,
    /// The header of each response. Its revision is the last whose events the watcher then has, because some clients
    /// resume from there.
    pub(super) header: ResponseHeader,
    /// A snapshot that has all values.
    pub(super) timestamp: Timestamp,
}

impl Delivery {
    /// Returns the next response. Unless that is a fragment, it is the last.
    pub(super) async fn next(&mut self, node: &Node) -> Result<WatchResponse> {
        let changes = Vec::from_iter(self.changes.drain(..self.next_count()));
        let mut entries = Vec::with_capacity(changes.len());
        for change in &changes {
            entries.push(&change.entry);
            entries.extend(&change.previous);
        }
        let mut values = node
            .read_values(self.timestamp, &entries)
            .await?
            .into_iter();
        let mut events = Vec::with_capacity(changes.len());
        for change in &changes {
            let kind = if change.entry.version.is_tombstone() {
                EventType::Delete
            } else {
                EventType::Put
            };
            let kv = change.entry.to_key_value(values.next().unwrap_or_default());
            let previous = change.previous.as_ref();
            events.push(Event {
                r#type: kind.into(),
                kv: Some(kv),
                prev_kv: previous.map(|old| old.to_key_value(values.next().unwrap_or_default())),
            });
        }
        Ok(WatchResponse {
            header: Some(self.header),
            watch_id: self.id.0,
            fragment: !self.changes.is_empty(),
            events,
            ..WatchResponse::default()
        })
    }

    fn next_count(&self) -> usize {
        if !self.allows_fragments {
            return self.changes.len();
        }
        let mut bytes = 0;
        let fitting = self.changes.iter().take_while(|change| {
            bytes += change.response_bytes();
            bytes <= FRAGMENT_BYTES_MAX
        });
        fitting.count().max(1)
    }
}
