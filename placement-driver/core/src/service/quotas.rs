//! Measures the keyspaces that have a quota, and divides their rates among the stores.
//!
//! Stores report their demand and get the results when they refresh their metadata. Nothing here is
//! replicated: a new leader has it again after a round of heartbeats.

use super::context::Context;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_access::quota::shares;
use yadkv_proto::accesspb::{Demand, Quota, Usage};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::space::Space;
use yadkv_proto::time::Moment;

const SHARE_INTERVAL: Duration = Duration::from_millis(300);
/// Measuring visits every region of the keyspaces, and their sizes change slowly.
const SIZE_INTERVAL: Duration = Duration::from_secs(2);
/// The time after which a store that has not reported loses its share.
const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct QuotaService {
    /// Each store's last report, with its demand by keyspace.
    reports: BTreeMap<StoreId, (Moment, BTreeMap<u32, f64>)>,
    tenants: BTreeMap<u32, Tenant>,
    next_shares: Moment,
    next_sizes: Moment,
}

#[derive(Default)]
struct Tenant {
    bytes: u64,
    demand: f64,
    shares: BTreeMap<StoreId, f64>,
}

impl QuotaService {
    pub(crate) fn report(&mut self, ctx: &Context<'_>, store: StoreId, demand: &[Demand]) {
        if !ctx.cluster.policy().quotas.is_empty() && ctx.cluster.stores().contains_key(&store) {
            let known = demand
                .iter()
                .filter(|one| one.rate.is_finite() && self.tenants.contains_key(&one.keyspace));
            let rates = known.map(|one| (one.keyspace, one.rate)).collect();
            self.reports.insert(store, (ctx.now.moment, rates));
        }
    }

    pub(crate) fn tick(&mut self, ctx: &Context<'_>) {
        let now = ctx.now.moment;
        if now < self.next_shares {
            return;
        }
        self.next_shares = now.after(SHARE_INTERVAL);
        self.reports
            .retain(|_, (at, _)| now.since(*at) < REPORT_AGE_MAX);
        let measures = now >= self.next_sizes;
        if measures {
            self.next_sizes = now.after(SIZE_INTERVAL);
        }
        let earlier = std::mem::take(&mut self.tenants);
        for quota in &ctx.cluster.policy().quotas {
            let known = earlier.get(&quota.keyspace).filter(|_| !measures);
            let bytes = known.map_or_else(|| size(ctx, quota.keyspace), |tenant| tenant.bytes);
            self.tenants.insert(
                quota.keyspace,
                Tenant {
                    bytes,
                    ..self.divide(quota)
                },
            );
        }
    }

    fn divide(&self, quota: &Quota) -> Tenant {
        let demands = self
            .reports
            .values()
            .map(|(_, rates)| rates.get(&quota.keyspace).copied().unwrap_or(0.0));
        let demands = Vec::from_iter(demands);
        Tenant {
            bytes: 0,
            demand: demands.iter().sum(),
            shares: self
                .reports
                .keys()
                .copied()
                .zip(shares(quota.rate as f64, &demands))
                .collect(),
        }
    }

    /// Returns the sizes and a store's shares. A share is 0 until the store's report has been counted.
    pub(crate) fn usage_for(&self, store: StoreId) -> Vec<Usage> {
        self.usage(|tenant| tenant.shares.get(&store).copied().unwrap_or(0.0))
    }

    /// Returns the sizes and the demand on all stores.
    pub(crate) fn totals(&self) -> Vec<Usage> {
        self.usage(|tenant| tenant.demand)
    }

    fn usage(&self, rate: impl Fn(&Tenant) -> f64) -> Vec<Usage> {
        let one = |(&keyspace, tenant): (_, &Tenant)| Usage {
            keyspace,
            storage_bytes: tenant.bytes,
            rate: rate(tenant),
        };
        self.tenants.iter().map(one).collect()
    }
}

/// Returns the reported size of a keyspace's regions.
fn size(ctx: &Context<'_>, keyspace: u32) -> u64 {
    let ranges = [false, true].map(|txn| {
        Space {
            keyspace: Some(keyspace),
            txn,
        }
        .routing_range()
    });
    let regions = ranges
        .iter()
        .flat_map(|range| ctx.cluster.regions().overlapping(range));
    let reports = regions.filter_map(|region| ctx.reports.region(RegionId(region.id)));
    reports.fold(0, |sum, report| sum.saturating_add(report.size_bytes))
}
