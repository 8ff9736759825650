//! The commands that wait to be evaluated or forwarded, whichever role the front has by then.

use crate::error::{Error, Result};
use crate::ids::{Position, Revision, Term};
use crate::index::Entry;
use crate::kv::Draft;
use crate::limits::{QUEUED_BYTES_MAX, QUEUED_REQUESTS_MAX};
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{Identity, Reply, command};
use bytes::Bytes;
use event_listener::Event;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use yadkv_client::Timestamp;

#[derive(Clone)]
pub(super) enum Work {
    /// A validated command, with the values that an earlier evaluation has missed.
    Command {
        kind: Arc<command::Kind>,
        identity: Arc<Identity>,
        values: Option<Arc<BTreeMap<Position, Bytes>>>,
    },
    Cleaning(CleaningStep),
}

/// A change of the head that the leader's cleaner asks for.
#[derive(Clone, Copy)]
pub(super) enum CleaningStep {
    Begin(Revision),
    Cleaned(Revision),
    LeasesCleaned(Position),
}

pub(super) struct Queued {
    pub(super) work: Work,
    /// The work is not forwarded, and runs only while this front leads in the term.
    pub(super) only_in: Option<Term>,
    pub(super) bytes: usize,
    pub(super) responder: Responder,
}

/// Sends the outcome of queued work to its caller. Dropping it means [`Outcome::Undetermined`].
pub(super) struct Responder(oneshot::Sender<Outcome>);

impl Responder {
    pub(super) fn send(self, outcome: Outcome) {
        // The client may have gone.
        let _ = self.0.send(outcome);
    }
}

/// The leader's response to a command.
pub(super) enum Answer {
    Txn(Draft),
    Other(Option<Body>),
}

pub(super) enum Outcome {
    /// This front has evaluated the work, and has committed its batch.
    Committed {
        answer: Result<Answer>,
        revision: Revision,
        position: Position,
        timestamp: Timestamp,
    },
    /// Another front has responded.
    Replied(Reply),
    /// The work had no effect, and may be queued again with these values.
    Needs {
        entries: Vec<Entry>,
        timestamp: Timestamp,
    },
    /// The work had no effect, and may be queued again.
    NotExecuted,
    /// The work had no effect, and a repetition would fail too.
    Refused(Error),
    /// The work may have had its effect, or may still have it.
    Undetermined,
}

#[derive(Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    /// Is notified after a push.
    pub(super) pushed: Event,
}

#[derive(Default)]
struct Inner {
    items: VecDeque<Queued>,
    bytes: usize,
}

impl Queue {
    pub(super) async fn submit(&self, work: Work, only_in: Option<Term>, bytes: usize) -> Outcome {
        let (sender, receiver) = oneshot::channel();
        {
            let mut inner = self.inner.lock();
            if inner.items.len() >= QUEUED_REQUESTS_MAX || inner.bytes + bytes > QUEUED_BYTES_MAX {
                return Outcome::Refused(Error::TooManyRequests);
            }
            inner.bytes += bytes;
            inner.items.push_back(Queued {
                work,
                only_in,
                bytes,
                responder: Responder(sender),
            });
        }
        self.pushed.notify(1);
        receiver.await.unwrap_or(Outcome::Undetermined)
    }

    pub(super) fn len(&self) -> usize {
        self.inner.lock().items.len()
    }

    /// Returns the oldest work whose client still waits.
    pub(super) fn pop(&self) -> Option<Queued> {
        let mut inner = self.inner.lock();
        loop {
            let queued = inner.items.pop_front()?;
            inner.bytes -= queued.bytes;
            // A caller that has gone reports a timeout or nothing, which allows either outcome. Skipping its write
            // keeps it from landing long after the client has moved on.
            if !queued.responder.0.is_canceled() {
                return Some(queued);
            }
        }
    }

    /// Frees the room of the requests that have timed out while nobody takes any.
    pub(super) fn purge(&self) {
        let mut inner = self.inner.lock();
        inner.items.retain(|one| !one.responder.0.is_canceled());
        inner.bytes = inner.items.iter().map(|one| one.bytes).sum();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;

    /// Returns the request if it waits in the queue, and `None` if it is refused.
    fn submit(queue: &Queue, bytes: usize) -> Option<BoxFuture<'_, Outcome>> {
        let work = Work::Cleaning(CleaningStep::Begin(Revision::FIRST));
        let mut request = queue.submit(work, None, bytes).boxed();
        let Some(outcome) = (&mut request).now_or_never() else {
            return Some(request);
        };
        assert!(matches!(outcome, Outcome::Refused(Error::TooManyRequests)));
        None
    }

    #[test]
    fn a_full_queue_refuses_requests_until_their_clients_give_up() {
        for (count, bytes) in [(QUEUED_REQUESTS_MAX, 1), (4, QUEUED_BYTES_MAX / 4)] {
            let queue = Queue::default();
            let mut waiting = Vec::from_iter((0..count).map(|_| submit(&queue, bytes).unwrap()));
            assert!(submit(&queue, 1).is_none());
            waiting.pop();
            queue.purge();
            assert!(submit(&queue, bytes).is_some());
        }
    }
}
