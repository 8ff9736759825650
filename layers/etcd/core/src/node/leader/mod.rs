//! Orders all writes, with one batch in flight.
//!
//! 1. Take the queued commands, and evaluate them in order against the index and the batch's earlier rows.
//! 2. Commit the rows with a new head. If nothing has changed, check instead that the head is still the last row.
//! 3. Make the batch visible, and respond.
//!
//! Nothing is answered before step 2, because a failed comparison, an error or a renewed lease also depend on a state that
//! another leader may have left behind. If step 2 fails, the front undoes the rows and becomes a follower.
//!
//! If the stores are out of space, the takeover that follows records that in its head. The batches of such a term have no
//! puts or grants, and use the stores' reserve, until an empty batch commits without it.

mod cleaner;
mod deadlines;
mod evaluation;
mod members;
mod retention;

use super::queue::{Outcome, Responder};
use super::shared::Node;
use crate::error::{Error, Fatal};
use crate::ids::Term;
use crate::log::{Append, AppendError, Batch, Head, HeadKey, LogError};
use crate::tasks::{race, until, within};
use bytes::Bytes;
use evaluation::{Evaluated, Evaluation, Leadership, Prepared};
use std::time::Duration;
use yadkv_client::{Timestamp, WhenFull};
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::backoff::Backoff;
use yadkv_proto::ts::Ts;

/// An idle leader commits an empty batch after this time, which keeps the followers from taking over.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The time between the attempts to commit without the stores' reserve.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A takeover and a restore together take longer than this, so a leader that has committed within it need not check for
/// a restore.
const SHORT_GAP_MS: u64 = 1000;
/// The leader also checks this often, so that the splits and merges of a long term do not add up to look like a recovery.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Leads until a batch fails or the front resigns, and returns the reason.
pub(super) async fn lead(node: &Node, term: Term) -> Result<String, Fatal> {
    let cleaning = async { Err(cleaner::run(node, term).await) };
    let retention = async { match retention::run(node, term).await {} };
    // Dropping `append_batches` could leave uncommitted rows in the index. The other two tasks end only with a fatal
    // error, after which the front serves nothing.
    race(append_batches(node, term), race(cleaning, retention)).await
}

async fn append_batches(node: &Node, term: Term) -> Result<String, Fatal> {
    let mut leadership = Leadership::new(node, term);
    let mut unused = None;
    let mut probed_at = node.runtime.now();
    loop {
        let mut when_full = WhenFull::Fail;
        if node.state.read().head.is_out_of_space {
            when_full = WhenFull::UseReserve;
            if node.runtime.now().since(probed_at) >= PROBE_INTERVAL {
                match probe_for_space(node, &mut leadership).await? {
                    Ok(()) => tracing::info!("the stores have space again"),
                    Err(AppendError::NoSpace(_)) => {}
                    Err(error) => return Ok(error.to_string()),
                }
                probed_at = node.runtime.now();
                unused = None;
                continue;
            }
        }
        // The transaction begins before there is work, so that a request does not wait for its start timestamp.
        let append = match unused.take() {
            Some(append) => append,
            None => match begin(node, &mut leadership, when_full).await? {
                Ok(append) => append,
                Err(error) => return Ok(error.to_string()),
            },
        };
        wait_for_work(node, &leadership).await;
        let (last, applied_at) = {
            let state = node.state.read();
            (state.head.clone(), state.applied_at)
        };
        assert_eq!(last.key.term, term, "a leader continues its own head");
        let is_resigning = node.flags.lock().is_resigning;
        let Prepared {
            mut batch,
            replaced,
            evaluated,
        } = Evaluation::run(node, &mut leadership, &last);
        if is_resigning {
            // A head without a leader lets a follower take over at once, instead of waiting for silence.
            batch.head.leader = None;
        }
        let is_heartbeat_due = node.runtime.now().since(applied_at) >= HEARTBEAT_INTERVAL;
        let must_commit = is_heartbeat_due || has_changes(&last, &batch);
        if !must_commit && evaluated.is_empty() {
            unused = Some(append);
            continue;
        }
        // Either request below succeeds only if this front has the last head, so it also serves the reads that have
        // arrived by now. A read that arrives during the request must wait for the next one.
        let ticket = node.barriers.begin();
        let settled = if must_commit {
            commit(node, append, last.key, batch, &replaced).await
        } else {
            unused = Some(append);
            confirm(node, last.key).await?
        };
        // Any failure ends the term, because the deadlines still reflect the undone commands, and an undetermined batch
        // may yet commit. The next takeover rebuilds the deadlines, and its fence decides that batch.
        if let Err(error) = settled {
            if matches!(error, AppendError::NoSpace(_)) && last.is_out_of_space {
                *node.reserve_refused_at.lock() = Some(node.runtime.now());
            }
            for one in evaluated {
                fail(one.responder, &error);
            }
            if matches!(error, AppendError::Refused(_)) {
                tracing::error!(%error, "the stores have refused a batch");
                // This front takes over from itself at once.
                let delay = Backoff::LONG.once(node.runtime.random());
                node.runtime.sleep(delay).await;
            }
            return Ok(error.to_string());
        }
        let (head, timestamp) = {
            let state = node.state.read();
            (state.head.key, state.snapshot)
        };
        node.barriers.end(ticket, head.position);
        // A client counts its TTL from the response, so a slow commit must not shorten it.
        leadership.deadlines.on_settled(node.runtime.now());
        respond(evaluated, head, timestamp);
        if is_resigning {
            return Ok("it is stopping".into());
        }
    }
}

