//! Balances leaders and data across stores, using only moves whose gain exceeds their cost.
//! [`hot_leader`] balances load.
//!
//! The search starts at the fullest store, with nearly full disks first. For each of its healthy
//! regions it finds the emptiest eligible target, and the move with the best ratio of gain to cost
//! becomes an operator. The scheduler adds that operator to the projected load and repeats until no
//! move is worthwhile. [`super::explain`] calls the same functions, so explanations match decisions.
//!
//! A replica keeps its role and obeys its rule. A move never reduces the isolation of the voters or of
//! all replicas, and a region of unknown size is never moved. A pass examines at most [`REGIONS_PER_PASS`] regions, and the next resumes where it stopped.

pub mod hot_leader;
pub mod hot_split;

use super::operator::Operator;
use super::operator::rates::PeerChange;
use super::operator::step::learner;
use super::operator::step::{Step, replacement};
use super::projected_load::rotate_after;
use super::rules::ResolvedRule;
use super::score::{Distribution, Score};
use super::{LOAD_COST, RegionView, StoreView, View};
use crate::cluster::reports::StoreStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

/// The limit on regions per pass. A higher one delays requests; a lower one slows the balancing of
/// large clusters.
const REGIONS_PER_PASS: usize = 20_000;

/// The reason why a store cannot receive a leader or a replica.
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
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::State(status) => write!(f, "it is {}", status.name()),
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

/// The progress of the search within a pass.
#[derive(Debug, Default)]
pub struct Search {
    budget: usize,
    /// The stores that have no worthwhile leader transfer in this pass.
    no_leader_to_move: BTreeSet<StoreId>,
    /// The same for replica moves.
    no_replica_to_move: BTreeSet<StoreId>,
    /// The cursors of stores with more regions than one pass examines.
    cursors: BTreeMap<StoreId, RegionId>,
}

impl Search {
    /// Starts a pass.
    pub fn begin(&mut self) {
        self.budget = REGIONS_PER_PASS;
        self.no_leader_to_move.clear();
        self.no_replica_to_move.clear();
    }

    /// Returns a store's regions from its cursor on, up to the remaining budget of the pass.
    fn regions<'a>(
        &mut self,
        store: StoreId,
        regions: &'a BTreeSet<RegionId>,
    ) -> impl Iterator<Item = RegionId> + 'a {
        let from = self.cursors.remove(&store).unwrap_or_default();
        let count = regions.len().min(self.budget);
        self.budget -= count;
        let chosen = rotate_after(regions, from).take(count);
        if count < regions.len()
            && let Some(last) = chosen.clone().last()
        {
            self.cursors.insert(store, last);
        }
        chosen
    }
}

/// Returns the next worthwhile leader transfer.
pub fn leaders(view: &View<'_>, search: &mut Search) -> Option<Operator> {
    let projected = view.inputs.projected;
    let all = view.leaders.by_fullness();
    let within_limit = |store: StoreId| {
        let is_supported = projected.store(store).knows_leaders();
        is_supported && view.in_flight.allows_transfer(store, view.inputs.config)
    };
    let accepts = |store: StoreId| view.store(store).is_some_and(StoreView::accepts_leaders);
    let mut targets = view.leaders.targets(1.0).into_iter();
    let emptiest = targets.find(|store| accepts(*store) && within_limit(*store))?;
    for (_, from) in all.iter().rev() {
        let count = view.leaders.score(*from, emptiest, 1.0, 1.0);
        let is_worthwhile = count.is_some_and(Score::is_worthwhile);
        if !is_worthwhile || search.no_leader_to_move.contains(from) || !within_limit(*from) {
            continue;
        }
        let mut best = None;
        let mut ratio = 0.0;
        for id in search.regions(*from, &projected.store(*from).leaders) {
            let Some(projection) = projected
                .region(id)
                .filter(|_| !view.in_flight.has_operator(id))
            else {
                continue;
            };
            for to in &projection.stores {
                let score = score_transfer(view, id, *from, *to).filter(|score| score.beats(ratio));
                let Some(score) = score.filter(|_| accepts(*to)) else {
                    continue;
                };
                let region = view.region(id).filter(|region| region.leader == *from);
                let fits = |region: &RegionView| filter_transfer(view, region, *to).is_none();
                if let Some(region) = region.filter(fits) {
                    best = Some((region, *to));
                    ratio = score.ratio();
                }
            }
            // No other region can have an emptier target.
            if best.as_ref().is_some_and(|(_, to)| *to == emptiest) {
                break;
            }
        }
        let found = best.and_then(|(region, to)| Some((region.transferee(to)?, region)));
        let Some((to, region)) = found else {
            search.no_leader_to_move.insert(*from);
            continue;
        };
        let reason = reason("leaders", &view.leaders, *from, StoreId(to.store_id));
        let steps = vec![Step::TransferLeader { from: *from, to }];
        let id = RegionId(region.region.id);
        return Some(Operator::new(id, &region.region, steps, reason));
    }
    None
}

