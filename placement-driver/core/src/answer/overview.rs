//! Everything people and tools look at, in one value: what HTTP and metrics show.
//!
//! *Place*: [`crate::member`] makes it for [`crate::Input::Overview`], and its regions a few at a time for
//! [`crate::Input::Regions`]: clients are served between these. The server puts them together ([`Overview::with`]) and turns it
//! into JSON.
//!
//! *Types to know*: [`Overview`].
//!
//! *Invariants*: borders are true borders; counts are of true regions.
//!
//! *Limits*: costs a walk over all regions; asked for by people, not by clients. What changes during the walk is seen as it
//! was or as it is.
//!
//! *Next stop*: the server's HTTP routes.

use super::Known;
use crate::config::MemberAddress;
use crate::reports::Condition;
use crate::schedule::View;
use crate::schedule::ledger::Ledger;
use crate::schedule::operator::{Ended, Operator};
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

/// Regions that are looked at in one go.
const REGIONS_MAX: usize = 250;

/// A store and how it is.
#[derive(Clone, Debug)]
pub struct StoreOverview {
    /// What it registered as.
    pub store: Store,
    /// How alive it is.
    pub condition: Condition,
    /// Whether its disk is much slower than those of others, so that it leads nothing.
    pub is_slow: bool,
    /// Whether its disk hangs.
    pub is_hung: bool,
    /// Its last heartbeat in this term of office.
    pub stats: Option<StoreStats>,
    /// Time since that heartbeat, or since the leader took office.
    pub silence: Duration,
    /// Regions with a peer on it.
    pub regions: usize,
    /// Regions that it leads, as far as known.
    pub leaders: usize,
    /// What it has of leaders as a part of its fair share, once all that was ordered is done; none if it is to have none.
    pub leader_share: Option<f64>,
    /// Likewise of data.
    pub data_share: Option<f64>,
    /// Likewise of work.
    pub load_share: Option<f64>,
    /// What it has to do in a second, in gets.
    pub load: u64,
    /// How far it is, if it is being emptied.
    pub leaving: Option<Leaving>,
}

/// A store that is being emptied.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Leaving {
    /// Since when, as far as this leader of the placement drivers knows.
    pub since: Duration,
    /// What is on it, bytes; an empty replica counts as well.
    pub bytes: f64,
    /// What went in a second on average since then.
    pub rate: f64,
}

impl Leaving {
    /// How long the rest takes at this rate; none while nothing went.
    pub fn left(&self) -> Option<Duration> {
        let seconds = self.bytes / self.rate;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

/// How far stores are from their fair shares: 0.04 is 4 %.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Evenness {
    /// Of leaders.
    pub leaders: f64,
    /// Of data.
    pub data: f64,
    /// Of work.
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

/// A region and who leads it.
#[derive(Clone, Debug)]
pub struct RegionOverview {
    /// The descriptor, with true borders.
    pub region: Arc<Region>,
    /// The leader, if known.
    pub leader: Option<Peer>,
    /// The term in which it leads, and the time since it said so, if reported.
    pub reported: Option<(Term, Duration)>,
    /// Approximate size in bytes, if reported.
    pub size_bytes: Option<u64>,
    /// Approximate number of keys, if reported.
    pub keys: Option<u64>,
    /// What its leader has to do in a second, in gets, if reported.
    pub load: Option<u64>,
    /// What it has to read of that.
    pub reads: Option<u64>,
    /// Peers that lag, as its leader says.
    pub pending: Vec<Peer>,
    /// Peers that its leader does not hear.
    pub down: Vec<PeerStats>,
    /// What each replica counts for among the data of its store.
    pub mass: f64,
    /// The rule that it is for, and whether that is obeyed.
    pub rule: Option<Box<(String, bool)>>,
}

/// A rule for replicas, and what became of it.
#[derive(Clone, Debug)]
pub struct RuleOverview {
    /// The rule.
    pub rule: Rule,
    /// Regions that it is for.
    pub regions: usize,
    /// Those of them with a replica, or their leader, where it wants none.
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

/// What is kept of old states, and why.
#[derive(Clone, Debug)]
pub struct GcOverview {
    /// What transactions replaced at or before this timestamp goes.
    pub safe_point: u64,
    /// How far back that is; 0 as long as there is none.
    pub age: Duration,
    /// How long it stays at least.
    pub life: Duration,
    /// Up to when the transactions of all regions are resolved, as told to this leader, and the first key from which on not
    /// further.
    pub resolved: (u64, Bytes),
    /// Who needs old states.
    pub barriers: Vec<GcBarrierInfo>,
    /// Rows that may be deleted, now or later.
    pub garbage: u64,
}

/// The whole cluster.
#[derive(Clone, Debug)]
pub struct Overview {
    /// Old states.
    pub gc: GcOverview,
    /// Its id.
    pub cluster_id: ClusterId,
    /// The member that made this, and leads.
    pub leader: PeerId,
    /// All members.
    pub members: Vec<MemberAddress>,
    /// All stores by id.
    pub stores: Vec<StoreOverview>,
    /// How many regions there are.
    pub region_count: usize,
    /// All regions in key order.
    pub regions: Vec<RegionOverview>,
    /// Voters that every region shall have.
    pub replicas: u32,
    /// What the labels of stores tell, widest first.
    pub levels: Vec<String>,
    /// How even the stores are.
    pub evenness: Evenness,
    /// Transactions that wait for others, the longest waits first.
    pub waits: Vec<WaitForEntry>,
    /// Those that waited for each other lately, each with how long ago that was.
    pub deadlocks: Vec<(Duration, Cycle)>,
    /// Where replicas are to be.
    pub rules: Vec<RuleOverview>,
    /// Regions that cannot be mended, and why.
    pub stuck: BTreeMap<RegionId, String>,
    /// Running operators, and after them those that ended last.
    pub operators: Vec<Operator>,
    /// How many operators have ended since this leader took office.
    pub ended: Ended,
    /// Timestamps below are, or may have been, given out. Milliseconds since the epoch.
    pub tso_bound_ms: u64,
    /// Who the V1 key space belongs to.
    pub v1_owner: V1Owner,
}

impl Overview {
    /// Puts regions to it, and counts what stores have of them.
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

/// Puts the next regions behind others, the last of which may have changed meanwhile; the key to go on from.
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

/// Stores of the overview; `leaving` knows since when a store is being emptied, and what it had.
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

/// The next regions of the overview, from a key on.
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
