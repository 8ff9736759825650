//! The cluster overview behind the HTTP API and the metrics.
//!
//! [`crate::Input::Overview`] returns everything except the regions. [`crate::Input::Regions`]
//! returns those in pages, so that the leader can serve clients in between, and the server combines
//! both with [`Overview::with`]. Boundaries and counts are exactly those of the region map.
//!
//! A full overview visits every region, so it is meant for operators rather than clients. It is not
//! atomic: a region that changes during the scan appears in its old or its new state.

use super::Known;
use crate::cluster::reports::Condition;
use crate::config::MemberAddress;
use crate::schedule::View;
use crate::schedule::operator::{Ended, Operator};
use crate::schedule::projected_load::Ledger;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region, Store};
use yadkv_proto::pdpb::{GcBarrierInfo, PeerStats, StoreStats};
use yadkv_proto::storagepb::{Rule, V1Owner};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Cycle;

/// The number of regions per page.
const REGIONS_MAX: usize = 250;

#[derive(Clone, Debug)]
pub struct StoreOverview {
    pub store: Store,
    pub condition: Condition,
    /// True if its disk is much slower than the others, so that it gets no leaders.
    pub is_slow: bool,
    /// True if its disk is stalled.
    pub is_hung: bool,
    /// The last heartbeat in this PD leader's term.
    pub stats: Option<StoreStats>,
    /// The time since that heartbeat, or since the term began.
    pub silence: Duration,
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
    pub leaving: Option<Leaving>,
}

/// The progress of a store that is being drained or decommissioned.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Leaving {
    /// The time since this PD leader first saw the store draining.
    pub since: Duration,
    /// The remaining bytes, including a fixed weight for each replica.
    pub bytes: f64,
    /// The average number of bytes moved per second.
    pub rate: f64,
}

impl Leaving {
    /// Estimates the remaining time. Returns `None` until some data has moved.
    pub fn left(&self) -> Option<Duration> {
        let seconds = self.bytes / self.rate;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// The deviation of the stores from their fair shares; 0.04 means 4 %.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Evenness {
    pub leaders: f64,
    pub data: f64,
    pub load: f64,
}

impl Evenness {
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
    /// The peers that the leader reports as lagging.
    pub pending: Vec<Peer>,
    /// The peers that the leader reports as down.
    pub down: Vec<PeerStats>,
    /// The weight of each replica in its store's data size.
    pub mass: f64,
    /// The name of the region's placement rule, and whether the region satisfies it.
    pub rule: Option<Box<(String, bool)>>,
}

#[derive(Clone, Debug)]
pub struct RuleOverview {
    pub rule: Rule,
    /// The number of regions that the rule covers.
    pub regions: usize,
    /// The number of those whose replicas or leader violate it.
    pub astray: usize,
}

impl RuleOverview {
    pub(crate) fn new(rule: Rule) -> Self {
        Self {
            rule,
            regions: 0,
            astray: 0,
        }
    }
}

/// The status of MVCC garbage collection.
#[derive(Clone, Debug)]
pub struct GcOverview {
    /// GC removes versions that were superseded at or before this timestamp.
    pub safe_point: u64,
    /// The age of the safe point, or 0 if there is none yet.
    pub age: Duration,
    /// The minimum retention of old versions.
    pub life: Duration,
    /// The lowest resolved timestamp reported to this leader, and the first key that has it.
    pub resolved: (u64, Bytes),
    pub barriers: Vec<GcBarrierInfo>,
    /// The number of rows that GC can delete now or later.
    pub garbage: u64,
}

#[derive(Clone, Debug)]
pub struct Overview {
    pub gc: GcOverview,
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
    pub evenness: Evenness,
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
    pub ended: Ended,
    /// The exclusive upper bound of all issued timestamps, in milliseconds since the Unix epoch.
    pub tso_bound_ms: u64,
    pub v1_owner: V1Owner,
}

impl Overview {
    /// Adds the regions, and computes the per-store and per-rule counts from them.
    pub fn with(mut self, regions: Vec<RegionOverview>) -> Self {
        let mut counts: BTreeMap<u64, (usize, usize, f64)> = BTreeMap::new();
        let mut rules: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for shown in &regions {
            for peer in &shown.region.peers {
                let count = counts.entry(peer.store_id).or_default();
                count.0 += 1;
                count.2 += shown.mass;
            }
            if let Some(leader) = shown.leader {
                counts.entry(leader.store_id).or_default().1 += 1;
            }
            if let Some((name, is_obeyed)) = shown.rule.as_deref() {
                let count = rules.entry(name).or_default();
                count.0 += 1;
                count.1 += usize::from(!is_obeyed);
            }
        }
        for store in &mut self.stores {
            let (regions, leaders, bytes) = counts.remove(&store.store.id).unwrap_or_default();
            (store.regions, store.leaders) = (regions, leaders);
            if let Some(leaving) = &mut store.leaving {
                let gone = (leaving.bytes - bytes).max(0.0);
                leaving.rate = gone / leaving.since.as_secs_f64().max(1.0);
                leaving.bytes = bytes;
            }
        }
        for shown in &mut self.rules {
            (shown.regions, shown.astray) = rules.remove(&shown.rule.name[..]).unwrap_or_default();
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
    known: &Known<'_>,
    view: &View<'_>,
    leaving: impl Fn(StoreId) -> Option<(Moment, f64)>,
) -> Vec<StoreOverview> {
    let show = |(id, store): (&StoreId, &Store)| StoreOverview {
        store: store.clone(),
        condition: known.reports.condition(store, view.known.config, known.now),
        stats: known
            .reports
            .of_store(*id)
            .map(|report| report.stats.clone()),
        is_slow: known.reports.is_slow(*id),
        is_hung: known.reports.is_hung(*id),
        silence: known.reports.silence(*id, known.now),
        regions: 0,
        leaders: 0,
        leader_share: view.leaders.fullness(*id),
        data_share: view.data.fullness(*id),
        load_share: view.load.fullness(*id),
        load: view.known.ledger.account(*id).load,
        leaving: leaving(*id).map(|(at, bytes)| Leaving {
            since: known.now.since(at),
            bytes,
            rate: 0.0,
        }),
    };
    known.cluster.stores().iter().map(show).collect()
}

/// Returns one page of regions, starting at the key `from`.
pub(crate) fn regions(
    known: &Known<'_>,
    ledger: &Ledger,
    view: Option<&View<'_>>,
    from: &Bytes,
) -> Vec<RegionOverview> {
    let show = |region: &Arc<Region>| {
        let id = RegionId(region.id);
        let lead = known.reports.lead(id);
        let ruled = view.and_then(|view| Some((view, view.rule(region)?)));
        let rule = ruled.map(|(view, rule)| {
            let seen = view.region(id);
            let led = seen.is_some_and(|seen| view.led_elsewhere(&seen, seen.leader).is_some());
            Box::new((rule.name.clone(), !led && rule.is_obeyed(region)))
        });
        RegionOverview {
            region: region.clone(),
            leader: known.leader(region),
            reported: lead.map(|lead| (lead.term, known.now.since(lead.at))),
            size_bytes: lead.map(|lead| lead.size_bytes),
            keys: lead.map(|lead| lead.keys),
            load: lead.map(|lead| lead.load.leads()),
            reads: lead.map(|lead| lead.load.reads()),
            pending: known.pending(region),
            down: known.down(region),
            mass: ledger.mass_of(id),
            rule,
        }
    };
    let range = KeyRange::new(from.clone(), Bytes::new());
    let regions = known.cluster.regions().overlapping(&range);
    regions.take(REGIONS_MAX).map(show).collect()
}
