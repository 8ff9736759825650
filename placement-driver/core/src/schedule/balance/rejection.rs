//! The conditions under which a balancing move is allowed.

use super::change::{Change, Purpose};
use crate::cluster::reports::StoreStatus;
use crate::planted::{self, Planted};
use crate::schedule::layout::{Layout, Misfit};
use crate::schedule::operator::rates::PeerChange;
use crate::schedule::{RegionView, StoreView, View};
use std::fmt;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{Peer, PeerRole};

/// The reason why a move is not allowed.
#[derive(Clone, Debug, PartialEq)]
pub enum Rejection {
    /// The store is not Up.
    State(StoreStatus),
    /// The store rejects writes or has an apply backlog.
    Busy,
    Slow,
    /// An operator wants it to have no leaders.
    Evicted,
    /// The store has recently reconnected or restarted.
    RecentlyReconnected,
    /// Its replica is lagging, down, corrupt or not a voter.
    UnhealthyPeer,
    HasReplica,
    Full,
    /// The region lacks a voter, or one of its replicas is unhealthy, surplus or changing its role.
    NeedsRepair,
    /// Other regions wait for repairs, which may even out the stores by themselves.
    RepairsWaiting,
    /// Too many regions of this store, the source or the target, have not reported yet.
    Unreported(StoreId),
    /// The move would put replicas into the same failure domain.
    Isolation(String),
    /// This placement rule forbids the move.
    Rule(String),
    /// This store, the sender or the target, has reached its store limit.
    StoreLimit(StoreId),
    /// This store has gained or lost as many replicas in the last minute as an operator allows.
    RateLimit(StoreId),
    HasOperator,
    /// This balancer is switched off or paused.
    Stopped(Purpose),
    /// The cluster's load has just changed, and not all regions have reported theirs.
    LoadChanging,
    /// The region's load is too recent to be worth a copy.
    Burst,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(status) => write!(f, "it is {}", status.name()),
            Self::HasOperator => write!(f, "the region has a running operator"),
            Self::Stopped(purpose) => write!(
                f,
                "balancing of {} is switched off or paused",
                purpose.name()
            ),
            Self::LoadChanging => write!(f, "the cluster's load changed in the last seconds"),
            Self::Burst => write!(
                f,
                "the region's load has not lasted long enough to move data"
            ),
            Self::Busy => write!(f, "it is busy"),
            Self::Slow => write!(f, "its disk is much slower than the others"),
            Self::Evicted => write!(f, "evict-leader-scheduler keeps leaders off it"),
            Self::RateLimit(store) => write!(
                f,
                "store {} has reached its limit of replicas per minute",
                store.0
            ),
            Self::RecentlyReconnected => {
                write!(f, "it reconnected or restarted less than 30 s ago")
            }
            Self::UnhealthyPeer => write!(f, "its replica is lagging, down or not a voter"),
            Self::HasReplica => write!(f, "it already has a replica"),
            Self::Full => write!(f, "its disk has too little free space"),
            Self::NeedsRepair => write!(f, "the region must be repaired first"),
            Self::RepairsWaiting => write!(f, "the repairs of other regions come first"),
            Self::Unreported(store) => write!(
                f,
                "not all regions of store {} have reported their size and leader yet",
                store.0
            ),
            Self::Isolation(shared) => write!(f, "{shared}"),
            Self::Rule(name) => write!(f, "rule {name} does not allow it"),
            Self::StoreLimit(store) => write!(
                f,
                "store {} has reached its limit of concurrent operators",
                store.0
            ),
        }
    }
}

impl Rejection {
    /// Returns whether the move is wrong, rather than having to wait.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::HasReplica | Self::Rule(_) | Self::Isolation(_))
    }
}

/// Checks that a change may start now. A reason that [is final](Rejection::is_final) comes before the others.
pub(super) fn check(view: &View<'_>, purpose: Purpose, change: &Change) -> Result<(), Rejection> {
    let region = view
        .region(change.region)
        .ok_or(Rejection::Unreported(change.from))?;
    let (Some(source), Some(target)) = (view.store(change.from), view.store(change.to)) else {
        return Err(Rejection::NeedsRepair);
    };
    if change.is_copy {
        check_layout(view, &region, change)?;
    } else if let Some(rule) = view.forbids_leader(&region, change.to) {
        // A store that cannot lead now is never among the preferred ones, which is not the rule's doing.
        if !rule.prefers_leader(change.to) {
            return Err(Rejection::Rule(rule.name.clone()));
        }
    }
    if view.in_flight.has_operator(change.region) {
        return Err(Rejection::HasOperator);
    }
    let needed = [Some(purpose), change.is_copy.then_some(Purpose::Data)];
    if let Some(stopped) = needed
        .into_iter()
        .flatten()
        .find(|one| !view.is_running(one.scheduler()))
    {
        return Err(Rejection::Stopped(stopped));
    }
    if target.status != StoreStatus::Up {
        return Err(Rejection::State(target.status));
    }
    if target.is_busy {
        return Err(Rejection::Busy);
    }
    if purpose == Purpose::Load && view.inputs.stores.is_load_changing {
        return Err(Rejection::LoadChanging);
    }
    if purpose != Purpose::Data {
        check_leader(view, target, change)?;
    }
    if change.is_copy {
        return check_copy(view, &region, source, target, change);
    }
    if region.transferee(change.to).is_none() {
        return Err(Rejection::UnhealthyPeer);
    }
    let mut ends = [change.from, change.to].into_iter();
    let limited = ends.find(|store| !view.in_flight.allows_transfer(*store, view.inputs.config));
    limited.map_or(Ok(()), |store| Err(Rejection::StoreLimit(store)))
}

