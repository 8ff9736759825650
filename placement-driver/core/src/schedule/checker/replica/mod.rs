//! The replica checker, which keeps every region fully replicated on live, well-isolated stores.
//!
//! It applies the first matching row:
//!
//! | condition | action |
//! |---|---|
//! | joint configuration | leave it |
//! | leader on a draining or evicted store, or against its rule | transfer leadership |
//! | learner on a lost store | remove it |
//! | voter on a lost store, and surplus voters | remove it |
//! | voter on a lost store | replace it through a learner |
//! | corrupt voter, and no store for a replacement | remove it if all others are healthy |
//! | too few voters | add a learner and promote it |
//! | too many voters or learners | remove or demote one ([`surplus`]) |
//! | a better [`Misfit`] is possible | move a voter, add a learner or swap roles ([`improve`]) |
//!
//! A corrupt replica counts as lost. A region that has an operator is skipped.
//!
//! A new replica goes to a store that is Up, has space and holds no replica of the region. The
//! checker prefers the lowest [`Misfit`], and then the emptiest store.

mod improve;
mod surplus;

use crate::cluster::reports::StoreStatus;
use crate::planted::{self, Planted};
use crate::schedule::layout::{Layout, Misfit};
use crate::schedule::operator::Operator;
use crate::schedule::operator::rates::PeerChange;
use crate::schedule::operator::step::{Step, learner, replacement, swap};
use crate::schedule::score::Score;
use crate::schedule::{RegionView, StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::placementpb::Scheduler;

#[derive(Clone, Debug, PartialEq)]
pub enum CheckResult {
    /// The region needs no repair, or already has an operator.
    Healthy,
    Repair(Operator),
    /// The repair has to wait for a store limit or for ids.
    Throttled,
    /// The region cannot be repaired, for this reason.
    Stuck(String),
}

/// Checks one region. A repair that adds a peer requires `new_id`.
pub fn check(view: &View<'_>, id: RegionId, new_id: Option<u64>) -> CheckResult {
    if view.in_flight.has_operator(id) {
        return CheckResult::Healthy;
    }
    let Some(region) = view.region(id) else {
        return CheckResult::Healthy;
    };
    check_region(view, &region, new_id)
}

/// Checks a region as it is or may be one day, regardless of its operator.
pub fn check_region(view: &View<'_>, region: &RegionView, new_id: Option<u64>) -> CheckResult {
    let id = RegionId(region.region.id);
    let checker = Checker {
        view,
        region,
        new_id,
    };
    match checker.plan() {
        Ok(Some(Plan { steps, reason })) => {
            let mut operator = Operator::new(id, &region.region, steps, reason);
            operator.bytes = checker.bytes();
            if view.is_within_rates(&operator) {
                CheckResult::Repair(operator)
            } else {
                CheckResult::Throttled
            }
        }
        Ok(None) => CheckResult::Healthy,
        Err(result) => result,
    }
}

/// Counts a region's replicas on lost stores, which determines its repair priority.
pub fn lost_replicas(view: &View<'_>, id: RegionId) -> usize {
    let region = view.inputs.map.by_id(id);
    let peers = region.iter().flat_map(|region| &region.peers);
    let lost = |peer: &&Peer| {
        view.store(StoreId(peer.store_id))
            .is_none_or(|store| store.is_lost())
    };
    peers.filter(lost).count()
}

/// Returns the reason why a replica must be replaced, if any.
pub(super) fn lost_reason(view: &View<'_>, region: &RegionView, peer: &Peer) -> Option<String> {
    let store = StoreId(peer.store_id);
    if region.corrupt.contains(&store) {
        return Some(format!("replica on store {} is corrupt", store.0));
    }
    let known = view.store(store);
    let lost = known.is_none_or(|store| store.is_lost());
    let status = known.map_or("unknown", |store| store.status.name());
    lost.then(|| format!("store {} is {status}", store.0))
}

struct Checker<'a, 'b> {
    view: &'a View<'b>,
    region: &'a RegionView,
    new_id: Option<u64>,
}

/// The steps that repair a region, and the reason that their operator shows.
struct Plan {
    steps: Vec<Step>,
    reason: String,
}

impl Plan {
    fn new(steps: Vec<Step>, reason: String) -> Self {
        Self { steps, reason }
    }
}

impl Checker<'_, '_> {
    fn bytes(&self) -> u64 {
        let projection = self
            .view
            .inputs
            .projected
            .region(RegionId(self.region.region.id));
        projection
            .and_then(|projection| projection.bytes)
            .unwrap_or(0)
    }

    /// Returns whether to remove a corrupt replica first, so that its own store can take the
    /// replacement once it is clean. A corrupt third replica adds no safety to two healthy ones.
    fn replaces_in_place(&self, peer: &Peer, voters: usize) -> bool {
        let corrupt = self.region.corrupt.contains(&StoreId(peer.store_id));
        corrupt && voters > 2 && self.receivers().is_empty()
    }

    fn plan(&self) -> Result<Option<Plan>, CheckResult> {
        let peers = &self.region.region.peers;
        let of_role = |role: PeerRole| peers.iter().filter(move |peer| peer.role() == role);
        let joint = [PeerRole::IncomingVoter, PeerRole::DemotingVoter];
        if peers.iter().any(|peer| joint.contains(&peer.role())) {
            let reason = "region is still in a joint state".into();
            return Ok(Some(Plan::new(vec![Step::LeaveJoint], reason)));
        }
        if let Some(operator) = self.evict_leader()? {
            return Ok(Some(operator));
        }
        if let Some(operator) = self.fix_leader()? {
            return Ok(Some(operator));
        }
        let lost = |peer: &Peer| {
            let reason = lost_reason(self.view, self.region, peer)?;
            Some((*peer, reason))
        };
        if let Some((lost, reason)) = of_role(PeerRole::Learner).find_map(lost) {
            let plan = Plan::new(vec![Step::Remove(lost)], format!("{reason} (learner)"));
            return Ok(Some(plan));
        }
        let learners: Vec<Peer> = of_role(PeerRole::Learner).copied().collect();
        let spare = self.surplus_learner(&learners);
        // Promote a permanent learner if no other store can take a voter.
        let only = || learners.first().filter(|_| self.receivers().is_empty());
        let learner = spare.or_else(|| only().copied());
        let voters: Vec<Peer> = of_role(PeerRole::Voter).copied().collect();
        let wanted = self.view.replicas(&self.region.region);
        let lost: Vec<_> = voters.iter().filter_map(lost).collect();
        match lost.first().cloned() {
            Some((one, reason))
                if lost.len() == 1 && self.replaces_in_place(&one, voters.len()) =>
            {
                Ok(Some(Plan::new(vec![Step::Remove(one)], reason)))
            }
            Some((one, reason)) if voters.len() > wanted => {
                Ok(Some(Plan::new(vec![Step::Remove(one)], reason)))
            }
            Some((one, reason)) => self.replace(one, reason, learner).map(Some),
            None if voters.len() < wanted => self.add_voter(learner).map(Some),
            None if voters.len() > wanted => Ok(surplus::of_voters(self, &voters, &learners)),
            None => match spare {
                Some(learner) => Ok(Some(surplus::of_learners(self, &voters, learner))),
                None => improve::plan(self, &voters, &learners),
            },
        }
    }

    /// Transfers leadership to a store that the region's rule prefers.
    fn fix_leader(&self) -> Result<Option<Plan>, CheckResult> {
        let from = self.region.leader;
        let Some((rule, stores)) = self.view.preferred_leaders(self.region) else {
            return Ok(None);
        };
        if stores.contains(&from) {
            return Ok(None);
        }
        let emptiest = self.view.leaders.targets(1.0).into_iter();
        let mut transferees = emptiest.filter(|id| stores.contains(id));
        let Some(to) = transferees.find_map(|id| self.region.transferee(id)) else {
            return Ok(None);
        };
        if self
            .view
            .in_flight
            .allows_transfer(from, self.view.inputs.config)
        {
            Ok(Some(Plan::new(
                vec![Step::TransferLeader { from, to }],
                format!("rule {}: leader is not on a preferred store", rule.name),
            )))
        } else {
            Err(CheckResult::Throttled)
        }
    }

    /// Returns a learner in excess of those that the rule requires.
    fn surplus_learner(&self, learners: &[Peer]) -> Option<Peer> {
        let region = &self.region.region;
        let is_many = learners.len() > self.view.learners(region);
        let rule = self.view.rule(region);
        let fits =
            |peer: &Peer| rule.is_some_and(|rule| rule.allows_learner(StoreId(peer.store_id)));
        let last = learners.iter().max_by_key(|peer| (!fits(peer), peer.id));
        last.filter(|_| is_many).copied()
    }

    /// Transfers leadership off a draining or evicted store. This comes first because it copies no data.
    fn evict_leader(&self) -> Result<Option<Plan>, CheckResult> {
        let from = self.region.leader;
        let (is_draining, reason) = match self.view.store(from) {
            Some(store) if store.status.is_draining() => (true, "is being emptied"),
            Some(store) if store.is_evicted => (false, "is in evict-leader-scheduler"),
            _ => return Ok(None),
        };
        let mut emptiest = self.view.leaders.targets(1.0);
        emptiest.sort_by_key(|id| {
            self.view
                .store(*id)
                .map(|one| (one.is_evicted, one.is_slow))
        });
        let transferees = emptiest.into_iter().filter(|id| {
            // A store that is leaving may pass its leaders even to an evicted one.
            let takes =
                |one: &StoreView| one.status == StoreStatus::Up && (is_draining || !one.is_evicted);
            self.view.store(*id).is_some_and(takes)
        });
        let Some(to) = transferees
            .filter_map(|id| self.region.transferee(id))
            .next()
        else {
            return Ok(None);
        };
        let config = self.view.inputs.config;
        if self.view.in_flight.allows_transfer(from, config) {
            Ok(Some(Plan::new(
                vec![Step::TransferLeader { from, to }],
                format!("store {} {reason}", from.0),
            )))
        } else {
            Err(CheckResult::Throttled)
        }
    }

    fn replace(
        &self,
        lost: Peer,
        reason: String,
        learner: Option<Peer>,
    ) -> Result<Plan, CheckResult> {
        if let Some(add) = learner {
            let mut steps = swap(&self.region.region, add, lost);
            steps.push(Step::Remove(lost));
            return Ok(Plan::new(steps, reason));
        }
        let add = self.new_peer(Some(lost))?;
        Ok(Plan::new(
            replacement(&self.region.region, lost, add, None),
            reason,
        ))
    }

    fn add_voter(&self, learner: Option<Peer>) -> Result<Plan, CheckResult> {
        let reason = format!(
            "fewer than {} replicas",
            self.view.replicas(&self.region.region)
        );
        if let Some(learner) = learner {
            return Ok(Plan::new(vec![Step::Promote(learner)], reason));
        }
        let new = self.new_peer(None)?;
        Ok(Plan::new(
            vec![Step::AddLearner(new), Step::Promote(new)],
            reason,
        ))
    }

    /// Returns the stores that can take a new replica, emptiest first.
    fn receivers(&self) -> Vec<StoreId> {
        let stores = self.region.stores();
        let bytes = self.bytes();
        let all = self.view.inputs.stores.by_id.iter();
        let fit = all.filter(|(id, store)| {
            store.accepts_replicas() && store.free_bytes > bytes && !stores.contains(id)
        });
        let size = self
            .view
            .inputs
            .projected
            .weight_of(RegionId(self.region.region.id));
        let mut ranked =
            Vec::from_iter(fit.map(|(id, _)| (self.view.data.target_rank(*id, size), *id)));
        ranked.sort_by(|one, other| one.0.total_cmp(&other.0));
        ranked.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns whether the balancer would move this region's replica between two stores.
    fn is_worth_moving(&self, from: StoreId, to: StoreId) -> bool {
        let projected = self.view.inputs.projected;
        let size = projected.weight_of(RegionId(self.region.region.id));
        let score = self
            .view
            .data
            .score(from, to, size, size + projected.mean_weight());
        self.view.is_running(Scheduler::BalanceData) && score.is_some_and(Score::is_worthwhile)
    }

    /// Returns the stores for a new voter that give the lowest misfit, emptiest first.
    fn targets(&self, outgoing: Option<Peer>) -> Vec<StoreId> {
        let region = &self.region.region;
        let mut remaining = self.view.live_layout(region);
        if let Some(outgoing) = outgoing {
            remaining = remaining.without(StoreId(outgoing.store_id));
        }
        let rate = |id| {
            (
                self.view
                    .misfit(region, &remaining.clone().with(id, PeerRole::Voter)),
                id,
            )
        };
        let mut rated: Vec<(Misfit, StoreId)> = self.receivers().into_iter().map(rate).collect();
        if planted::is(Planted::LostReplicasIsolate) {
            let current = self.view.misfit(region, &Layout::of(region));
            rated.retain(|(misfit, _)| misfit.replicas <= current.replicas);
        }
        let lowest = rated.iter().map(|(misfit, _)| misfit).min().cloned();
        rated.retain(|(misfit, _)| Some(misfit) == lowest.as_ref());
        rated.into_iter().map(|(_, id)| id).collect()
    }

    /// Explains why a replica must stay instead of moving to a store that its rule forbids: it is healthy and correctly placed, and
    /// only has to go because its store is being emptied.
    fn must_stay(&self, peer: Peer) -> Option<String> {
        let id = StoreId(peer.store_id);
        let rule = self.view.rule(&self.region.region)?;
        let store = self.view.store(id)?;
        let is_healthy = store.is_responsive && !self.region.corrupt.contains(&id);
        (store.status.is_draining() && is_healthy && rule.allows_voter(id)).then(|| {
            format!(
                "placement rule {} allows no other store that has space: add a matching store, \
                 change the rule, or keep store {}",
                rule.name, id.0
            )
        })
    }

    fn new_peer(&self, outgoing: Option<Peer>) -> Result<Peer, CheckResult> {
        // A store with a higher misfit is no way around a limit, because the replica would have to move again.
        let targets = self.targets(outgoing);
        let is_allowed = |store: &StoreId| self.view.forbids(&self.region.region, *store).is_none();
        // Otherwise, violating the rule is better than staying under-replicated.
        if !targets.first().is_some_and(is_allowed)
            && let Some(reason) = outgoing.and_then(|peer| self.must_stay(peer))
        {
            return Err(CheckResult::Stuck(reason));
        }
        if targets.is_empty() {
            return Err(CheckResult::Stuck(self.no_target()));
        }
        let is_free = |store: &StoreId| {
            self.view
                .in_flight
                .allows_repair(*store, self.view.inputs.config)
                && self.view.is_within_rate(*store, PeerChange::Add)
        };
        let store = targets
            .into_iter()
            .find(is_free)
            .ok_or(CheckResult::Throttled)?;
        let id = self.new_id.ok_or(CheckResult::Throttled)?;
        Ok(learner(id, store))
    }

    /// Explains why no store can take another replica.
    fn no_target(&self) -> String {
        let stores = self.region.stores();
        let others = self.view.inputs.stores.by_id.iter();
        let others = others
            .filter(|(id, store)| !stores.contains(id) && store.status != StoreStatus::Tombstone);
        let reasons: Vec<_> = others
            .map(|(id, store)| match store.status {
                StoreStatus::Up => format!("store {} is full, busy or has corrupt data", id.0),
                other => format!("store {} is {}", id.0, other.name()),
            })
            .collect();
        if reasons.is_empty() {
            "every store has a replica already: add a store".into()
        } else {
            format!("{}: add a store", reasons.join(", "))
        }
    }
}

#[cfg(test)]
mod tests;
