//! `Range` and `RangeStream`, which any front serves from its index.

use super::front::Front;
use super::page_counts::Remainder;
use crate::auth::Access;
use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::index::Span;
use crate::kv::{Chunk, Selection, validate};
use crate::proto::etcdserverpb::range_request::SortOrder;
use crate::proto::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader,
};
use crate::state::State;
use crate::tasks::within;
use futures::stream::{self, BoxStream, StreamExt};
use yadkv_client::Timestamp;
use yadkv_fair::{Held, Resource};
use yadkv_proto::overload::PATIENCE_DIVISOR;
use yadkv_proto::time::Moment;

/// The keys that a walk visits before it lets the next batch be applied.
const VISITS_PER_LOCK: usize = 4096;
/// The first message of a stream is small, as etcd's is. Each later one may have twice as many keys.
const FIRST_CHUNK: Chunk = Chunk {
    keys: 10,
    bytes: 1 << 20,
};
/// A walk of the latest revision starts again if the index is trimmed past it, at most this often.
const RESTARTS_MAX: usize = 3;

/// A walk that has found no room waits for this many times what it had so far, and starts again.
const GROWTH: usize = 4;

enum Advanced {
    Fully,
    /// The walk needs another slice.
    Partly,
    /// The connection has no room for a response with the keys so far.
    WithoutRoom,
}

/// A range that is being read.
struct Walk {
    selection: Selection,
    header: ResponseHeader,
    /// A snapshot that has the values of the selection's revision.
    timestamp: Timestamp,
    chunk: Chunk,
}

