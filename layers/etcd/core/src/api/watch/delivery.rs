//! Sends a watcher's changes in one response or in fragments.

use crate::api::events::events;
use crate::api::large_revisions::{self, LargeRevision};
use crate::error::{Code, Error, Result};
use crate::ids::Revision;
use crate::index::{Change, Interest};
use crate::limits::FRAGMENT_BYTES_MAX;
use crate::node::{Node, Requester};
use crate::proto::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::wake::WatchId;
use bytes::Bytes;
use prost::Message;
use std::collections::VecDeque;
use yadkv_client::Timestamp;

/// One response of a watch stream.
pub struct WatchMessage {
    pub response: WatchResponse,
    /// Further events, which other watchers share and which are counted already. Their encoding continues that of `response`.
    pub shared: Vec<Bytes>,
}

impl From<WatchResponse> for WatchMessage {
    fn from(response: WatchResponse) -> Self {
        let shared = Vec::new();
        Self { response, shared }
    }
}

impl From<WatchMessage> for WatchResponse {
    fn from(mut message: WatchMessage) -> Self {
        for events in message.shared {
            let merged = message.response.merge(events);
            merged.expect("invariant: this front has encoded the events");
        }
        message.response
    }
}

pub(super) struct Delivery {
    pub(super) id: WatchId,
    /// The header of each response. Its revision is the last whose events the watcher then has, because some clients
    /// resume from there.
    pub(super) header: ResponseHeader,
    pub(super) source: Source,
}

pub(super) enum Source {
    Page {
        changes: VecDeque<Change>,
        allows_fragments: bool,
        /// A snapshot that has all values.
        snapshot: Timestamp,
    },
    /// A large revision for a watcher that allows fragments. Only the next one is in memory.
    Slices {
        interest: Interest,
        skipped: usize,
        has_begun: bool,
    },
    /// A large revision in one response.
    Shared(LargeRevision),
}

impl Delivery {
    /// Returns the next response, which is the last unless it is a fragment. A large revision may have none.
    pub(super) async fn next(
        &mut self,
        node: &Node,
        requester: &Requester,
    ) -> Result<Option<WatchMessage>> {
        let mut message = WatchMessage::from(WatchResponse {
            header: Some(self.header),
            watch_id: self.id.0,
            ..WatchResponse::default()
        });
        let response = &mut message.response;
        match &mut self.source {
            Source::Page {
                changes,
                allows_fragments,
                snapshot,
            } => {
                let count = if *allows_fragments {
                    fitting(changes)
                } else {
                    changes.len()
                };
                let next = Vec::from_iter(changes.drain(..count));
                response.events = events(node, *snapshot, &next).await?;
                response.fragment = !changes.is_empty();
            }
            Source::Slices {
                interest,
                skipped,
                has_begun,
            } => {
                requester.pause_stream().await;
                requester.reservation.reserve(FRAGMENT_BYTES_MAX).await;
                let revision = Revision(self.header.revision);
                let read = large_revisions::read_slice(
                    node,
                    &requester.client,
                    interest,
                    revision,
                    *skipped,
                );
                let (slice, snapshot) = match read.await {
                    // A client could take the cancellation for the last fragment. It learns the cause when it resumes.
                    Err(Error::Compacted) if *has_begun => {
                        let reason = "yadkv: a revision was compacted between its fragments";
                        return Err(Error::relayed(Code::UNAVAILABLE, reason));
                    }
                    read => read?,
                };
                if slice.changes.is_empty() && !*has_begun {
                    return Ok(None);
                }
                response.events = events(node, snapshot, &slice.changes).await?;
                response.fragment = slice.next.is_some();
                *skipped = slice.next.unwrap_or_default();
                *has_begun = true;
            }
            Source::Shared(revision) => {
                requester.pause_stream().await;
                message.shared = revision.events_for(requester).await?;
                if message.shared.is_empty() {
                    return Ok(None);
                }
            }
        }
        Ok(Some(message))
    }
}

/// Returns the number of changes in the next fragment.
fn fitting(changes: &VecDeque<Change>) -> usize {
    let mut bytes = 0;
    let fitting = changes.iter().take_while(|change| {
        bytes += change.response_bytes();
        bytes <= FRAGMENT_BYTES_MAX
    });
    fitting.count().max(1)
}
