//! The balancing objective. A move is made only if it reduces the imbalance by more than it costs.
//!
//! A [`Distribution`] describes one resource: leaders, data or load. [`super::balance::moves`] combines
//! the three. With `x` a store's amount, `T` the total and `w` its fair
//! fraction:
//!
//! ```text
//! fullness of a store    u = x / (w · T)        1 at the fair share
//! imbalance              U = Σ x² / (w · T²)    1 when balanced; √(U - 1) is reported
//! moving m from a to b   gain = 2m/T · (u_a - u_b) - m²/T² · (1/w_a + 1/w_b)
//! ```
//!
//! Property tests check two consequences:
//!
//! - Balancing terminates: moves preserve the totals, each lowers `U` by at least a minimum cost,
//!   and `U` is never negative.
//! - No move is undone, because the reverse move loses what it gained.

use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::id::StoreId;

/// The cost of a move, as a fraction of a fair share.
///
/// Between equal stores, the gap must exceed the amount moved by this much for a leader, and by
/// twice this for an average replica. A lower cost lets growth and noise move data; a higher one
/// leaves stores imbalanced. With small regions, this keeps each of five stores within 5 % of its
/// share.
const MOVE_COST: f64 = 0.025;

/// The distribution of one resource over the stores that share it.
#[derive(Clone, Debug, Default)]
pub struct Distribution {
    /// Each store's amount and weight. The weights sum to 1.
    shares: BTreeMap<StoreId, (f64, f64)>,
    total: f64,
    weight_max: f64,
}

/// The gain and cost of a move, in units of imbalance.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Score {
    /// The reduction in imbalance.
    pub gain: f64,
    /// The reduction needed to justify the move.
    pub cost: f64,
}

impl Score {
    pub fn is_worthwhile(self) -> bool {
        self.gain > self.cost
    }

    /// Returns the gain per cost, by which moves are ranked.
    pub fn ratio(self) -> f64 {
        self.gain / self.cost
    }
}

impl Distribution {
    /// Creates a distribution from each store's amount and relative weight.
    pub fn new(stores: impl IntoIterator<Item = (StoreId, f64, f64)>) -> Self {
        let mut shares: BTreeMap<_, _> = stores
            .into_iter()
            .map(|(id, amount, weight)| (id, (amount, weight)))
            .collect();
        let all: f64 = shares.values().map(|(_, weight)| weight).sum();
        for (_, weight) in shares.values_mut() {
            *weight /= all;
        }
        let total = shares.values().map(|(amount, _)| amount).sum();
        let weights = shares.values().map(|(_, weight)| *weight);
        let weight_max = weights.fold(0.0, f64::max);
        Self {
            shares,
            total,
            weight_max,
        }
    }

    /// Raises the total to `least`, so that negligible amounts cause no moves.
    #[must_use]
    pub fn at_least(mut self, least: f64) -> Self {
        self.total = self.total.max(least);
        self
    }

    /// Converts an amount moved into units of imbalance.
    pub fn cost(&self, cost: f64) -> f64 {
        if self.total > 0.0 {
            2.0 * MOVE_COST * cost / self.total
        } else {
            0.0
        }
    }

    /// Returns the fair share of a store of average weight.
    pub fn share(&self) -> f64 {
        self.total / self.shares.len().max(1) as f64
    }

    /// Returns a store's amount relative to its fair share, or `None` if it has no share.
    pub fn fullness(&self, store: StoreId) -> Option<f64> {
        let (amount, weight) = self.shares.get(&store)?;
        Some(if self.total > 0.0 {
            amount / (weight * self.total)
        } else {
            1.0
        })
    }

    /// Returns all stores with their fullness, emptiest first.
    pub fn by_fullness(&self) -> Vec<(f64, StoreId)> {
        let full = |id: &StoreId| Some((self.fullness(*id)?, *id));
        let mut sorted: Vec<_> = self.shares.keys().filter_map(full).collect();
        sorted.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
        sorted
    }

