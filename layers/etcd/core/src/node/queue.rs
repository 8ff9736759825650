//! The commands that wait to be evaluated or forwarded, whichever role the front has by then.
//!
//! The connections have [fair shares](yadkv_fair) of it. Work that keeps something alive, such as the renewal of a lease, has
//! a [`Lane`] of its own, so that no amount of data delays it by more than one batch.
//!
//! A write that has been passed over for half of its timeout is refused, so that those which start can still finish in time.
//! etcd's clients do not repeat a refused write. Only the time in which the queue is served therefore counts, and a change
//! of the leader refuses nothing.

use super::requester::Requester;
use crate::error::{Error, Result};
use crate::ids::{Position, Revision, Term};
use crate::index::Entry;
use crate::kv::Draft;
use crate::kv::validate;
use crate::limits::{QUEUED_BYTES_MAX, QUEUED_REQUESTS_MAX, REQUEST_TIMEOUT};
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{Identity, Reply, command};
use bytes::Bytes;
use event_listener::Event;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::Timestamp;
use yadkv_fair::{Client, ClientId, FairQueue, Resource};
use yadkv_proto::overload::PATIENCE_DIVISOR;
use yadkv_proto::time::Moment;

/// The cost of a command apart from its bytes.
const COMMAND_COST: usize = 256;
/// The cost of each of its ranges, whose number of keys is unknown until it is evaluated.
const WALK_COST: usize = 16 << 10;
/// The cost of ranges and a response from which a command is heavy.
const HEAVY_COST: usize = 256 << 10;
/// A longer pause in the service of a lane counts as only this long.
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// It exceeds [`PAUSE_MAX`], so that a write which only waits for the batch before it is never refused.
const PATIENCE_MIN: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Work that is cheap, and adds no row.
    Urgent,
    Data,
    /// On a follower, the transactions that will take the leader long or have a large response.
    Heavy,
}

impl Lane {
    pub(super) const ALL: [Self; 3] = [Self::Urgent, Self::Data, Self::Heavy];
}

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

impl Work {
    fn walks(&self) -> usize {
        match self {
            Self::Command { kind, .. } => match &**kind {
                command::Kind::Txn(request) => validate::walks(request),
                _ => 0,
            },
            Self::Cleaning(_) => 0,
        }
    }

    fn lane(&self) -> Lane {
        match self {
            Self::Command { kind, .. } => match **kind {
                command::Kind::KeepAlive(_) | command::Kind::Announce(_) => Lane::Urgent,
                _ => Lane::Data,
            },
            Self::Cleaning(_) => Lane::Urgent,
        }
    }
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
    bytes: usize,
    /// An estimate of its time on the leader, in bytes.
    pub(super) cost: usize,
    client: Option<Client>,
    /// The [service time](Backlog::service_time) at which it is refused.
    refuse_at: Duration,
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
    /// In the order of [`Lane`].
    lanes: [Mutex<Backlog>; Lane::ALL.len()],
    /// Is notified after a push.
    pub(super) pushed: Event,
}

#[derive(Default)]
struct Backlog {
    items: FairQueue<Queued>,
    bytes: usize,
    /// The number of commands without a client so far.
    anonymous: u64,
    /// The last time at which the lane was served, and its service time by then.
    served_at: Moment,
    served_for: Duration,
}

impl Backlog {
    /// Returns the time for which the lane has been served, without its long pauses.
    fn service_time(&self, now: Moment) -> Duration {
        self.served_for + now.since(self.served_at).min(PAUSE_MAX)
    }
}

fn patience(lane: Lane, requester: Option<&Requester>) -> Duration {
    // A follower has admitted its clients' writes already, and limits those in flight.
    let Some(requester) = requester.filter(|_| lane != Lane::Urgent) else {
        return Duration::MAX;
    };
    let timeout = requester.timeout.unwrap_or(Duration::MAX);
    PATIENCE_MIN.max(timeout.min(REQUEST_TIMEOUT) / PATIENCE_DIVISOR)
}

impl Queued {
    fn refuse_as_too_many(self) {
        if let Some(client) = &self.client {
            client.note_held_back(Resource::Requests);
        }
        self.responder
            .send(Outcome::Refused(Error::TooManyRequests));
    }
}

impl Queue {
    /// Work without a client counts as the only work of one, because a follower has ordered its own clients' already.
    /// Only a follower has `response_bytes`.
    pub(super) async fn submit(
        &self,
        work: Work,
        requester: Option<&Requester>,
        only_in: Option<Term>,
        bytes: usize,
        response_bytes: Option<usize>,
        now: Moment,
    ) -> Outcome {
        let client = requester.map(|requester| &requester.client);
        let (sender, receiver) = oneshot::channel();
        let evaluation = WALK_COST * work.walks() + response_bytes.unwrap_or(0);
        let cost = COMMAND_COST + bytes + evaluation;
        let is_heavy = response_bytes.is_some() && evaluation >= HEAVY_COST;
        let lane = if is_heavy { Lane::Heavy } else { work.lane() };
        {
            let mut backlog = self.lanes[lane as usize].lock();
            let id = client.map(Client::id).unwrap_or_else(|| {
                backlog.anonymous += 1;
                // The ids of connections count up from zero.
                ClientId(u64::MAX - backlog.anonymous)
            });
            let queued = Queued {
                work,
                only_in,
                bytes,
                cost,
                client: client.cloned(),
                refuse_at: backlog
                    .service_time(now)
                    .saturating_add(patience(lane, requester)),
                responder: Responder(sender),
            };
            backlog.bytes += bytes;
            backlog.items.push(id, cost as u64, queued);
            while (backlog.items.len() > QUEUED_REQUESTS_MAX || backlog.bytes > QUEUED_BYTES_MAX)
                && let Some(displaced) = backlog.items.displace()
            {
                backlog.bytes -= displaced.bytes;
                displaced.refuse_as_too_many();
            }
        }
        self.pushed.notify(1);
        receiver.await.unwrap_or(Outcome::Undetermined)
    }

