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
use super::topology::value;
use crate::config::ScheduleConfig;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::id::StoreId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region, Store};
use yadkv_proto::storagepb::{Place, Rule};

/// A placement rule with its label selectors resolved to stores.
#[derive(Clone, Debug)]
pub struct Ruled {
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
type Demand<'a> = (&'static str, u32, &'a dyn Fn(StoreId) -> bool);

impl Ruled {
    fn new(rule: &Rule, stores: &BTreeMap<StoreId, Store>, replicas: u32) -> Self {
        let chosen = |places: &[Place]| {
            let is_there = |store: &Store| {
                let has = |place: &Place| {
                    let value = value(store, &place.level);
                    value.is_some_and(|value| place.values.iter().any(|one| one == value))
                };
                places.iter().all(has)
            };
            let there = stores.iter().filter(|(_, store)| is_there(store));
            (!places.is_empty()).then(|| there.map(|(id, _)| *id).collect())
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

    pub fn allows(&self, store: StoreId) -> bool {
        self.stores
            .as_ref()
            .is_none_or(|stores| stores.contains(&store))
    }

    pub fn teaches(&self, store: StoreId) -> bool {
        let stores = self.learner_stores.as_ref();
        stores.is_none_or(|stores| stores.contains(&store))
    }

    /// Returns whether a region's replicas satisfy the rule. The leader is not checked.
    pub fn is_obeyed(&self, region: &Region) -> bool {
        let learns = |peer: &&Peer| peer.role() == PeerRole::Learner;
        let is_there = |peer: &Peer| match learns(&peer) {
            true => self.teaches(StoreId(peer.store_id)),
            false => self.allows(StoreId(peer.store_id)),
        };
        let learners = region.peers.iter().filter(learns).count();
        learners >= self.learners as usize && region.peers.iter().all(is_there)
    }

    /// Explains why the rule cannot be satisfied without `store`, if the stores in `others` are all that remain.
    pub fn needs(&self, store: StoreId, others: &[StoreId]) -> Option<String> {
        let learns = |id| self.learners > 0 && self.teaches(id);
        let demands: [Demand<'_>; 4] = [
            ("voters", self.replicas, &|id| self.allows(id)),
            ("learners", self.learners, &learns),
            (
                "voters and learners",
                self.replicas + self.learners,
                &|id| self.allows(id) || learns(id),
            ),
            ("leaders", 1, &|id| self.prefers(id)),
        ];
        demands.into_iter().find_map(|(role, wanted, matches)| {
            let left = others.iter().filter(|id| matches(**id)).count();
            (matches(store) && left < wanted as usize).then(|| {
                format!(
                    "its {role} require {wanted} of the matching stores, and {left} would be left"
                )
            })
        })
    }

    pub fn prefers(&self, store: StoreId) -> bool {
        let leads = self.leaders.as_ref();
        self.allows(store) && leads.is_none_or(|leaders| leaders.contains(&store))
    }
}

/// All rules, in key order.
#[derive(Clone, Debug, Default)]
pub struct Rules(Vec<Ruled>);

impl Rules {
    pub fn new<'a>(
        rules: impl Iterator<Item = &'a Rule>,
        stores: &BTreeMap<StoreId, Store>,
        config: &ScheduleConfig,
    ) -> Self {
        let mut all: Vec<_> = rules
            .map(|rule| Ruled::new(rule, stores, config.replicas))
            .collect();
        all.sort_by(|one, other| one.range.start.cmp(&other.range.start));
        Self(all)
    }

    /// Returns the rule that covers the whole region.
    pub fn of(&self, region: &Region) -> Option<&Ruled> {
        let next = self
            .0
            .partition_point(|rule| rule.range.start <= region.start_key);
        let rule = self.0.get(next.checked_sub(1)?)?;
        rule.range.covers(&KeyRange::of(region)).then_some(rule)
    }

    /// Returns all rules in key order.
    pub fn iter(&self) -> impl Iterator<Item = &Ruled> {
        self.0.iter()
    }

    /// Returns the start and end keys of all rules.
    pub fn borders(&self) -> impl Iterator<Item = &bytes::Bytes> {
        let borders = self
            .0
            .iter()
            .flat_map(|rule| [&rule.range.start, &rule.range.end]);
        borders.filter(|border| !border.is_empty())
    }

    /// Returns the rule that starts or ends at a key.
    pub fn at(&self, border: &[u8]) -> Option<&Ruled> {
        let ends = |rule: &&Ruled| rule.range.start == border || rule.range.end == border;
        self.0.iter().find(ends).filter(|_| !border.is_empty())
    }
}

/// Returns the reason why the live stores cannot satisfy a rule, if any.
pub fn lacks(
    rule: &Rule,
    stores: &BTreeMap<StoreId, Store>,
    seen: &BTreeMap<StoreId, StoreView>,
    config: &ScheduleConfig,
) -> Option<String> {
    let ruled = Ruled::new(rule, stores, config.replicas);
    let lives = |id: &&StoreId| seen.get(*id).is_some_and(|store| !store.is_lost());
    let living: Vec<_> = stores.keys().filter(lives).collect();
    let fit = living.iter().filter(|id| ruled.allows(***id)).count();
    if fit < ruled.replicas as usize {
        let (wanted, fit) = (ruled.replicas, fit);
        return Some(format!(
            "it requires {wanted} replicas, but only {fit} stores match"
        ));
    }
    let learn = living.iter().filter(|id| ruled.teaches(***id)).count();
    let all = ruled.replicas + ruled.learners;
    if learn < ruled.learners as usize || living.len() < all as usize {
        let (learners, living) = (ruled.learners, living.len());
        return Some(format!(
            "it requires {learners} learners besides its voters, and {learn} of {living} \
             stores match"
        ));
    }
    let leads = living.iter().any(|id| ruled.prefers(**id));
    (!leads).then(|| "no store matches both `--stores` and `--leaders`".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::checker::replica::{Finding, check};
    use crate::schedule::test_cluster::Trial;
    use yadkv_proto::id::RegionId;

    fn place(level: &str, values: &[&str]) -> Place {
        Place {
            level: level.into(),
            values: values.iter().map(|value| (*value).into()).collect(),
        }
    }

    /// Builds six stores in three zones, and three regions with a rule for the second.
    fn cluster(change: impl FnOnce(&mut Rule)) -> Trial {
        let mut trial = Trial::new(6);
        for store in 1..=6 {
            trial.label(store, "zone", ["c", "a", "b"][store as usize % 3]);
        }
        for _ in 0..3 {
            trial.region(&[1, 2, 3], Some(1));
        }
        let mut rule = Rule {
            name: "near".into(),
            start_key: "000000001".into(),
            end_key: "000000002".into(),
            ..Rule::default()
        };
        change(&mut rule);
        trial.rules.push(rule);
        trial
    }

    /// Repairs region 2 until nothing is left to do, and returns the reasons. The other regions
    /// must need no repair.
    fn done(trial: &mut Trial) -> Vec<String> {
        let mut reasons = Vec::new();
        loop {
            trial.next_id += 1;
            let id = trial.next_id;
            let view = trial.see();
            for other in [1, 3] {
                assert_eq!(check(&view, RegionId(other), Some(id)), Finding::Fine);
            }
            match check(&view, RegionId(2), Some(id)) {
                Finding::Wish(wish) => {
                    assert!(reasons.len() < 9, "{reasons:?}");
                    reasons.push(wish.reason.clone());
                    trial.carry_out(&wish);
                }
                Finding::Stuck(reason) => {
                    reasons.push(reason);
                    return reasons;
                }
                _ => return reasons,
            }
        }
    }

    fn stores(trial: &Trial) -> Vec<u64> {
        let mut stores: Vec<_> = trial.regions[1]
            .peers
            .iter()
            .map(|peer| peer.store_id)
            .collect();
        stores.sort_unstable();
        stores
    }

    #[test]
    fn replicas_go_where_their_rule_wants_them() {
        // Stores 1 and 4 are in zone a, 2 and 5 in b.
        let mut trial = cluster(|rule| rule.stores = vec![place("zone", &["a", "b"])]);
        let reasons = done(&mut trial);
        assert_eq!(reasons, ["rule near: voter not allowed on store 3"]);
        let here = stores(&trial);
        assert!(here.iter().all(|store| store % 3 != 0), "{here:?}");
    }

    #[test]
    fn a_rule_has_its_own_number_of_replicas_and_leaders() {
        let mut trial = cluster(|rule| {
            rule.replicas = 5;
            rule.leaders = vec![place("zone", &["b"])];
        });
        let reasons = done(&mut trial);
        assert_eq!(reasons[0], "rule near: leader is not on a preferred store");
        assert_eq!((stores(&trial).len(), trial.led[1].0), (5, 2));
    }

    /// Describes the next operator for region 2.
    fn next(trial: &mut Trial) -> String {
        match check(&trial.see(), RegionId(2), Some(99)) {
            Finding::Wish(wish) => {
                let steps = wish.steps.iter().map(ToString::to_string);
                steps.collect::<Vec<_>>().join(", ")
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn learners_are_where_their_rule_wants_them() {
        use PeerRole::{Learner, Voter};
        let mut trial = cluster(|rule| {
            rule.learners = 1;
            rule.learner_stores = vec![place("zone", &["c"])];
            rule.stores = vec![place("zone", &["a", "b", "c"])];
        });
        // Stores 3 and 6 are in zone c.
        assert_eq!(next(&mut trial), "add learner 99 on store 6");
        let mut having = |stores: &[(u64, PeerRole)]| {
            let peer = |(store_id, role): &(u64, PeerRole)| Peer {
                id: store_id + 10,
                store_id: *store_id,
                role: *role as i32,
                ..Peer::default()
            };
            trial.regions[1].peers = stores.iter().map(peer).collect();
            let region = trial.regions[1].clone();
            let view = trial.see();
            let obeyed = view
                .rule(&region)
                .is_some_and(|rule| rule.is_obeyed(&region));
            (obeyed, next(&mut trial))
        };
        let voters = [(1, Voter), (2, Voter), (3, Voter)];
        let with = |learners: &[u64]| {
            let learners = learners.iter().map(|store| (*store, Learner));
            voters.into_iter().chain(learners).collect::<Vec<_>>()
        };
        assert_eq!(having(&with(&[6])), (true, "Fine".into()));
        let moved = "add learner 99 on store 6, remove 14 on store 4";
        assert_eq!(having(&with(&[4])), (false, moved.into()));
        let left = "remove 14 on store 4";
        assert_eq!(having(&with(&[4, 6])), (false, left.into()));
        having(&with(&[]));
        // Without a voter selector, voters avoid the learner stores.
        trial.rules[0].stores.clear();
        assert!(next(&mut trial).starts_with("add learner 99 on store 4"));
    }

    #[test]
    fn a_learner_votes_rather_than_a_second_one_in_a_zone() {
        let mut trial = Trial::new(4);
        for (store, zone) in (1..).zip(["a", "b", "c", "a"]) {
            trial.label(store, "zone", zone);
        }
        let voters = [1, 3, 4].map(|store| (store, PeerRole::Voter));
        let learner = (2, PeerRole::Learner);
        trial.region_of(&[&voters[..], &[learner]].concat(), Some(1));
        trial.region(&[1, 2, 3], Some(1));
        trial.rules.push(Rule {
            name: "far".into(),
            learners: 1,
            ..Rule::default()
        });
        let mut next = |rule: &dyn Fn(&mut Rule)| {
            rule(&mut trial.rules[0]);
            match check(&trial.see(), RegionId(1), Some(99)) {
                Finding::Wish(wish) => wish.steps.iter().map(ToString::to_string).collect(),
                other => vec![format!("{other:?}")],
            }
        };
        // Store 1 leads.
        let exchange = "promote 12 on store 2, demote 14 on store 4";
        assert_eq!(next(&|_| ()), [exchange, "leave the joint state"]);
        let stays = |rule: &mut Rule| rule.learner_stores = vec![place("zone", &["b"])];
        assert_eq!(next(&stays), ["Fine"]);
    }

    #[test]
    fn a_learner_votes_where_nobody_else_can() {
        let mut trial = Trial::new(4);
        let learner = (4, PeerRole::Learner);
        let voters = [1, 2, 3].map(|store| (store, PeerRole::Voter));
        trial.region_of(&[&voters[..], &[learner]].concat(), Some(1));
        trial.rules.push(Rule {
            name: "far".into(),
            learners: 1,
            ..Rule::default()
        });
        assert_eq!(check(&trial.see(), RegionId(1), Some(99)), Finding::Fine);
        trial.be(3, crate::cluster::reports::Condition::Down);
        let Finding::Wish(wish) = check(&trial.see(), RegionId(1), Some(99)) else {
            panic!("a voter is lost");
        };
        assert!(
            matches!(wish.steps[0], crate::schedule::operator::step::Step::Exchange { add, .. } if add.id == 14)
        );
    }

    #[test]
    fn a_replica_leaves_the_allowed_stores_only_when_its_store_is_lost() {
        use crate::cluster::reports::Condition;
        let mut trial = Trial::new(4);
        for (store, zone) in (1..).zip(["a", "a", "a", "b"]) {
            trial.label(store, "zone", zone);
        }
        for _ in 0..2 {
            trial.region(&[1, 2, 3], Some(1));
        }
        trial.rules.push(Rule {
            name: "near".into(),
            stores: vec![place("zone", &["a"])],
            ..Rule::default()
        });
        for condition in [Condition::Draining, Condition::Offline] {
            trial.be(3, condition);
            let finding = next(&mut trial);
            let expected = "Stuck(\"placement rule near allows no other store";
            assert!(finding.starts_with(expected), "{finding}");
        }
        // The store stops sending heartbeats.
        trial.stats.remove(&3);
        let finding = next(&mut trial);
        assert!(
            finding.starts_with("add learner 99 on store 4"),
            "{finding}"
        );
    }

    #[test]
    fn what_a_rule_lacks_is_said() {
        let mut trial = cluster(|rule| rule.stores = vec![place("zone", &["c"])]);
        let rule = trial.rules[0].clone();
        let reasons = done(&mut trial);
        let last = reasons.last().map(String::as_str).unwrap_or_default();
        assert!(
            last.starts_with("rule near: voter not allowed on store "),
            "{reasons:?}"
        );
        assert!(stores(&trial).contains(&3) && stores(&trial).contains(&6));
        let view = trial.see();
        let known = view.known;
        let lacks = |rule: &Rule, stores| lacks(rule, stores, &known.stores.by_id, known.config);
        let all = crate::schedule::test_cluster::stores(6);
        assert!(lacks(&rule, &all).is_some_and(|reason| reason.contains("0 stores match")));
    }
}
