//! Collects the updates of a watch into the responses of `watchpb.proto`.

use futures::{FutureExt, StreamExt};
use prost::Message;
use yadkv_client::watch::{Event, KeyRange, Previous, ResumableWatch, Update, WatchError};
use yadkv_proto::watchpb::event::Kind;
use yadkv_proto::watchpb::{self, WatchResponse};

/// The size at which a response ends. gRPC clients accept 4 MiB by default.
const RESPONSE_BYTES: usize = 256 << 10;

/// Waits for an update, and adds those that are ready, up to the next resume point.
pub(super) async fn next(watch: &mut ResumableWatch) -> Option<Result<WatchResponse, WatchError>> {
    let mut response = WatchResponse::default();
    let mut bytes = 0;
    let mut next = Some(watch.next().await?);
    while let Some(update) = next.take() {
        match update {
            Err(error) => return Some(Err(error)),
            Ok(Update::ResumePoint(point)) => {
                response.resume_point = point.to_string();
                if let Some(cursor) = point.cursor() {
                    response.timestamp = cursor.timestamp().version();
                    response.cursor = response.resume_point.clone();
                }
                break;
            }
            Ok(Update::Event(event)) => {
                if let Some(event) = encode(event) {
                    bytes += event.encoded_len();
                    response.events.push(event);
                }
            }
        }
        if bytes < RESPONSE_BYTES {
            next = watch.next().now_or_never().flatten();
        }
    }
    Some(Ok(response))
}

/// Returns `None` for a checkpoint, whose resume point follows.
fn encode(event: Event) -> Option<watchpb::Event> {
    let of_range = |kind: Kind, range: KeyRange, timestamp| watchpb::Event {
        kind: kind.into(),
        key: range.start,
        end: range.end,
        timestamp,
        ..Default::default()
    };
    let of_key = |kind: Kind, key, timestamp, previous: Option<Previous>| {
        let (previous_value, previous_timestamp) = previous
            .map(|one| (one.value, one.timestamp.version()))
            .unwrap_or_default();
        watchpb::Event {
            kind: kind.into(),
            key,
            timestamp,
            previous_value,
            previous_timestamp,
            ..Default::default()
        }
    };
    Some(match event {
        Event::Put {
            key,
            value,
            timestamp,
            expires_ms,
            previous,
            ..
        } => watchpb::Event {
            value,
            expires_ms: expires_ms.unwrap_or(0),
            ..of_key(Kind::Put, key, timestamp.version(), previous)
        },
        Event::Delete {
            key,
            timestamp,
            previous,
            ..
        } => of_key(Kind::Delete, key, timestamp.version(), previous),
        Event::DeleteRange {
            range, timestamp, ..
        } => of_range(Kind::DeleteRange, range, timestamp.version()),
        Event::Reset(range) => of_range(Kind::Reset, range, 0),
        Event::Checkpoint(_) => return None,
    })
}