    /// Returns all stores, best target for a move of `size` first. That is not always the emptiest, because an
    /// empty store with a tiny share would be overfull at once.
    pub fn targets(&self, size: f64) -> Vec<StoreId> {
        let mut sorted = Vec::from_iter(self.shares.keys().copied());
        sorted.sort_by(|one, other| {
            self.target_rank(*one, size)
                .total_cmp(&self.target_rank(*other, size))
        });
        sorted
    }

    /// Returns a number that is lower for a better target of a move: its amount per weight, halfway through.
    pub fn target_rank(&self, store: StoreId, size: f64) -> f64 {
        self.shares
            .get(&store)
            .map_or(0.0, |(amount, weight)| (amount + size / 2.0) / weight)
    }

    /// Returns `U`, which is 1 when every store has its share.
    pub fn imbalance(&self) -> f64 {
        if self.total <= 0.0 {
            return 1.0;
        }
        let part =
            |(amount, weight): &(f64, f64)| amount * amount / (weight * self.total * self.total);
        self.shares.values().map(part).sum()
    }

    /// Returns the relative deviation from the fair shares; 0.04 means 4 %.
    pub fn deviation(&self) -> f64 {
        (self.imbalance() - 1.0).max(0.0).sqrt()
    }

    // ANCHOR: worth
    /// Scores moving an amount between two stores. `cost` is the amount that is charged: the amount
    /// moved plus any fixed overhead.
    pub fn score(&self, from: StoreId, to: StoreId, size: f64, cost: f64) -> Option<Score> {
        let from_weight = self.shares.get(&from)?.1;
        let to_weight = self.shares.get(&to)?.1;
        if self.total <= 0.0 || from == to {
            return None;
        }
        let part = size / self.total;
        let gap = self.fullness(from)? - self.fullness(to)?;
        Some(Score {
            gain: 2.0 * part * gap - part * part * (1.0 / from_weight + 1.0 / to_weight),
            cost: self.cost(cost),
        })
    }
    // ANCHOR_END: worth

    /// Returns the reduction in imbalance by a set of changes that sum to zero.
    pub fn gain(&self, changes: &[(StoreId, f64)]) -> f64 {
        if self.total <= 0.0 {
            return 0.0;
        }
        let mut gain = 0.0;
        for (at, (store, change)) in changes.iter().enumerate() {
            let Some((amount, weight)) = self.shares.get(store) else {
                continue;
            };
            let earlier = changes[..at].iter().filter(|(other, _)| other == store);
            let amount = amount + earlier.map(|(_, change)| change).sum::<f64>();
            gain -= change * (2.0 * amount + change) / (weight * self.total * self.total);
        }
        gain
    }

    /// Returns a bound on the gain of moving `size` to any store that is at least as full as `to`.
    pub fn gain_max(&self, from: StoreId, to: StoreId, size: f64) -> Option<f64> {
        let part = size / self.total;
        let gap = self.fullness(from)? - self.fullness(to)?;
        let from_weight = self.shares.get(&from)?.1;
        Some(2.0 * part * gap - part * part * (1.0 / from_weight + 1.0 / self.weight_max))
    }

    /// Returns the ideal amount to move between two stores, and its net gain. `cost` is charged per
    /// unit moved.
    pub fn ideal_move(&self, from: StoreId, to: StoreId, cost: f64) -> (f64, f64) {
        let fullness = self.fullness(from).zip(self.fullness(to));
        let weights = self.shares.get(&from).zip(self.shares.get(&to));
        let Some(((full, empty), ((_, one), (_, other)))) = fullness.zip(weights) else {
            return (0.0, 0.0);
        };
        let gap = (full - empty - MOVE_COST * cost).max(0.0);
        let part = gap / (1.0 / one + 1.0 / other);
        (part * self.total, gap * part)
    }

