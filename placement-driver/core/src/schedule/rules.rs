//! Placement rules, resolved against the current stores once per scheduler pass.
//!
//! A rule sets the number and location of the voters, learners and leaders of a key range. Regions
//! are split at rule boundaries and never merged across them; a region that still spans one has no
//! rule. There are at most 256 rules.
//!
//! A lost replica is replaced even if that violates its rule, and moves back when it can. A replica
//! on a store that is being emptied and still runs is not lost, so it stays until an allowed store
//! can take it.

use super::StoreView;
use super::topology::label_value;
use crate::config::ScheduleConfig;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::id::StoreId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region, Store};
use yadkv_proto::storagepb::{Place, Rule};

/// A placement rule with its label selectors resolved to stores.
#[derive(Clone, Debug)]
pub struct ResolvedRule {
    pub name: String,
    range: KeyRange,
    /// The number of voters.
    pub replicas: u32,
    /// The stores allowed for voters; `None` means all.
    stores: Option<BTreeSet<StoreId>>,
    /// The stores preferred for leaders; `None` means all.
    leaders: Option<BTreeSet<StoreId>>,
    pub learners: u32,
    /// The stores allowed for learners; `None` means all.
    learner_stores: Option<BTreeSet<StoreId>>,
}

/// A role, the number of stores that a rule requires for it, and the test for a matching store.
struct Demand<'a> {
    role: &'static str,
    wanted: u32,
    matches: &'a dyn Fn(StoreId) -> bool,
}

impl ResolvedRule {
    fn new(rule: &Rule, stores: &BTreeMap<StoreId, Store>, replicas: u32) -> Self {
        let chosen = |selectors: &[Place]| {
            let is_there = |store: &Store| {
                let amount = |place: &Place| {
                    let value = label_value(store, &place.level);
                    value.is_some_and(|value| place.values.iter().any(|one| one == value))
                };
                selectors.iter().all(amount)
            };
            let there = stores.iter().filter(|(_, store)| is_there(store));
            (!selectors.is_empty()).then(|| there.map(|(id, _)| *id).collect())
        };
        let learner_stores: Option<BTreeSet<_>> = chosen(&rule.learner_stores);
        // If a rule selects stores only for learners, its voters go on the other stores.
        let others = learner_stores.as_ref().map(|learn| {
            let others = stores.keys().filter(|id| !learn.contains(*id));
            others.copied().collect()
        });
        Self {
            name: rule.name.clone(),
            range: KeyRange::new(rule.start_key.clone(), rule.end_key.clone()),
            replicas: if rule.replicas > 0 {
                rule.replicas
            } else {
                replicas
            },
            stores: chosen(&rule.stores).or(others),
            leaders: chosen(&rule.leaders),
            learners: rule.learners,
            learner_stores,
        }
    }

    pub fn allows_voter(&self, store: StoreId) -> bool {
        self.stores
            .as_ref()
            .is_none_or(|stores| stores.contains(&store))
    }

    pub fn allows_learner(&self, store: StoreId) -> bool {
        let stores = self.learner_stores.as_ref();
        stores.is_none_or(|stores| stores.contains(&store))
    }

    /// Returns whether a region's replicas satisfy the rule. The leader is not checked.
    pub fn is_satisfied(&self, region: &Region) -> bool {
        let is_learner = |peer: &&Peer| peer.role() == PeerRole::Learner;
        let is_there = |peer: &Peer| {
            if is_learner(&peer) {
                self.allows_learner(StoreId(peer.store_id))
            } else {
                self.allows_voter(StoreId(peer.store_id))
            }
        };
        let learners = region.peers.iter().filter(is_learner).count();
        learners >= self.learners as usize && region.peers.iter().all(is_there)
    }

    /// Explains why the rule cannot be satisfied without `store`, if the stores in `others` are all that remain.
    pub fn needs(&self, store: StoreId, others: &[StoreId]) -> Option<String> {
        let is_learner = |id| self.learners > 0 && self.allows_learner(id);
        let demands = [
            Demand {
                role: "voters",
                wanted: self.replicas,
                matches: &|id| self.allows_voter(id),
            },
            Demand {
                role: "learners",
                wanted: self.learners,
                matches: &is_learner,
            },
            Demand {
                role: "voters and learners",
                wanted: self.replicas + self.learners,
                matches: &|id| self.allows_voter(id) || is_learner(id),
            },
            Demand {
                role: "leaders",
                wanted: 1,
                matches: &|id| self.prefers_leader(id),
            },
        ];
        demands.into_iter().find_map(|demand| {
            let Demand {
                role,
                wanted,
                matches,
            } = demand;
            let left = others.iter().filter(|id| matches(**id)).count();
            (matches(store) && left < wanted as usize).then(|| {
                format!(
                    "its {role} require {wanted} of the matching stores, and {left} would be left"
                )
            })
        })
    }