/// Returns the next worthwhile replica move, provided that `new_id` has an id for the new peer.
pub fn data(view: &View<'_>, search: &mut Search, new_id: Option<u64>) -> Option<Operator> {
    let projected = view.inputs.projected;
    let all = view.data.by_fullness();
    // Filter the stores once for all regions, so that a busy or balanced cluster is cheap to check.
    let nearly_full =
        |store: &StoreId| view.store(*store).is_some_and(|store| store.is_nearly_full);
    let urgent = all.iter().any(|(_, store)| nearly_full(store));
    let mut targets = view.data.targets(projected.mean_weight());
    targets.retain(|store| can_receive(view, *store, urgent));
    let emptiest = *targets.first()?;
    let (first, then): (Vec<&(f64, StoreId)>, Vec<_>) =
        all.iter().rev().partition(|one| nearly_full(&one.1));
    for (_, from) in first.into_iter().chain(then) {
        let totals = projected.store(*from);
        let is_promising = view
            .data
            .may_be_worthwhile(*from, emptiest, projected.mean_weight());
        let may_give = totals.knows_data() && view.is_within_rate(*from, PeerChange::Remove);
        if !is_promising || search.no_replica_to_move.contains(from) || !may_give {
            continue;
        }
        let mut best = None;
        let mut ratio = 0.0;
        for id in search.regions(*from, &totals.regions) {
            let found = best_target(view, id, *from, &targets, ratio);
            if let Some((score, found)) = found {
                best = Some(found);
                ratio = score.ratio();
            }
        }
        let Some(ReplicaMove {
            region,
            to,
            transferee,
        }) = best
        else {
            search.no_replica_to_move.insert(*from);
            continue;
        };
        let id = RegionId(region.region.id);
        let region = region.region;
        let remove = region.peers.iter().find(|peer| peer.store_id == from.0)?;
        let steps = replacement(&region, *remove, learner(new_id?, to), transferee);
        let reason = reason("data", &view.data, *from, to);
        let mut operator = Operator::new(id, &region, steps, reason);
        operator.bytes = projected.region(id)?.bytes?;
        return Some(operator);
    }
    None
}

struct ReplicaMove {
    region: RegionView,
    to: StoreId,
    /// The next leader, if the leader's replica is the one that moves.
    transferee: Option<Peer>,
}

/// Returns whether a store can currently receive any replica.
pub(super) fn can_receive(view: &View<'_>, to: StoreId, urgent: bool) -> bool {
    let store = view.store(to);
    let accepts = store.is_some_and(|store| store.accepts_replicas() && !store.is_busy);
    let within_limit = view
        .in_flight
        .allows_move(to, 0, urgent, view.inputs.config);
    accepts
        && within_limit
        && view.is_within_rate(to, PeerChange::Add)
        && view.inputs.projected.store(to).knows_data()
}

/// Returns the move to the emptiest eligible store, if it beats `ratio`. This runs for every region
/// of a store, so cheap checks come first.
fn best_target(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    targets: &[StoreId],
    ratio: f64,
) -> Option<(Score, ReplicaMove)> {
    let inputs = view.inputs;
    let topology = &view.inputs.stores.topology;
    let projection = inputs.projected.region(id)?;
    let nearly_full = view.store(from)?.is_nearly_full;
    let sender_within_limit = |leader: &StoreId| {
        let bytes = projection.bytes.unwrap_or(0);
        view.in_flight
            .allows_move(*leader, bytes, nearly_full, inputs.config)
    };
    if view.in_flight.has_operator(id) || !projection.leader.iter().all(sender_within_limit) {
        return None;
    }
    let current = topology.colocation(&projection.stores);
    let mut after = projection.stores.clone();
    let place = after.iter().position(|store| *store == from)?;
    let mut region = None;
    for to in targets {
        // The remaining stores are fuller and score lower.
        score_data(view, id, from, *to).filter(|score| score.beats(ratio))?;
        let score = score_move(view, id, from, *to, None).filter(|score| score.beats(ratio));
        after[place] = *to;
        let outgoing = !projection.stores.contains(to) && topology.colocation(&after) <= current;
        if score.is_none() || !outgoing {
            continue;
        }
        let region = match &region {
            Some(region) => region,
            None => region.insert(view.region(id).filter(|one| !needs_repair(view, one))?),
        };
        if filter_move(view, region, from, *to).is_some() {
            continue;
        }
        let transferee = choose_transferee(view, region, from);
        let score = score_move(view, id, from, *to, transferee)?;
        let region = region.clone();
        let to = *to;
        return score.beats(ratio).then_some((
            score,
            ReplicaMove {
                region,
                to,
                transferee,
            },
        ));
    }
    None
}

