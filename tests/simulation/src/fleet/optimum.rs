//! An offline calculation of the best placement that the rules allow. It shares no code with PD.
//!
//! It lists every layout that a region may have, and then lets each region in turn take the one that makes the stores
//! most even, until none changes. Leaders are spread in the same way over the voters that PD has chosen, but in
//! fractions, so that they cannot get stuck short of the optimum.

use super::{Fleet, MIB, MockRegion};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::id::StoreId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::PeerRole;
use yadkv_proto::storagepb::{Place, Rule};

/// What an empty replica weighs for PD.
const REPLICA_BYTES: u64 = 16 * MIB;
const ROUNDS: usize = 8;
const LEADER_FRACTIONS: usize = 8;

/// An amount for each store.
pub(super) type Amounts = BTreeMap<u64, f64>;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Layout {
    pub(super) voters: Vec<u64>,
    pub(super) learners: Vec<u64>,
}

impl Layout {
    pub(super) fn of(row: &MockRegion) -> Self {
        let stores = |is_learner: bool| {
            let peers = row.region.peers.iter();
            let peers = peers.filter(|peer| (peer.role() == PeerRole::Learner) == is_learner);
            Vec::from_iter(BTreeSet::from_iter(peers.map(|peer| peer.store_id)))
        };
        Self {
            voters: stores(false),
            learners: stores(true),
        }
    }

    fn stores(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }
}

/// The layouts of one rule.
struct Choices {
    /// Those that satisfy it, and isolate the voters as well as possible.
    allowed: Vec<Layout>,
    /// Those of them that also isolate the learners as well as possible.
    best: Vec<Layout>,
}

pub(super) struct Optimum<'a> {
    fleet: &'a Fleet,
    /// The choices by the name of the rule, which is empty for the default placement.
    choices: BTreeMap<String, Choices>,
    pub(super) data_weights: Amounts,
    pub(super) leader_weights: Amounts,
}

fn weight(row: &MockRegion) -> f64 {
    (row.bytes + REPLICA_BYTES) as f64
}

fn subsets(stores: &[u64], size: usize) -> Vec<Vec<u64>> {
    let masks = (0..1_u32 << stores.len()).filter(|mask| mask.count_ones() as usize == size);
    let subset = |mask: u32| {
        let chosen = stores
            .iter()
            .enumerate()
            .filter(|(at, _)| mask >> at & 1 == 1);
        chosen.map(|(_, store)| *store).collect()
    };
    masks.map(subset).collect()
}

/// Returns the weighted sum of the squares of all stores' fullness, which is 1 if they are even.
pub(super) fn imbalance(amounts: &Amounts, weights: &Amounts) -> f64 {
    let total: f64 = amounts.values().sum();
    let squares: f64 = amounts
        .iter()
        .map(|(store, amount)| amount * amount / weights[store])
        .sum();
    squares * weights.values().sum::<f64>() / (total * total)
}

impl<'a> Optimum<'a> {
    pub(super) fn new(fleet: &'a Fleet) -> Self {
        let cluster = fleet.pd.member().cluster();
        let mut this = Self {
            fleet,
            choices: BTreeMap::new(),
            data_weights: Amounts::new(),
            leader_weights: Amounts::new(),
        };
        for (store, (_, capacity)) in fleet.sharing() {
            let [leaders, data] = cluster.tuning().weights(StoreId(store));
            this.data_weights.insert(store, capacity * data);
            this.leader_weights.insert(store, leaders);
        }
        for rule in cluster.rules().values().chain([&Rule::default()]) {
            let choices = this.list_choices(rule);
            this.choices.insert(rule.name.clone(), choices);
        }
        this
    }

    /// The fleet's rules select only zones.
    fn matches(&self, store: u64, selectors: &[Place]) -> bool {
        let zone = format!("z{}", self.fleet.stores[&store].zone);
        selectors.iter().all(|place| place.values.contains(&zone))
    }

    /// Counts the pairs that share a zone, and those that share a rack.
    fn shared(&self, stores: impl Iterator<Item = u64>) -> [usize; 2] {
        let stores = Vec::from_iter(stores.map(|id| &self.fleet.stores[&id]));
        let mut pairs = [0; 2];
        for (at, one) in stores.iter().enumerate() {
            for other in stores[..at].iter().filter(|other| other.zone == one.zone) {
                pairs[0] += 1;
                pairs[1] += usize::from(one.rack.is_some() && one.rack == other.rack);
            }
        }
        pairs
    }

    fn list_choices(&self, rule: &Rule) -> Choices {
        let stores = self.data_weights.keys().copied();
        let learns = |store: &u64| self.matches(*store, &rule.learner_stores);
        let votes = |store: &u64| {
            if rule.stores.is_empty() {
                rule.learner_stores.is_empty() || !learns(store)
            } else {
                self.matches(*store, &rule.stores)
            }
        };
        let replicas = if rule.replicas == 0 {
            3
        } else {
            rule.replicas as usize
        };
        let mut allowed = Vec::new();
        for voters in subsets(&Vec::from_iter(stores.clone().filter(votes)), replicas) {
            if !voters
                .iter()
                .any(|store| self.matches(*store, &rule.leaders))
            {
                continue;
            }
            let others = Vec::from_iter(
                stores
                    .clone()
                    .filter(|store| learns(store) && !voters.contains(store)),
            );
            for learners in subsets(&others, rule.learners as usize) {
                let voters = voters.clone();
                allowed.push(Layout { voters, learners });
            }
        }
        let of_voters = |layout: &Layout| self.shared(layout.voters.iter().copied());
        let least = allowed.iter().map(of_voters).min();
        allowed.retain(|layout| Some(of_voters(layout)) == least);
        let least = allowed
            .iter()
            .map(|layout| self.shared(layout.stores()))
            .min();
        let mut best = allowed.clone();
        best.retain(|layout| Some(self.shared(layout.stores())) == least);
        Choices { allowed, best }
    }