    pub(super) fn len(&self) -> usize {
        Lane::ALL.into_iter().map(|lane| self.len_of(lane)).sum()
    }

    pub(super) fn len_of(&self, lane: Lane) -> usize {
        self.lanes[lane as usize].lock().items.len()
    }

    /// Returns the next work whose client still waits, and will for long enough.
    pub(super) fn pop(&self, lane: Lane, now: Moment) -> Option<Queued> {
        let mut backlog = self.lanes[lane as usize].lock();
        backlog.served_for = backlog.service_time(now);
        backlog.served_at = backlog.served_at.max(now);
        loop {
            let queued = backlog.items.pop()?;
            backlog.bytes -= queued.bytes;
            // A caller that has gone reports a timeout or nothing, which allows either outcome. Skipping its write
            // keeps it from landing long after the client has moved on.
            if queued.responder.0.is_canceled() {
                continue;
            }
            if backlog.served_for < queued.refuse_at {
                return Some(queued);
            }
            queued.refuse_as_too_many();
        }
    }

    /// Returns the next work that is not urgent. A new leader has heavy work only from its time as a follower.
    pub(super) fn pop_data(&self, now: Moment) -> Option<Queued> {
        self.pop(Lane::Heavy, now)
            .or_else(|| self.pop(Lane::Data, now))
    }

    /// Refuses all data that waits.
    pub(super) fn refuse(&self, error: &Error, now: Moment) {
        while let Some(queued) = self.pop_data(now) {
            queued.responder.send(Outcome::Refused(error.clone()));
        }
    }

    /// Frees the room of the requests that have timed out. If the queue `is_served`, their clients have sent too many.
    pub(super) fn purge(&self, is_served: bool) {
        for lane in &self.lanes {
            let Backlog { items, bytes, .. } = &mut *lane.lock();
            items.retain(|one| {
                let is_cancelled = one.responder.0.is_canceled();
                if is_cancelled {
                    *bytes -= one.bytes;
                    if let Some(client) = one.client.as_ref().filter(|_| is_served) {
                        client.note_held_back(Resource::Requests);
                    }
                }
                !is_cancelled
            });
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;

    fn at(ms: u64) -> Moment {
        Moment(0).after(Duration::from_millis(ms))
    }

    /// Returns a write with a timeout of 2 s if it waits in the queue, and `None` if it is refused.
    fn submit(queue: &Queue, bytes: usize) -> Option<BoxFuture<'_, Outcome>> {
        let work = Work::Command {
            kind: Arc::new(command::Kind::Txn(Default::default())),
            identity: Arc::default(),
            values: None,
        };
        let requester = Requester {
            client: Client::new(ClientId(1)),
            timeout: Some(Duration::from_secs(2)),
            ..Requester::default()
        };
        let mut request = async move {
            queue
                .submit(work, Some(&requester), None, bytes, None, at(0))
                .await
        }
        .boxed();
        let Some(outcome) = (&mut request).now_or_never() else {
            return Some(request);
        };
        assert!(matches!(outcome, Outcome::Refused(Error::TooManyRequests)));
        None
    }

    #[test]
    fn a_write_is_refused_after_half_its_timeout_but_not_for_a_pause() {
        let queue = Queue::default();
        let mut waiting = Vec::from_iter((0..20).map(|_| submit(&queue, 1).unwrap()));
        // The first five seconds count as 250 ms, so eight writes are served within the patience of 1 s.
        let times = (0..20).map(|number| at(5000 + 100 * number));
        assert_eq!(times.filter_map(|now| queue.pop_data(now)).count(), 8);
        let last = waiting.pop().unwrap().now_or_never();
        assert!(matches!(
            last,
            Some(Outcome::Refused(Error::TooManyRequests))
        ));
    }

    #[test]
    fn a_full_queue_refuses_requests_until_their_clients_give_up() {
        for (count, bytes) in [(QUEUED_REQUESTS_MAX, 1), (4, QUEUED_BYTES_MAX / 4)] {
            let queue = Queue::default();
            let mut waiting = Vec::from_iter((0..count).map(|_| submit(&queue, bytes).unwrap()));
            assert!(submit(&queue, 1).is_none());
            waiting.pop();
            queue.purge(false);
            assert!(submit(&queue, bytes).is_some());
        }
    }
}
