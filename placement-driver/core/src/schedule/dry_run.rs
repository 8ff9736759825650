//! Predicts the replicas that a command would move, by running the replica checker on copies of the regions.
//!
//! A dry run advances by pages, between which the leader serves requests. It carries its own state, so PD keeps nothing
//! and changes nothing. It leaves out the balancing that may follow, and counts a region that
//! crosses a boundary of the new rule as a whole.

use super::checker::replica::{CheckResult, check_region};
use super::layout::Layout;
use super::operator::step::Step;
use super::operator::{Operators, Replicas};
use super::{Inputs, RegionView, Stores, Totals, View};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;
use yadkv_proto::storagepb::Rule;

/// The limits on the regions of a page, and on those of them that the command affects.
const VISITED_PER_PAGE: usize = 8192;
const PLANNED_PER_PAGE: usize = 64;
/// The limit on listed regions. The others usually have the same reasons.
const BLOCKED_MAX: usize = 100;
/// More repairs than it takes to replace the most voters and learners that a rule may have.
const REPAIRS_MAX: u64 = 64;

#[derive(Clone, Debug)]
pub enum Command {
    /// Drains or removes a store, which moves the same replicas.
    EmptyStore(StoreId),
    /// With `anyway`, the rule is set although too few stores match it.
    SetRule { rule: Rule, anyway: bool },
}

#[derive(Clone, Debug)]
pub struct DryRun {
    pub command: Command,
    /// The key at which the next page starts, or `None` when all regions have been visited.
    pub next: Option<Bytes>,
    /// The reason why PD would refuse the command.
    pub refusal: Option<String>,
    /// The replicas that each store would receive.
    pub received: BTreeMap<StoreId, Replicas>,
    /// The number of those whose size is unknown, and counts as the mean.
    pub unmeasured: u64,
    /// The number of replicas that would be deleted, including those that move.
    pub removed: u64,
    /// The number of regions that could not be placed as the command demands.
    pub blocked_count: u64,
    /// The first of those regions, with the reason.
    pub blocked: Vec<(RegionId, String)>,
    /// The change of each store's data, in the units of [`Totals::data`].
    shifted: BTreeMap<StoreId, f64>,
}

impl DryRun {
    pub fn new(command: Command) -> Self {
        Self {
            command,
            next: Some(Bytes::new()),
            refusal: None,
            received: BTreeMap::new(),
            unmeasured: 0,
            removed: 0,
            blocked_count: 0,
            blocked: Vec::new(),
            shifted: BTreeMap::new(),
        }
    }

    /// Plans one page. The stores and rules of `inputs` are those after the command, and `before` are those without it.
    /// `replaced` is the range of the rule that it replaces.
    pub(crate) fn advance(
        &mut self,
        inputs: Inputs<'_>,
        before: &Stores,
        replaced: Option<&KeyRange>,
    ) {
        let Some(start) = self.next.take() else {
            return;
        };
        let operators = Operators::default();
        let mut stores = inputs.stores.clone();
        let inputs = Inputs {
            operators: &operators,
            ..inputs
        };
        let mut totals = Arc::new(Totals::of(&inputs));
        let mut applied = Self::new(self.command.clone());
        let mut planned = 0;
        let rest = KeyRange::new(start, Bytes::new());
        for (visited, region) in inputs.map.overlapping(&rest).enumerate() {
            if visited == VISITED_PER_PAGE || planned == PLANNED_PER_PAGE {
                self.next = Some(region.start_key.clone());
                return;
            }
            let Some(mut region) = self.affected(region, replaced) else {
                continue;
            };
            planned += 1;
            self.catch_up(&mut applied, &mut stores, Arc::make_mut(&mut totals));
            let view = View::with(
                Inputs {
                    stores: &stores,
                    ..inputs
                },
                totals.clone(),
            );
            let id = RegionId(region.id);
            // Emptying a store cancels no other repair. A rule replaces those of its predecessor, so they all count.
            if matches!(self.command, Command::EmptyStore(_)) {
                let unchanged = View::with(
                    Inputs {
                        stores: before,
                        ..inputs
                    },
                    totals.clone(),
                );
                // Whatever blocks the earlier repairs is found again below.
                let _ = Self::new(self.command.clone()).plan(&unchanged, &mut region);
            }
            if let Err(reason) = self.plan(&view, &mut region) {
                self.blocked_count += 1;
                if self.blocked.len() < BLOCKED_MAX {
                    self.blocked.push((id, reason));
                }
            }
        }
    }

    /// Fills the stores with the replicas that have been planned since `applied`, which then equals this run.
    fn catch_up(&self, applied: &mut Self, stores: &mut Stores, totals: &mut Totals) {
        for (id, received) in &self.received {
            let before = applied.received.insert(*id, *received).unwrap_or_default();
            if let Some(store) = stores.by_id.get_mut(id) {
                store.free_bytes = store
                    .free_bytes
                    .saturating_sub(received.bytes - before.bytes);
            }
        }
        for (id, shifted) in &self.shifted {
            let before = applied.shifted.insert(*id, *shifted).unwrap_or_default();
            totals.data.add(*id, shifted - before);
        }
    }

