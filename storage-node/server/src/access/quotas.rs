//! A store's part of each keyspace's quota. Without PD, it keeps the last one that it was given.

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use yadkv_access::quota::{Bucket, Trickle};
use yadkv_proto::accesspb::{Demand, Quota, Usage};
use yadkv_proto::time::Moment;

#[derive(Default)]
pub(super) struct Quotas(ArcSwap<BTreeMap<u32, Arc<Allowance>>>);

/// This store's share of one keyspace's quota.
pub struct Allowance {
    pub(super) keyspace: u32,
    is_full: AtomicBool,
    pub(super) reserve: Arc<Mutex<Trickle>>,
    /// Absent without a rate quota.
    bucket: Mutex<Option<Bucket>>,
}

impl Allowance {
    pub(super) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Charges a request, and returns its delay or `None` if it must be rejected.
    pub(super) fn admit(&self, units: f64, now: Moment) -> Option<Duration> {
        self.bucket
            .lock()
            .as_mut()
            .map_or(Some(Duration::ZERO), |bucket| bucket.admit(units, now))
    }

    /// Returns whether the keyspace has used so much of its rate that requests are rejected.
    pub(super) fn is_exhausted(&self, now: Moment) -> bool {
        let mut bucket = self.bucket.lock();
        bucket
            .as_mut()
            .is_some_and(|bucket| bucket.is_exhausted(now))
    }

    pub fn charge(&self, units: f64) {
        self.bucket
            .lock()
            .iter_mut()
            .for_each(|bucket| bucket.charge(units));
    }

    fn update(&self, quota: &Quota, usage: Option<&Usage>, now: Moment) {
        if let Some(usage) = usage {
            let is_full = quota.storage_bytes != 0 && usage.storage_bytes > quota.storage_bytes;
            self.is_full.store(is_full, Ordering::Relaxed);
        }
        let mut bucket = self.bucket.lock();
        if quota.rate == 0 {
            *bucket = None;
            return;
        }
        // Until PD has divided the rate, the store may use all of it.
        let bucket = bucket.get_or_insert_with(|| Bucket::new(quota.rate as f64, now));
        if let Some(usage) = usage.filter(|usage| usage.rate > 0.0) {
            bucket.set_rate(usage.rate, now);
        }
    }
}

impl Quotas {
    /// Returns the allowance of the first of these keyspaces that has a quota.
    pub(super) fn of(&self, keyspaces: RangeInclusive<u32>) -> Option<Arc<Allowance>> {
        self.0
            .load()
            .range(keyspaces)
            .next()
            .map(|(_, allowance)| allowance.clone())
    }

    pub(super) fn update(&self, quotas: &BTreeMap<u32, Quota>, usage: &[Usage], now: Moment) {
        let known = self.0.load();
        let usage = BTreeMap::from_iter(usage.iter().map(|one| (one.keyspace, one)));
        let update = |(&keyspace, quota)| {
            let new = || {
                Arc::new(Allowance {
                    keyspace,
                    is_full: false.into(),
                    reserve: Arc::new(Mutex::new(Trickle::reserve())),
                    bucket: Mutex::default(),
                })
            };
            let allowance = known.get(&keyspace).cloned().unwrap_or_else(new);
            allowance.update(quota, usage.get(&keyspace).copied(), now);
            (keyspace, allowance)
        };
        self.0.store(Arc::new(quotas.iter().map(update).collect()));
    }

    pub(super) fn take_demand(&self, now: Moment) -> Vec<Demand> {
        let demand = |one: &Arc<Allowance>| {
            Some(Demand {
                keyspace: one.keyspace,
                rate: one.bucket.lock().as_mut()?.take_demand(now),
            })
        };
        self.0
            .load()
            .values()
            .filter_map(demand)
            .filter(|demand| demand.rate > 0.0)
            .collect()
    }
}
