//! The balancing objective. A move is made only if it reduces the imbalance by more than it costs.
//!
//! A [`Spread`] describes one resource: leaders, data or load. The [`Worth`] of a move sums its
//! gains and costs over all three. With `x` a store's amount, `T` the total and `w` its fair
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

use std::collections::BTreeMap;
use yadkv_proto::id::StoreId;

/// The cost of a move, as a fraction of a fair share.
///
/// Between equal stores, the gap must exceed the amount moved by this much for a leader, and by
/// twice this for an average replica. A lower cost lets growth and noise move data; a higher one
/// leaves stores imbalanced. With small regions, this keeps each of five stores within 5 % of its
/// share.
const PRICE: f64 = 0.025;

/// The distribution of one resource over the stores that share it.
#[derive(Clone, Debug, Default)]
pub struct Spread {
    /// Each store's amount and weight. The weights sum to 1.
    shares: BTreeMap<StoreId, (f64, f64)>,
    total: f64,
}

/// The gain and cost of a move, in units of imbalance.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Worth {
    /// The reduction in imbalance.
    pub gain: f64,
    /// The reduction needed to justify the move.
    pub price: f64,
}

impl Worth {
    pub fn pays(self) -> bool {
        self.gain > self.price
    }

    /// Returns the gain per cost, by which moves are ranked.
    pub fn ratio(self) -> f64 {
        self.gain / self.price
    }

    /// Returns whether the move is worthwhile and has a higher ratio.
    pub fn beats(self, ratio: f64) -> bool {
        self.pays() && self.ratio() > ratio
    }
}

impl std::ops::Add for Worth {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            gain: self.gain + other.gain,
            price: self.price + other.price,
        }
    }
}

impl Spread {
    /// Creates a distribution from each store's amount and relative weight.
    pub fn new(stores: impl IntoIterator<Item = (StoreId, f64, f64)>) -> Self {
        let mut shares: BTreeMap<_, _> = stores
            .into_iter()
            .map(|(id, has, weight)| (id, (has, weight)))
            .collect();
        let all: f64 = shares.values().map(|(_, weight)| weight).sum();
        for (_, weight) in shares.values_mut() {
            *weight /= all;
        }
        let total = shares.values().map(|(has, _)| has).sum();
        Self { shares, total }
    }

    /// Raises the total to `least`, so that negligible amounts cause no moves.
    #[must_use]
    pub fn at_least(mut self, least: f64) -> Self {
        self.total = self.total.max(least);
        self
    }

    /// Converts an amount moved into units of imbalance.
    pub fn price(&self, cost: f64) -> f64 {
        match self.total > 0.0 {
            true => 2.0 * PRICE * cost / self.total,
            false => 0.0,
        }
    }

    /// Returns the fair share of a store of average weight.
    pub fn share(&self) -> f64 {
        self.total / self.shares.len().max(1) as f64
    }

    /// Returns a store's amount relative to its fair share, or `None` if it has no share.
    pub fn fullness(&self, store: StoreId) -> Option<f64> {
        let (has, weight) = self.shares.get(&store)?;
        Some(if self.total > 0.0 {
            has / (weight * self.total)
        } else {
            1.0
        })
    }

    /// Returns all stores with their fullness, emptiest first.
    pub fn emptiest(&self) -> Vec<(f64, StoreId)> {
        let full = |id: &StoreId| Some((self.fullness(*id)?, *id));
        let mut sorted: Vec<_> = self.shares.keys().filter_map(full).collect();
        sorted.sort_by(|one, other| one.0.total_cmp(&other.0).then(one.1.cmp(&other.1)));
        sorted
    }

    /// Returns `U`, which is 1 when every store has its share.
    pub fn unevenness(&self) -> f64 {
        if self.total <= 0.0 {
            return 1.0;
        }
        let part = |(has, weight): &(f64, f64)| has * has / (weight * self.total * self.total);
        self.shares.values().map(part).sum()
    }

    /// Returns the relative deviation from the fair shares; 0.04 means 4 %.
    pub fn deviation(&self) -> f64 {
        (self.unevenness() - 1.0).max(0.0).sqrt()
    }