impl Front {
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        validate::range(&request)?;
        self.catch_up_for(&request).await?;
        let refuse_at = self.admit(&request).await?;
        let mut restarts = 0;
        let mut place = None;
        let mut has_waited_for_room = false;
        let mut walk = loop {
            let mut walk = self.begin_walk(request.clone())?;
            match self.advance_with_place(&mut walk, place.take()).await {
                Ok(Advanced::Fully) => break walk,
                Ok(Advanced::Partly) => {
                    drop(walk);
                    // The first slices of the waiting ranges must not take the room of those that have a place.
                    if !has_waited_for_room {
                        self.requester.reservation.release();
                    }
                    let free = self.node.turns.place(&self.requester.client);
                    place = Some(self.wait_until(refuse_at, free).await?);
                }
                Ok(Advanced::WithoutRoom) => {
                    let growth = if walk.selection.is_complete() {
                        1
                    } else {
                        GROWTH
                    };
                    let bytes = walk.selection.bytes() * growth;
                    // A request that waits must not keep its keys in memory.
                    drop(walk);
                    let room = self.requester.reservation.reserve(bytes);
                    self.wait_until(refuse_at, room).await?;
                    has_waited_for_room = true;
                }
                // The client has named no revision, so a newer one is as good.
                Err(Error::Compacted) if request.revision <= 0 && restarts < RESTARTS_MAX => {
                    restarts += 1;
                }
                Err(Error::Compacted) if request.revision <= 0 => return Err(Error::Timeout),
                Err(error) => return Err(error),
            }
        };
        self.remember_remainder(&walk.selection);
        self.take_response(&mut walk).await
    }

    /// Sends a range in chunks, of which only the last has the header and the count.
    pub async fn range_stream(
        &self,
        request: RangeRequest,
    ) -> Result<BoxStream<'static, Result<RangeStreamResponse>>> {
        validate::range(&request)?;
        let shape = Selection::new(request.clone(), Revision::FIRST);
        if !shape.is_in_key_order() && request.sort_order() != SortOrder::None {
            let reason = "RangeStream does not support custom sort orders";
            return Err(Error::Unimplemented(reason));
        }
        if shape.has_filters() {
            let reason = "RangeStream does not support revision filters";
            return Err(Error::Unimplemented(reason));
        }
        self.catch_up_for(&request).await?;
        self.admit(&request).await?;
        let mut walk = self.begin_walk(request)?;
        // etcd accepts a sort target without an order. The first key is then known only at the end.
        if shape.is_in_key_order() {
            walk.chunk = FIRST_CHUNK;
        }
        let front = self.clone();
        let chunks = stream::try_unfold(Some(walk), move |walk| {
            let front = front.clone();
            async move {
                let Some(mut walk) = walk else {
                    return Ok(None);
                };
                let range_response = Some(front.next_chunk(&mut walk).await?);
                let rest = Some(walk).filter(|walk| !walk.selection.is_complete());
                Ok(Some((RangeStreamResponse { range_response }, rest)))
            }
        });
        Ok(chunks.boxed())
    }

    async fn catch_up_for(&self, request: &RangeRequest) -> Result<()> {
        // The leader needs the barrier too, because another front may have taken over without its knowledge.
        if !request.serializable {
            return self.node.barrier().await;
        }
        self.authorize(|rights, _| {
            rights.check_keys(Access::Read, &request.key, &request.range_end)
        })
        .await
    }

    /// Lets a range wait for its first turn, and returns the time from which it waits for nothing more.
    ///
    /// It would otherwise wait in the runtime's queue, where no connection has a share and the wait cannot end early.
    async fn admit(&self, request: &RangeRequest) -> Result<Option<Moment>> {
        // Refusing the read of one key would take as long as serving it.
        if request.range_end.is_empty() {
            return Ok(None);
        }
        // etcd's clients do not repeat a refused read, so one that states no timeout waits for as long as it takes.
        let patience = self
            .requester
            .timeout
            .map(|timeout| timeout / PATIENCE_DIVISOR);
        let refuse_at = patience.map(|patience| self.node.runtime.now().after(patience));
        let turn = self.node.turns.take(&self.requester.client, 1);
        self.wait_until(refuse_at, turn).await?;
        Ok(refuse_at)
    }

    async fn wait_until<T>(
        &self,
        refuse_at: Option<Moment>,
        wait: impl Future<Output = T>,
    ) -> Result<T> {
        let Some(refuse_at) = refuse_at else {
            return Ok(wait.await);
        };
        let runtime = &*self.node.runtime;
        let waited = within(runtime, refuse_at.since(runtime.now()), wait).await;
        waited.ok_or_else(|| {
            self.requester.client.note_held_back(Resource::Requests);
            Error::TooManyRequests
        })
    }

    fn check_readable(&self, state: &State, selection: &Selection) -> Result<()> {
        let rights = state.policy.rights(&self.identity)?;
        rights.check_span(Access::Read, selection.span())?;
        state.check_readable(selection.revision())
    }

    async fn next_chunk(&self, walk: &mut Walk) -> Result<RangeResponse> {
        self.requester.pause_stream().await;
        let mut turn = None;
        loop {
            {
                // The client sets the pace, so the first snapshot may be too old by now. As in etcd, a compaction ends
                // the stream instead.
                let state = self.node.state.read();
                self.check_readable(&state, &walk.selection)?;
                walk.timestamp = state.snapshot;
            }
            let advanced = self.walk_slice(walk)?;
            turn.take();
            match advanced {
                Advanced::Fully => break,
                Advanced::Partly => {
                    turn = Some(self.node.turns.take(&self.requester.client, 1).await)
                }
                Advanced::WithoutRoom => {
                    self.requester
                        .reservation
                        .reserve(walk.selection.bytes())
                        .await
                }
            }
        }
        walk.chunk.keys = walk.chunk.keys.saturating_mul(2);
        self.take_response(walk).await
    }

    fn begin_walk(&self, request: RangeRequest) -> Result<Walk> {
        let state = self.node.state.read();
        let mut selection = Selection::new(request, state.head.revision);
        // The revision, the permission and the snapshot of the values come from one state. Later batches add only
        // higher revisions, so the walk can release the lock and still see this one.
        self.check_readable(&state, &selection)?;
        if selection.is_page() {
            let remainder = Remainder {
                revision: selection.revision(),
                span: selection.span().clone(),
            };
            // The keys of a range at a committed revision never change, so an earlier page's count is exact.
            if let Some(count) = self.page_counts.lock().get(&remainder) {
                selection.set_count(count);
            }
        }
        Ok(Walk {
            selection,
            header: state.header(self.node.member_id),
            timestamp: state.snapshot,
            chunk: Chunk::WHOLE,
        })
    }

    /// Walks one slice, and reserves the room for the response so far.
    fn walk_slice(&self, walk: &mut Walk) -> Result<Advanced> {
        let (selection, chunk) = (&mut walk.selection, walk.chunk);
        let is_done = |selection: &Selection| selection.is_complete() || selection.fills(chunk);
        if !is_done(selection) {
            let state = self.node.state.read();
            // The index may have lost versions that the rest of the walk should see.
            if selection.revision().next() < state.head.cleaning {
                return Err(Error::Compacted);
            }
            selection.advance(&state.index, VISITS_PER_LOCK, chunk)?;
        }
        if !self.requester.reservation.try_reserve(selection.bytes()) {
            Ok(Advanced::WithoutRoom)
        } else if is_done(selection) {
            Ok(Advanced::Fully)
        } else {
            Ok(Advanced::Partly)
        }
    }

    /// Walks a whole range, or only its first slice if it has no place and none is free.
    async fn advance_with_place(&self, walk: &mut Walk, place: Option<Held>) -> Result<Advanced> {
        let mut advanced = self.walk_slice(walk)?;
        let (turns, client) = (&self.node.turns, &self.requester.client);
        if matches!(advanced, Advanced::Partly)
            && let Some(_place) = place.or_else(|| turns.try_place(client))
        {
            while matches!(advanced, Advanced::Partly) {
                let _turn = turns.take(client, 1).await;
                advanced = self.walk_slice(walk)?;
            }
        }
        Ok(advanced)
    }

    fn remember_remainder(&self, page: &Selection) {
        if page.is_page()
            && page.has_more()
            && let Some(last) = page.entries().last()
        {
            let span = Span {
                start: [&last.key[..], &[0]].concat().into(),
                end: page.span().end.clone(),
            };
            let remainder = Remainder {
                revision: page.revision(),
                span: span.detached(),
            };
            let count = page.count() - page.entries().len();
            self.page_counts.lock().insert(remainder, count);
        }
    }

    async fn take_response(&self, walk: &mut Walk) -> Result<RangeResponse> {
        let selection = &mut walk.selection;
        let mut values = Vec::new();
        if selection.needs_values() {
            let entries = Vec::from_iter(selection.entries());
            values = self.node.read_values(walk.timestamp, &entries).await?;
        }
        let _turn = self
            .node
            .turns
            .for_response(&self.requester.client, selection.bytes())
            .await;
        Ok(RangeResponse {
            header: selection.is_complete().then_some(walk.header),
            ..selection.take_response(&mut values.into_iter())
        })
    }
}
