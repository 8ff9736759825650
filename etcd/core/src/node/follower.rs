//! Applies the log as the change feed delivers it, and takes over when it stands still.
//!
//! A takeover is a batch without rows whose head has this front's URL and a new term. It commits only on top of the last
//! head, so a new leader has applied the whole log and can serve at once.

use super::forwarding::{self, Peers};
use super::load::load;
use super::shared::Node;
use crate::error::Fatal;
use crate::ids::Term;
use crate::log::{AppendError, Batch, Head, Tail};
use crate::tasks::{race, until, within};
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::watch::{Event, WatchError};

/// The silence after which a follower tries to take over. An idle leader commits four batches in this time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// The random time on top of that, which lets one follower go first.
const TAKEOVER_JITTER: Duration = Duration::from_millis(500);
/// The random delay if no other front claims to lead.
const VACANCY_JITTER: Duration = Duration::from_millis(20);
/// The pause after a failed takeover or watch.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The watch then starts again at the current head, so that it leaves the regions that the tail has moved out of.
const WATCH_LIFETIME: Duration = Duration::from_secs(60);
/// The limit on rows that have arrived before an earlier one. Beyond it, the watch starts again.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// Follows the log until this front leads, and returns its term. `last_term` is the term in which it has last led.
pub(super) async fn follow(
    node: &Arc<Node>,
    peers: &dyn Peers,
    last_term: Option<Term>,
) -> Result<Term, Fatal> {
    let feed = async { Err(apply_feed(node).await) };
    let forward = async { match forwarding::run(node, peers).await {} };
    let candidacy = async { Ok(campaign(node, last_term).await) };
    race(feed, race(forward, candidacy)).await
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
        let mut has_applied = false;
        while let Some((batch, committed)) = tail.next_batch() {
            node.apply(batch, committed);
            has_applied = true;
        }
        if has_applied && node.runtime.now() >= ends_at {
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
    node.runtime.sleep(RETRY_DELAY).await;
    FeedEnd::Restart
}

async fn reload(node: &Node) -> Result<(), Fatal> {
    let before = node.state.read().head.key;
    let loaded = load(&*node.runtime, &node.log, node.member_id).await?;
    // The cache and the watchers carry over, and would otherwise mix two histories.
    loaded.head.check_continues(before)?;
    let mut state = node.state.write();
    // A takeover of this front may have committed meanwhile.
    if loaded.head.key.position < state.head.key.position {
        return Ok(());
    }
    node.hub.publish_unknown(loaded.head.revision);
    let outdated = std::mem::replace(&mut *state, loaded);
    drop(state);
    node.applied.notify(usize::MAX);
    // Freeing a large index takes long, so that happens outside the lock.
    drop(outdated);
    Ok(())
}

async fn campaign(node: &Node, last_term: Option<Term>) -> Term {
    let mut last_term = last_term;
    loop {
        let head = wait_for_silence(node, last_term).await;
        if node.flags.lock().is_resigning {
            return std::future::pending().await;
        }
        let applied = head.key;
        let error = match take_over(node, head, &mut last_term).await {
            Ok(term) if node.state.read().head.key.term == term => return term,
            // The change feed has already brought the next takeover.
            Ok(_) => continue,
            Err(error) => error,
        };
        if !matches!(error, AppendError::Outrun) {
            tracing::warn!(%error, "cannot take over");
        }
        node.runtime.sleep(RETRY_DELAY).await;
        if node.state.read().head.key == applied
            && let Err(error) = node.log.resolve_locks_after(applied).await
        {
            tracing::warn!(%error, "cannot read the tail of the log");
        }
    }
}

/// Returns the head once no batch has followed it for long enough.
async fn wait_for_silence(node: &Node, last_term: Option<Term>) -> Head {
    let runtime = &*node.runtime;
    let share = (runtime.random() % 1000) as u32;
    loop {
        let (key, is_vacant, applied_at) = {
            let state = node.state.read();
            let is_own = Some(state.head.key.term) == last_term;
            let is_vacant = state.head.leader.is_none() || is_own;
            (state.head.key, is_vacant, state.applied_at)
        };
        let delay = if is_vacant {
            VACANCY_JITTER * share / 1000
        } else {
            TAKEOVER_DELAY + TAKEOVER_JITTER * share / 1000
        };
        let left = applied_at.after(delay).since(runtime.now());
        let next = until(&node.applied, || {
            (node.state.read().head.key != key).then_some(())
        });
        if within(runtime, left, next).await.is_none() {
            let state = node.state.read();
            if state.head.key == key {
                return state.head.clone();
            }
        }
    }
}

async fn take_over(
    node: &Node,
    last: Head,
    last_term: &mut Option<Term>,
) -> Result<Term, AppendError> {
    let now = node.log.now().await;
    let now = now.map_err(|error| AppendError::Unavailable(error.to_string()))?;
    let term = Term(now.version());
    let replaced = last.key;
    let batch = Batch {
        rows: Vec::new(),
        head: last.taken_over(term, node.config.url.clone()),
    };
    match node.log.append(replaced, &batch).await {
        Ok(committed) => {
            node.apply(batch, committed);
            Ok(term)
        }
        Err(error) => {
            // If the head arrives after all, nobody leads in its term, and this front need not wait.
            if matches!(error, AppendError::Undetermined(_)) {
                *last_term = Some(term);
            }
            Err(error)
        }
    }
}