    // ANCHOR: worth
    /// Scores moving an amount between two stores. `cost` is the amount that is charged: the amount
    /// moved plus any fixed overhead.
    pub fn worth(&self, from: StoreId, to: StoreId, mass: f64, cost: f64) -> Option<Worth> {
        let (from_weight, to_weight) = (self.shares.get(&from)?.1, self.shares.get(&to)?.1);
        if self.total <= 0.0 || from == to {
            return None;
        }
        let part = mass / self.total;
        let gap = self.fullness(from)? - self.fullness(to)?;
        Some(Worth {
            gain: 2.0 * part * gap - part * part * (1.0 / from_weight + 1.0 / to_weight),
            price: self.price(cost),
        })
    }
    // ANCHOR_END: worth

    /// Scores a set of changes that sum to zero, charging `cost`.
    pub fn shift(&self, changes: &[(StoreId, f64)], cost: f64) -> Worth {
        let mut all: BTreeMap<StoreId, f64> = BTreeMap::new();
        for (store, change) in changes {
            *all.entry(*store).or_default() += change;
        }
        let rise = |(store, change): (&StoreId, &f64)| {
            let (has, weight) = self.shares.get(store)?;
            Some(change * (2.0 * has + change) / (weight * self.total * self.total))
        };
        match self.total > 0.0 {
            true => Worth {
                gain: -all.iter().filter_map(rise).sum::<f64>(),
                price: self.price(cost),
            },
            false => Worth::default(),
        }
    }

    /// Returns the ideal amount to move between two stores, and its net gain. `cost` is charged per
    /// unit moved.
    pub fn best(&self, from: StoreId, to: StoreId, cost: f64) -> (f64, f64) {
        let fullness = self.fullness(from).zip(self.fullness(to));
        let weights = self.shares.get(&from).zip(self.shares.get(&to));
        let Some(((full, empty), ((_, one), (_, other)))) = fullness.zip(weights) else {
            return (0.0, 0.0);
        };
        let gap = (full - empty - PRICE * cost).max(0.0);
        let part = gap / (1.0 / one + 1.0 / other);
        (part * self.total, gap * part)
    }

    /// Returns whether a replica of any size could be worth moving, given the `mean` size. The
    /// ratio of gain to cost peaks at an intermediate size.
    pub fn may_pay(&self, from: StoreId, to: StoreId, mean: f64) -> bool {
        let fullness = self.fullness(from).zip(self.fullness(to));
        let weights = self.shares.get(&from).zip(self.shares.get(&to));
        let Some(((full, empty), ((_, one), (_, other)))) = fullness.zip(weights) else {
            return false;
        };
        let least = PRICE + (2.0 * PRICE * mean * (1.0 / one + 1.0 / other) / self.total).sqrt();
        self.total > 0.0 && full - empty > least
    }

    /// Returns how much emptier `to` would have to be for a move to be worthwhile.
    pub fn lacks(&self, to: StoreId, mass: f64, worth: Worth) -> Option<f64> {
        let (_, weight) = self.shares.get(&to)?;
        let gap = (worth.price - worth.gain) * self.total / (2.0 * mass);
        Some(gap * weight * self.total)
    }

    /// Records a move.
    pub fn moved(&mut self, from: StoreId, to: StoreId, mass: f64) {
        for (store, change) in [(from, -mass), (to, mass)] {
            if let Some((has, _)) = self.shares.get_mut(&store) {
                *has += change;
            }
        }
    }
}

