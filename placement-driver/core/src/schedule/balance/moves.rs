//! Balancing moves and their scores.
//!
//! A move has one [`Purpose`]. Its gain is the reduction of that imbalance, less the harm to the other two. Data counts
//! 32 times as much as leaders, and leaders as many times as much as load. Every move thus lowers one weighted
//! sum by at least its cost, so balancing ends. Help to another imbalance is not counted, or a change of load would move
//! replicas for the sake of data.
//!
//! Load can therefore hardly make leaders or data uneven. It is balanced by moves that leave both as they are, usually
//! by exchanging a hot region for a cold one ([`super::hot_leader`]).

use super::change::{Change, Purpose, choose_transferee};
use super::rejection::{self, Rejection};
use crate::schedule::operator::Operator;
use crate::schedule::score::Score;
use crate::schedule::{LOAD_COST, RegionView, View};
use yadkv_proto::id::{RegionId, StoreId};

/// A change with its score. PD makes it if it is worthwhile and has no [rejection](Self::rejection).
#[derive(Clone, Copy, Debug)]
pub struct Move {
    pub purpose: Purpose,
    pub change: Change,
    /// The opposite change of a colder region, which is made at the same time.
    pub exchange: Option<Change>,
    /// The score, unless a size is unknown or a store has no share.
    pub score: Option<Score>,
    /// The order of preference among worthwhile moves. It is the ratio of gain to cost, with harm counted in full.
    pub(super) rank: f64,
}

impl Move {
    /// Returns the leader transfer that balances leaders.
    pub fn transfer(view: &View<'_>, region: RegionId, from: StoreId, to: StoreId) -> Self {
        let change = Change::of_leader(region, from, to, false);
        Self::new(view, Purpose::Leaders, change, None)
    }

    /// Returns the replica move that balances data.
    pub fn replica(view: &View<'_>, region: &RegionView, from: StoreId, to: StoreId) -> Self {
        let transferee = choose_transferee(view, region, from);
        let next_leader = transferee.map_or(to, |peer| StoreId(peer.store_id));
        let change = Change {
            region: RegionId(region.region.id),
            from,
            to,
            is_copy: true,
            next_leader: (region.leader == from).then_some(next_leader),
        };
        Self::new(view, Purpose::Data, change, None)
    }

    pub(super) fn new(
        view: &View<'_>,
        purpose: Purpose,
        change: Change,
        exchange: Option<Change>,
    ) -> Self {
        let mut this = Self {
            purpose,
            change,
            exchange,
            score: None,
            rank: f64::MIN,
        };
        let Some(effect) = Effect::of(view, this.changes()) else {
            return this;
        };
        let own = purpose.distribution(view);
        if [change.from, change.to]
            .iter()
            .any(|store| own.fullness(*store).is_none())
        {
            return this;
        }
        let mut gain = 0.0;
        let mut unweighted = 0.0;
        for other in [Purpose::Data, Purpose::Leaders, Purpose::Load] {
            let mut part = other
                .distribution(view)
                .gain(&effect.shifts[other as usize]);
            if other != purpose {
                part = part.min(0.0);
            }
            gain += part * other.weight() / purpose.weight();
            unweighted += part;
        }
        let cost = match purpose {
            Purpose::Data => effect.data_cost,
            Purpose::Leaders => effect.leaders_cost,
            Purpose::Load => effect.data_cost + effect.leaders_cost + effect.load_cost,
        };
        this.score = Some(Score { gain, cost });
        // Of two equal replicas, the follower moves.
        this.rank = unweighted / (effect.data_cost + effect.leaders_cost).max(cost);
        this
    }

    fn changes(&self) -> impl Iterator<Item = Change> + use<> {
        [self.change].into_iter().chain(self.exchange)
    }

    pub fn is_worthwhile(&self) -> bool {
        self.score.is_some_and(Score::is_worthwhile)
    }

    /// Returns the reason why the move cannot start now, if any.
    pub fn rejection(&self, view: &View<'_>) -> Option<Rejection> {
        let mut changes = self.changes();
        let rejection =
            changes.find_map(|change| rejection::check(view, self.purpose, &change).err());
        let report = view.inputs.reports.region(self.change.region);
        let is_lasting = report.is_some_and(|report| report.load.is_lasting());
        let is_burst = self.purpose == Purpose::Load && self.change.is_copy && !is_lasting;
        rejection.or(is_burst.then_some(Rejection::Burst))
    }

    /// Returns the operators, whose new peers have no ids yet.
    pub fn operators(&self, view: &View<'_>) -> Vec<Operator> {
        let Change { from, to, .. } = self.change;
        let share = |store| {
            100.0
                * self
                    .purpose
                    .distribution(view)
                    .fullness(store)
                    .unwrap_or(0.0)
        };
        let reason = format!(
            "balance {}: store {} has {:.0} % of its share, store {} {:.0} %",
            self.purpose.name(),
            from.0,
            share(from),
            to.0,
            share(to)
        );
        let exchange = self.exchange.and_then(|exchange| {
            let hot = self.change.region.0;
            exchange.operator(view, format!("{reason}; in exchange for region {hot}"))
        });
        self.change
            .operator(view, reason)
            .into_iter()
            .chain(exchange)
            .collect()
    }
}

/// What a set of changes shifts between stores, and what it costs in each kind of imbalance.
#[derive(Default)]
struct Effect {
    /// Indexed by [`Purpose`].
    shifts: [Vec<(StoreId, f64)>; 3],
    data_cost: f64,
    leaders_cost: f64,
    load_cost: f64,
}

impl Effect {
    /// Returns `None` if a replica of unknown size would move.
    fn of(view: &View<'_>, changes: impl Iterator<Item = Change>) -> Option<Self> {
        let projected = view.inputs.projected;
        let mut effect = Self::default();
        for change in changes {
            let region = projected.region(change.region)?;
            let mut shift = |purpose: Purpose, to: StoreId, amount: f64| {
                effect.shifts[purpose as usize].extend([(change.from, -amount), (to, amount)]);
            };
            if change.is_copy {
                region.bytes?;
                let size = projected.weight(region);
                shift(Purpose::Data, change.to, size);
                shift(Purpose::Load, change.to, region.follower_load as f64);
                effect.data_cost += view.data.cost(size + projected.mean_weight());
                effect.load_cost += view.load.cost(LOAD_COST * region.follower_load as f64);
            }
            if let Some(leader) = change.next_leader {
                shift(Purpose::Leaders, leader, 1.0);
                shift(Purpose::Load, leader, region.transferable_load());
                effect.leaders_cost += view.leaders.cost(1.0);
                effect.load_cost += view.load.cost(LOAD_COST * region.transferable_load());
            }
        }
        Some(effect)
    }
}
