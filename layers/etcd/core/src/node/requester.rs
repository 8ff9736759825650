//! The shares of a front that one call uses.

use crate::tasks::yield_now;
use std::time::Duration;
use yadkv_fair::{Budget, Client, Held, Reservation};

/// The amount of one turn in its budget. It is too large to be granted beyond the budget.
const TURN: usize = 1 << 20;
/// It exceeds 1, so that a very long range does not keep a thread from all others.
const LONG_WALKS_PER_THREAD: usize = 4;
/// The size of a response that takes as long to build as a slice of a range takes to walk.
const RESPONSE_BYTES_PER_WALK: usize = 2 << 20;

/// The default stands for the front itself, and counts no response.
#[derive(Clone, Debug, Default)]
pub struct Requester {
    pub client: Client,
    /// The room for the call's next response, which the transport settles.
    pub reservation: Reservation,
    /// The time for which the client waits, if it has said so.
    pub timeout: Option<Duration>,
}

impl Requester {
    /// A stream must call this before it waits for a turn or for room.
    ///
    /// The transport collects a stream's small responses until the next one is not ready. If the client then reads no more,
    /// the stream is never polled again, and would keep what it was given. After this pause, the transport has nothing to
    /// send, and polls until it has.
    pub(crate) async fn pause_stream(&self) {
        yield_now().await;
    }
}

/// The threads that long reads may occupy.
pub(crate) struct Turns {
    steps: Budget,
    long_walks: Budget,
}

impl Turns {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            steps: Budget::new(threads * TURN),
            long_walks: Budget::new(threads * LONG_WALKS_PER_THREAD * TURN),
        }
    }

    /// Waits for a place among the ranges that take several turns.
    ///
    /// If any number of them took turns, all would advance together and none would end in time. The holder of a place must
    /// wait for nothing but turns.
    pub(crate) async fn place(&self, client: &Client) -> Held {
        self.long_walks.share(client).take(TURN).await
    }

    pub(crate) fn try_place(&self, client: &Client) -> Option<Held> {
        self.long_walks.share(client).try_take(TURN)
    }

    /// Waits until a client may do a step of long work, which takes about as long as `walks` slices of a range.
    ///
    /// The runtime serves its tasks in order, so thousands of such steps would hold up every lease and heartbeat. The
    /// holder of a turn must wait for nothing else.
    pub(crate) async fn take(&self, client: &Client, walks: usize) -> Held {
        let turn = self.steps.share(client).take(walks * TURN).await;
        // A task that never waited with its turn would find one free whenever it runs.
        yield_now().await;
        turn
    }

    /// Waits for a turn if a response takes long to build.
    pub(crate) async fn for_response(&self, client: &Client, bytes: usize) -> Option<Held> {
        match bytes / RESPONSE_BYTES_PER_WALK {
            0 => None,
            walks => Some(self.take(client, walks).await),
        }
    }
}
