//! Estimates the keys with the most requests, from about [`SAMPLES_PER_SECOND`] of them.
//!
//! One request in `interval` is sampled, and counts as that many. The interval follows the load, so a light load is
//! counted exactly, and a heavy one takes no more locks than a light one. A request counts for its first key.

use super::finished::Finished;
use super::key::{KeyView, detached};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_access::store::FirstKey;
use yadkv_admin_api::activity::HotKey;
use yadkv_proto::time::Moment;
use yadkv_storage_core::region::frequent_keys::{FrequentKeys, Tally};

const SAMPLES_PER_SECOND: u64 = 256;
/// A key with fewer samples may have been chosen by chance, and is not listed.
const SAMPLES_MIN: u64 = 10;
const LISTED_MAX: usize = 10;

#[derive(Clone, Copy, Debug, Default)]
struct Requests {
    reads: u64,
    writes: u64,
    samples: u64,
}

impl Tally for Requests {
    fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.samples += other.samples;
    }

    fn total(&self) -> u64 {
        self.reads + self.writes
    }
}

/// The samples since the interval was last chosen.
#[derive(Debug, Default)]
struct Period {
    since: Moment,
    samples: u64,
}

#[derive(Debug, Default)]
pub(super) struct HotKeys {
    /// The interval minus one. It is a power of two, so this is a mask.
    mask: AtomicU64,
    period: Mutex<Period>,
    keys: FrequentKeys<FirstKey, Requests>,
}

impl HotKeys {
    /// Decides by a hash of the response's time, so that threads share no counter.
    pub(super) fn is_sampled(&self, at: Moment) -> bool {
        let hash = at.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        hash & self.mask.load(Ordering::Relaxed) == 0
    }

    pub(super) fn add(&self, request: &Finished<'_>) {
        let interval = self.count_sample(request.at);
        let counts = Requests {
            reads: if request.is_write { 0 } else { interval },
            writes: if request.is_write { interval } else { 0 },
            samples: 1,
        };
        if let Some(key) = request.key {
            self.keys
                .record(request.region, &detached(key), counts, request.at);
        }
    }

    /// Returns the interval at which the sample was taken, and chooses the next one if that is due.
    fn count_sample(&self, now: Moment) -> u64 {
        let mut period = self.period.lock();
        let interval = self.mask.load(Ordering::Relaxed) + 1;
        period.samples += 1;
        let elapsed = now.since(period.since);
        if period.samples >= SAMPLES_PER_SECOND || elapsed >= Duration::from_secs(1) {
            let rate = (period.samples * interval) as f64 / elapsed.as_secs_f64().max(0.001);
            // A short burst must not raise it so far that the requests after it are never sampled.
            let next = (rate as u64 / SAMPLES_PER_SECOND)
                .min(2 * interval)
                .next_power_of_two();
            self.mask.store(next - 1, Ordering::Relaxed);
            *period = Period {
                since: now,
                samples: 0,
            };
        }
        interval
    }

    pub(super) fn list(&self, view: KeyView<'_>, now: Moment) -> Vec<HotKey> {
        let report = self.keys.report(now, usize::MAX);
        let seconds = report.covers.as_secs_f64();
        let certain = report
            .keys
            .iter()
            .filter(|one| one.counts.samples >= SAMPLES_MIN);
        Vec::from_iter(certain.take(LISTED_MAX).map(|one| HotKey {
            key: view.show(&one.key),
            region_id: one.region.0,
            reads: one.counts.reads as f64 / seconds,
            writes: one.counts.writes as f64 / seconds,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_access::Table;
    use yadkv_fair::Client;
    use yadkv_proto::id::RegionId;
    use yadkv_storage_core::request::stage::StageTimes;

    #[test]
    fn a_key_with_a_tenth_of_the_requests_is_listed_alone_at_any_load() {
        let table = Table::new(&Default::default(), []);
        let view = KeyView {
            table: &table,
            shows_keys: true,
        };
        let client = Client::default();
        let times = StageTimes::new(Moment(0), Duration::ZERO);
        for rate in [100, 5000, 100_000] {
            let hot_keys = HotKeys::default();
            let mut samples = 0;
            for number in 0..19 * rate {
                let at = Moment(number * 1_000_000_000 / rate + number * number % 997);
                if !hot_keys.is_sampled(at) {
                    continue;
                }
                samples += 1;
                let key = if number % 10 == 0 {
                    "hot".to_owned()
                } else {
                    number.to_string()
                };
                hot_keys.add(&Finished {
                    at,
                    call: "RawPut",
                    is_write: true,
                    region: RegionId(1),
                    key: Some(&FirstKey {
                        keyspace: None,
                        txn: false,
                        key: key.into(),
                    }),
                    client: &client,
                    trace_id: &[],
                    times: &times,
                    error: None,
                });
            }
            assert!(samples < 30 * SAMPLES_PER_SECOND, "{samples} at {rate}");
            let listed = hot_keys.list(view, Moment(19_000_000_000));
            assert_eq!(listed.len(), 1, "{listed:?}");
            assert_eq!(listed[0].key.key.as_deref(), Some("hot"));
            let share = listed[0].writes / rate as f64;
            assert!((0.08..0.12).contains(&share), "{share} at {rate}");
        }
    }
}
