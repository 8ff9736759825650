//! The cluster overview behind the HTTP API and the metrics.
//!
//! [`crate::Input::Overview`] returns everything except the regions. [`crate::Input::Regions`]
//! returns those in pages, so that the leader can serve clients in between, and the server combines
//! both with [`Overview::with_regions`]. Boundaries and counts are exactly those of the region map.
//!
//! A full overview visits every region, so it is meant for operators rather than clients. It is not
//! atomic: a region that changes during the scan appears in its old or its new state.

use super::QueryContext;
use super::backups::BackupOverview;
use crate::cluster::region_load::Flow;
use crate::cluster::reports::StoreStatus;
use crate::cluster::tuning::Tuning;
use crate::config::MemberAddress;
use crate::schedule::View;
use crate::schedule::operator::{FinishedCounts, Operator, Replicas};
use crate::schedule::projected_load::ProjectedLoad;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region, Store};
use yadkv_proto::pdpb::{GcBarrierInfo, PeerStats, StoreStats};
use yadkv_proto::storagepb::{Rule, V1Owner};
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::Cycle;
use yadkv_proto::yadkvpb::FrontStatus;

/// The number of regions per page.
const REGIONS_MAX: usize = 250;

#[derive(Clone, Debug)]
pub struct StoreOverview {
    pub store: Store,
    pub status: StoreStatus,
    /// True if its disk is much slower than the others, so that it gets no leaders.
    pub is_slow: bool,
    /// True if its disk is stalled.
    pub is_hung: bool,
    /// The last heartbeat in this PD leader's term.
    pub stats: Option<StoreStats>,
    /// The time since that heartbeat, or since the term began.
    pub heartbeat_age: Duration,
    /// The number of regions with a peer on the store.
    pub regions: usize,
    /// The number of regions that it is known to lead.
    pub leaders: usize,
    /// Its leader count after all running operators, relative to its fair share. `None` if it has
    /// no share.
    pub leader_share: Option<f64>,
    /// Its data size, relative to its fair share.
    pub data_share: Option<f64>,
    /// Its load, relative to its fair share.
    pub load_share: Option<f64>,
    /// Its load in get-equivalents per second.
    pub load: u64,
    pub drain: Option<DrainProgress>,
}

/// The progress of a store that is being drained or decommissioned.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DrainProgress {
    /// The time since this PD leader first saw the store draining.
    pub since: Duration,
    /// The remaining bytes, including a fixed weight for each replica.
    pub bytes: f64,
    /// The average number of bytes moved per second.
    pub rate: f64,
}

impl DrainProgress {
    /// Estimates the remaining time. Returns `None` until some data has moved.
    pub fn remaining(&self) -> Option<Duration> {
        let seconds = self.bytes / self.rate;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// The progress of the replicas that move for balance or repair, since there were last none to move.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rebalance {
    pub duration: Duration,
    pub moved: Replicas,
    /// An estimate of what has yet to move.
    pub left: Replicas,
    /// The time since a replica last arrived.
    pub idle_for: Duration,
    /// True if that is too long to be a slow move.
    pub has_stopped: bool,
    /// What it waits for, if no replica is moving or it has stopped.
    pub obstacle: Option<String>,
}

impl Rebalance {
    /// Estimates the remaining time from the average pace, if there is any.
    pub fn remaining(&self) -> Option<Duration> {
        let seconds =
            self.duration.as_secs_f64() * self.left.count as f64 / self.moved.count as f64;
        Duration::try_from_secs_f64(seconds)
            .ok()
            .filter(|_| self.obstacle.is_none())
    }
}

/// The deviation of the stores from their fair shares; 0.04 means 4 %.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Imbalance {
    pub leaders: f64,
    pub data: f64,
    pub load: f64,
}

impl Imbalance {
    pub(crate) fn of(view: &View<'_>) -> Self {
        Self {
            leaders: view.leaders.deviation(),
            data: view.data.deviation(),
            load: view.load.deviation(),
        }
    }
}