/// Chooses the next leader when the replica on `from` moves. Returns `None` if that replica does
/// not lead or no other can; a sole replica waits for the new one.
pub(super) fn choose_transferee(
    view: &View<'_>,
    region: &RegionView,
    from: StoreId,
) -> Option<Peer> {
    if region.leader != from {
        return None;
    }
    let accepts = |store: &StoreId| {
        let accepts = view.store(*store).is_some_and(StoreView::accepts_leaders);
        accepts && view.forbids_leader(region, *store).is_none()
    };
    let transferees = region
        .stores()
        .into_iter()
        .filter(|store| *store != from && accepts(store));
    let id = RegionId(region.region.id);
    let transferees = transferees.filter_map(|store| {
        Some((
            score_transfer(view, id, from, store)?,
            region.transferee(store)?,
        ))
    });
    let best = transferees.max_by(|(one, _), (other, _)| one.gain.total_cmp(&other.gain));
    best.map(|(_, transferee)| transferee)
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
        || learners > view.learners(&region.region)
        || voters + learners < peers.len()
        || !region.unhealthy.is_empty()
        || !peers.iter().all(is_up)
}

/// Scores a leader transfer.
pub fn score_transfer(view: &View<'_>, id: RegionId, from: StoreId, to: StoreId) -> Option<Score> {
    let work = view.inputs.projected.region(id)?.transferable_load();
    let count = view.leaders.score(from, to, 1.0, 1.0)?;
    Some(count + view.score_load(from, to, work))
}

/// Scores a replica move, and the transfer to `transferee` that precedes it. Returns `None` if the size is unknown.
pub(super) fn score_move(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    to: StoreId,
    transferee: Option<Peer>,
) -> Option<Score> {
    if let Some(transferee) = transferee {
        return score_leader_move(view, id, from, StoreId(transferee.store_id), to);
    }
    let projection = view.inputs.projected.region(id)?;
    let work = match projection.stores.len() {
        1 => projection.leader_load,
        _ => projection.follower_load,
    };
    Some(score_data(view, id, from, to)? + view.score_load(from, to, work as f64))
}

/// Scores the move of the leader's replica, including the leader transfer that precedes it.
fn score_leader_move(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    transferee: StoreId,
    to: StoreId,
) -> Option<Score> {
    let projection = view.inputs.projected.region(id)?;
    let transferred = projection.transferable_load();
    let follower_load = projection.follower_load as f64;
    let all = transferred + follower_load;
    let load = [(from, -all), (transferee, transferred), (to, follower_load)];
    let score = score_data(view, id, from, to)? + view.leaders.score(from, transferee, 1.0, 1.0)?;
    Some(score + view.load.shift(&load, LOAD_COST * all))
}

/// Scores a replica move by size alone.
pub(super) fn score_data(
    view: &View<'_>,
    id: RegionId,
    from: StoreId,
    to: StoreId,
) -> Option<Score> {
    let projected = view.inputs.projected;
    let projection = projected
        .region(id)
        .filter(|projection| projection.bytes.is_some())?;
    let size = projected.weight(projection);
    view.data
        .score(from, to, size, size + projected.mean_weight())
}

/// Returns the reason why `to` cannot lead the region now, if any.
pub fn filter_transfer(view: &View<'_>, region: &RegionView, to: StoreId) -> Option<Rejection> {
    let inputs = view.inputs;
    let config = view.inputs.config;
    let store = view.store(to)?;
    let mut busy = [region.leader, to].into_iter();
    let busy = busy.find(|store| !view.in_flight.allows_transfer(*store, config));
    let unreported = [region.leader, to]
        .into_iter()
        .find(|store| !inputs.projected.store(*store).knows_leaders());
    Some(match () {
        () if store.status != StoreStatus::Up => Rejection::State(store.status),
        () if store.is_busy => Rejection::Busy,
        () if store.is_slow => Rejection::Slow,
        () if store.is_evicted => Rejection::Evicted,
        () if !store.is_stable => Rejection::RecentlyReconnected,
        () if region.transferee(to).is_none() => Rejection::UnhealthyPeer,
        () if let Some(rule) = view.forbids_leader(region, to) => {
            Rejection::Rule(rule.name.clone())
        }
        () if let Some(store) = unreported => Rejection::Unreported(store),
        () => return busy.map(Rejection::StoreLimit),
    })
}