    /// Returns whether a replica of any size could be worth moving between `store` and any other whose fullness is
    /// within `gap` of its own, given the `mean` size. The ratio of gain to cost peaks at an intermediate size.
    pub fn may_be_worthwhile(&self, store: StoreId, gap: f64, mean: f64) -> bool {
        let Some((_, weight)) = self.shares.get(&store) else {
            return false;
        };
        let steepness = (1.0 / weight + 1.0 / self.weight_max) / self.total;
        self.total > 0.0 && gap > MOVE_COST + (2.0 * MOVE_COST * mean * steepness).sqrt()
    }

    /// Returns the amount that would have to move for these stores to be equally full.
    pub fn excess_among(&self, stores: &BTreeSet<StoreId>) -> f64 {
        let shares = stores.iter().filter_map(|store| self.shares.get(store));
        let amounts: f64 = shares.clone().map(|(amount, _)| amount).sum();
        let weights: f64 = shares.clone().map(|(_, weight)| weight).sum();
        shares
            .map(|(amount, weight)| (amount - amounts * weight / weights).max(0.0))
            .sum()
    }

    /// Returns how much emptier `to` would have to be for a move to be worthwhile.
    pub fn shortfall(&self, to: StoreId, size: f64, score: Score) -> Option<f64> {
        let (_, weight) = self.shares.get(&to)?;
        let gap = (score.cost - score.gain) * self.total / (2.0 * size);
        Some(gap * weight * self.total)
    }

