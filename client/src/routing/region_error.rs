//! Handles region errors (see `proto/README.md`, Region errors).
//!
//! A request counts as not executed only after an error that the store raises before proposing.
//! After any other error, including an unknown one, it may have been executed.

use super::cache::Route;
use super::retry::{Failure, Retry, RetryBudget, Wait};
use super::{Router, WhenFull};
use crate::error::Error;
use std::cmp::Ordering;
use std::time::Duration;
use yadkv_proto::access::REFUSED;
use yadkv_proto::epoch;
use yadkv_proto::errorpb;

/// Updates the region cache and decides whether and when to retry.
pub(crate) fn handle(
    router: &Router,
    budget: &RetryBudget,
    route: &Route,
    error: errorpb::Error,
) -> Failure {
    let text = format!("store {}: {}", route.leader().store_id, error.message);
    if let Some(reason) = error.message.strip_prefix(REFUSED) {
        return Failure::Denied(budget.denied(reason));
    }
    if error.disk_full.is_some() && router.when_full != WhenFull::Wait {
        return Failure::Denied(budget.denied(&text));
    }
    if error.raft_entry_too_large.is_some() {
        return Failure::Final(Error::TooLarge {
            call: budget.call,
            reason: text,
        });
    }
    if error.write_id_expired.is_some() {
        return Failure::Retryable(Retry {
            expired: error.write_id_expired,
            ..Retry::not_executed(Wait::None, text)
        });
    }
    if error.stale_command.is_some() || error.undetermined_result.is_some() {
        router.regions.lock().next_peer(route);
        return Retry::unknown(text).into();
    }
    if let Some(error) = error.epoch_not_match {
        let wait = epoch_not_match(router, route, error);
        return Retry::not_executed(wait, text).into();
    }
    if let Some(error) = error.server_is_busy {
        let backoff = Duration::from_millis(error.backoff_ms);
        return Retry::not_executed(Wait::AtLeast(backoff), text).into();
    }
    if error.store_not_match.is_some() {
        router.stores.lock().remove(&route.leader().store_id);
    }
    let mut regions = router.regions.lock();
    if let Some(error) = error.not_leader {
        return match error.leader {
            Some(leader) => {
                regions.follow(route, &leader);
                Retry::not_executed(Wait::None, text).into()
            }
            None => {
                regions.next_peer(route);
                Retry::not_executed(Wait::Exponential, text).into()
            }
        };
    }
    let wrong_route = error.region_not_found.is_some()
        || error.key_not_in_region.is_some()
        || error.store_not_match.is_some()
        || error.mismatch_peer_id.is_some();
    if wrong_route {
        regions.forget(route);
        return Retry::not_executed(Wait::Exponential, text).into();
    }
    let not_yet = error.max_timestamp_not_synced.is_some()
        || error.read_index_not_ready.is_some()
        || error.proposal_in_merging_mode.is_some()
        || error.data_is_not_ready.is_some()
        || error.region_not_initialized.is_some()
        || error.recovery_in_progress.is_some()
        || error.disk_full.is_some();
    if not_yet {
        return Retry::not_executed(Wait::Exponential, text).into();
    }
    regions.next_peer(route);
    Retry::unknown(text).into()
}

// ANCHOR: epoch-not-match
/// Caches the current regions that the store returned.
fn epoch_not_match(router: &Router, route: &Route, error: errorpb::EpochNotMatch) -> Wait {
    let mut regions = router.regions.lock();
    let behind = error.current_regions.iter().any(|region| {
        region.id == route.region.id
            && region
                .region_epoch
                .is_some_and(|epoch| epoch::compare(&epoch, &route.epoch()) == Ordering::Less)
    });
    if behind {
        // This replica is behind the cached epoch, so another peer is probably the leader.
        regions.next_peer(route);
        return Wait::Exponential;
    }
    regions.forget(route);
    let mut learnt = false;
    for region in error.current_regions {
        // After a split, the parent's leader initially leads all the new regions.
        let leader = region
            .peers
            .iter()
            .find(|peer| peer.store_id == route.leader().store_id)
            .copied();
        learnt |= regions.insert(router.keyspace.round_boundaries(region), leader.as_ref());
    }
    if learnt {
        Wait::None
    } else {
        Wait::Exponential
    }
}
// ANCHOR_END: epoch-not-match
