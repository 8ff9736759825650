//! Takes one command to the leader, and its reply back.
//!
//! A command that changes something is repeated only if it is known to have had no effect.

use super::queue::{Answer, Outcome, Work};
use super::requester::Requester;
use super::shared::Node;
use crate::config::Config;
use crate::error::{Code, Error, Result};
use crate::ids::{Position, Term};
use crate::kv::{estimate, validate};
use crate::limits::LEASE_TTL_MAX;
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::reply::Body;
use crate::proto::frontpb::{Command, Identity, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use yadkv_proto::backoff::Backoff;

/// A front with a longer URL cannot announce itself. Every head lists the members' URLs, and must stay small.
const URL_BYTES_MAX: usize = 300;

/// Executes a client's command. Afterwards, even a serializable read on this front sees what it has changed.
pub(crate) async fn execute(
    node: &Node,
    identity: &Arc<Identity>,
    requester: &Requester,
    kind: Kind,
) -> Result<Reply> {
    let reply = node
        .in_time(async {
            let reply = submit(node, identity, Some(requester), kind, None).await?;
            // A renewal changes nothing that a read could see, and must not wait for a follower that is behind.
            if matches!(&reply.body, Some(Body::KeepAlive(renewal)) if renewal.ttl > 0) {
                return Ok(reply);
            }
            // The leader may answer before this front has the batch. The client's next serializable read, or a watch
            // that it starts from now, would then be behind its own write.
            node.wait_until_applied(Position(reply.position)).await;
            Ok(reply)
        })
        .await
        .inspect_err(|error| {
            if error.code() == Code::UNAVAILABLE {
                node.failed_writes.fetch_add(1, Ordering::Relaxed);
            }
        })?;
    match reply.body {
        Some(Body::Failure(failure)) => Err(failure.into()),
        _ => Ok(reply),
    }
}

/// Executes a command from a follower, if this front leads in the term.
pub(crate) async fn execute_forwarded(node: &Node, term: Term, command: Command) -> Reply {
    let identity = Arc::new(command.identity.unwrap_or_default());
    let reply = match command.kind {
        Some(kind) => {
            node.in_time(submit(node, &identity, None, kind, Some(term)))
                .await
        }
        None => Err(Error::UnknownCommand),
    };
    reply.unwrap_or_else(|error| Reply {
        body: Some(Body::Failure(error.into())),
        ..Reply::default()
    })
}

/// Tells the leader that this front is running.
pub(super) async fn announce(node: &Node) -> Result<()> {
    let identity = Arc::new(Identity::of_front());
    execute(
        node,
        &identity,
        &node.own,
        Kind::Announce(node.config.url.clone()),
    )
    .await?;
    Ok(())
}

/// Validates a command, and returns its size.
fn check(config: &Config, kind: &Kind) -> Result<usize> {
    match kind {
        Kind::Txn(txn) => validate::txn(txn, config.txn_operations_max)?,
        Kind::Grant(grant) if grant.ttl > LEASE_TTL_MAX => return Err(Error::LeaseTtlTooLarge),
        Kind::Announce(url) if url.len() > URL_BYTES_MAX => return Err(Error::RequestTooLarge),
        _ => {}
    }
    let bytes = kind.encoded_len();
    if bytes > config.request_bytes_max {
        return Err(Error::RequestTooLarge);
    }
    Ok(bytes)
}

fn is_repeatable(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::KeepAlive(_) | Kind::TimeToLive(_) | Kind::Leases(_) | Kind::Announce(_)
    )
}

/// Queues a command until it has an outcome. The caller limits the time.
async fn submit(
    node: &Node,
    identity: &Arc<Identity>,
    requester: Option<&Requester>,
    kind: Kind,
    only_in: Option<Term>,
) -> Result<Reply> {
    let bytes = check(&node.config, &kind)?;
    let kind = Arc::new(kind);
    let mut values: Option<Arc<BTreeMap<_, _>>> = None;
    let mut backoff = Backoff::BRIEF;
    loop {
        let is_leader = |term| node.state.read().head.key.term == term;
        if only_in.is_some_and(|term| !is_leader(term)) {
            return Ok(not_leader());
        }
        let work = Work::Command {
            kind: kind.clone(),
            identity: identity.clone(),
            values: values.clone(),
        };
        let mut response_bytes = None;
        if let (Some(requester), Kind::Txn(request)) = (requester, &*kind)
            && !node.flags.lock().is_leading
        {
            let estimate = {
                let state = node.state.read();
                estimate::response_bytes(&state.index, state.head.revision, request)
            };
            // The leader sends its reply whether or not this front's client reads it, so the room must exist before.
            requester.reservation.reserve(estimate).await;
            response_bytes = Some(estimate);
        }
        match node
            .queue
            .submit(
                work,
                requester,
                only_in,
                bytes,
                response_bytes,
                node.runtime.now(),
            )
            .await
        {
            Outcome::Committed {
                answer,
                revision,
                position,
                timestamp,
            } => {
                let body = match answer {
                    Ok(Answer::Txn(draft)) => {
                        let size = draft.response_bytes();
                        let requester = requester.unwrap_or(&node.own);
                        requester.reservation.reserve(size).await;
                        // The snapshot at the batch's commit has these values, even if the cleaner has deleted their
                        // rows since.
                        let values = node.read_values(timestamp, &draft.entries()).await?;
                        let _turn = node.turns.for_response(&requester.client, size).await;
                        Some(Body::Txn(draft.finish(&mut values.into_iter())))
                    }
                    Ok(Answer::Other(body)) => body,
                    Err(error) => Some(Body::Failure(error.into())),
                };
                return Ok(Reply {
                    revision: revision.0,
                    position: position.0,
                    body,
                });
            }
            Outcome::Replied(reply) => return Ok(reply),
            Outcome::Needs { entries, timestamp } => {
                let entries = Vec::from_iter(&entries);
                let found = node.read_values(timestamp, &entries).await?;
                // They travel with the command, because the cache may not hold all of them at once.
                let positions = entries.iter().map(|entry| entry.version.position);
                Arc::make_mut(values.get_or_insert_default()).extend(positions.zip(found));
            }
            Outcome::Refused(error) => return Err(error),
            // The command may be in the log, so only its client can decide whether to send it again.
            Outcome::Undetermined if !is_repeatable(&kind) => return Err(Error::LeaderFailed),
            // This front no longer leads in that term. The follower that has sent the command queues it again.
            Outcome::NotExecuted | Outcome::Undetermined if only_in.is_some() => {
                return Ok(not_leader());
            }
            Outcome::NotExecuted | Outcome::Undetermined => {
                // The fronts find a new leader meanwhile.
                node.runtime
                    .sleep(backoff.delay(node.runtime.random()))
                    .await;
            }
        }
    }
}

pub(crate) fn not_leader() -> Reply {
    Reply {
        body: Some(Body::NotLeader(true)),
        ..Reply::default()
    }
}
