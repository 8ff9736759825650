//! The replica checker, which keeps every region fully replicated on live, well-isolated stores.
//!
//! It applies the first matching row:
//!
//! | condition | action |
//! |---|---|
//! | joint configuration | leave it |
//! | leader on a draining store, or against its rule | transfer leadership |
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

use crate::cluster::reports::Condition;
use crate::planted::{self, Planted};
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::{Step, learner, replacement};
use crate::schedule::topology::Crowding;
use crate::schedule::{RegionView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

#[derive(Clone, Debug, PartialEq)]
pub enum Finding {
    /// The region needs no repair, or already has an operator.
    Fine,
    Wish(Operator),
    /// The repair has to wait for a store limit or for ids.
    Waits,
    /// The region cannot be repaired, for this reason.
    Stuck(String),
}

/// Checks one region. A repair that adds a peer requires `new_id`.
pub fn check(view: &View<'_>, id: RegionId, new_id: Option<u64>) -> Finding {
    if view.traffic.is_busy(id) {
        return Finding::Fine;
    }
    let Some(region) = view.region(id) else {
        return Finding::Fine;
    };
    let checker = Checker {
        view,
        region: &region,
        new_id,
    };
    match checker.mend() {
        Ok(Some((steps, reason))) => {
            let mut wish = Operator::new(id, &region.region, steps, reason);
            wish.bytes = checker.bytes();
            Finding::Wish(wish)
        }
        Ok(None) => Finding::Fine,
        Err(finding) => finding,
    }
}

/// Counts a region's replicas on lost stores, which determines its repair priority.
pub fn lost_replicas(view: &View<'_>, id: RegionId) -> usize {
    let region = view.known.map.by_id(id);
    let peers = region.iter().flat_map(|region| &region.peers);
    let lost = |peer: &&Peer| {
        view.store(StoreId(peer.store_id))
            .is_none_or(|store| store.is_lost())
    };
    peers.filter(lost).count()
}

/// Returns the reason why a replica must be replaced, if any.
pub(super) fn lost(view: &View<'_>, region: &RegionView, peer: &Peer) -> Option<String> {
    let store = StoreId(peer.store_id);
    if region.damaged.contains(&store) {
        return Some(format!("replica on store {} is corrupt", store.0));
    }
    let known = view.store(store);
    let lost = known.is_none_or(|store| store.is_lost());
    let condition = known.map_or("unknown", |store| store.condition.name());
    lost.then(|| format!("store {} is {condition}", store.0))
}

struct Checker<'a, 'b> {
    view: &'a View<'b>,
    region: &'a RegionView,
    new_id: Option<u64>,
}

type Wish = (Vec<Step>, String);

impl Checker<'_, '_> {
    fn bytes(&self) -> u64 {
        let footprint = self
            .view
            .known
            .ledger
            .region(RegionId(self.region.region.id));
        footprint.and_then(|footprint| footprint.bytes).unwrap_or(0)
    }

    /// Returns whether to remove a corrupt replica first, so that its own store can take the
    /// replacement once it is clean. A corrupt third replica adds no safety to two healthy ones.
    fn heals_alone(&self, peer: &Peer, voters: usize) -> bool {
        let damaged = self.region.damaged.contains(&StoreId(peer.store_id));
        damaged && voters > 2 && self.targets(None, false).is_empty()
    }

    fn mend(&self) -> Result<Option<Wish>, Finding> {
        let peers = &self.region.region.peers;
        let of_role = |role: PeerRole| peers.iter().filter(move |peer| peer.role() == role);
        let joint = [PeerRole::IncomingVoter, PeerRole::DemotingVoter];
        if peers.iter().any(|peer| joint.contains(&peer.role())) {
            let reason = "region is still in a joint state".into();
            return Ok(Some((vec![Step::LeaveJoint], reason)));
        }
        if let Some(wish) = self.hand_over()? {
            return Ok(Some(wish));
        }
        if let Some(wish) = self.lead_by_rule()? {
            return Ok(Some(wish));
        }
        let lost = |peer: &Peer| {
            let reason = lost(self.view, self.region, peer)?;
            Some((*peer, reason))
        };
        if let Some((lost, reason)) = of_role(PeerRole::Learner).find_map(lost) {
            let wish = (vec![Step::Remove(lost)], format!("{reason} (learner)"));
            return Ok(Some(wish));
        }
        let learners: Vec<Peer> = of_role(PeerRole::Learner).copied().collect();
        let spare = self.spare(&learners);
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
            Some((one, reason)) if lost.len() == 1 && self.heals_alone(&one, voters.len()) => {
                Ok(Some((vec![Step::Remove(one)], reason)))
            }
            Some((one, reason)) if voters.len() > wanted => {
                Ok(Some((vec![Step::Remove(one)], reason)))
            }
            Some((one, reason)) => self.replace(one, reason, learner).map(Some),
            None if voters.len() < wanted => self.complete(learner).map(Some),
            None if voters.len() > wanted => Ok(self.reduce(&voters)),
            None => match spare {
                Some(learner) => {
                    let reason = format!("learner {} is not needed", learner.id);
                    Ok(Some((vec![Step::Remove(learner)], reason)))
                }
                None => self.arrange(&voters, &learners),
            },
        }
    }

    /// Improves the placement of a region that has the right number of healthy voters.
    fn arrange(&self, voters: &[Peer], learners: &[Peer]) -> Result<Option<Wish>, Finding> {
        if let Some(wish) = self.obey(voters)? {
            return Ok(Some(wish));
        }
        if let Some(wish) = self.teach(learners)? {
            return Ok(Some(wish));
        }
        match self.exchange(voters, learners) {
            Some(wish) => Ok(Some(wish)),
            None => self.part(voters),
        }
    }

    /// Transfers leadership to a store that the region's rule prefers.
    fn lead_by_rule(&self) -> Result<Option<Wish>, Finding> {
        let from = self.region.leader;
        let Some((rule, stores)) = self.view.preferred(self.region) else {
            return Ok(None);
        };
        if stores.contains(&from) {
            return Ok(None);
        }
        let emptiest = self.view.leaders.emptiest().into_iter();
        let mut heirs = emptiest.filter(|(_, id)| stores.contains(id));
        let Some(to) = heirs.find_map(|(_, id)| self.region.heir(id)) else {
            return Ok(None);
        };
        match self
            .view
            .traffic
            .takes_transfer(from, self.view.known.config)
        {
            true => Ok(Some((
                vec![Step::TransferLeader { from, to }],
                format!("rule {}: leader is not on a preferred store", rule.name),
            ))),
            false => Err(Finding::Waits),
        }
    }

    /// Moves a voter off a store that its rule forbids.
    fn obey(&self, voters: &[Peer]) -> Result<Option<Wish>, Finding> {
        let region = &self.region.region;
        let forbidden = |peer: &&Peer| self.view.forbids(region, StoreId(peer.store_id)).is_some();
        let goes = voters.iter().find(forbidden).copied();
        let Some(goes) = goes.filter(|_| !planted::is(Planted::RulesForgetVoters)) else {
            return Ok(None);
        };
        let store = StoreId(goes.store_id);
        let name = self.view.rule(region).map_or("", |rule| &rule.name);
        let reason = format!("rule {name}: voter not allowed on store {}", store.0);
        let targets = self.targets(Some(goes), true);
        if targets.is_empty() {
            let reason = format!("{reason}, but no other matching store has space");
            return Err(Finding::Stuck(reason));
        }
        let add = learner(self.new_id.ok_or(Finding::Waits)?, self.free(targets)?);
        let others = voters.iter().filter(|peer| peer.id != goes.id);
        let heir = others
            .filter_map(|peer| self.region.heir(StoreId(peer.store_id)))
            .next();
        let heir = heir.filter(|_| store == self.region.leader);
        let steps = replacement(region, goes, add, heir.map(|heir| (store, heir)));
        Ok(Some((steps, reason)))
    }

    /// Returns a learner in excess of those that the rule requires.
    fn spare(&self, learners: &[Peer]) -> Option<Peer> {
        let region = &self.region.region;
        let is_many = learners.len() > self.view.learners(region);
        let rule = self.view.rule(region);
        let fits = |peer: &Peer| rule.is_some_and(|rule| rule.teaches(StoreId(peer.store_id)));
        let last = learners.iter().max_by_key(|peer| (!fits(peer), peer.id));
        last.filter(|_| is_many).copied()
    }

    /// Adds or moves learners to satisfy the rule.
    fn teach(&self, learners: &[Peer]) -> Result<Option<Wish>, Finding> {
        let region = &self.region.region;
        let Some(rule) = self.view.rule(region).filter(|rule| rule.learners > 0) else {
            return Ok(None);
        };
        let mut there = learners.iter();
        let goes = there.find(|peer| !rule.teaches(StoreId(peer.store_id)));
        let reason = match goes {
            Some(peer) => format!(
                "rule {}: learner not allowed on store {}",
                rule.name, peer.store_id
            ),
            None if learners.len() < rule.learners as usize => {
                format!("rule {}: fewer than {} learners", rule.name, rule.learners)
            }
            None => return Ok(None),
        };
        let mut targets = self.targets(goes.copied(), false);
        targets.retain(|(_, store)| rule.teaches(*store));
        if targets.is_empty() {
            let reason = format!("{reason}, but no other matching store has space");
            return Err(Finding::Stuck(reason));
        }
        let add = learner(self.new_id.ok_or(Finding::Waits)?, self.free(targets)?);
        let steps = match goes {
            Some(goes) => replacement(region, *goes, add, None),
            None => vec![Step::AddLearner(add)],
        };
        Ok(Some((steps, reason)))
    }

    /// Returns the first target that the store limits allow.
    fn free(&self, targets: Vec<(Crowding, StoreId)>) -> Result<StoreId, Finding> {
        let (bytes, config) = (self.bytes(), self.view.known.config);
        let traffic = &self.view.traffic;
        let has_time = |store: &StoreId| traffic.takes_copy(*store, bytes, false, config);
        let to = targets.into_iter().map(|(_, store)| store).find(has_time);
        to.filter(|_| has_time(&self.region.leader))
            .ok_or(Finding::Waits)
    }

    /// Transfers leadership off a draining store. This comes first because it copies no data.
    fn hand_over(&self) -> Result<Option<Wish>, Finding> {
        let from = self.region.leader;
        let leaves = |store: &&crate::schedule::StoreView| store.condition.leaves();
        if self.view.store(from).filter(leaves).is_none() {
            return Ok(None);
        }
        let is_slow = |id: &StoreId| self.view.store(*id).is_some_and(|one| one.is_slow);
        let mut emptiest = self.view.leaders.emptiest();
        emptiest.sort_by_key(|(_, id)| is_slow(id));
        let heirs = emptiest.into_iter().filter(|(_, id)| {
            self.view
                .store(*id)
                .is_some_and(|one| one.condition == Condition::Up)
        });
        let Some(to) = heirs.filter_map(|(_, id)| self.region.heir(id)).next() else {
            return Ok(None);
        };
        let config = self.view.known.config;
        match self.view.traffic.takes_transfer(from, config) {
            true => Ok(Some((
                vec![Step::TransferLeader { from, to }],
                format!("store {} is being emptied", from.0),
            ))),
            false => Err(Finding::Waits),
        }
    }

    fn replace(&self, lost: Peer, reason: String, learner: Option<Peer>) -> Result<Wish, Finding> {
        if let Some(add) = learner {
            let exchange = Step::Exchange { add, remove: lost };
            return Ok((vec![exchange, Step::LeaveJoint, Step::Remove(lost)], reason));
        }
        let add = self.new_peer(Some(lost))?;
        Ok((replacement(&self.region.region, lost, add, None), reason))
    }

    fn complete(&self, learner: Option<Peer>) -> Result<Wish, Finding> {
        let reason = format!(
            "fewer than {} replicas",
            self.view.replicas(&self.region.region)
        );
        if let Some(learner) = learner {
            return Ok((vec![Step::Promote(learner)], reason));
        }
        let new = self.new_peer(None)?;
        Ok((vec![Step::AddLearner(new), Step::Promote(new)], reason))
    }

    /// Removes a surplus follower. In order, it prefers one that violates the rule, whose removal
    /// leaves the best isolation, on the fullest store, and with the newest id.
    fn reduce(&self, voters: &[Peer]) -> Option<Wish> {
        let others = voters.iter();
        let others = others.filter(|peer| peer.store_id != self.region.leader.0);
        let stores = self.view.living(&self.region.stores());
        let key = |peer: &&Peer| {
            let store = StoreId(peer.store_id);
            let left: Vec<_> = stores
                .iter()
                .filter(|one| **one != store)
                .copied()
                .collect();
            let full = self.view.data.fullness(store).unwrap_or(f64::MAX);
            let allowed = self.view.forbids(&self.region.region, store).is_none();
            let crowding = self.view.known.stores.places.crowding(&left);
            ((allowed, crowding), -full, std::cmp::Reverse(peer.id))
        };
        let chosen = others.min_by(|one, other| {
            let (one, other) = (key(one), key(other));
            one.0
                .cmp(&other.0)
                .then(one.1.total_cmp(&other.1))
                .then(one.2.cmp(&other.2))
        })?;
        let reason = format!(
            "more than {} replicas",
            self.view.replicas(&self.region.region)
        );
        Some((vec![Step::Remove(*chosen)], reason))
    }

    /// Improves isolation without moving data, by swapping the roles of a learner and a voter.
    fn exchange(&self, voters: &[Peer], learners: &[Peer]) -> Option<Wish> {
        let rule = self.view.rule(&self.region.region)?;
        let places = &self.view.known.stores.places;
        let stores = |peers: &mut dyn Iterator<Item = &Peer>| -> Vec<_> {
            peers.map(|peer| StoreId(peer.store_id)).collect()
        };
        let now = stores(&mut voters.iter());
        let (present, shared) = (places.crowding(&now), places.closest(&now)?);
        let fits = |add: &Peer, remove: &Peer| {
            let [add, remove] = [add, remove].map(|peer| StoreId(peer.store_id));
            rule.allows(add) && rule.teaches(remove) && remove != self.region.leader
        };
        let pairs = learners.iter().flat_map(|add| {
            let removed = voters.iter().filter(move |remove| fits(add, remove));
            removed.map(move |remove| (add, remove))
        });
        let crowding = |(add, remove): &(&Peer, &Peer)| {
            let others = voters.iter().filter(|peer| peer.id != remove.id);
            places.crowding(&stores(&mut others.chain([*add])))
        };
        let best = pairs.min_by_key(crowding).filter(|pair| {
            let is_well = self.region.unfit.is_empty();
            is_well && crowding(pair) < present
        });
        let (add, remove) = best.map(|(add, remove)| (*add, *remove))?;
        let reason = format!("{shared}, store {} does not", add.store_id);
        Some((
            vec![Step::Exchange { add, remove }, Step::LeaveJoint],
            reason,
        ))
    }

    /// Moves a co-located replica to a better isolated store, within the store limits.
    fn part(&self, voters: &[Peer]) -> Result<Option<Wish>, Finding> {
        let (places, stores) = (&self.view.known.stores.places, self.region.stores());
        let present = places.crowding(&stores);
        let Some(shared) = places
            .closest(&stores)
            .filter(|_| self.region.unfit.is_empty())
        else {
            return Ok(None);
        };
        let better = |peer: &Peer| {
            let best = self.targets(Some(*peer), true).into_iter().next()?;
            (best.0 < present).then_some((best.0, *peer, best.1))
        };
        // Prefer moving a follower.
        let leads = |peer: &Peer| peer.store_id == self.region.leader.0;
        let moves = voters.iter().filter_map(better);
        let best = moves.min_by_key(|(crowding, peer, _)| (crowding.clone(), leads(peer)));
        let Some((_, remove, to)) = best else {
            return Ok(None);
        };
        let (bytes, config) = (self.bytes(), self.view.known.config);
        let ends = [to, self.region.leader];
        if !ends
            .iter()
            .all(|store| self.view.traffic.takes_copy(*store, bytes, false, config))
        {
            return Err(Finding::Waits);
        }
        let add = learner(self.new_id.ok_or(Finding::Waits)?, to);
        let steps = replacement(&self.region.region, remove, add, None);
        Ok(Some((steps, format!("{shared}, store {} does not", to.0))))
    }

    /// Returns the candidate stores for a new replica, best first. The arguments are the replica
    /// that it replaces and whether to enforce the placement rule.
    fn targets(&self, goes: Option<Peer>, obeys: bool) -> Vec<(Crowding, StoreId)> {
        let stores = self.region.stores();
        let stays: Vec<_> = stores
            .iter()
            .filter(|store| goes.is_none_or(|peer| peer.store_id != store.0))
            .copied()
            .collect();
        let stays = self.view.living(&stays);
        let bytes = self.bytes();
        let known = &self.view.known.stores;
        let isolation_may_fall = |id: &StoreId| {
            let with: Vec<_> = stays.iter().chain([id]).copied().collect();
            let present = known.places.crowding(&stores);
            !planted::is(Planted::LostReplicasIsolate) || known.places.crowding(&with) <= present
        };
        let fits = known.by_id.iter().filter(|(id, store)| {
            let fits = store.takes_replicas() && store.room > bytes;
            let may = !obeys || self.view.forbids(&self.region.region, **id).is_none();
            fits && may && !stores.contains(id) && isolation_may_fall(id)
        });
        let mut targets: Vec<_> = fits
            .map(|(id, _)| {
                let with: Vec<_> = stays.iter().chain([id]).copied().collect();
                let full = self.view.data.fullness(*id).unwrap_or(0.0);
                (known.places.crowding(&with), full, *id)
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
            .map(|(crowding, _, id)| (crowding, id))
            .collect()
    }

    /// Explains why a replica must stay instead of moving to a store that its rule forbids: it is healthy and correctly placed, and
    /// only has to go because its store is being emptied.
    fn must_stay(&self, peer: Peer) -> Option<String> {
        let id = StoreId(peer.store_id);
        let (rule, store) = (self.view.rule(&self.region.region)?, self.view.store(id)?);
        let is_healthy = store.is_responsive && !self.region.damaged.contains(&id);
        (store.condition.leaves() && is_healthy && rule.allows(id)).then(|| {
            format!(
                "placement rule {} allows no other store that has space: add a matching store, \
                 change the rule, or keep store {}",
                rule.name, id.0
            )
        })
    }

    fn new_peer(&self, goes: Option<Peer>) -> Result<Peer, Finding> {
        let mut targets = self.targets(goes, true);
        if targets.is_empty() {
            if let Some(reason) = goes.and_then(|peer| self.must_stay(peer)) {
                return Err(Finding::Stuck(reason));
            }
            // Violating the rule is better than staying under-replicated.
            targets = self.targets(goes, false);
        }
        if targets.is_empty() {
            return Err(Finding::Stuck(self.no_target()));
        }
        let config = self.view.known.config;
        let free =
            |(_, store): &(Crowding, StoreId)| self.view.traffic.takes_repair(*store, config);
        // Wait for a store with the best isolation, or the replica would have to move again.
        let best = targets[0].0.clone();
        let as_good = targets
            .into_iter()
            .take_while(|(crowding, _)| *crowding == best);
        let (_, store) = as_good.into_iter().find(free).ok_or(Finding::Waits)?;
        let id = self.new_id.ok_or(Finding::Waits)?;
        Ok(learner(id, store))
    }

    /// Explains why no store can take another replica.
    fn no_target(&self) -> String {
        let stores = self.region.stores();
        let others = self.view.known.stores.by_id.iter();
        let others = others
            .filter(|(id, store)| !stores.contains(id) && store.condition != Condition::Tombstone);
        let reasons: Vec<_> = others
            .map(|(id, store)| match store.condition {
                Condition::Up => format!("store {} is full, busy or has corrupt data", id.0),
                other => format!("store {} is {}", id.0, other.name()),
            })
            .collect();
        match reasons.is_empty() {
            true => "every store has a replica already: add a store".into(),
            false => format!("{}: add a store", reasons.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests;
