//! A simulated store's PD client, which mirrors the real server's background tasks.
//!
//! A store with empty disks first obtains and syncs its cluster and store ids. It then registers,
//! creates its bootstrap regions and records that it has done so. After that it sends store and
//! region heartbeats, reports lock waits and runs MVCC GC.
//!
//! Requests try each PD member in turn, and transient failures are retried after [`RETRY`].

use super::schedule;
use crate::calls::{RpcRequest, call};
use crate::event::{RpcResult, StoreEvent};
use crate::machine::{Machine, PD_MEMBERS};
use crate::scheduler::Shared;
use crate::sdk_runtime::SimulatedRuntime;
use crate::tasks::sleep;
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::{Either, join5, select};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_consensus::LogStore;
use yadkv_engine::Engine;
use yadkv_engine::memory::Memory;
use yadkv_proto::api::{PdRequest, PdResponse, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::deadlock::WaitForEntry;
use yadkv_proto::metapb::{NodeState, Region, Store, StoreLabel, StoreState};
use yadkv_proto::pdpb::{self, RegionHeartbeatRequest, RequestHeader};
use yadkv_proto::storagepb::StoreRecord;
use yadkv_proto::yadkvpb::{
    ReportResolvedRequest, ReportResolvedResponse, ReportWaitsRequest, ReportWaitsResponse,
};
use yadkv_storage_core::closed_ts::round::{ClosingRound, Schedule};
use yadkv_storage_core::dispatch::PendingLookup as Asked;
use yadkv_storage_core::health::corruption;
use yadkv_storage_core::mvcc::unresolved::{self, UnresolvedLock};
use yadkv_storage_core::raftstore::message::ConfChangeTask;
use yadkv_storage_core::raftstore::split::measure::Limits;
use yadkv_storage_core::region::history;
use yadkv_storage_core::region::layout::{FORMAT, LOCK};
use yadkv_storage_core::region::records;
use yadkv_storage_core::region::registry::RegionRegistry;
use yadkv_storage_core::region::view::RegionView;
use yadkv_storage_core::txn::{deadlock, gc};

const RETRY: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT: Duration = Duration::from_secs(3);
/// The number of 100 ms polls for which a waiter may wait on an unlocked key, because the unlocking
/// command may not have completed.
const UNLOCKED_POLLS_MAX: u32 = 5;

/// A store's connection to PD.
#[derive(Clone)]
pub(super) struct Pd {
    pub(super) scheduler: Shared,
    pub(super) machine: Machine,
    boot_id: u64,
}

impl Pd {
    pub(super) fn new(scheduler: Shared, machine: Machine) -> Self {
        let boot_id = scheduler.lock().boot_id(machine);
        Self {
            scheduler,
            machine,
            boot_id,
        }
    }

    /// Tries the members in turn until one returns a response that satisfies `good`.
    async fn call_until<T: TryFrom<PdResponse>>(
        &self,
        request: impl Into<PdRequest>,
        good: impl Fn(&T) -> bool,
    ) -> T {
        let request = request.into();
        loop {
            for member in 0..PD_MEMBERS {
                let answer = self.call(member, request.clone()).await;
                if let Some(answer) = answer.and_then(|answer| T::try_from(answer).ok())
                    && good(&answer)
                {
                    return answer;
                }
            }
            sleep(&self.scheduler, self.machine, RETRY).await;
        }
    }

    /// Tries each member once and returns the first response.
    pub(super) async fn call_any<T: TryFrom<PdResponse>>(
        &self,
        request: impl Into<PdRequest>,
    ) -> Option<T> {
        let request = request.into();
        for member in 0..PD_MEMBERS {
            if let Some(answer) = self.call(member, request.clone()).await {
                return T::try_from(answer).ok();
            }
        }
        None
    }

    pub(super) async fn call(&self, member: usize, request: PdRequest) -> Option<PdResponse> {
        let to = Machine::Pd(member);
        match call(
            &self.scheduler,
            self.machine,
            to,
            RpcRequest::Pd(request),
            CALL_TIMEOUT,
        )
        .await
        {
            RpcResult::Pd(response) => Some(*response),
            _ => None,
        }
    }

    async fn timestamp(&self, header: Option<RequestHeader>) -> Option<u64> {
        let answer: pdpb::GetMinTsResponse =
            self.call_any(pdpb::GetMinTsRequest { header }).await?;
        answer
            .timestamp
            .map(|time| (time.physical as u64) << 18 | time.logical as u64)
    }

    async fn cluster(&self) -> u64 {
        let id = |members: &pdpb::GetMembersResponse| {
            members
                .header
                .as_ref()
                .map_or(0, |header| header.cluster_id)
        };
        let members = self
            .call_until(pdpb::GetMembersRequest::default(), |members| {
                id(members) != 0
            })
            .await;
        id(&members)
    }

    pub(super) fn notify(&self, event: StoreEvent) {
        schedule(
            &mut self.scheduler.lock(),
            self.machine,
            self.boot_id,
            Duration::ZERO,
            event,
        );
    }
}

fn header(cluster: u64, store: u64) -> Option<RequestHeader> {
    Some(RequestHeader {
        cluster_id: cluster,
        sender_id: store,
        ..Default::default()
    })
}

/// Returns the header of a registered store's requests.
pub(super) fn own_header(kv: &Memory, record: &StoreRecord) -> Option<RequestHeader> {
    let generation = records::recovery_record(kv)
        .expect("a valid record")
        .generation;
    header(record.cluster_id, record.store_id).map(|header| header.with_generation(generation))
}

/// Loads or allocates the store's identity, then opens its regions.
pub async fn identity(scheduler: Shared, machine: Machine, kv: Memory) {
    let pd = Pd::new(scheduler, machine);
    let known = records::store_record(&kv).expect("a valid store record");
    if known.is_none() {
        let cluster = pd.cluster().await;
        let request = pdpb::AllocIdRequest {
            header: header(cluster, 0),
            count: 1,
        };
        let allocated: pdpb::AllocIdResponse = pd
            .call_until(request, |answer: &pdpb::AllocIdResponse| answer.id != 0)
            .await;
        let record = StoreRecord {
            format: FORMAT,
            cluster_id: cluster,
            store_id: allocated.id,
            regions_created: false,
        };
        records::write_store_record(&kv, &record).expect("no engine error is injected");
    }
    pd.notify(StoreEvent::Open);
}

/// Returns whether a membership change adds a peer that has no id yet.
pub(super) fn lacks_id(task: &ConfChangeTask) -> bool {
    task.changes
        .iter()
        .any(|change| change.peer.is_some_and(|peer| peer.id == 0))
}

/// Allocates the new peer's id and resubmits the membership change.
pub(super) async fn allocate_peer_id(
    scheduler: Shared,
    machine: Machine,
    region: u64,
    mut task: Box<ConfChangeTask>,
) {
    let pd = Pd::new(scheduler, machine);
    let request = pdpb::AllocIdRequest {
        header: header(pd.cluster().await, 0),
        count: 1,
    };
    let allocated: Option<pdpb::AllocIdResponse> = pd.call_any(request).await;
    let Some(id) = allocated.map(|answer| answer.id).filter(|id| *id != 0) else {
        return;
    };
    for peer in task
        .changes
        .iter_mut()
        .filter_map(|change| change.peer.as_mut())
    {
        peer.id = id;
    }
    pd.notify(StoreEvent::ChangePeers(region, task));
}

/// Fetches a timestamp for a waiting request.
pub(super) async fn fetch_timestamp(scheduler: Shared, machine: Machine, rpc_request: Box<Asked>) {
    let pd = Pd::new(scheduler, machine);
    let ts = pd
        .timestamp(header(pd.cluster().await, 0))
        .await
        .unwrap_or(0);
    pd.notify(StoreEvent::Timestamp(rpc_request, ts));
}

/// Returns a store's zone. Stores are assigned to three zones round-robin.
pub fn zone(machine: Machine) -> usize {
    match machine {
        Machine::Store(number) => number % 3,
        _ => 0,
    }
}

/// Registers the store, creates its bootstrap regions and runs the background tasks until the
/// process exits.
pub async fn run(
    scheduler: Shared,
    machine: Machine,
    (kv, directory): (Memory, Arc<RegionRegistry>),
    record: StoreRecord,
    (reports, rounds): (mpsc::Receiver<RegionHeartbeatRequest>, Rounds),
) {
    let pd = Pd::new(scheduler, machine);
    let header = own_header(&kv, &record);
    let store = Store {
        id: record.store_id,
        address: machine.address(),
        state: StoreState::Up as i32,
        node_state: NodeState::Serving as i32,
        labels: vec![StoreLabel {
            key: "zone".into(),
            value: zone(machine).to_string(),
        }],
        ..Default::default()
    };
    let put = pdpb::PutStoreRequest {
        header: header.clone(),
        store: Some(store),
    };
    let fine = |answer: &pdpb::PutStoreResponse| {
        answer
            .header
            .as_ref()
            .is_some_and(|header| header.error.is_none())
    };
    pd.call_until(put, fine).await;
    if !record.regions_created {
        create_first_regions(&pd, &kv, &record, header.clone()).await;
    }
    join5(
        heartbeats(&pd, (&kv, &directory), header.clone()),
        report_waits(&pd, (&kv, &directory), header.clone()),
        run_gc(&pd, (&kv, &directory), header.clone(), &rounds),
        rounds.run(&pd, &directory, header.clone()),
        region_reports(&pd, header, reports),
    )
    .await;
}

async fn create_first_regions(
    pd: &Pd,
    kv: &Memory,
    record: &StoreRecord,
    header: Option<RequestHeader>,
) {
    let request = pdpb::IsBootstrappedRequest {
        header: header.clone(),
    };
    pd.call_until(request, |answer: &pdpb::IsBootstrappedResponse| {
        answer.bootstrapped
    })
    .await;
    let request = pdpb::ScanRegionsRequest {
        header,
        ..Default::default()
    };
    let found = |answer: &pdpb::ScanRegionsResponse| !answer.regions.is_empty();
    let response: pdpb::ScanRegionsResponse = pd.call_until(request, found).await;
    let regions: Vec<Region> = response
        .regions
        .into_iter()
        .filter_map(|region| region.region)
        .collect();
    let ours = |region: &&Region| {
        region
            .peers
            .iter()
            .any(|peer| peer.store_id == record.store_id)
    };
    let wanted = regions.iter().filter(ours).count();
    pd.notify(StoreEvent::Bootstrap(regions));
    while records::load_regions(kv).map_or(0, |regions| regions.len()) < wanted {
        sleep(&pd.scheduler, pd.machine, Duration::from_millis(10)).await;
    }
    let record = StoreRecord {
        regions_created: true,
        ..*record
    };
    records::write_store_record(kv, &record).expect("no engine error is injected");
}

async fn heartbeats(
    pd: &Pd,
    (kv, directory): (&Memory, &RegionRegistry),
    header: Option<RequestHeader>,
) {
    let store_id = header.as_ref().map_or(0, |header| header.sender_id);
    loop {
        // The corruption poll reports a failure here as a violation.
        let damage = corruption::report(kv, directory).unwrap_or_default();
        let stats = pdpb::StoreStats {
            damaged_regions_id: damage.regions.iter().map(|region| region.0).collect(),
            is_busy: !damage.files.is_empty(),
            store_id,
            capacity: 1 << 40,
            available: 1 << 39,
            ..Default::default()
        };
        let request = pdpb::StoreHeartbeatRequest {
            header: header.clone(),
            stats: Some(stats),
            ..Default::default()
        };
        for member in 0..PD_MEMBERS {
            if pd.call(member, request.clone().into()).await.is_some() {
                break;
            }
        }
        if pd.scheduler.lock().rngs.machine(pd.machine).chance(200) {
            pd.notify(StoreEvent::Flush);
        }
        sleep(&pd.scheduler, pd.machine, HEARTBEAT).await;
    }
}

/// Detects lost wake-ups. Returns the waiters on unlocked keys, each with the number of consecutive
/// polls that saw it.
fn check_lost_wake_ups(
    pd: &Pd,
    (kv, directory): (&Memory, &RegionRegistry),
    waits: &[WaitForEntry],
    before: &BTreeMap<(u64, Bytes), u32>,
) -> BTreeMap<(u64, Bytes), u32> {
    let scheduler = pd.scheduler.lock();
    if scheduler.evaluating_until.get(&pd.machine) >= Some(&scheduler.now) {
        // A woken waiter may still be queued for evaluation.
        return BTreeMap::new();
    }
    drop(scheduler);
    let (snapshot, views) = (kv.snapshot(), directory.all());
    let is_free = |key: &Bytes| {
        let key = codec::encode(key);
        // The command that unlocked the key may still hold its latch.
        let is_taken = views.iter().any(|view| view.latches().is_latched(&key));
        !is_taken && matches!(snapshot.get(LOCK, &key), Ok(None))
    };
    let waits = waits.iter().map(|wait| (wait.txn, wait.key.clone()));
    let mut unlocked_waits = BTreeMap::new();
    for wait in waits.filter(|(_, key)| is_free(key)) {
        let seen = before.get(&wait).map_or(1, |seen| seen + 1);
        if seen >= UNLOCKED_POLLS_MAX {
            let at = codec::encode(&wait.1);
            let here = views.iter().filter(|view| view.range().contains(&at));
            let here: Vec<_> = here.map(|view| (view.id(), view.eval_token())).collect();
            let violation = format!(
                "transaction {} waits for {:?} at {}, which is unlocked there: {here:?}",
                wait.0, wait.1, pd.machine
            );
            pd.scheduler.lock().violated(violation);
        }
        unlocked_waits.insert(wait, seen);
    }
    unlocked_waits
}

/// Reports wait-for edges to PD and aborts the waits that form a deadlock.
async fn report_waits(
    pd: &Pd,
    (kv, directory): (&Memory, &RegionRegistry),
    header: Option<RequestHeader>,
) {
    let (mut reported, mut unlocked_waits) = (false, BTreeMap::new());
    loop {
        sleep(&pd.scheduler, pd.machine, Duration::from_millis(100)).await;
        let now = pd.scheduler.lock().moment(pd.machine);
        let waits = deadlock::wait_for_entries(directory, now);
        if waits.is_empty() && !reported {
            continue;
        }
        reported = !waits.is_empty();
        unlocked_waits = check_lost_wake_ups(pd, (kv, directory), &waits, &unlocked_waits);
        let request = ReportWaitsRequest {
            header: header.clone(),
            waits,
        };
        let answer: Option<ReportWaitsResponse> = pd.call_any(request).await;
        let cycles = answer.map_or(Vec::new(), |answer| answer.cycles);
        cycles
            .iter()
            .for_each(|cycle| deadlock::abort_victim(directory, &cycle.waits));
    }
}

/// Runs MVCC GC: resolves abandoned locks through the SDK, reports the resolved ranges to PD and
/// collects old versions.
async fn run_gc(
    pd: &Pd,
    (kv, directory): (&Memory, &RegionRegistry),
    header: Option<RequestHeader>,
    rounds: &Rounds,
) {
    let limits = Limits::of(&super::config());
    let mut target = 0;
    loop {
        let (mut ranges, mut left) = (Vec::new(), Vec::new());
        for view in &directory.all() {
            let now = || pd.scheduler.lock().moment(pd.machine);
            // Include the locks that clients have encountered but cannot resolve.
            left.extend(unresolved::take_due(view, now(), kv).unwrap_or_default());
            if target == 0 {
                continue;
            }
            // Other checks report read errors.
            if let Ok(Some(resolved)) = gc::resolved_ts(view, kv, target) {
                ranges.push(resolved.range);
                left.extend(resolved.unresolved);
            }
        }
        let request = ReportResolvedRequest {
            header: header.clone(),
            ranges: gc::coalesce(ranges),
            garbage: gc::garbage_rows(directory),
            split_bytes: limits.bytes,
            split_keys: limits.keys,
        };
        resolve_locks(pd, left).await;
        let answer: Option<ReportResolvedResponse> = pd.call_any(request).await;
        let Some(reported) = answer else {
            sleep(&pd.scheduler, pd.machine, RETRY).await;
            continue;
        };
        target = reported.target;
        rounds
            .safe_point
            .store(reported.safe_point, Ordering::Relaxed);
        history::rows::truncate(kv, reported.safe_point).expect("no fault corrupts the history");
        for view in gc::due_regions(directory, kv, (reported.safe_point, reported.life_ms)) {
            gc_region(pd, &view, reported.safe_point).await;
        }
        let again = Duration::from_millis(reported.again_ms);
        // This loop is also the lock resolver, which must not wait for a long GC life time.
        sleep(&pd.scheduler, pd.machine, again.min(Duration::from_secs(1))).await;
    }
}

/// The task that starts closing rounds and keeps the floor durable.
pub struct Rounds {
    pub log: LogStore,
    /// The time of the first round, in nanoseconds.
    pub from: u64,
    pub safe_point: AtomicU64,
}

impl Rounds {
    async fn run(&self, pd: &Pd, registry: &RegionRegistry, header: Option<RequestHeader>) {
        let (stamps, now) = (registry.stamps(), || pd.scheduler.lock().moment(pd.machine));
        let persist = || {
            stamps
                .raise_bound(&self.log)
                .expect("no engine error is injected")
        };
        let rounds = async {
            let mut schedule = Schedule::default();
            loop {
                let asked = now();
                let (scope, pause) = schedule.next(registry.demand(), asked);
                let may_close = stamps.floor() != 0 || pd.scheduler.lock().now >= self.from;
                if let Some(scope) = scope.filter(|_| may_close)
                    && let Some(ts) = pd.timestamp(header.clone()).await
                {
                    stamps.observe(ts, (asked, now()), super::config().stale_max);
                    persist();
                    pd.notify(StoreEvent::Close(ClosingRound {
                        ts,
                        safe_point: self.safe_point.load(Ordering::Relaxed),
                        scope,
                    }));
                }
                sleep(&pd.scheduler, pd.machine, pause).await;
            }
        };
        let floor = async {
            loop {
                sleep(&pd.scheduler, pd.machine, Duration::from_millis(500)).await;
                persist();
            }
        };
        futures::future::join(rounds, floor).await;
    }
}

async fn gc_region(pd: &Pd, view: &RegionView, safe_point: u64) {
    let mut gc_batch = Some(gc::first_batch(view, safe_point));
    while let Some(request) = gc_batch {
        let rpc_request = RpcRequest::Store(request.clone().into());
        let asked = call(
            &pd.scheduler,
            pd.machine,
            pd.machine,
            rpc_request,
            CALL_TIMEOUT,
        );
        gc_batch = match asked.await {
            RpcResult::Store(answer) => match *answer {
                StoreResponse::Sweep(done) => gc::next_batch(&request, &done),
                _ => None,
            },
            _ => None,
        };
    }
}

/// Resolves the locks of expired transactions and leaves live ones alone.
async fn resolve_locks(pd: &Pd, left: Vec<UnresolvedLock>) {
    if left.is_empty() {
        return;
    }
    let runtime = SimulatedRuntime {
        scheduler: pd.scheduler.clone(),
        machine: pd.machine,
        copies: None,
    };
    let endpoints = (0..PD_MEMBERS).map(|number| Machine::Pd(number).address());
    let options = Options {
        timeout: CALL_TIMEOUT,
        ..Options::default()
    };
    if let Ok(client) = Client::connect_with(Arc::new(runtime), endpoints, options).await {
        for one in left {
            let _ = client.transactions().settle(one.lock).await;
        }
    }
}

async fn region_reports(
    pd: &Pd,
    header: Option<RequestHeader>,
    mut reports: mpsc::Receiver<RegionHeartbeatRequest>,
) {
    loop {
        let leader = |answer: &pdpb::GetMembersResponse| answer.leader.is_some();
        let members: pdpb::GetMembersResponse = pd
            .call_until(pdpb::GetMembersRequest::default(), leader)
            .await;
        let url = members
            .leader
            .and_then(|leader| leader.client_urls.into_iter().next());
        if let Some(Machine::Pd(leader)) = url.as_deref().and_then(Machine::at) {
            pd.notify(StoreEvent::ReportAll);
            stream(pd, leader, &header, &mut reports).await;
        }
        sleep(&pd.scheduler, pd.machine, RETRY).await;
    }
}

/// Streams region heartbeats to the PD leader until the stream breaks.
async fn stream(
    pd: &Pd,
    leader: usize,
    header: &Option<RequestHeader>,
    reports: &mut mpsc::Receiver<RegionHeartbeatRequest>,
) {
    // The stream breaks if the member restarts or its term changes.
    let present = || {
        let (scheduler, machine) = (pd.scheduler.lock(), Machine::Pd(leader));
        let term = scheduler.terms.get(&machine).copied();
        (scheduler.boot_id(machine), term)
    };
    let started = present();
    loop {
        // Poll an idle stream's leader, in place of a keep-alive.
        let idle = pin!(sleep(&pd.scheduler, pd.machine, HEARTBEAT));
        let report = match select(reports.next(), idle).await {
            Either::Left((report, _)) => report,
            Either::Right(_) => {
                let request = pdpb::GetMembersRequest::default();
                let Some(PdResponse::GetMembers(members)) = pd.call(leader, request.into()).await
                else {
                    return;
                };
                let url = members
                    .leader
                    .and_then(|leader| leader.client_urls.into_iter().next());
                let leads = url.as_deref().and_then(Machine::at) == Some(Machine::Pd(leader));
                if !leads || present() != started {
                    return;
                }
                continue;
            }
        };
        let Some(mut report) = report.filter(|_| present() == started) else {
            return;
        };
        report.header = header.clone();
        match pd.call(leader, report.into()).await {
            Some(PdResponse::RegionHeartbeat(operator)) => {
                if let Some(task) = ConfChangeTask::from_heartbeat(&operator) {
                    let event = StoreEvent::ChangePeers(operator.region_id, Box::new(task));
                    pd.notify(event);
                }
                if let Some(to) = operator.transfer_leader.and_then(|transfer| transfer.peer) {
                    pd.notify(StoreEvent::TransferLeader(operator.region_id, to));
                }
            }
            _ => return,
        }
    }
}
