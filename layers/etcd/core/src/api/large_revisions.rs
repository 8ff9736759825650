//! Revisions with too many events to be read under one lock, such as the deletion of a large range.
//!
//! All watchers with the same interest share one encoding of such a revision. It counts once towards `etcd.unsent`, and
//! lasts until the last of them has read it.

use super::events::events;
use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::index::{Change, Interest, Slice};
use crate::limits::RESPONSE_BYTES_MAX;
use crate::node::{Node, Requester};
use crate::proto::etcdserverpb::WatchResponse;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_client::Timestamp;
use yadkv_fair::{Client, Pinned, Reservation};

type Encoding = BoxFuture<'static, Result<Arc<Encoded>>>;

struct Encoded {
    /// Each is a response with only events.
    pieces: Vec<Vec<u8>>,
    bytes: usize,
    _room: Reservation,
}

/// The revisions that some watcher has not read yet.
#[derive(Default)]
pub(crate) struct LargeRevisions(Mutex<BTreeMap<(Revision, Interest), WeakShared<Encoding>>>);

#[derive(Clone)]
pub(super) struct LargeRevision(Shared<Encoding>);

/// A piece on its way to one client.
struct Piece {
    encoded: Arc<Encoded>,
    number: usize,
    /// Lets later watchers find the encoding.
    _revision: LargeRevision,
    _pinned: Arc<Pinned>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.encoded.pieces[self.number]
    }
}

/// Returns a key that is equal for all watchers that get the same events of a revision.
fn key(revision: Revision, interest: &Interest) -> (Revision, Interest) {
    let mut interest = interest.clone();
    let wants_previous = interest
        .previous_after
        .is_some_and(|after| revision > after);
    interest.previous_after = wants_previous.then_some(Revision::NEVER);
    (revision, interest)
}

impl LargeRevisions {
    /// Returns whether another watcher has found the revision to be large.
    pub(super) fn contains(&self, revision: Revision, interest: &Interest) -> bool {
        let known = self.0.lock();
        // Every watcher asks at every batch, and few of them are behind the last large revision.
        known
            .last_key_value()
            .is_some_and(|((last, _), _)| revision <= *last)
            && known.contains_key(&key(revision, interest))
    }

    pub(super) fn begin(
        &self,
        node: &Arc<Node>,
        client: &Client,
        revision: Revision,
        interest: &Interest,
    ) -> LargeRevision {
        let key = key(revision, interest);
        let mut known = self.0.lock();
        if let Some(encoding) = known.get(&key).and_then(WeakShared::upgrade) {
            return LargeRevision(encoding);
        }
        known.retain(|_, encoding| encoding.upgrade().is_some());
        let encoding = encode(node.clone(), client.clone(), revision, key.1.clone())
            .boxed()
            .shared();
        known.extend(encoding.downgrade().map(|weak| (key, weak)));
        LargeRevision(encoding)
    }
}

impl LargeRevision {
    /// Returns the encoded events. It fails if the revision is compacted meanwhile, or exceeds a response.
    pub(super) async fn events_for(&self, requester: &Requester) -> Result<Vec<Bytes>> {
        let encoded = self.0.clone().await?;
        let pinned = Arc::new(requester.reservation.pin(encoded.bytes));
        let pieces = (0..encoded.pieces.len()).map(|number| Piece {
            encoded: encoded.clone(),
            number,
            _revision: self.clone(),
            _pinned: pinned.clone(),
        });
        Ok(pieces.map(Bytes::from_owner).collect())
    }
}

/// Returns the next slice that has changes or is the last, and a snapshot with its values.
pub(super) async fn read_slice(
    node: &Node,
    client: &Client,
    interest: &Interest,
    revision: Revision,
    mut skipped: usize,
) -> Result<(Slice, Timestamp)> {
    loop {
        let _turn = node.turns.take(client, 1).await;
        let state = node.state.read();
        // The cleaner may have deleted rows of these events.
        if revision < state.head.cleaning {
            return Err(Error::Compacted);
        }
        let slice = state.index.slice(interest, revision, skipped);
        match slice.next {
            Some(next) if slice.changes.is_empty() => skipped = next,
            _ => return Ok((slice, state.snapshot)),
        }
    }
}

async fn encode(
    node: Arc<Node>,
    client: Client,
    revision: Revision,
    interest: Interest,
) -> Result<Arc<Encoded>> {
    let mut estimate = 0;
    let mut next = Some(0);
    while let Some(skipped) = next {
        let (slice, _) = read_slice(&node, &client, &interest, revision, skipped).await?;
        estimate += slice
            .changes
            .iter()
            .map(Change::response_bytes)
            .sum::<usize>();
        // Without fragments, a client takes each response for whole revisions, so the events cannot be divided.
        if estimate > RESPONSE_BYTES_MAX {
            return Err(Error::ResponseTooLarge);
        }
        next = slice.next;
    }
    // The room is the front's own, or the other watchers would wait for the share of the first.
    let room = Reservation::new(&node.unsent.open(&Client::default()));
    room.reserve(estimate).await;
    let mut pieces = Vec::new();
    next = Some(0);
    while let Some(skipped) = next {
        let (slice, snapshot) = read_slice(&node, &client, &interest, revision, skipped).await?;
        let piece = WatchResponse {
            events: events(&node, snapshot, &slice.changes).await?,
            ..WatchResponse::default()
        };
        pieces.push(piece.encode_to_vec());
        next = slice.next;
    }
    pieces.retain(|piece| !piece.is_empty());
    let bytes = pieces.iter().map(Vec::len).sum();
    room.resize(bytes);
    Ok(Arc::new(Encoded {
        pieces,
        bytes,
        _room: room,
    }))
}
