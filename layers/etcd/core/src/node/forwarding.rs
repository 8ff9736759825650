//! Sends a follower's queued commands to the leader, many in one call.

use super::queue::{Lane, Outcome, Responder, Work};
use super::shared::Node;
use crate::auth::token;
use crate::error::Error;
use crate::ids::Term;
use crate::limits::REQUEST_TIMEOUT;
use crate::log::HeadKey;
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{Command, ForwardRequest, ForwardResponse};
use crate::tasks::{race, until, within};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use yadkv_client::runtime::CallError;

/// The most calls in flight for each lane. Commands that arrive meanwhile share the next one.
const CALLS_MAX: usize = 4;
/// A call ends with the command that reaches either limit, because it returns only with its slowest one. A command
/// costs at least its bytes.
const CALL_COMMANDS: usize = 1024;
const CALL_COST: usize = 1 << 20;
/// How long a call still waits after the leader's term has ended. A leader that has resigned responds well within this.
const DEPOSED_WAIT: Duration = Duration::from_millis(500);

/// The network between the fronts.
pub trait Peers: Send + Sync + 'static {
    /// Calls [`crate::Front::forwarded`] on the front with a URL. The caller limits the time by dropping the future.
    ///
    /// [`CallError::NotSent`] must be certain, because the commands are then sent again.
    fn forward(
        &self,
        url: &str,
        request: ForwardRequest,
    ) -> BoxFuture<'static, Result<ForwardResponse, CallError>>;
}

/// Forwards commands for as long as it is polled. Calls in flight outlive it.
pub(super) async fn run(node: &Arc<Node>, peers: &dyn Peers) -> Infallible {
    let in_flight = Arc::new(Lane::ALL.map(|_| AtomicUsize::new(0)));
    loop {
        // A call returns with its slowest command, so each lane has calls of its own.
        let lane = until(&node.queue.pushed, || {
            Lane::ALL.into_iter().find(|lane| {
                let has_room = in_flight[*lane as usize].load(Ordering::Acquire) < CALLS_MAX;
                has_room && node.queue.len_of(*lane) > 0
            })
        })
        .await;
        let Leader { url, head, proof } = until(&node.applied, || other_leader(node)).await;
        let term = head.term;
        let mut commands = Vec::new();
        let mut responders = Vec::new();
        let mut cost = 0;
        let now = node.runtime.now();
        while commands.len() < CALL_COMMANDS
            && cost < CALL_COST
            && let Some(queued) = node.queue.pop(lane, now)
        {
            match queued.work {
                Work::Command { kind, identity, .. } if queued.only_in.is_none() => {
                    let kind = Some(Arc::unwrap_or_clone(kind));
                    let identity = Some(Arc::unwrap_or_clone(identity));
                    commands.push(Command { kind, identity });
                    responders.push(queued.responder);
                    cost += queued.cost;
                }
                // This work was meant for a term in which this front has led, and must not run in another.
                _ => queued.responder.send(Outcome::NotExecuted),
            }
        }
        if commands.is_empty() {
            continue;
        }
        let request = ForwardRequest {
            term: term.0,
            commands,
            rows_after: None,
            proof,
        };
        let call = peers.forward(&url, request);
        in_flight[lane as usize].fetch_add(1, Ordering::AcqRel);
        let task_node = node.clone();
        let in_flight = in_flight.clone();
        node.runtime.spawn(Box::pin(async move {
            let result = wait_for_call(&task_node, term, call).await;
            in_flight[lane as usize].fetch_sub(1, Ordering::AcqRel);
            task_node.queue.pushed.notify(1);
            respond(&task_node, &url, responders, result);
        }));
    }
}

/// The front that the last applied head names.
pub(super) struct Leader {
    pub(super) url: String,
    pub(super) head: HeadKey,
    /// The signature that proves to the leader that a call comes from a front of its log.
    pub(super) proof: Bytes,
}

/// Returns the leader, unless there is none or it has this front's URL.
pub(super) fn other_leader(node: &Node) -> Option<Leader> {
    let head = &node.state.read().head;
    let url = head.leader.clone().filter(|url| *url != node.config.url)?;
    Some(Leader {
        url,
        head: head.key,
        proof: token::proof(&head.secret, head.key.term),
    })
}

async fn wait_for_call(
    node: &Node,
    term: Term,
    call: BoxFuture<'static, Result<ForwardResponse, CallError>>,
) -> Result<ForwardResponse, CallError> {
    // A paused leader keeps its connections open.
    let deposed = async {
        let has_ended = || node.state.read().head.key.term != term;
        until(&node.applied, || has_ended().then_some(())).await;
        node.runtime.sleep(DEPOSED_WAIT).await;
        Err(CallError::Lost("its term has ended".into()))
    };
    let ended = within(&*node.runtime, REQUEST_TIMEOUT, race(call, deposed)).await;
    ended.unwrap_or_else(|| Err(CallError::Lost("it has not responded in time".into())))
}

fn respond(
    node: &Node,
    url: &str,
    responders: Vec<Responder>,
    result: Result<ForwardResponse, CallError>,
) {
    match result {
        Ok(response) => {
            // A responder without a reply is dropped, which leaves its command undetermined.
            for (responder, reply) in responders.into_iter().zip(response.replies) {
                if matches!(reply.body, Some(Body::NotLeader(_))) {
                    responder.send(Outcome::NotExecuted);
                } else {
                    responder.send(Outcome::Replied(reply));
                }
            }
        }
        Err(CallError::NotSent(reason)) => {
            // A failed announcement logs this.
            let reason = format!("this front cannot reach the leader at {url}: {reason}");
            node.report(reason, false);
            for responder in responders {
                responder.send(Outcome::NotExecuted);
            }
        }
        // The leader may have executed the commands. Dropping their responders reports them as undetermined.
        Err(CallError::Lost(reason)) => {
            let commands = responders.len();
            tracing::warn!(
                leader = url,
                reason,
                commands,
                "a call to the leader has no result"
            );
        }
        Err(CallError::Refused(reason) | CallError::NotServed(reason)) => {
            let error = Error::Stores(format!("the leader {url} refuses this front: {reason}"));
            for responder in responders {
                responder.send(Outcome::Refused(error.clone()));
            }
        }
    }
}
