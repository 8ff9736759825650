//! Starts a front, and runs its tasks.

use super::command::announce;
use super::forwarding::Peers;
use super::load::{load, patiently};
use super::shared::{Node, member_id};
use super::{follower, leader, token_uses};
use crate::config::Config;
use crate::error::Fatal;
use crate::limits::REQUEST_BYTES_DEFAULT;
use crate::log::{Log, LogError, Secret};
use crate::tasks::{race, until};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_client::runtime::Runtime;
use yadkv_fair::Unsent;

/// The time between checks for a leader.
const TICK: Duration = Duration::from_millis(250);
/// The time between a front's messages that keep it in the list of members.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// After this long without a batch, a front looks for a newer snapshot with the same head.
const STANDSTILL: Duration = Duration::from_secs(1);
/// The time between two comparisons of cached values with the stores.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(20);

/// Creates the log if the keyspace is empty, and loads it.
pub(crate) async fn open(
    config: Config,
    client: Client,
    runtime: Arc<dyn Runtime>,
) -> Result<Node, Fatal> {
    let log = Log::new(client, &config.keyspace);
    if config.request_bytes_max > REQUEST_BYTES_DEFAULT {
        // The stores would refuse the whole batch of a larger value, with the other clients' writes in it.
        let stored_max = patiently(&*runtime, || log.value_bytes_max()).await?;
        if config.request_bytes_max > stored_max {
            return Err(Fatal::Refused(format!(
                "etcd.request_size exceeds the stores' region.entry_size of {stored_max} bytes: raise that on every store first"
            )));
        }
    }
    patiently(&*runtime, || log.create(&*runtime, Secret(config.secret))).await?;
    let state = load(&*runtime, &log, member_id(&config.url)).await?;
    Ok(Node::new(config, runtime, log, state))
}

/// Runs until the front must stop.
pub(crate) async fn run(node: &Arc<Node>, peers: &dyn Peers) -> Fatal {
    let barriers = node.barriers.serve(&*node.runtime, &node.log, &node.state);
    let chores = async {
        match race(
            race(tick(node), stay_listed(node)),
            race(
                race(sweep(node), compare_cached_values(node)),
                race(stay_readable(node), token_uses::run(node)),
            ),
        )
        .await {}
    };
    race(alternate(node, peers), race(barriers, chores)).await
}

/// Hands the leadership over, if this front has it, and gives up all later ones.
pub(crate) async fn resign(node: &Node) {
    node.change_flags(|flags| flags.is_resigning = true);
    node.queue.pushed.notify(1);
    until(&node.flags_changed, || {
        (!node.flags.lock().is_leading).then_some(())
    })
    .await;
}

async fn alternate(node: &Arc<Node>, peers: &dyn Peers) -> Fatal {
    let mut last_term = None;
    loop {
        let term = match follower::follow(node, peers, last_term).await {
            Ok(term) => term,
            Err(fatal) => return fatal,
        };
        tracing::info!(term = term.0, "this front leads");
        node.change_flags(|flags| flags.is_leading = true);
        let ended = leader::lead(node, term).await;
        node.change_flags(|flags| flags.is_leading = false);
        match ended {
            Ok(reason) => tracing::info!(term = term.0, reason, "this front no longer leads"),
            Err(fatal) => return fatal,
        }
        last_term = Some(term);
    }
}

async fn tick(node: &Node) -> Infallible {
    let mut was_full = false;
    loop {
        node.runtime.sleep(TICK).await;
        let is_full = {
            let state = node.state.read();
            state.index.exceeds(state.head.capacity)
        };
        if is_full && !was_full {
            tracing::warn!(
                "the leader's etcd.memory or etcd.storage is used up: delete keys and compact, or raise it"
            );
        }
        was_full = is_full;
        let applied_at = node.state.read().applied_at;
        node.queue
            .purge(node.runtime.now().since(applied_at) < STANDSTILL);
        let has_leader = node.has_leader();
        node.change_flags(|flags| flags.has_lost_leader = !has_leader);
    }
}

async fn sweep(node: &Node) -> Infallible {
    loop {
        node.runtime.sleep(Unsent::SWEEP_INTERVAL).await;
        node.unsent.sweep();
    }
}

/// Runs apart from the requests, because a cached value must be served even while the stores do not respond.
async fn compare_cached_values(node: &Node) -> Infallible {
    loop {
        let hit = node.values.next_hit().await;
        let snapshot = node.state.read().snapshot;
        hit.compare(&node.log, snapshot).await;
        node.runtime.sleep(COMPARISON_INTERVAL).await;
    }
}

/// Keeps the values readable while nobody can write the log.
async fn stay_readable(node: &Node) -> Infallible {
    loop {
        node.runtime.sleep(STANDSTILL).await;
        let applied_at = node.state.read().applied_at;
        if node.runtime.now().since(applied_at) < STANDSTILL {
            continue;
        }
        let read = async {
            let now = node.log.now().await?;
            Ok::<_, LogError>((now, node.log.head_key_at(now).await?))
        };
        match read.await {
            Ok((now, head)) => {
                let mut state = node.state.write();
                // The cleaner deletes only what the head of its time allows, so this snapshot has all values too.
                if state.head.key == head {
                    state.snapshot = state.snapshot.max(now);
                }
            }
            // The barriers and the takeovers meet the same error, and report it.
            Err(error) => tracing::debug!(%error, "cannot renew the snapshot of the values"),
        }
    }
}

async fn stay_listed(node: &Node) -> Infallible {
    loop {
        let announced = announce(node).await;
        node.change_flags(|flags| flags.reaches_leader = announced.is_ok());
        match announced {
            Ok(()) => {
                *node.obstacle.lock() = None;
                node.runtime.sleep(ANNOUNCE_INTERVAL).await;
            }
            Err(error) => {
                let obstacle = node.obstacle.lock().clone();
                let reason = obstacle.map_or_else(|| error.to_string(), |one| one.reason);
                tracing::warn!(reason, "writes through this front fail");
                node.runtime.sleep(4 * TICK).await;
            }
        }
    }
}