    /// Returns the rule that has any of a region's keys.
    fn rule(&self, row: &MockRegion) -> Option<&'a Rule> {
        let mut rules = self.fleet.pd.member().cluster().rules().values();
        rules.find(|rule| {
            KeyRange::new(rule.start_key.clone(), rule.end_key.clone())
                .overlaps(&KeyRange::of(&row.region))
        })
    }

    fn choices(&self, row: &MockRegion) -> &Choices {
        &self.choices[self.rule(row).map_or("", |rule| &rule.name)]
    }

    fn may_lead(&self, row: &MockRegion, store: u64) -> bool {
        self.rule(row)
            .is_none_or(|rule| self.matches(store, &rule.leaders))
    }

    /// Describes how a region violates its rule, or is less isolated than it could be.
    pub(super) fn fault(&self, row: &MockRegion) -> Option<String> {
        let layout = Layout::of(row);
        let leader = row.leader.store_id;
        let is_right = self.choices(row).allowed.contains(&layout) && self.may_lead(row, leader);
        (!is_right).then(|| {
            format!(
                "region {} is misplaced: {layout:?}, leader {leader}, {:?}",
                row.region.id,
                self.rule(row)
            )
        })
    }

    /// Sums the weights of these layouts, which are in the order of the regions. Lost stores have nothing.
    fn amounts(&self, layouts: &[Layout]) -> Amounts {
        let mut amounts: Amounts = self
            .data_weights
            .keys()
            .map(|store| (*store, 0.0))
            .collect();
        for (row, layout) in self.fleet.regions.values().zip(layouts) {
            add(&mut amounts, layout, weight(row));
        }
        amounts
    }

    fn layouts(&self) -> Vec<Layout> {
        self.fleet.regions.values().map(Layout::of).collect()
    }

    pub(super) fn actual_data(&self) -> Amounts {
        self.amounts(&self.layouts())
    }

    /// Gives each region the layout that makes the stores most even. If `is_frugal`, only those that copy the fewest
    /// replicas are considered. Returns the bytes copied.
    fn improve(&self, layouts: &mut [Layout], is_frugal: bool) -> f64 {
        let mut amounts = self.amounts(layouts);
        let mut copied = 0.0;
        for (row, layout) in self.fleet.regions.values().zip(layouts) {
            let size = weight(row);
            add(&mut amounts, layout, -size);
            let rises: Amounts = amounts
                .iter()
                .map(|(store, amount)| (*store, (amount + size / 2.0) / self.data_weights[store]))
                .collect();
            let copies = |other: &Layout| {
                other
                    .stores()
                    .filter(|store| layout.stores().all(|old| old != *store))
                    .count()
            };
            let rated = self.choices(row).best.iter().map(|other| {
                let rise: f64 = other.stores().map(|store| rises[&store]).sum();
                (if is_frugal { copies(other) } else { 0 }, rise, other)
            });
            if let Some((copies, _, best)) =
                rated.min_by(|one, other| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1)))
            {
                copied += copies as f64 * row.bytes as f64;
                *layout = best.clone();
            }
            add(&mut amounts, layout, size);
        }
        copied
    }

    pub(super) fn best_data(&self) -> Amounts {
        let mut layouts = self.layouts();
        for _ in 0..ROUNDS {
            self.improve(&mut layouts, false);
        }
        self.amounts(&layouts)
    }

    /// Returns the bytes that it takes to satisfy the rules, and then to bring every store up to its best amount.
    pub(super) fn minimum_bytes(&self) -> f64 {
        let mut layouts = self.layouts();
        let required = self.improve(&mut layouts, true);
        let amounts = self.amounts(&layouts);
        let lacking: f64 = self
            .best_data()
            .iter()
            .map(|(store, best)| (best - amounts[store]).max(0.0))
            .sum();
        let rows = self.fleet.regions.values();
        let bytes: u64 = rows.clone().map(|row| row.bytes).sum();
        required + lacking * bytes as f64 / rows.map(weight).sum::<f64>()
    }

    pub(super) fn actual_leaders(&self) -> Amounts {
        let count = |store: u64| {
            self.fleet
                .regions
                .values()
                .filter(|row| row.leader.store_id == store)
                .count()
        };
        self.leader_weights
            .keys()
            .map(|store| (*store, count(*store) as f64))
            .collect()
    }

    pub(super) fn best_leaders(&self) -> Amounts {
        let mut amounts = self.actual_leaders();
        let fraction = 1.0 / LEADER_FRACTIONS as f64;
        let rows = self.fleet.regions.values();
        let mut leaders = Vec::from_iter(
            rows.clone()
                .map(|row| [row.leader.store_id; LEADER_FRACTIONS]),
        );
        for _ in 0..ROUNDS {
            for (row, fractions) in rows.clone().zip(&mut leaders) {
                let mut voters = Layout::of(row).voters;
                voters.retain(|store| self.may_lead(row, *store));
                for leader in fractions {
                    *amounts.entry(*leader).or_default() -= fraction;
                    let rise = |store: &u64| {
                        (amounts[store] + fraction / 2.0) / self.leader_weights[store]
                    };
                    *leader = voters
                        .iter()
                        .copied()
                        .min_by(|one, other| rise(one).total_cmp(&rise(other)))
                        .unwrap_or(*leader);
                    *amounts.entry(*leader).or_default() += fraction;
                }
            }
        }
        amounts
    }
}

fn add(amounts: &mut Amounts, layout: &Layout, size: f64) {
    for store in layout.stores() {
        if let Some(amount) = amounts.get_mut(&store) {
            *amount += size;
        }
    }
}
