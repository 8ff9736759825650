//! Turns changes into events, by reading their values.

use crate::error::Result;
use crate::index::Change;
use crate::node::Node;
use crate::proto::mvccpb::Event;
use crate::proto::mvccpb::event::EventType;
use yadkv_client::Timestamp;

pub(super) async fn events(
    node: &Node,
    snapshot: Timestamp,
    changes: &[Change],
) -> Result<Vec<Event>> {
    let mut entries = Vec::with_capacity(changes.len());
    for change in changes {
        entries.push(&change.entry);
        entries.extend(&change.previous);
    }
    let mut values = node.read_values(snapshot, &entries).await?.into_iter();
    let mut events = Vec::with_capacity(changes.len());
    for change in changes {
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
    Ok(events)
}