    pub fn prefers_leader(&self, store: StoreId) -> bool {
        let leads = self.leaders.as_ref();
        self.allows_voter(store) && leads.is_none_or(|leaders| leaders.contains(&store))
    }
}

/// All rules, in key order.
#[derive(Clone, Debug, Default)]
pub struct Rules(Vec<ResolvedRule>);

impl Rules {
    pub fn new<'a>(
        rules: impl Iterator<Item = &'a Rule>,
        stores: &BTreeMap<StoreId, Store>,
        config: &ScheduleConfig,
    ) -> Self {
        let mut all: Vec<_> = rules
            .map(|rule| ResolvedRule::new(rule, stores, config.replicas))
            .collect();
        all.sort_by(|one, other| one.range.start.cmp(&other.range.start));
        Self(all)
    }

    /// Returns the rule that covers the whole region.
    pub fn of(&self, region: &Region) -> Option<&ResolvedRule> {
        let next = self
            .0
            .partition_point(|rule| rule.range.start <= region.start_key);
        let rule = self.0.get(next.checked_sub(1)?)?;
        rule.range.covers(&KeyRange::of(region)).then_some(rule)
    }

    /// Returns all rules in key order.
    pub fn iter(&self) -> impl Iterator<Item = &ResolvedRule> {
        self.0.iter()
    }

    /// Returns the start and end keys of all rules.
    pub fn boundaries(&self) -> impl Iterator<Item = &bytes::Bytes> {
        let boundaries = self
            .0
            .iter()
            .flat_map(|rule| [&rule.range.start, &rule.range.end]);
        boundaries.filter(|boundary| !boundary.is_empty())
    }

    /// Returns the rule that starts or ends at a key.
    pub fn at(&self, boundary: &[u8]) -> Option<&ResolvedRule> {
        let ends =
            |rule: &&ResolvedRule| rule.range.start == boundary || rule.range.end == boundary;
        self.0.iter().find(ends).filter(|_| !boundary.is_empty())
    }
}