/// Returns the reason why the replica on `from` cannot move to `to` now, if any.
pub fn filter_move(
    view: &View<'_>,
    region: &RegionView,
    from: StoreId,
    to: StoreId,
) -> Option<Rejection> {
    let inputs = view.inputs;
    let config = view.inputs.config;
    let store = view.store(to)?;
    let stores = region.stores();
    let bytes = inputs
        .projected
        .region(RegionId(region.region.id))?
        .bytes
        .unwrap_or(0);
    let nearly_full = view.store(from)?.is_nearly_full;
    let mut senders = [region.leader, to].into_iter();
    let busy = senders.find(|store| {
        !view
            .in_flight
            .allows_move(*store, bytes, nearly_full, config)
    });
    let unreported = [from, to]
        .into_iter()
        .find(|store| !inputs.projected.store(*store).knows_data());
    Some(match () {
        () if needs_repair(view, region) => Rejection::NeedsRepair,
        () if stores.contains(&to) => Rejection::HasReplica,
        () if store.status != StoreStatus::Up => Rejection::State(store.status),
        () if store.is_busy => Rejection::Busy,
        () if let Some(rule) = rule_against(view, region, from, to) => {
            Rejection::Rule(rule.name.clone())
        }
        () if store.free_bytes <= bytes.saturating_add(view.in_flight.bytes(to)) => Rejection::Full,
        () if let Some(store) = unreported => Rejection::Unreported(store),
        () if let Some(shared) = lost_isolation(view, region, from, to) => {
            Rejection::Isolation(shared)
        }
        () if !view.is_within_rate(to, PeerChange::Add) => Rejection::RateLimit(to),
        () if !view.is_within_rate(from, PeerChange::Remove) => Rejection::RateLimit(from),
        () => return busy.map(Rejection::StoreLimit),
    })
}

/// Returns the region's rule if moving the replica on `from` to `to` would violate it.
fn rule_against<'a>(
    view: &View<'a>,
    region: &RegionView,
    from: StoreId,
    to: StoreId,
) -> Option<&'a ResolvedRule> {
    let rule = view.rule(&region.region)?;
    let voters = region.stores_with(PeerRole::Voter);
    if !voters.contains(&from) {
        return Some(rule).filter(|rule| !rule.allows_learner(to));
    }
    // The replica checker only transfers leadership, so it could not undo the loss of the last preferred store.
    let mut others = voters.iter().filter(|store| **store != from).chain([&to]);
    let keeps_leader =
        !rule.prefers_leader(from) || others.any(|store| rule.prefers_leader(*store));
    Some(rule).filter(|rule| !rule.allows_voter(to) || !keeps_leader)
}

/// Describes the failure domain that more replicas would share after a move.
fn lost_isolation(
    view: &View<'_>,
    region: &RegionView,
    from: StoreId,
    to: StoreId,
) -> Option<String> {
    let topology = &view.inputs.stores.topology;
    // A voter that leaves a learner's zone for another voter's keeps the count of all pairs, but risks the quorum.
    [region.stores_with(PeerRole::Voter), region.stores()]
        .into_iter()
        .find_map(|before| {
            let moved = |store: &StoreId| if *store == from { to } else { *store };
            let after = Vec::from_iter(before.iter().map(moved));
            let is_worse = topology.colocation(&after) > topology.colocation(&before);
            let shared = topology.closest(&after).filter(|_| is_worse)?;
            Some(shared.to_string())
        })
}

/// Describes the imbalance that motivates an operator.
pub(super) fn reason(
    what: &str,
    distribution: &Distribution,
    from: StoreId,
    to: StoreId,
) -> String {
    let share = |store| 100.0 * distribution.fullness(store).unwrap_or(0.0);
    format!(
        "balance {what}: store {} has {:.0} % of its share, store {} {:.0} %",
        from.0,
        share(from),
        to.0,
        share(to)
    )
}

#[cfg(test)]
mod tests;
