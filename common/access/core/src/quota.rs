//! Rate quotas: a store's token bucket for one tenant, and PD's division of the rate among the stores.
//!
//! A request costs one **request unit**, and one more for each full KiB of the request and of its response.

use std::time::Duration;
use yadkv_fair::TokenBucket;
use yadkv_proto::time::Moment;

/// The longest wait for the bucket, which also bounds the number of waiting requests. A request that would
/// wait longer is rejected as busy.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time for which an idle tenant saves up. Longer bursts would reach the other tenants' latency.
const BURST: Duration = Duration::from_millis(100);
/// The factor by which a store's share may exceed its demand, so that the demand can grow.
const HEADROOM: f64 = 1.25;
/// The part of the rate that is spread over all stores, so that an idle one can serve at once.
const RESERVE: f64 = 0.05;

/// Returns the units for the bytes of a request or a response.
pub fn units_of(bytes: usize) -> f64 {
    (bytes >> 10) as f64
}

/// A tenant's rate on one server, and the measurement of its demand.
#[derive(Debug)]
pub struct Bucket {
    tokens: TokenBucket,
    /// The units that were spent since `measured`.
    spent: f64,
    has_throttled: bool,
    measured: Moment,
    demand: f64,
}

impl Bucket {
    pub fn new(rate: f64, now: Moment) -> Self {
        Self {
            tokens: TokenBucket::new(rate, rate * BURST.as_secs_f64(), now),
            spent: 0.0,
            has_throttled: false,
            measured: now,
            demand: 0.0,
        }
    }

    pub fn set_rate(&mut self, rate: f64, now: Moment) {
        self.tokens.set_rate(rate, rate * BURST.as_secs_f64(), now);
    }

    /// Charges a request and returns its delay, or returns `None` if it must be rejected.
    pub fn admit(&mut self, units: f64, now: Moment) -> Option<Duration> {
        let delay = self.tokens.delay(now);
        self.has_throttled |= !delay.is_zero();
        if delay > WAIT_MAX {
            return None;
        }
        self.charge(units);
        Some(delay)
    }

    /// Returns whether [`Self::admit`] would reject a request.
    pub fn is_exhausted(&mut self, now: Moment) -> bool {
        self.tokens.delay(now) > WAIT_MAX
    }

    /// Charges units that are known only afterwards.
    pub fn charge(&mut self, units: f64) {
        self.tokens.charge(units);
        self.spent += units;
    }

    /// Returns the rate that the tenant wants from this store, and starts the next measurement.
    pub fn take_demand(&mut self, now: Moment) -> f64 {
        let seconds = now
            .since(std::mem::replace(&mut self.measured, now))
            .as_secs_f64();
        let used = std::mem::take(&mut self.spent) / seconds.max(0.001);
        self.demand = self.demand.midpoint(used);
        // Clients that wait for their responses never show more demand than the rate allows.
        if std::mem::take(&mut self.has_throttled) {
            self.demand.max(2.0 * self.tokens.rate())
        } else {
            self.demand
        }
    }
}

/// The bytes that a store still writes for new keys of a keyspace which is full or not enabled.
///
/// Ending a transaction can need a rollback record for a key that was never locked, so such records cannot be
/// refused outright. GC deletes them again.
#[derive(Debug)]
pub struct Trickle {
    bytes: TokenBucket,
    burst_bytes: f64,
}

impl Default for Trickle {
    fn default() -> Self {
        Self::new(4096.0, 65_536.0)
    }
}

impl Trickle {
    fn new(bytes_per_second: f64, burst_bytes: f64) -> Self {
        Self {
            bytes: TokenBucket::full(bytes_per_second, burst_bytes),
            burst_bytes,
        }
    }

    /// Returns the allowance for the prewrites that make room in a full keyspace. An etcd front records each deletion
    /// with a put.
    pub fn reserve() -> Self {
        Self::new(16_384.0, f64::from(128 << 20))
    }

    /// Charges a write, or returns false if it must be refused. Half of the burst is kept for urgent ones, such
    /// as the status checks for which readers wait.
    pub fn admit(&mut self, bytes: usize, is_urgent: bool, now: Moment) -> bool {
        let kept = if is_urgent {
            0.0
        } else {
            self.burst_bytes / 2.0
        };
        let fits = self.bytes.balance(now) - bytes as f64 >= kept;
        if fits {
            self.bytes.charge(bytes as f64);
        }
        fits
    }
}

/// Divides a rate among stores with these demands. No store gets less than it wants while another gets
/// more than it (max-min fairness), and the remainder is spread evenly.
pub fn shares(rate: f64, demands: &[f64]) -> Vec<f64> {
    let mut order = Vec::from_iter(0..demands.len());
    order.sort_by(|left, right| demands[*left].total_cmp(&demands[*right]));
    let mut shares = vec![0.0; demands.len()];
    let mut left = rate * (1.0 - RESERVE);
    for (served, store) in order.into_iter().enumerate() {
        shares[store] =
            (demands[store].max(0.0) * HEADROOM).min(left / (demands.len() - served) as f64);
        left -= shares[store];
    }
    let extra = (left + rate * RESERVE) / demands.len() as f64;
    shares.into_iter().map(|share| share + extra).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ten_times_the_rate_is_cut_to_the_rate_with_bounded_waits() {
        let mut bucket = Bucket::new(100.0, Moment(0));
        let arrivals = (0..10_000).map(|ms| Moment(0).after(Duration::from_millis(ms)));
        let delays = Vec::from_iter(arrivals.filter_map(|now| bucket.admit(1.0, now)));
        assert!((1090..=1110).contains(&delays.len()), "{}", delays.len());
        assert!(delays.iter().all(|delay| *delay <= WAIT_MAX));
        assert!(bucket.take_demand(Moment(10_000_000_000)) >= 200.0);
    }

    #[test]
    fn a_large_response_delays_the_next_requests() {
        let (mut bucket, second) = (Bucket::new(100.0, Moment(0)), |count: u64| {
            Moment(count * 1_000_000_000)
        });
        assert_eq!(bucket.admit(1.0, second(0)), Some(Duration::ZERO));
        bucket.charge(units_of(500 << 10));
        assert_eq!(bucket.admit(1.0, second(3)), None);
        assert_eq!(bucket.admit(1.0, second(6)), Some(Duration::ZERO));
    }

    #[test]
    fn a_flood_of_rollbacks_gets_a_trickle_and_leaves_room_for_status_checks() {
        let mut trickle = Trickle::default();
        let arrivals = (0..10_000).map(|ms| Moment(0).after(Duration::from_millis(ms)));
        let admitted = arrivals.filter(|now| trickle.admit(1024, false, *now));
        assert_eq!(admitted.count(), 32 + 39);
        assert!(trickle.admit(16 << 10, true, Moment(10_000_000_000)));
    }

    proptest! {
        #[test]
        fn the_shares_add_up_and_satisfy_modest_demands(demands in proptest::collection::vec(0.0..500.0, 1..12)) {
            let shares = shares(1000.0, &demands);
            prop_assert!((shares.iter().sum::<f64>() - 1000.0).abs() < 1e-6);
            for (share, demand) in shares.iter().zip(&demands) {
                prop_assert!(*share > 0.0 && *share >= demand.min(1000.0 / demands.len() as f64) - 1e-6);
            }
        }
    }
}
