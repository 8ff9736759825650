//! Slow-store detection. Every write waits for its leader's disk, so a slow store should lead no
//! regions.
//!
//! A store becomes slow when its sync latency exceeds both [`SLOW_MIN`] and a multiple of the
//! median in [`SLOW_REPORTS`] consecutive heartbeats. It recovers after being fast for [`RECOVERY_TIME`]. The
//! test is relative, because moving leaders does not help if all disks are slow. At most a third of
//! the stores count as slow.

use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::StoreId;
use yadkv_proto::time::Moment;

/// Latency below this is insignificant next to the network's.
const SLOW_MIN: Duration = Duration::from_millis(20);
/// A sync is slow above this multiple of the median.
const SLOW_FACTOR: u32 = 5;
/// A sync is fast below this multiple of the median.
const FAST_FACTOR: u32 = 2;
/// The number of consecutive slow heartbeats, which take 30 s by default.
const SLOW_REPORTS: u32 = 3;
/// The recovery delay, which keeps leaders from moving with every compaction.
const RECOVERY_TIME: Duration = Duration::from_secs(60);
/// A store that reports no latency for this long is down or idle, and is ignored.
const REPORT_TTL: Duration = Duration::from_secs(600);
/// At most one store in this many counts as slow.
const STORES_PER_SLOW_STORE: usize = 3;

/// The sync latencies reported in this leader's term.
#[derive(Debug, Default)]
pub struct SlowStoreDetector(BTreeMap<StoreId, Disk>);

#[derive(Debug, Default)]
struct Disk {
    sync: Duration,
    at: Moment,
    /// The number of consecutive slow reports.
    slow_reports: u32,
    /// The time since which the disk has been fast.
    fast_since: Option<Moment>,
    is_slow: bool,
}

impl SlowStoreDetector {
    /// Records a store's sync latency since its last heartbeat. A store without syncs keeps its
    /// status.
    pub fn report(&mut self, store: StoreId, sync: Duration, now: Moment) {
        self.0.retain(|_, disk| now.since(disk.at) < REPORT_TTL);
        let disk = self.0.entry(store).or_default();
        disk.sync = sync;
        disk.at = now;
        let mut syncs: Vec<_> = self.0.values().map(|disk| disk.sync).collect();
        syncs.sort_unstable();
        let median = syncs[(syncs.len() - 1) / 2];
        let others = self.0.values().filter(|disk| disk.is_slow).count();
        let has_room = (others + 1) * STORES_PER_SLOW_STORE <= self.0.len();
        let Some(disk) = self.0.get_mut(&store) else {
            return;
        };
        disk.slow_reports = if sync > (median * SLOW_FACTOR).max(SLOW_MIN) {
            disk.slow_reports + 1
        } else {
            0
        };
        disk.fast_since = if sync < (median * FAST_FACTOR).max(SLOW_MIN) {
            disk.fast_since.or(Some(now))
        } else {
            None
        };
        let recovered = disk
            .fast_since
            .is_some_and(|since| now.since(since) >= RECOVERY_TIME);
        let is_slow = if disk.is_slow {
            !recovered
        } else {
            disk.slow_reports >= SLOW_REPORTS && has_room
        };
        if is_slow != disk.is_slow {
            tracing::info!(
                store = store.0,
                ?sync,
                ?median,
                is_slow,
                "slow-store status changed"
            );
            disk.is_slow = is_slow;
        }
    }

    pub fn is_slow(&self, store: StoreId) -> bool {
        self.0.get(&store).is_some_and(|disk| disk.is_slow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A detector, the current time and the number of stores.
    struct Harness(SlowStoreDetector, Moment, u64);

    impl Harness {
        fn new(stores: u64) -> Self {
            Self(SlowStoreDetector::default(), Moment(0), stores)
        }

        /// Sends heartbeats ten seconds apart, with the given latencies for the last stores.
        /// Returns the slow stores.
        fn beat(&mut self, times: usize, last_ms: &[u64]) -> Vec<u64> {
            for _ in 0..times {
                self.1 = self.1.after(Duration::from_secs(10));
                for store in 1..=self.2 {
                    let from_end = (self.2 - store) as usize;
                    let ms = last_ms.iter().rev().nth(from_end).copied().unwrap_or(1);
                    let sync = Duration::from_millis(ms);
                    self.0.report(StoreId(store), sync, self.1);
                }
            }
            (1..=self.2)
                .filter(|id| self.0.is_slow(StoreId(*id)))
                .collect()
        }
    }

    #[test]
    fn a_slow_store_recovers_after_a_minute() {
        let mut harness = Harness::new(3);
        assert_eq!(harness.beat(2, &[200]), [0; 0]);
        assert_eq!(harness.beat(1, &[1]), [0; 0], "a stall");
        assert_eq!(harness.beat(3, &[200]), [3]);
        assert_eq!(harness.beat(6, &[1]), [3]);
        assert_eq!(harness.beat(1, &[200]), [3], "the recovery delay restarts");
        assert_eq!(harness.beat(7, &[1]), [0; 0]);
    }

    #[test]
    fn slowness_is_relative_to_the_median() {
        assert_eq!(Harness::new(3).beat(9, &[200, 200, 200]), [0; 0]);
        assert_eq!(
            Harness::new(3).beat(9, &[19]),
            [0; 0],
            "below the minimum latency"
        );
        assert_eq!(Harness::new(5).beat(9, &[200, 200]), [4], "a third at most");
        assert_eq!(
            Harness::new(2).beat(9, &[200]),
            [0; 0],
            "one would lead all"
        );
    }
    #[test]
    fn old_latency_reports_expire() {
        let mut harness = Harness::new(3);
        assert_eq!(harness.beat(3, &[200]), [3]);
        let later = harness.1.after(REPORT_TTL);
        harness
            .0
            .report(StoreId(1), Duration::from_millis(1), later);
        assert!(!harness.0.is_slow(StoreId(3)));
    }
}
