//! The lines that a watch prints, as text or as JSON.

use crate::text::{escape, show};
use serde_json::{Value, json};
use yadkv_client::watch::{Event, KeyRange, Previous, ResumePoint};

/// Returns `None` for a checkpoint, which is printed from its resume point, because that has the range.
pub(super) fn of_event(event: &Event, is_json: bool) -> Option<String> {
    if is_json {
        object(event).map(|object| object.to_string())
    } else {
        line(event)
    }
}

pub(super) fn of_point(point: &ResumePoint, is_json: bool) -> String {
    let text = point.to_string();
    match point.cursor() {
        Some(cursor) if is_json => {
            json!({ "type": "checkpoint", "cursor": text, "ts": cursor.timestamp().version() })
                .to_string()
        }
        Some(_) => format!("checkpoint\t{text}"),
        None if is_json => json!({ "type": "resume_point", "resume_point": text }).to_string(),
        None => format!("resume_point\t{text}"),
    }
}

fn line(event: &Event) -> Option<String> {
    let was = |previous: &Option<Previous>| {
        previous
            .as_ref()
            .map_or(String::new(), |one| format!("\twas\t{}", show(&one.value)))
    };
    let bounds = |range: &KeyRange| format!("{}\t{}", show(&range.start), show(&range.end));
    Some(match event {
        Event::Put {
            key,
            value,
            previous,
            ..
        } => format!("put\t{}\t{}{}", show(key), show(value), was(previous)),
        Event::Delete { key, previous, .. } => format!("delete\t{}{}", show(key), was(previous)),
        Event::DeleteRange { range, .. } => format!("delete_range\t{}", bounds(range)),
        Event::Reset(range) => format!("reset\t{}", bounds(range)),
        Event::Checkpoint(_) => return None,
    })
}

fn object(event: &Event) -> Option<Value> {
    let was = |previous: &Option<Previous>| {
        previous
            .as_ref()
            .map(|one| json!({ "value": escape(&one.value), "ts": one.timestamp.version() }))
    };
    Some(match event {
        Event::Put {
            key,
            value,
            timestamp,
            expires_ms,
            previous,
            ..
        } => json!({
            "type": "put", "key": escape(key), "value": escape(value), "ts": timestamp.version(),
            "expires_ms": expires_ms, "previous": was(previous),
        }),
        Event::Delete {
            key,
            timestamp,
            previous,
            ..
        } => json!({
            "type": "delete", "key": escape(key), "ts": timestamp.version(), "previous": was(previous),
        }),
        Event::DeleteRange {
            range, timestamp, ..
        } => json!({
            "type": "delete_range", "start": escape(&range.start), "end": escape(&range.end),
            "ts": timestamp.version(),
        }),
        Event::Reset(range) => {
            json!({ "type": "reset", "start": escape(&range.start), "end": escape(&range.end) })
        }
        Event::Checkpoint(_) => return None,
    })
}