/// Checks that a replica would obey its rule, and be as well isolated as before.
fn check_layout(view: &View<'_>, region: &RegionView, change: &Change) -> Result<(), Rejection> {
    if region.stores().contains(&change.to) {
        return Err(Rejection::HasReplica);
    }
    let layout = Layout::of(&region.region);
    let is_learner = layout.learners.contains(&change.from);
    let role = if is_learner {
        PeerRole::Learner
    } else {
        PeerRole::Voter
    };
    let moved = layout.clone().without(change.from).with(change.to, role);
    let before = view.misfit(&region.region, &layout);
    let after = view.misfit(&region.region, &moved);
    if let Some(rule) = view.rule(&region.region) {
        let is_allowed = if is_learner {
            rule.allows_learner(change.to)
        } else {
            rule.allows_voter(change.to)
        };
        if !is_allowed || (after.lacks_leader && !before.lacks_leader) {
            return Err(Rejection::Rule(rule.name.clone()));
        }
    }
    let isolation = |misfit: Misfit| (misfit.voters, misfit.replicas);
    if isolation(after) > isolation(before) {
        let shared = moved.shared_domain(&view.inputs.stores.topology);
        return Err(Rejection::Isolation(shared.unwrap_or_default()));
    }
    Ok(())
}

fn check_leader(view: &View<'_>, target: &StoreView, change: &Change) -> Result<(), Rejection> {
    if target.is_slow {
        return Err(Rejection::Slow);
    }
    if target.is_evicted {
        return Err(Rejection::Evicted);
    }
    if !target.is_stable {
        return Err(Rejection::RecentlyReconnected);
    }
    let mut ends = [change.from, change.to].into_iter();
    let unreported = ends.find(|store| !view.inputs.projected.store(*store).knows_leaders());
    unreported.map_or(Ok(()), |store| Err(Rejection::Unreported(store)))
}

fn check_copy(
    view: &View<'_>,
    region: &RegionView,
    source: &StoreView,
    target: &StoreView,
    change: &Change,
) -> Result<(), Rejection> {
    let Change { from, to, .. } = *change;
    let projected = view.inputs.projected;
    if needs_repair(view, region) {
        return Err(Rejection::NeedsRepair);
    }
    if view.inputs.stores.has_waiting_repairs && !source.is_nearly_full {
        return Err(Rejection::RepairsWaiting);
    }
    let bytes = projected
        .region(change.region)
        .and_then(|region| region.bytes);
    let bytes = bytes.unwrap_or(0);
    if target.free_bytes <= bytes.saturating_add(view.in_flight.bytes(to)) {
        return Err(Rejection::Full);
    }
    if let Some(store) = [from, to]
        .into_iter()
        .find(|store| !projected.store(*store).knows_data())
    {
        return Err(Rejection::Unreported(store));
    }
    for (store, change) in [(to, PeerChange::Add), (from, PeerChange::Remove)] {
        if !view.is_within_rate(store, change) {
            return Err(Rejection::RateLimit(store));
        }
    }
    let is_limited = |store: &StoreId| {
        !view
            .in_flight
            .allows_move(*store, bytes, source.is_nearly_full, view.inputs.config)
    };
    let limited = [region.leader, to].into_iter().find(is_limited);
    limited.map_or(Ok(()), |store| Err(Rejection::StoreLimit(store)))
}

/// Returns whether the replica checker has, or may soon have, something to do for a region. A missing learner does not
/// count, because its zone may be down for long.
fn needs_repair(view: &View<'_>, region: &RegionView) -> bool {
    let peers = &region.region.peers;
    let count = |role: PeerRole| peers.iter().filter(|peer| peer.role() == role).count();
    let voters = count(PeerRole::Voter);
    let learners = count(PeerRole::Learner);
    let is_up = |peer: &Peer| {
        view.store(StoreId(peer.store_id))
            .is_some_and(|store| store.status == StoreStatus::Up)
    };
    voters < view.replicas(&region.region)
        || (learners > 0 && planted::is(Planted::LearnersStopBalancing))
        || learners > view.learners(&region.region)
        || voters + learners < peers.len()
        || !region.unhealthy.is_empty()
        || !peers.iter().all(is_up)
}