    /// Changes a store's amount.
    pub fn add(&mut self, store: StoreId, change: f64) {
        if let Some((amount, _)) = self.shares.get_mut(&store) {
            *amount += change;
            self.total += change;
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Generates store weights, and replicas as (store, size).
    fn clusters() -> impl Strategy<Value = (Vec<f64>, Vec<(usize, f64)>)> {
        let weights = prop::collection::vec(prop_oneof![Just(1.0), 0.2f64..5.0], 2..9);
        let sizes = prop_oneof![Just(16.0), 16.0f64..300.0];
        let regions = prop::collection::vec((any::<prop::sample::Index>(), sizes), 0..60);
        (weights, regions).prop_map(|(weights, regions)| {
            let on =
                |(index, size): &(prop::sample::Index, f64)| (index.index(weights.len()), *size);
            (weights.clone(), regions.iter().map(on).collect())
        })
    }

    fn distribution(weights: &[f64], regions: &[(usize, f64)]) -> Distribution {
        let amount = |store| -> f64 {
            let on = regions.iter().filter(|(on, _)| *on == store);
            on.map(|(_, size)| size).sum()
        };
        let store = |(at, weight): (usize, &f64)| (StoreId(at as u64), amount(at), *weight);
        Distribution::new(weights.iter().enumerate().map(store))
    }

    proptest! {
        /// In any order, worthwhile moves achieve their predicted gain, are not reversed, and come
        /// to an end.
        #[test]
        fn balancing_ends_and_undoes_nothing((weights, mut regions) in clusters(), seed in any::<u64>()) {
            let mut distribution = distribution(&weights, &regions);
            let mean = regions.iter().map(|(_, size)| size).sum::<f64>() / regions.len().max(1) as f64;
            let cost = |size: f64| size + mean;
            let least = 2.0 * MOVE_COST * cost(16.0) / distribution.total.max(1.0);
            let most = (distribution.imbalance() / least).ceil() as usize + 1;
            let mut moves = 0;
            let mut random = seed;
            loop {
                let stores = weights.len();
                let all = (0..regions.len()).flat_map(|region| (0..stores).map(move |to| (region, to)));
                let paying: Vec<_> = all
                    .filter(|(region, to)| {
                        let (from, size) = regions[*region];
                        let score = distribution.score(StoreId(from as u64), StoreId(*to as u64), size, cost(size));
                        score.is_some_and(Score::is_worthwhile)
                    })
                    .collect();
                if paying.is_empty() {
                    break;
                }
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let (region, to) = paying[(random >> 33) as usize % paying.len()];
                let (from, size) = regions[region];
                let (a, b) = (StoreId(from as u64), StoreId(to as u64));
                let score = distribution.score(a, b, size, cost(size)).expect("both have a share");
                let gap = distribution.fullness(a).unwrap() - distribution.fullness(b).unwrap();
                prop_assert!([a, b].iter().all(|store| distribution.may_be_worthwhile(*store, gap, mean)));
                prop_assert!(distribution.gain_max(a, b, size).unwrap() >= score.gain - 1e-9);
                let before = distribution.imbalance();
                distribution.add(a, -size);
                distribution.add(b, size);
                regions[region].0 = to;
                let fell = before - distribution.imbalance();
                prop_assert!((fell - score.gain).abs() < 1e-9, "{fell} {score:?}");
                let back = distribution.score(b, a, size, cost(size)).expect("both have a share");
                prop_assert!(!back.is_worthwhile() && back.gain < 0.0, "{back:?}");
                moves += 1;
                prop_assert!(moves <= most, "{moves} moves");
            }
        }

        /// Both scoring methods agree, and neither exceeds the ideal move.
        #[test]
        fn gains_and_scores_agree((weights, regions) in clusters(), factor in 0.0f64..6.0) {
            let distribution = distribution(&weights, &regions).at_least(500.0);
            for (from, size) in &regions {
                let (a, b) = (StoreId(*from as u64), StoreId(((from + 1) % weights.len()) as u64));
                let score = distribution.score(a, b, *size, factor * size).expect("both have a share");
                let gain = distribution.gain(&[(a, -size / 2.0), (b, *size), (a, -size / 2.0)]);
                prop_assert!((score.gain - gain).abs() < 1e-9);
                let (weight, most) = distribution.ideal_move(a, b, factor);
                let best = distribution.score(a, b, weight, factor * weight).expect("both have a share");
                prop_assert!((best.gain - best.cost - most).abs() < 1e-9);
                prop_assert!(score.gain - score.cost <= most + 1e-9);
            }
        }

        #[test]
        fn shortfall_is_negative_for_worthwhile_moves((weights, regions) in clusters()) {
            let distribution = distribution(&weights, &regions);
            for (from, size) in &regions {
                let (a, b) = (StoreId(*from as u64), StoreId(((from + 1) % weights.len()) as u64));
                let score = distribution.score(a, b, *size, *size).expect("both have a share");
                let shortfall = distribution.shortfall(b, *size, score).expect("it has a share");
                prop_assert_eq!(shortfall < 0.0, score.is_worthwhile());
            }
        }
    }

    #[test]
    fn small_differences_are_tolerated() {
        let leaders = |a: f64, b: f64, c: f64| {
            let amount = [
                (StoreId(1), a, 1.0),
                (StoreId(2), b, 1.0),
                (StoreId(3), c, 1.0),
            ];
            let distribution = Distribution::new(amount);
            let score = distribution.score(StoreId(1), StoreId(2), 1.0, 1.0);
            score.is_some_and(Score::is_worthwhile)
        };
        assert!(leaders(2.0, 0.0, 1.0) && leaders(12.0, 10.0, 11.0));
        assert!(!leaders(1.0, 0.0, 1.0) && !leaders(0.0, 0.0, 0.0));
        assert!(leaders(104.0, 100.0, 102.0) && !leaders(103.0, 100.0, 101.0));
    }

    #[test]
    fn larger_stores_get_more() {
        let distribution = Distribution::new([(StoreId(1), 100.0, 1.0), (StoreId(2), 300.0, 3.0)]);
        assert!((distribution.imbalance() - 1.0).abs() < 1e-9 && distribution.deviation() < 1e-4);
        assert_eq!(distribution.fullness(StoreId(2)), Some(1.0));
        assert_eq!(distribution.fullness(StoreId(3)), None);
        assert_eq!(distribution.score(StoreId(1), StoreId(3), 1.0, 1.0), None);
    }
}
