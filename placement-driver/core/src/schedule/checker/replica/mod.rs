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
//! | too many voters | remove a follower |
//! | surplus learner | remove it |
//! | voter on a store that its rule forbids | move it to an allowed store |
//! | missing or misplaced learner | add one on an allowed store |
//! | co-located voters, and a better isolated learner | swap their roles |
//! | co-located replicas, and a better isolated store | move one there |
//!
//! A corrupt replica counts as lost. A region that has an operator is skipped.
//!
//! A new replica goes to a store that is Up, has space and holds no replica of the region. The
//! checker prefers stores that the rule allows, then the best isolation, then the emptiest store.

use crate::cluster::reports::StoreStatus;
use crate::planted::{self, Planted};
use crate::schedule::operator::Operator;
use crate::schedule::operator::rates::PeerChange;
use crate::schedule::operator::step::{Step, learner, replacement};
use crate::schedule::topology::Colocation;
use crate::schedule::{RegionView, StoreView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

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
    let checker = Checker {
        view,
        region: &region,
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
        corrupt && voters > 2 && self.targets(None, false).is_empty()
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
        let only = || {
            learners
                .first()
                .filter(|_| self.targets(None, false).is_empty())
        };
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
            None if voters.len() > wanted => Ok(self.remove_surplus_voter(&voters)),
            None => match spare {
                Some(learner) => {
                    let reason = format!("learner {} is not needed", learner.id);
                    Ok(Some(Plan::new(vec![Step::Remove(learner)], reason)))
                }
                None => self.improve_placement(&voters, &learners),
            },
        }
    }

    /// Improves the placement of a region that has the right number of healthy voters.
    fn improve_placement(
        &self,
        voters: &[Peer],
        learners: &[Peer],
    ) -> Result<Option<Plan>, CheckResult> {
        if let Some(operator) = self.fix_voters(voters)? {
            return Ok(Some(operator));
        }
        if let Some(operator) = self.fix_learners(learners)? {
            return Ok(Some(operator));
        }
        match self.swap_roles(voters, learners) {
            Some(operator) => Ok(Some(operator)),
            None => self.improve_isolation(voters),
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

    /// Moves a voter off a store that its rule forbids.
    fn fix_voters(&self, voters: &[Peer]) -> Result<Option<Plan>, CheckResult> {
        let region = &self.region.region;
        let forbidden = |peer: &&Peer| self.view.forbids(region, StoreId(peer.store_id)).is_some();
        let outgoing = voters.iter().find(forbidden).copied();
        let Some(outgoing) = outgoing.filter(|_| !planted::is(Planted::RulesForgetVoters)) else {
            return Ok(None);
        };
        let store = StoreId(outgoing.store_id);
        let name = self.view.rule(region).map_or("", |rule| &rule.name);
        let reason = format!("rule {name}: voter not allowed on store {}", store.0);
        let targets = self.targets(Some(outgoing), true);
        if targets.is_empty() {
            let reason = format!("{reason}, but no other matching store has space");
            return Err(CheckResult::Stuck(reason));
        }
        let add = learner(
            self.new_id.ok_or(CheckResult::Throttled)?,
            self.first_available(targets)?,
        );
        let others = voters.iter().filter(|peer| peer.id != outgoing.id);
        let transferee = others
            .filter_map(|peer| self.region.transferee(StoreId(peer.store_id)))
            .next();
        let transferee = transferee.filter(|_| store == self.region.leader);
        let steps = replacement(region, outgoing, add, transferee);
        Ok(Some(Plan::new(steps, reason)))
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

    /// Adds or moves learners to satisfy the rule.
    fn fix_learners(&self, learners: &[Peer]) -> Result<Option<Plan>, CheckResult> {
        let region = &self.region.region;
        let Some(rule) = self.view.rule(region).filter(|rule| rule.learners > 0) else {
            return Ok(None);
        };
        let mut there = learners.iter();
        let outgoing = there.find(|peer| !rule.allows_learner(StoreId(peer.store_id)));
        let reason = match outgoing {
            Some(peer) => format!(
                "rule {}: learner not allowed on store {}",
                rule.name, peer.store_id
            ),
            None if learners.len() < rule.learners as usize => {
                format!("rule {}: fewer than {} learners", rule.name, rule.learners)
            }
            None => return Ok(None),
        };
        let mut targets = self.targets(outgoing.copied(), false);
        targets.retain(|(_, store)| rule.allows_learner(*store));
        if targets.is_empty() {
            let reason = format!("{reason}, but no other matching store has space");
            return Err(CheckResult::Stuck(reason));
        }
        let add = learner(
            self.new_id.ok_or(CheckResult::Throttled)?,
            self.first_available(targets)?,
        );
        let steps = match outgoing {
            Some(outgoing) => replacement(region, *outgoing, add, None),
            None => vec![Step::AddLearner(add)],
        };
        Ok(Some(Plan::new(steps, reason)))
    }

    /// Returns the first target that the store limits allow.
    fn first_available(&self, targets: Vec<(Colocation, StoreId)>) -> Result<StoreId, CheckResult> {
        let bytes = self.bytes();
        let config = self.view.inputs.config;
        let in_flight = &self.view.in_flight;
        let within_limit = |store: &StoreId| in_flight.allows_move(*store, bytes, false, config);
        let to = targets
            .into_iter()
            .map(|(_, store)| store)
            .filter(|store| self.view.is_within_rate(*store, PeerChange::Add))
            .find(within_limit);
        to.filter(|_| within_limit(&self.region.leader))
            .ok_or(CheckResult::Throttled)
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
            let exchange = Step::Exchange { add, remove: lost };
            return Ok(Plan::new(
                vec![exchange, Step::LeaveJoint, Step::Remove(lost)],
                reason,
            ));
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

    /// Removes a surplus follower. In order, it prefers one that violates the rule, whose removal
    /// leaves the best isolation, on the fullest store, and with the newest id.
    fn remove_surplus_voter(&self, voters: &[Peer]) -> Option<Plan> {
        let others = voters.iter();
        let others = others.filter(|peer| peer.store_id != self.region.leader.0);
        let stores = self.view.live_stores(&self.region.stores());
        let key = |peer: &&Peer| {
            let store = StoreId(peer.store_id);
            let left: Vec<_> = stores
                .iter()
                .filter(|one| **one != store)
                .copied()
                .collect();
            let full = self.view.data.fullness(store).unwrap_or(f64::MAX);
            let allowed = self.view.forbids(&self.region.region, store).is_none();
            let colocation = self.view.inputs.stores.topology.colocation(&left);
            ((allowed, colocation), -full, std::cmp::Reverse(peer.id))
        };
        let chosen = others.min_by(|one, other| {
            let one = key(one);
            let other = key(other);
            one.0
                .cmp(&other.0)
                .then(one.1.total_cmp(&other.1))
                .then(one.2.cmp(&other.2))
        })?;
        let reason = format!(
            "more than {} replicas",
            self.view.replicas(&self.region.region)
        );
        Some(Plan::new(vec![Step::Remove(*chosen)], reason))
    }

    /// Improves isolation without moving data, by swapping the roles of a learner and a voter.
    fn swap_roles(&self, voters: &[Peer], learners: &[Peer]) -> Option<Plan> {
        let rule = self.view.rule(&self.region.region)?;
        let topology = &self.view.inputs.stores.topology;
        let stores = |peers: &mut dyn Iterator<Item = &Peer>| -> Vec<_> {
            peers.map(|peer| StoreId(peer.store_id)).collect()
        };
        let now = stores(&mut voters.iter());
        let current = topology.colocation(&now);
        let shared = topology.closest(&now)?;
        let fits = |add: &Peer, remove: &Peer| {
            let [add, remove] = [add, remove].map(|peer| StoreId(peer.store_id));
            rule.allows_voter(add) && rule.allows_learner(remove) && remove != self.region.leader
        };
        let pairs = learners.iter().flat_map(|add| {
            let removed = voters.iter().filter(move |remove| fits(add, remove));
            removed.map(move |remove| (add, remove))
        });
        let colocation = |(add, remove): &(&Peer, &Peer)| {
            let others = voters.iter().filter(|peer| peer.id != remove.id);
            topology.colocation(&stores(&mut others.chain([*add])))
        };
        let best = pairs.min_by_key(colocation).filter(|pair| {
            let healthy = self.region.unhealthy.is_empty();
            healthy && colocation(pair) < current
        });
        let (add, remove) = best.map(|(add, remove)| (*add, *remove))?;
        let reason = format!("{shared}, store {} does not", add.store_id);
        Some(Plan::new(
            vec![Step::Exchange { add, remove }, Step::LeaveJoint],
            reason,
        ))
    }

    /// Moves a co-located replica to a better isolated store, within the store limits.
    fn improve_isolation(&self, voters: &[Peer]) -> Result<Option<Plan>, CheckResult> {
        let topology = &self.view.inputs.stores.topology;
        let stores = self.region.stores();
        let current = topology.colocation(&stores);
        let Some(shared) = topology
            .closest(&stores)
            .filter(|_| self.region.unhealthy.is_empty())
        else {
            return Ok(None);
        };
        let better = |peer: &Peer| {
            let best = self.targets(Some(*peer), true).into_iter().next()?;
            (best.0 < current).then_some((best.0, *peer, best.1))
        };
        // Prefer moving a follower.
        let leads = |peer: &Peer| peer.store_id == self.region.leader.0;
        let moves = voters.iter().filter_map(better);
        let best = moves.min_by_key(|(colocation, peer, _)| (colocation.clone(), leads(peer)));
        let Some((_, remove, to)) = best else {
            return Ok(None);
        };
        let bytes = self.bytes();
        let config = self.view.inputs.config;
        let ends = [to, self.region.leader];
        if !ends.iter().all(|store| {
            self.view
                .in_flight
                .allows_move(*store, bytes, false, config)
        }) {
            return Err(CheckResult::Throttled);
        }
        let add = learner(self.new_id.ok_or(CheckResult::Throttled)?, to);
        let steps = replacement(&self.region.region, remove, add, None);
        Ok(Some(Plan::new(
            steps,
            format!("{shared}, store {} does not", to.0),
        )))
    }

    /// Returns the candidate stores for a new replica, best first. The arguments are the replica
    /// that it replaces and whether to enforce the placement rule.
    fn targets(&self, outgoing: Option<Peer>, enforce_rule: bool) -> Vec<(Colocation, StoreId)> {
        let stores = self.region.stores();
        let remains: Vec<_> = stores
            .iter()
            .filter(|store| outgoing.is_none_or(|peer| peer.store_id != store.0))
            .copied()
            .collect();
        let remains = self.view.live_stores(&remains);
        let bytes = self.bytes();
        let known = &self.view.inputs.stores;
        let isolation_may_fall = |id: &StoreId| {
            let with: Vec<_> = remains.iter().chain([id]).copied().collect();
            let current = known.topology.colocation(&stores);
            !planted::is(Planted::LostReplicasIsolate)
                || known.topology.colocation(&with) <= current
        };
        let fits = known.by_id.iter().filter(|(id, store)| {
            let fits = store.accepts_replicas() && store.free_bytes > bytes;
            let may = !enforce_rule || self.view.forbids(&self.region.region, **id).is_none();
            fits && may && !stores.contains(id) && isolation_may_fall(id)
        });
        let mut targets: Vec<_> = fits
            .map(|(id, _)| {
                let with: Vec<_> = remains.iter().chain([id]).copied().collect();
                let full = self
                    .view
                    .data
                    .target_rank(*id, self.view.inputs.projected.mean_weight());
                (known.topology.colocation(&with), full, *id)
            })
            .collect();
        targets.sort_by(|one, other| {
            one.0
                .cmp(&other.0)
                .then(one.1.total_cmp(&other.1))
                .then(one.2.cmp(&other.2))
        });
        targets
            .into_iter()
            .map(|(colocation, _, id)| (colocation, id))
            .collect()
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
        let mut targets = self.targets(outgoing, true);
        if targets.is_empty() {
            if let Some(reason) = outgoing.and_then(|peer| self.must_stay(peer)) {
                return Err(CheckResult::Stuck(reason));
            }
            // Violating the rule is better than staying under-replicated.
            targets = self.targets(outgoing, false);
        }
        if targets.is_empty() {
            return Err(CheckResult::Stuck(self.no_target()));
        }
        let config = self.view.inputs.config;
        let free = |(_, store): &(Colocation, StoreId)| {
            self.view.in_flight.allows_repair(*store, config)
                && self.view.is_within_rate(*store, PeerChange::Add)
        };
        // Wait for a store with the best isolation, or the replica would have to move again.
        let best = targets[0].0.clone();
        let as_good = targets
            .into_iter()
            .take_while(|(colocation, _)| *colocation == best);
        let (_, store) = as_good
            .into_iter()
            .find(free)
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
