//! Brings committed batches to a follower, from either of two sources.
//!
//! The change feed of the stores always works, but a store paces a busy feed by some milliseconds, and every write
//! through a follower would wait for that. So a follower polls the leader for as long as that has the next batch, and
//! watches the feed only otherwise. Both give the stored rows, and a batch that arrives twice is applied once.

use super::forwarding::{Peers, other_leader};
use super::load::load;
use super::shared::Node;
use crate::error::Fatal;
use crate::ids::{Position, Term};
use crate::log::Tail;
use crate::proto::frontpb::{CommittedRow, ForwardRequest};
use crate::tasks::{race, within};
use futures::StreamExt;
use std::time::Duration;
use yadkv_client::Timestamp;
use yadkv_client::watch::{Event, WatchError};
use yadkv_proto::backoff::Backoff;

/// The longest wait for the leader's next batch. The feed then runs well before any follower takes over.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The watch then starts again at the current head, so that it leaves the regions that the tail has moved out of.
const WATCH_LIFETIME: Duration = Duration::from_secs(60);
/// The limit on rows that have arrived before an earlier one. Beyond it, the front loads the log again.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// Applies batches until the front must stop.
pub(super) async fn run(node: &Node, peers: &dyn Peers) -> Fatal {
    loop {
        let feed = async { Err(apply_feed(node).await) };
        let leader_is_back = async {
            let mut backoff = Backoff::USUAL;
            while !poll_leader(node, peers).await? {
                node.runtime
                    .sleep(backoff.delay(node.runtime.random()))
                    .await;
            }
            Ok(())
        };
        let round = async {
            race(feed, leader_is_back).await?;
            while poll_leader(node, peers).await? {}
            Ok(())
        };
        if let Err(fatal) = round.await {
            return fatal;
        }
    }
}

/// Answers a follower's poll, if this front's head has the term.
pub(crate) async fn rows_after(node: &Node, term: Term, head: Position) -> Vec<CommittedRow> {
    // Another term may be one of another log, or of a history that a restore has replaced.
    if node.state.read().head.key.term != term {
        return Vec::new();
    }
    let next = node.wait_until_applied(Position(head.0.saturating_add(1)));
    within(&*node.runtime, POLL_TIMEOUT, next).await;
    node.recent.lock().rows_after(head)
}

/// Returns whether the leader has sent a batch.
async fn poll_leader(node: &Node, peers: &dyn Peers) -> Result<bool, Fatal> {
    // After a restore, the leader of the loaded head may still have the batches that the log has lost.
    let has_advanced = node.state.read().has_advanced;
    let Some(leader) = other_leader(node).filter(|_| has_advanced) else {
        return Ok(false);
    };
    let request = ForwardRequest {
        term: leader.head.term.0,
        commands: Vec::new(),
        rows_after: Some(leader.head.position.0),
        proof: leader.proof,
    };
    let polled = within(
        &*node.runtime,
        POLL_TIMEOUT,
        peers.forward(&leader.url, request),
    );
    // The feed makes up for a failure, and the front's announcements report one that lasts.
    let Some(Ok(response)) = polled.await else {
        return Ok(false);
    };
    // The leader sends only batches that it has committed, so they are as reliable as those from the change feed, even
    // if it has been deposed since.
    let mut tail = Tail::after(leader.head.position);
    for row in response.rows {
        let committed = Timestamp::from_version(row.commit_timestamp);
        tail.receive(&row.key, row.value, committed)?;
    }
    Ok(apply_batches(node, &mut tail))
}

/// Returns whether there was a complete batch.
fn apply_batches(node: &Node, tail: &mut Tail) -> bool {
    let mut has_batch = false;
    while let Some((batch, committed)) = tail.next_batch() {
        node.apply(batch, committed);
        has_batch = true;
    }
    has_batch
}

enum FeedEnd {
    /// A new watch continues after the last applied batch.
    Restart,
    TooOld(String),
    Fatal(Fatal),
}

async fn apply_feed(node: &Node) -> Fatal {
    loop {
        match watch_tail(node).await {
            FeedEnd::Restart => {}
            FeedEnd::TooOld(reason) => {
                tracing::warn!(reason, "the change feed has a gap: loading the log again");
                if let Err(fatal) = reload(node).await {
                    return fatal;
                }
            }
            FeedEnd::Fatal(fatal) => return fatal,
        }
    }
}

async fn watch_tail(node: &Node) -> FeedEnd {
    let (head, timestamp) = {
        let state = node.state.read();
        (state.head.key, state.timestamp)
    };
    let ends_at = node.runtime.now().after(WATCH_LIFETIME);
    // The last watch may have ended within a batch. This one delivers those rows again, because they were committed
    // after the applied head.
    let mut tail = Tail::after(head.position);
    let mut watch = match node.log.follow(head, timestamp).await {
        Ok(watch) => watch,
        Err(error) => return after_failed_watch(node, error).await,
    };
    while let Some(event) = watch.next().await {
        match event {
            Ok(Event::Put {
                key,
                value,
                timestamp,
                ..
            }) => {
                if let Err(fatal) = tail.receive(&key, value, timestamp) {
                    return FeedEnd::Fatal(fatal);
                }
            }
            // Old heads and cleaned rows are deleted, which the heads say too.
            Ok(_) => continue,
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "the change feed stands still");
                continue;
            }
            Err(error) => return after_failed_watch(node, error).await,
        }
        if apply_batches(node, &mut tail) && node.runtime.now() >= ends_at {
            break;
        }
        if tail.waiting_bytes() > WAITING_BYTES_MAX {
            return FeedEnd::TooOld("too many rows wait for an earlier one".into());
        }
    }
    FeedEnd::Restart
}

async fn after_failed_watch(node: &Node, error: WatchError) -> FeedEnd {
    if let WatchError::TooOld { reason, .. } = error {
        return FeedEnd::TooOld(reason);
    }
    tracing::warn!(%error, "cannot follow the log: trying again");
    let mut backoff = Backoff::LONG;
    node.runtime
        .sleep(backoff.delay(node.runtime.random()))
        .await;
    FeedEnd::Restart
}

async fn reload(node: &Node) -> Result<(), Fatal> {
    let before = node.state.read().head.key;
    let mut loaded = load(&*node.runtime, &node.log, node.member_id).await?;
    // The cache and the watchers carry over, and would otherwise mix two histories.
    loaded.head.check_continues(before)?;
    let mut state = node.state.write();
    // A poll or a takeover may have brought a later batch meanwhile.
    if loaded.head.key.position < state.head.key.position {
        return Ok(());
    }
    loaded.leader_changes = state.leader_changes;
    // The skipped batches have woken no watcher. Each must now look at the new history, or learn that it is compacted.
    node.hub.publish_unknown(loaded.head.revision);
    let outdated = std::mem::replace(&mut *state, loaded);
    drop(state);
    node.applied.notify(usize::MAX);
    // Freeing a large index takes long, so that happens outside the lock.
    drop(outdated);
    Ok(())
}