    /// Returns the part of a region to which the command applies.
    fn affected(&self, region: &Region, replaced: Option<&KeyRange>) -> Option<Region> {
        match &self.command {
            Command::EmptyStore(store) => {
                let is_there = region.peers.iter().any(|peer| peer.store_id == store.0);
                is_there.then(|| region.clone())
            }
            Command::SetRule { rule, .. } => {
                let range = KeyRange::of(region);
                let ruled = KeyRange::new(rule.start_key.clone(), rule.end_key.clone());
                if !ruled.overlaps(&range) {
                    return replaced?.overlaps(&range).then(|| region.clone());
                }
                let part = ruled.intersect(&range);
                Some(Region {
                    start_key: part.start,
                    end_key: part.end,
                    ..region.clone()
                })
            }
        }
    }

    /// Repairs a region until it needs no more, or returns the reason why that cannot happen.
    fn plan(&mut self, view: &View<'_>, region: &mut Region) -> Result<(), String> {
        let id = RegionId(region.id);
        let reported = view.region(id).ok_or("its leader has not reported")?;
        let voters = Layout::of(region).voters;
        let responds =
            |store: &&StoreId| view.store(**store).is_some_and(|store| store.is_responsive);
        if 2 * voters.iter().filter(responds).count() <= voters.len() {
            return Err(
                "most of its voters do not respond: start their stores, or see `yadkv ctl recover`"
                    .into(),
            );
        }
        let projected = view.inputs.projected;
        let known_bytes = projected.region(id).and_then(|region| region.bytes);
        let mut leader = reported.leader;
        for repair in 0..REPAIRS_MAX {
            let voters = Layout::of(region).voters;
            if !voters.contains(&leader) {
                leader = voters.first().copied().unwrap_or(leader);
            }
            let planned = RegionView {
                region: Arc::new(region.clone()),
                leader,
                ..reported.clone()
            };
            let operator = match check_region(view, &planned, Some(u64::MAX - repair)) {
                CheckResult::Healthy => return Ok(()),
                _ if !view.inputs.config.check_replicas => {
                    return Err("schedule.check_replicas is off".into());
                }
                CheckResult::Stuck(reason) => return Err(reason),
                CheckResult::Throttled => {
                    return Err("a store limit allows no operator at all".into());
                }
                CheckResult::Repair(operator) => operator,
            };
            for step in &operator.steps {
                step.apply(&mut region.peers);
                match step {
                    Step::AddLearner(peer) => {
                        let store = StoreId(peer.store_id);
                        let bytes = known_bytes.unwrap_or(projected.mean_bytes() as u64);
                        self.received.entry(store).or_default().add_one(bytes);
                        self.unmeasured += u64::from(known_bytes.is_none());
                        *self.shifted.entry(store).or_default() += projected.weight_of(id);
                    }
                    Step::Remove(peer) => {
                        self.removed += 1;
                        *self.shifted.entry(StoreId(peer.store_id)).or_default() -=
                            projected.weight_of(id);
                    }
                    Step::TransferLeader { to, .. } => leader = StoreId(to.store_id),
                    _ => {}
                }
            }
        }
        Err("its repairs do not end".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reports::StoreStatus;
    use crate::schedule::test_cluster::TestCluster;

    /// Returns the number of replicas that a command would copy, in a cluster that `apply` changes accordingly.
    fn copies(
        mut cluster: TestCluster,
        command: Command,
        apply: impl FnOnce(&mut TestCluster),
    ) -> u64 {
        cluster.add_region(&[1, 2, 3], Some(1));
        let before = cluster.view().inputs.stores.clone();
        apply(&mut cluster);
        let mut run = DryRun::new(command);
        run.advance(cluster.view().inputs, &before, None);
        assert_eq!((&run.next, &run.blocked), (&None, &Vec::new()));
        run.received.values().map(|replicas| replicas.count).sum()
    }

    #[test]
    fn the_moves_of_another_drain_do_not_count() {
        let mut cluster = TestCluster::new(5);
        cluster.set_status(2, StoreStatus::Draining);
        let drain = |cluster: &mut TestCluster| cluster.set_status(1, StoreStatus::Draining);
        assert_eq!(copies(cluster, Command::EmptyStore(StoreId(1)), drain), 1);
    }

    #[test]
    fn a_rule_counts_the_copies_that_its_predecessor_has_yet_to_make() {
        let rule = |replicas| Rule {
            name: "all".into(),
            replicas,
            ..Rule::default()
        };
        let mut cluster = TestCluster::new(5);
        cluster.rules = vec![rule(5)];
        let command = Command::SetRule {
            rule: rule(4),
            anyway: false,
        };
        assert_eq!(
            copies(cluster, command, |cluster| cluster.rules = vec![rule(4)]),
            1
        );
    }
}