#[cfg(test)]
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

    fn spread(weights: &[f64], regions: &[(usize, f64)]) -> Spread {
        let has = |store| -> f64 {
            let on = regions.iter().filter(|(on, _)| *on == store);
            on.map(|(_, size)| size).sum()
        };
        let store = |(at, weight): (usize, &f64)| (StoreId(at as u64), has(at), *weight);
        Spread::new(weights.iter().enumerate().map(store))
    }

    proptest! {
        /// In any order, worthwhile moves achieve their predicted gain, are not reversed, and come
        /// to an end.
        #[test]
        fn balancing_ends_and_undoes_nothing((weights, mut regions) in clusters(), seed in any::<u64>()) {
            let mut spread = spread(&weights, &regions);
            let mean = regions.iter().map(|(_, size)| size).sum::<f64>() / regions.len().max(1) as f64;
            let cost = |size: f64| size + mean;
            let least = 2.0 * PRICE * cost(16.0) / spread.total.max(1.0);
            let most = (spread.unevenness() / least).ceil() as usize + 1;
            let mut moves = 0;
            let mut random = seed;
            loop {
                let stores = weights.len();
                let all = (0..regions.len()).flat_map(|region| (0..stores).map(move |to| (region, to)));
                let mut may = (0..stores).flat_map(|from| (0..stores).map(move |to| (from, to)));
                let may = may.any(|(from, to)| spread.may_pay(StoreId(from as u64), StoreId(to as u64), mean));
                let paying: Vec<_> = all
                    .filter(|(region, to)| {
                        let (from, size) = regions[*region];
                        let worth = spread.worth(StoreId(from as u64), StoreId(*to as u64), size, cost(size));
                        worth.is_some_and(Worth::pays)
                    })
                    .collect();
                if paying.is_empty() {
                    break;
                }
                prop_assert!(may, "a worthwhile move exists");
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let (region, to) = paying[(random >> 33) as usize % paying.len()];
                let (from, size) = regions[region];
                let (a, b) = (StoreId(from as u64), StoreId(to as u64));
                let worth = spread.worth(a, b, size, cost(size)).expect("both have a share");
                let before = spread.unevenness();
                spread.moved(a, b, size);
                regions[region].0 = to;
                let fell = before - spread.unevenness();
                prop_assert!((fell - worth.gain).abs() < 1e-9, "{fell} {worth:?}");
                let back = spread.worth(b, a, size, cost(size)).expect("both have a share");
                prop_assert!(!back.pays() && back.gain < 0.0, "{back:?}");
                moves += 1;
                prop_assert!(moves <= most, "{moves} moves");
            }
        }

        /// Both scoring methods agree, and neither exceeds the ideal move.
        #[test]
        fn a_shift_is_worth_what_its_moves_are((weights, regions) in clusters(), factor in 0.0f64..6.0) {
            let spread = spread(&weights, &regions).at_least(500.0);
            for (from, size) in &regions {
                let (a, b) = (StoreId(*from as u64), StoreId(((from + 1) % weights.len()) as u64));
                let worth = spread.worth(a, b, *size, factor * size).expect("both have a share");
                let shift = spread.shift(&[(a, -size), (b, *size)], factor * size);
                prop_assert!((worth.gain - shift.gain).abs() < 1e-9 && (worth.price - shift.price).abs() < 1e-9);
                let (mass, most) = spread.best(a, b, factor);
                let best = spread.worth(a, b, mass, factor * mass).expect("both have a share");
                prop_assert!((best.gain - best.price - most).abs() < 1e-9);
                prop_assert!(worth.gain - worth.price <= most + 1e-9);
            }
        }

        #[test]
        fn a_move_pays_once_the_store_is_so_much_emptier((weights, regions) in clusters()) {
            let spread = spread(&weights, &regions);
            for (from, size) in &regions {
                let (a, b) = (StoreId(*from as u64), StoreId(((from + 1) % weights.len()) as u64));
                let worth = spread.worth(a, b, *size, *size).expect("both have a share");
                let lacks = spread.lacks(b, *size, worth).expect("it has a share");
                prop_assert_eq!(lacks < 0.0, worth.pays());
            }
        }
    }

    #[test]
    fn equal_stores_differ_by_what_is_moved_and_a_little() {
        let leaders = |a: f64, b: f64, c: f64| {
            let has = [
                (StoreId(1), a, 1.0),
                (StoreId(2), b, 1.0),
                (StoreId(3), c, 1.0),
            ];
            let spread = Spread::new(has);
            let worth = spread.worth(StoreId(1), StoreId(2), 1.0, 1.0);
            worth.is_some_and(Worth::pays)
        };
        assert!(leaders(2.0, 0.0, 1.0) && leaders(12.0, 10.0, 11.0));
        assert!(!leaders(1.0, 0.0, 1.0) && !leaders(0.0, 0.0, 0.0));
        assert!(leaders(104.0, 100.0, 102.0) && !leaders(103.0, 100.0, 101.0));
    }

    #[test]
    fn larger_stores_get_more() {
        let spread = Spread::new([(StoreId(1), 100.0, 1.0), (StoreId(2), 300.0, 3.0)]);
        assert!((spread.unevenness() - 1.0).abs() < 1e-9 && spread.deviation() < 1e-4);
        assert_eq!(spread.fullness(StoreId(2)), Some(1.0));
        assert_eq!(spread.fullness(StoreId(3)), None);
        assert_eq!(spread.worth(StoreId(1), StoreId(3), 1.0, 1.0), None);
    }
}