/// A region with the statistics of its last heartbeat, if there was one.
#[derive(Clone, Debug)]
pub struct RegionOverview {
    pub region: Arc<Region>,
    pub leader: Option<Peer>,
    /// The leader's term and the age of its heartbeat.
    pub reported: Option<(Term, Duration)>,
    /// The approximate size.
    pub size_bytes: Option<u64>,
    /// The approximate number of keys.
    pub keys: Option<u64>,
    /// The leader's load in get-equivalents per second.
    pub load: Option<u64>,
    /// The part of `load` that is reads.
    pub reads: Option<u64>,
    pub flow: Flow,
    /// The peers that the leader reports as lagging.
    pub pending: Vec<Peer>,
    /// The peers that the leader reports as down.
    pub down: Vec<PeerStats>,
    /// The weight of each replica in its store's data size.
    pub weight: f64,
    /// The name of the region's placement rule, and whether the region satisfies it.
    pub rule: Option<Box<(String, bool)>>,
    /// The number of voters that this rule asks for.
    pub replicas: Option<u32>,
}

#[derive(Clone, Debug)]
pub struct RuleOverview {
    pub rule: Rule,
    /// The number of regions that the rule covers.
    pub regions: usize,
    /// The number of those whose replicas or leader violate it.
    pub violations: usize,
}

impl RuleOverview {
    pub(crate) fn new(rule: Rule) -> Self {
        Self {
            rule,
            regions: 0,
            violations: 0,
        }
    }
}

/// The status of MVCC garbage collection.
#[derive(Clone, Debug)]
pub struct GcOverview {
    /// GC removes versions that were superseded at or before this timestamp.
    pub safe_point: Ts,
    /// The age of the safe point, or 0 if there is none yet.
    pub age: Duration,
    /// The minimum retention of old versions.
    pub life: Duration,
    /// The lowest resolved timestamp reported to this leader.
    pub resolved: Ts,
    /// The first key that has that timestamp.
    pub slowest_key: Bytes,
    pub barriers: Vec<GcBarrierInfo>,
    /// The number of rows that GC can delete now or later.
    pub garbage: u64,
}

/// An etcd front.
#[derive(Clone, Debug)]
pub struct FrontOverview {
    pub keyspace: String,
    pub status: FrontStatus,
    pub has_stopped: bool,
    /// The time since its last report.
    pub silence: Duration,
}

#[derive(Clone, Debug)]
pub struct Overview {
    pub gc: GcOverview,
    pub backup: BackupOverview,
    pub fronts: Vec<FrontOverview>,
    pub cluster_id: ClusterId,
    /// The PD leader, which produced this overview.
    pub leader: PeerId,
    pub members: Vec<MemberAddress>,
    /// All stores, ordered by id.
    pub stores: Vec<StoreOverview>,
    pub region_count: usize,
    /// All regions, in key order.
    pub regions: Vec<RegionOverview>,
    /// The default number of voters per region.
    pub replicas: u32,
    /// The location labels, widest first.
    pub levels: Vec<String>,
    pub imbalance: Imbalance,
    pub rebalance: Option<Rebalance>,
    /// The current lock waits, longest first.
    pub waits: Vec<WaitForEntry>,
    /// Recent deadlocks, each with its age.
    pub deadlocks: Vec<(Duration, Cycle)>,
    pub rules: Vec<RuleOverview>,
    /// The regions that cannot be repaired, with the reason.
    pub stuck: BTreeMap<RegionId, String>,
    /// The running operators, followed by the most recently finished ones.
    pub operators: Vec<Operator>,
    /// The number of operators that have finished in this leader's term.
    pub finished: FinishedCounts,
    pub tuning: Tuning,
    /// The cluster clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The exclusive upper bound of all issued timestamps, in milliseconds since the Unix epoch.
    pub tso_bound_ms: u64,
    pub v1_owner: V1Owner,
}

