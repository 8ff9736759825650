//! The follower's role, which ends with a takeover when the log stands still.
//!
//! A takeover is a batch without rows whose head has this front's URL and a new term. It commits only on top of the last
//! head, so a new leader has applied the whole log and can serve at once.

use super::forwarding::{self, Peers};
use super::replication;
use super::shared::Node;
use crate::error::{Error, Fatal};
use crate::ids::Term;
use crate::log::{AppendError, Batch, Capacity, Head, LogError};
use crate::tasks::{race, until, within};
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::WhenFull;
use yadkv_proto::backoff::Backoff;

/// The silence after which a follower tries to take over. An idle leader commits four batches in this time.
const TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// The longest random addition to `TAKEOVER_DELAY`, which lets one follower go first.
const TAKEOVER_JITTER: Duration = Duration::from_millis(500);
/// The random delay if no other front claims to lead.
const VACANCY_JITTER: Duration = Duration::from_millis(20);

/// Follows the log until this front leads, and returns its term. `last_term` is the term in which it has last led.
pub(super) async fn follow(
    node: &Arc<Node>,
    peers: &dyn Peers,
    last_term: Option<Term>,
) -> Result<Term, Fatal> {
    let feed = async { Err(replication::run(node, peers).await) };
    let forward = async { match forwarding::run(node, peers).await {} };
    let candidacy = campaign(node, last_term);
    race(feed, race(forward, candidacy)).await
}

async fn campaign(node: &Node, last_term: Option<Term>) -> Result<Term, Fatal> {
    let mut last_term = last_term;
    let mut backoff = Backoff::USUAL;
    loop {
        let head = wait_for_silence(node, last_term).await;
        if node.flags.lock().is_resigning {
            return std::future::pending().await;
        }
        let applied = head.key;
        let mut taken = take_over(node, head.clone(), WhenFull::Fail, &mut last_term).await?;
        if let Err(AppendError::NoSpace(reason)) = &taken {
            let reason = reason.clone();
            taken = take_over(node, head, WhenFull::UseReserve, &mut last_term).await?;
            if taken.is_ok() {
                tracing::warn!(reason, "puts and grants fail until there is space");
            }
        }
        let error = match taken {
            Ok(term) if node.state.read().head.key.term == term => return Ok(term),
            // The change feed has already brought the next takeover.
            Ok(_) => continue,
            Err(error) => error,
        };
        // The SDK has no kind of error for this. A keyspace of the same name would have another id.
        if error.to_string().contains("has been deleted") {
            return Err(Fatal::Deleted);
        }
        if !matches!(error, AppendError::Outrun) {
            tracing::warn!(%error, "cannot take over");
            let is_full = matches!(error, AppendError::NoSpace(_));
            // Even the reserve is used up, so the writes that wait would only time out.
            if is_full && node.state.read().head.key == applied {
                node.queue.refuse(&Error::NoSpace, node.runtime.now());
            }
            let is_lasting = is_full || matches!(error, AppendError::Refused(_));
            node.report(format!("no front can write the log: {error}"), is_lasting);
        }
        node.runtime
            .sleep(backoff.delay(node.runtime.random()))
            .await;
        // The last leader may have died between the two phases of a commit. Its locks then hold that batch back from
        // the change feed, and without the batch this front can never take over.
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
            // Only this front could lead in its own last term, and it has stopped, so there is nobody to wait for.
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
        } else if !is_vacant {
            report_shared_address(node, key.term);
        }
    }
}

/// Reports a leader that has this front's URL. `term` is another front's, and a batch has just followed its head.
fn report_shared_address(node: &Node, term: Term) {
    let url = &node.config.url;
    let head = &node.state.read().head;
    // A batch that this front had in flight before a restart looks the same, but the next announcement clears the report.
    if head.key.term == term && head.leader.as_ref() == Some(url) {
        let reason = format!("the leader advertises {url} too: give each front its own address");
        node.report(reason, true);
    }
}

async fn take_over(
    node: &Node,
    last: Head,
    when_full: WhenFull,
    last_term: &mut Option<Term>,
) -> Result<Result<Term, AppendError>, Fatal> {
    let append = match node.log.begin(when_full).await {
        Ok(append) => append,
        Err(error) => return Ok(Err(error)),
    };
    // A restore or a recovery may have put back the very head that this front has applied last.
    let region_version = match node.log.check_original(&last, append.start).await {
        Ok(version) => version,
        Err(LogError::Fatal(fatal)) => return Err(fatal),
        Err(LogError::Stores(error)) => return Ok(Err(AppendError::before_commit(error))),
    };
    // PD never issues a timestamp twice, so no two leaders share a term, even across restores and keyspaces.
    let term = Term(append.start.version());
    let replaced = last.key;
    let capacity = Capacity {
        index_bytes: node.config.index_bytes_max as u64,
        value_bytes: node.config.value_bytes_max,
    };
    let mut batch = Batch {
        rows: Vec::new(),
        head: last.taken_over(term, Some(node.config.url.clone()), capacity),
    };
    batch.head.region_version = region_version;
    batch.head.is_out_of_space = when_full == WhenFull::UseReserve;
    // Silence proves nothing, and need not. If the old leader has committed another batch, this commit fails. If not,
    // the old leader's next one does.
    match append.commit(replaced, &batch, &[]).await {
        Ok(committed) => {
            node.apply(batch, committed);
            Ok(Ok(term))
        }
        Err(error) => {
            // If the head arrives after all, nobody leads in its term, and this front need not wait.
            if matches!(error, AppendError::Undetermined(_)) {
                *last_term = Some(term);
            }
            Ok(Err(error))
        }
    }
}