/// Returns the reason why the live stores cannot satisfy a rule, if any.
pub fn unsatisfiable_reason(
    rule: &Rule,
    stores: &BTreeMap<StoreId, Store>,
    seen: &BTreeMap<StoreId, StoreView>,
    config: &ScheduleConfig,
) -> Option<String> {
    let resolved = ResolvedRule::new(rule, stores, config.replicas);
    let is_live = |id: &&StoreId| seen.get(*id).is_some_and(|store| !store.is_lost());
    let live: Vec<_> = stores.keys().filter(is_live).collect();
    let fit = live
        .iter()
        .filter(|id| resolved.allows_voter(***id))
        .count();
    if fit < resolved.replicas as usize {
        let wanted = resolved.replicas;
        return Some(format!(
            "it requires {wanted} replicas, but only {fit} stores match"
        ));
    }
    let learn = live
        .iter()
        .filter(|id| resolved.allows_learner(***id))
        .count();
    let all = resolved.replicas + resolved.learners;
    if learn < resolved.learners as usize || live.len() < all as usize {
        let learners = resolved.learners;
        let live = live.len();
        return Some(format!(
            "it requires {learners} learners besides its voters, and {learn} of {live} \
             stores match"
        ));
    }
    let leads = live.iter().any(|id| resolved.prefers_leader(**id));
    (!leads).then(|| "no store matches both `--stores` and `--leaders`".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::checker::replica::{CheckResult, check};
    use crate::schedule::test_cluster::TestCluster;
    use yadkv_proto::id::RegionId;

    fn place(level: &str, values: &[&str]) -> Place {
        Place {
            level: level.into(),
            values: values.iter().map(|value| (*value).into()).collect(),
        }
    }

    /// Builds six stores in three zones, and three regions with a rule for the second.
    fn cluster(change: impl FnOnce(&mut Rule)) -> TestCluster {
        let mut cluster = TestCluster::new(6);
        for store in 1..=6 {
            cluster.label(store, "zone", ["c", "a", "b"][store as usize % 3]);
        }
        for _ in 0..3 {
            cluster.add_region(&[1, 2, 3], Some(1));
        }
        let mut rule = Rule {
            name: "near".into(),
            start_key: "000000001".into(),
            end_key: "000000002".into(),
            ..Rule::default()
        };
        change(&mut rule);
        cluster.rules.push(rule);
        cluster
    }

    /// Repairs region 2 until nothing is left to do, and returns the reasons. The other regions
    /// must need no repair.
    fn done(cluster: &mut TestCluster) -> Vec<String> {
        let mut reasons = Vec::new();
        loop {
            cluster.next_id += 1;
            let id = cluster.next_id;
            let view = cluster.view();
            for other in [1, 3] {
                assert_eq!(
                    check(&view, RegionId(other), Some(id)),
                    CheckResult::Healthy
                );
            }
            match check(&view, RegionId(2), Some(id)) {
                CheckResult::Repair(operator) => {
                    assert!(reasons.len() < 9, "{reasons:?}");
                    reasons.push(operator.reason.clone());
                    cluster.execute(&operator);
                }
                CheckResult::Stuck(reason) => {
                    reasons.push(reason);
                    return reasons;
                }
                _ => return reasons,
            }
        }
    }

    fn stores(cluster: &TestCluster) -> Vec<u64> {
        let mut stores: Vec<_> = cluster.regions[1]
            .peers
            .iter()
            .map(|peer| peer.store_id)
            .collect();
        stores.sort_unstable();
        stores
    }

    #[test]
    fn voters_move_to_matching_stores() {
        // Stores 1 and 4 are in zone a, 2 and 5 in b.
        let mut model = cluster(|rule| rule.stores = vec![place("zone", &["a", "b"])]);
        let reasons = done(&mut model);
        assert_eq!(reasons, ["rule near: voter not allowed on store 3"]);
        let here = stores(&model);
        assert!(here.iter().all(|store| store % 3 != 0), "{here:?}");
    }

    #[test]
    fn a_rule_has_its_own_number_of_replicas_and_leaders() {
        let mut model = cluster(|rule| {
            rule.replicas = 5;
            rule.leaders = vec![place("zone", &["b"])];
        });
        let reasons = done(&mut model);
        assert_eq!(reasons[0], "rule near: leader is not on a preferred store");
        assert_eq!((stores(&model).len(), model.leaders[1].0), (5, 2));
    }

    #[test]
    fn a_voter_moves_to_the_stores_that_are_preferred_for_leaders() {
        let mut model = cluster(|rule| rule.leaders = vec![place("host", &["h5"])]);
        let expected = [
            "rule near: no voter is on a preferred store",
            "rule near: leader is not on a preferred store",
        ];
        assert_eq!(done(&mut model), expected);
        assert_eq!((stores(&model), model.leaders[1].0), (vec![1, 3, 5], 5));
    }

    #[test]
    fn a_voter_becomes_the_learner_instead_of_being_copied_twice() {
        let mut model = cluster(|rule| {
            rule.learners = 1;
            rule.learner_stores = vec![place("host", &["h3"])];
        });
        assert_eq!(
            done(&mut model),
            ["rule near: voter not allowed on store 3"]
        );
        assert_eq!(stores(&model), [1, 2, 3, 6]);
    }

    /// Describes the next operator for region 2.
    fn next(cluster: &mut TestCluster) -> String {
        match check(&cluster.view(), RegionId(2), Some(99)) {
            CheckResult::Repair(operator) => {
                let steps = operator.steps.iter().map(ToString::to_string);
                steps.collect::<Vec<_>>().join(", ")
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn learners_move_to_matching_stores() {
        use PeerRole::{Learner, Voter};
        let mut model = cluster(|rule| {
            rule.learners = 1;
            rule.learner_stores = vec![place("zone", &["c"])];
            rule.stores = vec![place("zone", &["a", "b", "c"])];
        });
        // Stores 3 and 6 are in zone c.
        assert_eq!(next(&mut model), "add learner 99 on store 6");
        let mut having = |stores: &[(u64, PeerRole)]| {
            let peer = |(store_id, role): &(u64, PeerRole)| Peer {
                id: store_id + 10,
                store_id: *store_id,
                role: *role as i32,
                ..Peer::default()
            };
            model.regions[1].peers = stores.iter().map(peer).collect();
            let region = model.regions[1].clone();
            let view = model.view();
            let satisfied = view
                .rule(&region)
                .is_some_and(|rule| rule.is_satisfied(&region));
            (satisfied, next(&mut model))
        };
        let voters = [(1, Voter), (2, Voter), (3, Voter)];
        let with = |learners: &[u64]| {
            let learners = learners.iter().map(|store| (*store, Learner));
            voters.into_iter().chain(learners).collect::<Vec<_>>()
        };
        assert_eq!(having(&with(&[6])), (true, "Healthy".into()));
        let moved = "add learner 99 on store 6, remove 14 on store 4";
        assert_eq!(having(&with(&[4])), (false, moved.into()));
        // Store 1 is fuller than store 4, which has the data already.
        let kept = "promote 14 on store 4, demote 11 on store 1, leave the joint state, remove 11 on store 1";
        assert_eq!(having(&with(&[4, 6])), (false, kept.into()));
        model.config.balance_data = false;
        assert_eq!(next(&mut model), "remove 14 on store 4");
        model.regions[1].peers.truncate(3);
        // Without a voter selector, voters avoid the learner stores.
        model.rules[0].stores.clear();
        assert!(next(&mut model).starts_with("add learner 99 on store 4"));
    }

    #[test]
    fn roles_swap_to_isolate_voters() {
        let mut cluster = TestCluster::new(4);
        for (store, zone) in (1..).zip(["a", "b", "c", "a"]) {
            cluster.label(store, "zone", zone);
        }
        let voters = [1, 3, 4].map(|store| (store, PeerRole::Voter));
        let learner = (2, PeerRole::Learner);
        cluster.add_region_with_roles(&[&voters[..], &[learner]].concat(), Some(1));
        cluster.add_region(&[1, 2, 3], Some(1));
        cluster.rules.push(Rule {
            name: "far".into(),
            learners: 1,
            ..Rule::default()
        });
        let mut next = |rule: &dyn Fn(&mut Rule)| {
            rule(&mut cluster.rules[0]);
            match check(&cluster.view(), RegionId(1), Some(99)) {
                CheckResult::Repair(operator) => {
                    operator.steps.iter().map(ToString::to_string).collect()
                }
                other => vec![format!("{other:?}")],
            }
        };
        // Store 1 leads.
        let exchange = "promote 12 on store 2, demote 14 on store 4";
        assert_eq!(next(&|_| ()), [exchange, "leave the joint state"]);
        let remains = |rule: &mut Rule| rule.learner_stores = vec![place("zone", &["b"])];
        assert_eq!(next(&remains), ["Healthy"]);
    }

    #[test]
    fn a_learner_is_promoted_if_no_store_is_free() {
        let mut cluster = TestCluster::new(4);
        let learner = (4, PeerRole::Learner);
        let voters = [1, 2, 3].map(|store| (store, PeerRole::Voter));
        cluster.add_region_with_roles(&[&voters[..], &[learner]].concat(), Some(1));
        cluster.rules.push(Rule {
            name: "far".into(),
            learners: 1,
            ..Rule::default()
        });
        assert_eq!(
            check(&cluster.view(), RegionId(1), Some(99)),
            CheckResult::Healthy
        );
        cluster.set_status(3, crate::cluster::reports::StoreStatus::Down);
        let CheckResult::Repair(operator) = check(&cluster.view(), RegionId(1), Some(99)) else {
            panic!("a voter is lost");
        };
        assert!(
            matches!(operator.steps[0], crate::schedule::operator::step::Step::Exchange { add, .. } if add.id == 14)
        );
    }

    #[test]
    fn a_replica_leaves_the_allowed_stores_only_when_its_store_is_lost() {
        use crate::cluster::reports::StoreStatus;
        let mut cluster = TestCluster::new(4);
        for (store, zone) in (1..).zip(["a", "a", "a", "b"]) {
            cluster.label(store, "zone", zone);
        }
        for _ in 0..2 {
            cluster.add_region(&[1, 2, 3], Some(1));
        }
        cluster.rules.push(Rule {
            name: "near".into(),
            stores: vec![place("zone", &["a"])],
            ..Rule::default()
        });
        for status in [StoreStatus::Draining, StoreStatus::Offline] {
            cluster.set_status(3, status);
            let result = next(&mut cluster);
            let expected = "Stuck(\"placement rule near allows no other store";
            assert!(result.starts_with(expected), "{result}");
        }
        // The store stops sending heartbeats.
        cluster.stats.remove(&3);
        let result = next(&mut cluster);
        assert!(result.starts_with("add learner 99 on store 4"), "{result}");
    }

    #[test]
    fn an_unsatisfiable_rule_is_explained() {
        let mut model = cluster(|rule| rule.stores = vec![place("zone", &["c"])]);
        let rule = model.rules[0].clone();
        let reasons = done(&mut model);
        let last = reasons.last().map(String::as_str).unwrap_or_default();
        assert!(
            last.starts_with("rule near: voter not allowed on store "),
            "{reasons:?}"
        );
        assert!(stores(&model).contains(&3) && stores(&model).contains(&6));
        let view = model.view();
        let known = view.inputs;
        let shortfall = |rule: &Rule, stores| {
            unsatisfiable_reason(rule, stores, &known.stores.by_id, known.config)
        };
        let all = crate::schedule::test_cluster::stores(6);
        assert!(shortfall(&rule, &all).is_some_and(|reason| reason.contains("0 stores match")));
    }
}