impl Overview {
    /// Adds the regions, and computes the per-store and per-rule counts from them.
    pub fn with_regions(mut self, regions: Vec<RegionOverview>) -> Self {
        let mut counts: BTreeMap<u64, (usize, usize, f64)> = BTreeMap::new();
        let mut rules: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for entry in &regions {
            for peer in &entry.region.peers {
                let count = counts.entry(peer.store_id).or_default();
                count.0 += 1;
                count.2 += entry.weight;
            }
            if let Some(leader) = entry.leader {
                counts.entry(leader.store_id).or_default().1 += 1;
            }
            if let Some((name, is_satisfied)) = entry.rule.as_deref() {
                let count = rules.entry(name).or_default();
                count.0 += 1;
                count.1 += usize::from(!is_satisfied);
            }
        }
        for store in &mut self.stores {
            let (regions, leaders, bytes) = counts.remove(&store.store.id).unwrap_or_default();
            store.regions = regions;
            store.leaders = leaders;
            if let Some(drain) = &mut store.drain {
                let gone = (drain.bytes - bytes).max(0.0);
                drain.rate = gone / drain.since.as_secs_f64().max(1.0);
                drain.bytes = bytes;
            }
        }
        for entry in &mut self.rules {
            (entry.regions, entry.violations) =
                rules.remove(&entry.rule.name[..]).unwrap_or_default();
        }
        self.regions = regions;
        self
    }
}

/// Appends a page of regions, dropping earlier entries that it supersedes. Returns the start key of
/// the next page.
pub fn append(regions: &mut Vec<RegionOverview>, next: Vec<RegionOverview>) -> Option<Bytes> {
    let start = &next.first()?.region.start_key;
    while regions
        .pop_if(|last| last.region.start_key >= start)
        .is_some()
    {}
    regions.extend(next);
    let end = &regions.last()?.region.end_key;
    (!end.is_empty()).then(|| end.clone())
}

/// Describes all stores. The callback returns when a store began to drain and its size at that
/// time.
pub(crate) fn stores(
    ctx: &QueryContext<'_>,
    view: &View<'_>,
    drain: impl Fn(StoreId) -> Option<(Moment, f64)>,
) -> Vec<StoreOverview> {
    let show = |(id, store): (&StoreId, &Store)| StoreOverview {
        store: store.clone(),
        status: ctx.reports.status(store, view.inputs.config, ctx.now),
        stats: ctx.reports.store(*id).map(|report| report.stats.clone()),
        is_slow: ctx.reports.is_slow(*id),
        is_hung: ctx.reports.is_hung(*id),
        heartbeat_age: ctx.reports.heartbeat_age(*id, ctx.now),
        regions: 0,
        leaders: 0,
        leader_share: view.leaders.fullness(*id),
        data_share: view.data.fullness(*id),
        load_share: view.load.fullness(*id),
        load: view.inputs.projected.store(*id).load,
        drain: drain(*id).map(|(at, bytes)| DrainProgress {
            since: ctx.now.since(at),
            bytes,
            rate: 0.0,
        }),
    };
    ctx.cluster.stores().iter().map(show).collect()
}

/// Returns one page of regions, starting at the key `from`.
pub(crate) fn regions(
    ctx: &QueryContext<'_>,
    projected: &ProjectedLoad,
    view: Option<&View<'_>>,
    from: &Bytes,
) -> Vec<RegionOverview> {
    let show = |region: &Arc<Region>| {
        let id = RegionId(region.id);
        let report = ctx.reports.region(id);
        let resolved = view.and_then(|view| Some((view, view.rule(region)?)));
        let rule = resolved.map(|(view, rule)| {
            let seen = view.region(id);
            let led = seen.is_some_and(|seen| view.forbids_leader(&seen, seen.leader).is_some());
            let voters = region
                .peers
                .iter()
                .filter(|peer| matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter));
            let has_its_voters = voters.count() == view.replicas(region);
            Box::new((
                rule.name.clone(),
                !led && has_its_voters && rule.is_satisfied(region),
            ))
        });
        RegionOverview {
            region: region.clone(),
            leader: ctx.leader(region),
            reported: report.map(|report| (report.term, ctx.now.since(report.at))),
            size_bytes: report.map(|report| report.size_bytes),
            keys: report.map(|report| report.keys),
            load: report.map(|report| report.load.leader_load()),
            reads: report.map(|report| report.load.reads()),
            flow: report.map(|report| report.load.flow()).unwrap_or_default(),
            pending: ctx.pending(region),
            down: ctx.down(region),
            weight: projected.weight_of(id),
            rule,
            replicas: resolved.map(|(view, _)| view.replicas(region) as u32),
        }
    };
    let range = KeyRange::new(from.clone(), Bytes::new());
    let regions = ctx.cluster.regions().overlapping(&range);
    regions.take(REGIONS_MAX).map(show).collect()
}