/// Commits a batch without the reserve. It has no commands, so its refusal need not end the term.
async fn probe_for_space(
    node: &Node,
    leadership: &mut Leadership,
) -> Result<Result<(), AppendError>, Fatal> {
    let append = match begin(node, leadership, WhenFull::Fail).await? {
        Ok(append) => append,
        Err(error) => return Ok(Err(error)),
    };
    let mut head = node.state.read().head.clone();
    let last = head.key;
    head.key.position = last.position.next();
    head.is_out_of_space = false;
    let rows = Vec::new();
    Ok(commit(node, append, last, Batch { rows, head }, &[]).await)
}

async fn begin(
    node: &Node,
    leadership: &mut Leadership,
    when_full: WhenFull,
) -> Result<Result<Append, AppendError>, Fatal> {
    let append = match node.log.begin(when_full).await {
        Ok(append) => append,
        Err(error) => return Ok(Err(error)),
    };
    let committed_ms = node.state.read().wall_ms();
    // A restore after this transaction's start conflicts with it. But one during a pause before that may have put this
    // very head back, which would pass the fence and use revisions again.
    let has_paused = Ts(append.start.version()).physical_ms() > committed_ms + SHORT_GAP_MS;
    if has_paused || node.runtime.now().since(leadership.checked_at) >= CHECK_INTERVAL {
        let head = node.state.read().head.clone();
        match node.log.check_original(&head, append.start).await {
            Ok(version) => {
                leadership.region_version = version;
                leadership.checked_at = node.runtime.now();
            }
            Err(LogError::Fatal(fatal)) => return Err(fatal),
            Err(LogError::Stores(error)) => return Ok(Err(AppendError::before_commit(error))),
        }
    }
    Ok(Ok(append))
}

async fn wait_for_work(node: &Node, leadership: &Leadership) {
    let heartbeat_at = node.state.read().applied_at.after(HEARTBEAT_INTERVAL);
    let expiry = leadership.deadlines.earliest();
    let due_at = expiry.map_or(heartbeat_at, |expiry| expiry.min(heartbeat_at));
    let has_work = || node.queue.len() > 0 || node.flags.lock().is_resigning;
    let work = until(&node.queue.pushed, || has_work().then_some(()));
    within(&*node.runtime, due_at.since(node.runtime.now()), work).await;
}

fn has_changes(last: &Head, batch: &Batch) -> bool {
    let unchanged = Head {
        key: batch.head.key,
        ..last.clone()
    };
    !batch.rows.is_empty() || batch.head != unchanged
}

async fn commit(
    node: &Node,
    append: Append,
    last: HeadKey,
    batch: Batch,
    replaced: &[Bytes],
) -> Result<(), AppendError> {
    match append.commit(last, &batch, replaced).await {
        Ok(committed) => {
            node.apply_staged(batch, committed);
            Ok(())
        }
        Err(error) => {
            // If the batch has committed after all, the change feed brings it back.
            let mut state = node.state.write();
            // Each undo expects its row to be the newest in the index.
            for written in batch.rows.iter().rev() {
                state.index.undo(&written.row);
            }
            Err(error)
        }
    }
}

/// Checks that no other front has taken over. That is cheaper than a commit.
async fn confirm(node: &Node, own: HeadKey) -> Result<Result<(), AppendError>, Fatal> {
    if planted::is(Planted::EtcdBatchUnconfirmed) {
        return Ok(Ok(()));
    }
    match node.log.last_head().await {
        // The head was read after the evaluation, so no other leader had changed the state on which the answers rest.
        Ok(last) if last == own => Ok(Ok(())),
        Ok(_) => Ok(Err(AppendError::Outrun)),
        Err(LogError::Stores(error)) => Ok(Err(AppendError::Unavailable(error.to_string()))),
        Err(LogError::Fatal(fatal)) => Err(fatal),
    }
}

fn respond(evaluated: Vec<Evaluated>, head: HeadKey, timestamp: Timestamp) {
    for one in evaluated {
        one.responder.send(Outcome::Committed {
            answer: one.answer,
            revision: one.revision,
            position: head.position,
            timestamp,
        });
    }
}

fn fail(responder: Responder, error: &AppendError) {
    responder.send(match error {
        AppendError::Outrun | AppendError::Unavailable(_) | AppendError::NoSpace(_) => {
            Outcome::NotExecuted
        }
        AppendError::Refused(reason) => Outcome::Refused(Error::Stores(reason.clone())),
        // Evaluating such a command again could apply it twice.
        AppendError::Undetermined(_) => Outcome::Undetermined,
    });
}
