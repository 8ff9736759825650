//! A single-threaded test cluster with in-memory engines, an instant network and a mock PD.
#![allow(unreachable_pub)]

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use yadkv_consensus::LogStore;
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, Engine, Ingest, LogEngine};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::epoch;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{ApiVersion, Context};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::{RegionHeartbeatRequest, SplitId};
use yadkv_proto::quorum::has_quorum;
use yadkv_proto::release;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::config::Config;
use yadkv_storage_core::dispatch::v1_owner::V1Ownership;
use yadkv_storage_core::dispatch::{Dispatcher, Next, PdLookup};
use yadkv_storage_core::health::corruption;
use yadkv_storage_core::health::disk_stall::StallDetector;
use yadkv_storage_core::raftstore::apply::queue::{self, ApplyQueue, ApplyTask, Barrier};
use yadkv_storage_core::raftstore::apply::{Applier, SplitPeer, replay};
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::consistency_check::report::Report;
use yadkv_storage_core::raftstore::message::{
    AdminInput, FlushRequest, Input, LifecycleInput, RegionLookup, SizeCheckTask, StoreInput,
    TaskResult,
};
use yadkv_storage_core::raftstore::read::{ConfirmedRead, ReadHost, Source, in_one_go};
use yadkv_storage_core::raftstore::route::{PdJob, Sinks};
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install::{self, Engines, LifecycleTask, advance};
use yadkv_storage_core::raftstore::snapshot::receive::{
    Header, SnapshotOutcome, SnapshotReceiver, StagedSnapshot,
};
use yadkv_storage_core::raftstore::snapshot::send::{SendTask, SnapshotSender};
use yadkv_storage_core::raftstore::stats::RaftStats;
use yadkv_storage_core::raftstore::task::SplitIdRequest;
use yadkv_storage_core::raftstore::worker::{Shared, Worker};
use yadkv_storage_core::region::layout;
use yadkv_storage_core::region::store_state::StoreState;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_core::txn::scheduler::{CommandQueue, Evaluated, Scheduler, Work};
use yadkv_storage_core::txn::timestamp_check::TsoEstimate;

const TICK: Duration = Duration::from_millis(100);
/// The number of stores with bootstrap regions.
const BOOTSTRAP_STORES: u64 = 3;
/// The total number of stores. The additional ones start empty.
const STORES: u64 = 5;

pub struct Store {
    pub kv: Memory,
    pub raft: Memory,
    pub running: Option<Running>,
}

pub struct Running {
    pub worker: Worker,
    pub applier: Applier,
    pub dispatcher: Dispatcher,
    pub commands: Arc<CommandQueue>,
    engines: Engines,
    lifecycle_tasks: VecDeque<LifecycleTask>,
    forget: Vec<RegionId>,
    flush_requests: Vec<FlushRequest>,
}

/// Snapshot results: sender, region, receiver and success.
type Arrivals = Arc<Mutex<Vec<(u64, RegionId, PeerId, bool)>>>;

pub struct Cluster {
    pub now: Now,
    pub stores: BTreeMap<u64, Store>,
    /// The region map of PD and the clients.
    pub regions: Vec<Region>,
    pub partitioned: BTreeSet<u64>,
    /// Stores whose apply is held back.
    pub stalled: BTreeSet<u64>,
    /// Milliseconds by which the wall clocks of stores are behind.
    pub behind_ms: BTreeMap<u64, u64>,
    /// The last heartbeat of each region to the placement driver.
    pub reported: BTreeMap<u64, RegionHeartbeatRequest>,
    /// The number of finished consistency checks.
    pub compared: usize,
    /// Splits that stores have counted.
    pub splits: u64,
    /// If false, flush requests wait.
    pub flushes: bool,
    /// If false, PD does not acknowledge split reports.
    pub acks_splits: bool,
    /// If false, PD allocates no split ids.
    pub ids: bool,
    /// If false, merge sources cannot reach their local targets.
    pub merges: bool,
    /// If false, sending a snapshot fails.
    pub snapshots: bool,
    /// Snapshots that arrived so far.
    pub snapshots_sent: u64,
    /// The lifecycle steps that may still run before a planned crash.
    pub steps_max: Option<u64>,
    /// The groups of commands that wait for timestamps. The test plays PD.
    #[allow(clippy::vec_box, reason = "the scheduler passes groups boxed")]
    pub awaiting_pd: Vec<Box<Group>>,
    arrivals: Arrivals,
    next_id: u64,
    config: Config,
    /// The apply queue of each store.
    apply_queues: BTreeMap<u64, ApplyQueue>,
    network: VecDeque<Envelope>,
}

pub fn region(id: u64, start: &str, end: &str) -> Region {
    let peer = |store: u64| Peer {
        id: id * 10 + store,
        store_id: store,
        ..Default::default()
    };
    Region {
        id,
        start_key: start.as_bytes().to_vec().into(),
        end_key: end.as_bytes().to_vec().into(),
        region_epoch: Some(epoch::FIRST),
        peers: (1..=BOOTSTRAP_STORES).map(peer).collect(),
        ..Default::default()
    }
}

impl Cluster {
    pub fn new(boundaries: &[&str]) -> Self {
        Self::with_config(boundaries, Config::default())
    }

    pub fn with_config(boundaries: &[&str], config: Config) -> Self {
        let now = Now {
            moment: Moment(10_000_000_000),
            wall_ms: 1_000_000,
        };
        let mut regions = Vec::new();
        for (number, start) in boundaries.iter().enumerate() {
            let end = boundaries.get(number + 1).copied().unwrap_or("");
            regions.push(region(number as u64 + 1, start, end));
        }
        let stores = (1..=STORES).map(|id| {
            let (kv, raft) = (
                Memory::new(layout::FAMILIES.len()),
                Memory::new(yadkv_consensus::FAMILIES.len()),
            );
            (
                id,
                Store {
                    kv,
                    raft,
                    running: None,
                },
            )
        });
        let mut cluster = Self {
            now,
            stores: stores.collect(),
            regions,
            partitioned: BTreeSet::new(),
            stalled: BTreeSet::new(),
            reported: BTreeMap::new(),
            compared: 0,
            config,
            flushes: true,
            splits: 0,
            acks_splits: true,
            ids: true,
            merges: true,
            snapshots: true,
            snapshots_sent: 0,
            behind_ms: BTreeMap::new(),
            steps_max: None,
            awaiting_pd: Vec::new(),
            arrivals: Arrivals::default(),
            next_id: 100,
            apply_queues: BTreeMap::new(),
            network: VecDeque::new(),
        };
        for id in BOOTSTRAP_STORES + 1..=STORES {
            cluster.start(id);
        }
        for id in 1..=BOOTSTRAP_STORES {
            cluster.start(id);
            let regions = cluster.regions.clone();
            cluster.input(id, Input::Lifecycle(LifecycleInput::Bootstrap(regions)));
        }
        cluster
    }

    pub fn start(&mut self, id: u64) {
        let store = self.stores.get_mut(&id).unwrap();
        store.kv.restart();
        store.raft.restart();
        let store_state = Arc::new(StoreState::default());
        let kv: Arc<dyn Engine> = Arc::new(store.kv.clone());
        let log = LogStore::open(Arc::new(store.raft.clone()), 1 << 20).unwrap();
        let shared = Shared {
            store: StoreId(id),
            boot_id: self.now.moment.0 + id,
            seed: id,
            config: self.config.clone(),
            kv: kv.clone(),
            ingester: Arc::new(store.kv.clone()),
            log,
            store_state: store_state.clone(),
        };
        install::discard_orphans(&shared.engines()).unwrap();
        replay::restore_splits(&kv, &shared.log).unwrap();
        let engines = shared.engines();
        let worker = Worker::open(shared, Shard::ONLY, self.now).unwrap();
        let applier = Applier::new(
            Shard::ONLY,
            kv,
            engines.log.clone(),
            store_state.clone(),
            self.config.apply_bytes,
        );
        let commands = Arc::new(CommandQueue::default());
        // Accept every timestamp.
        let tso = TsoEstimate::default();
        tso.update(Ts::MAX, Moment(0));
        let dispatcher = Dispatcher {
            cluster: ClusterId(1),
            store: StoreId(id),
            store_state,
            config: self.config.clone(),
            log_full: false.into(),
            reserve_full: false.into(),
            disk_stalls: StallDetector::new(1),
            scheduler: commands.clone(),
            entry_level: release::ENTRIES.into(),
            v1_owner: V1Ownership::new(V1Owner::Raw),
            tso,
        };
        self.apply_queues
            .insert(id, ApplyQueue::new(self.config.apply_queue_bytes));
        store.running = Some(Running {
            worker,
            applier,
            dispatcher,
            commands,
            engines,
            lifecycle_tasks: VecDeque::new(),
            forget: Vec::new(),
            flush_requests: Vec::new(),
        });
    }

    pub fn crash(&mut self, id: u64) {
        self.stores.get_mut(&id).unwrap().running = None;
        self.apply_queues.remove(&id);
    }

    fn now_at(&self, id: u64) -> Now {
        let behind = self.behind_ms.get(&id).copied().unwrap_or(0);
        Now {
            moment: self.now.moment,
            wall_ms: self.now.wall_ms - behind,
        }
    }

    pub fn input(&mut self, id: u64, input: Input) {
        let now = self.now_at(id);
        if let Some(running) = &mut self.stores.get_mut(&id).unwrap().running {
            running.worker.handle(input, now).unwrap();
        }
    }

    pub fn tick(&mut self) {
        self.now.moment = self.now.moment.after(TICK);
        self.now.wall_ms += TICK.as_millis() as u64;
        for id in 1..=STORES {
            self.check_corruption(id);
            self.input(id, Input::Tick);
        }
        self.settle();
    }

    fn check_corruption(&mut self, id: u64) {
        let store = &self.stores[&id];
        if store.running.is_none() || store.kv.corrupt_files().unwrap().is_empty() {
            return;
        }
        corruption::discard_files(&store.kv, &[]).unwrap();
        let regions = corruption::find(&store.kv).unwrap().regions;
        self.input(id, Input::Store(StoreInput::Corrupt(regions)));
    }

    /// Runs all stores until they are idle.
    pub fn settle(&mut self) {
        let settled = (0..1000).any(|_| !self.exchange());
        assert!(settled, "the cluster does not settle");
    }

    /// Runs one round on every store and delivers the messages. Returns whether work remains.
    pub fn exchange(&mut self) -> bool {
        let ids: Vec<u64> = self.stores.keys().copied().collect();
        for id in ids {
            self.step(id);
        }
        self.report_snapshots();
        let envelopes = std::mem::take(&mut self.network);
        let is_busy = !envelopes.is_empty() || self.stores.values().any(Store::wants_round);
        for envelope in envelopes {
            let (from, to) = (
                envelope.from.unwrap().store_id,
                envelope.to.unwrap().store_id,
            );
            if self.stores[&to].running.is_none() {
                self.input(from, Input::Store(StoreInput::Unreachable(to)));
            } else if self.partitioned.contains(&from) == self.partitioned.contains(&to) {
                self.input(to, Input::Raft(envelope));
            }
        }
        is_busy
    }

    fn step(&mut self, id: u64) {
        let now = self.now_at(id);
        let store = self.stores.get_mut(&id).unwrap();
        let raft = store.raft.clone();
        let Some(running) = &mut store.running else {
            return;
        };
        while let Some(work) = running.commands.next() {
            let evaluated = match work {
                Work::Command(command) => command.evaluate(&store.kv),
                Work::Group(group) => group.evaluate(&store.kv),
                Work::Timestamps(group) => {
                    self.awaiting_pd.push(group);
                    Evaluated::Done
                }
                Work::Read(task) => {
                    let next = running.dispatcher.resume_read(*task, now.moment);
                    running.follow(next, &store.kv, now);
                    Evaluated::Done
                }
            };
            if let Some((_, input)) = evaluated.next(now.moment) {
                running.worker.handle(input, now).unwrap();
            }
        }
        let mut round = running.worker.round(now);
        self.network.extend(std::mem::take(&mut round.send_now));
        let effects = std::mem::take(&mut round.effects);
        let batch = std::mem::take(&mut round.batch);
        if !batch.is_empty() {
            let durability = if round.must_sync {
                Durability::Synced
            } else {
                Durability::Buffered
            };
            raft.write(batch, durability).unwrap();
        }
        let later = running.worker.persisted(round, now);
        effects.route(&mut StoreSinks { cluster: self, id });
        self.network.extend(later);
    }

    fn apply_queued(&mut self, id: u64) {
        while !self.stalled.contains(&id) {
            let queue = self.apply_queues.get_mut(&id);
            match queue.and_then(|queue| queue.next(self.config.apply_bytes)) {
                Some(queue::Next::Apply(tasks)) => self.apply(id, tasks),
                Some(queue::Next::Barrier(barrier)) => panic!("unexpected barrier: {barrier:?}"),
                None => break,
            }
        }
    }

    fn apply(&mut self, id: u64, tasks: Vec<ApplyTask>) {
        self.apply_once(id, tasks);
        let waits = |cluster: &mut Self| {
            let running = cluster.stores.get_mut(&id).unwrap().running.as_mut();
            running.unwrap().applier.on_batch_written()
        };
        while waits(self) {
            self.apply_once(id, Vec::new());
        }
    }

    fn apply_once(&mut self, id: u64, tasks: Vec<ApplyTask>) {
        let store = self.stores.get_mut(&id).unwrap();
        let running = store.running.as_mut().unwrap();
        let mut prepared = running.applier.prepare(tasks, Vec::new()).unwrap();
        let rest = std::mem::take(&mut prepared.remaining);
        self.apply_queues.get_mut(&id).unwrap().requeue(rest);
        store
            .kv
            .write(prepared.take_writes(), Durability::Buffered)
            .unwrap();
        let applied = prepared.finish();
        running
            .worker
            .handle(Input::Applied(applied), self.now)
            .unwrap();
    }

    /// Runs the pending lifecycle tasks, for at most `steps_max` steps.
    fn run_lifecycle_tasks(&mut self, id: u64) {
        let Some(running) = &mut self.stores.get_mut(&id).unwrap().running else {
            return;
        };
        for region in std::mem::take(&mut running.forget) {
            running.applier.forget(region);
        }
        let mut done = Vec::new();
        while let Some(next) = running.lifecycle_tasks.pop_front() {
            running.applier.suspend(next.region());
            let mut jobs = vec![next.begin()];
            while !jobs.is_empty() {
                if self.steps_max == Some(0) {
                    return;
                }
                self.steps_max = self.steps_max.map(|steps| steps - 1);
                done.extend(advance(&mut jobs, &running.engines).unwrap());
            }
        }
        if !done.is_empty() {
            self.input(id, Input::Lifecycle(LifecycleInput::Done(done)));
        }
    }

    /// Transfers a snapshot immediately if the receiver is reachable.
    fn send_snapshot(&mut self, id: u64, task: &SendTask) {
        let to = task.to.store_id;
        let rejected = Input::Admin(
            task.region,
            AdminInput::SnapshotSent {
                to: PeerId(task.to.id),
                arrived: false,
            },
        );
        let open = self.partitioned.contains(&id) == self.partitioned.contains(&to);
        if !open || self.stores[&to].running.is_none() || !self.snapshots {
            return self.input(id, rejected);
        }
        let kv = self.stores[&id].kv.clone();
        let view = kv.snapshot();
        let mut sending = SnapshotSender::begin(&*view, ClusterId(1), task).unwrap();
        let first = sending.next_chunk().unwrap().unwrap();
        let head = Header::check(first.head.unwrap(), ClusterId(1), StoreId(to)).unwrap();
        let ingester = self.stores[&to].kv.clone();
        let mut receiving = SnapshotReceiver::begin(&ingester, &head).unwrap();
        while let Some(chunk) = sending.next_chunk().unwrap() {
            receiving.add_chunk(chunk).unwrap();
        }
        receiving.finish().unwrap();
        self.snapshots_sent += 1;
        let responses = self.arrivals.clone();
        let (region, peer, set) = (task.region, PeerId(task.to.id), head.staging_name());
        let notify = Box::new(move |end: SnapshotOutcome| {
            if end != SnapshotOutcome::Stopped {
                ingester.discard(&set).unwrap();
            }
            let arrived = end == SnapshotOutcome::Done;
            responses.lock().unwrap().push((id, region, peer, arrived));
        });
        let received = StagedSnapshot::new(head, notify);
        self.input(
            to,
            Input::Lifecycle(LifecycleInput::Snapshot(Box::new(received))),
        );
    }

    fn report_snapshots(&mut self) {
        let arrivals = std::mem::take(&mut *self.arrivals.lock().unwrap());
        for (id, region, to, arrived) in arrivals {
            let sent = Input::Admin(region, AdminInput::SnapshotSent { to, arrived });
            self.input(id, sent);
        }
    }

    /// Updates the region map from a heartbeat, after a membership change or merge.
    fn learn(&mut self, region: &Region) {
        let version = |region: &Region| region.region_epoch.unwrap().version;
        let range = KeyRange::of(region);
        let overlaps = |known: &Region| KeyRange::of(known).overlaps(&range);
        let inside = |known: &Region| {
            let starts = known.start_key >= region.start_key;
            let ends = !known.end_key.is_empty() && known.end_key <= region.end_key;
            starts && (region.end_key.is_empty() || ends)
        };
        let older = |known: &Region| version(known) <= version(region) && inside(known);
        if self
            .regions
            .iter()
            .all(|known| !overlaps(known) || older(known))
        {
            self.regions.retain(|known| !overlaps(known));
            self.routes(std::slice::from_ref(region));
        }
    }

    /// Returns whether PD knows a newer version of any of the regions.
    fn is_stale(&self, reported: &[Region]) -> bool {
        let version = |region: &Region| region.region_epoch.unwrap().version;
        let later = |reported: &Region| {
            let mut known = self.regions.iter();
            known.any(|known| known.id == reported.id && version(known) > version(reported))
        };
        reported.iter().any(later)
    }

    /// Answers a region lookup with the leader's descriptor, or else the last reported one.
    fn locate(&mut self, id: u64, lookup: &RegionLookup) {
        let (region, start) = (lookup.region, &lookup.range.start);
        let reported = self.regions.iter().find(|known| known.id == region.0);
        let applied = self.leader(region.0).and_then(|leader| {
            let running = self.stores[&leader].running.as_ref()?;
            Some(running.worker.peer(region)?.view().region().clone())
        });
        let known = reported.map(|reported| applied.unwrap_or(reported.clone()));
        let has = |known: &&Region| KeyRange::of(known).contains(start);
        let owner = self.regions.iter().find(has).cloned();
        let is_current = known
            .as_ref()
            .is_some_and(|known| known.region_epoch == Some(lookup.epoch));
        let overlaps = |region: &&Region| KeyRange::of(region).overlaps(&lookup.range);
        let mut successors = self.regions.iter().filter(overlaps);
        if !is_current && successors.all(|region| self.is_live(region, id)) {
            self.input(
                id,
                Input::Lifecycle(LifecycleInput::Superseded(lookup.clone())),
            );
        }
        match (known, owner) {
            (Some(known), _) => self.input(
                id,
                Input::Lifecycle(LifecycleInput::Located(known, lookup.asked)),
            ),
            (None, Some(owner)) => self.input(
                id,
                Input::Lifecycle(LifecycleInput::RegionGone(region, owner)),
            ),
            (None, None) => {}
        }
    }

    /// Returns whether a region has a quorum of intact replicas, in which the asking store counts without one.
    fn is_live(&self, region: &Region, asking: u64) -> bool {
        let has_data = |peer: &Peer| {
            let running = self
                .stores
                .get(&peer.store_id)
                .and_then(|store| store.running.as_ref());
            let replica = running.and_then(|running| running.worker.peer(RegionId(region.id)));
            replica.is_some_and(|replica| !replica.view().lifecycle().is_corrupt())
        };
        region.peers.iter().any(has_data)
            && has_quorum(region, |peer| peer.store_id == asking || has_data(peer))
    }

    /// Allocates split ids as PD would.
    fn allocate_ids(&mut self, id: u64, request: SplitIdRequest) {
        let mut next = || {
            self.next_id += 1;
            self.next_id
        };
        let ids = request.keys.iter().map(|_| SplitId {
            new_region_id: next(),
            new_peer_ids: request.region.peers.iter().map(|_| next()).collect(),
        });
        let ids = ids.collect();
        let region = RegionId(request.region.id);
        self.input(
            id,
            Input::Admin(region, AdminInput::SplitIds(request.with_ids(ids).unwrap())),
        );
    }

    /// Adds or replaces regions in the map.
    pub fn routes(&mut self, regions: &[Region]) {
        let new: BTreeSet<u64> = regions.iter().map(|region| region.id).collect();
        self.regions.retain(|region| !new.contains(&region.id));
        self.regions.extend(regions.iter().cloned());
        self.regions
            .sort_by(|left, right| left.start_key.cmp(&right.start_key));
    }

    pub fn unstall(&mut self, id: u64) {
        self.stalled.remove(&id);
        self.apply_queued(id);
        self.settle();
    }

    /// The context a client with a fresh route would send.
    pub fn context(&self, store: u64, key: &[u8], api: ApiVersion) -> Context {
        let contains = |region: &&Region| {
            key >= &region.start_key[..] && (region.end_key.is_empty() || key < &region.end_key[..])
        };
        let region = self.regions.iter().find(contains).unwrap();
        let peer = region
            .peers
            .iter()
            .find(|peer| peer.store_id == store)
            .copied()
            .or(Some(Peer {
                store_id: store,
                ..Peer::default()
            }));
        let mut context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer,
            ..Default::default()
        };
        context.set_api_version(api);
        context
    }

    /// Submits a request and runs the cluster until it is idle.
    pub fn call(&mut self, id: u64, request: StoreRequest) -> ResponseSlot {
        let pending = self.submit(id, request);
        self.settle();
        pending
    }

    pub fn submit(&mut self, id: u64, request: StoreRequest) -> ResponseSlot {
        let pending = ResponseSlot::default();
        let slot = pending.0.clone();
        let reply = Box::new(move |response| *slot.lock().unwrap() = Some(response));
        self.submit_to(id, request, reply, pending)
    }

    fn submit_to(
        &mut self,
        id: u64,
        request: StoreRequest,
        reply: Reply,
        pending: ResponseSlot,
    ) -> ResponseSlot {
        let now = self.now_at(id);
        let store = self.stores.get_mut(&id).unwrap();
        let kv = store.kv.clone();
        let Some(running) = &mut store.running else {
            return pending;
        };
        match running.dispatcher.submit(request, reply, now) {
            Next::AskPd(lookup) => {
                let PdLookup::MaxTs(leadership) = lookup.lookup else {
                    unreachable!("only max_ts needs a PD lookup here");
                };
                running.dispatcher.sync(&leadership, Ts(now.wall_ms << 18));
                return self.submit_to(id, lookup.request, lookup.reply, pending);
            }
            next => running.follow(next, &kv, now),
        }
        pending
    }

    /// A region as clients know it.
    pub fn region(&self, id: u64) -> Result<Region, String> {
        let known = self.regions.iter().find(|region| region.id == id);
        known.cloned().ok_or(format!("no region {id}"))
    }

    pub fn leader(&self, region: u64) -> Option<u64> {
        let leads = |store: &Store| {
            let running = store.running.as_ref()?;
            running
                .worker
                .peer(RegionId(region))
                .filter(|peer| peer.is_leader())
                .map(|peer| peer.node().term())
        };
        self.stores
            .iter()
            .filter_map(|(id, store)| Some((leads(store)?, *id)))
            .max()
            .map(|(_, id)| id)
    }
}

/// Carries out the effects of one store's round immediately.
struct StoreSinks<'a> {
    cluster: &'a mut Cluster,
    id: u64,
}

impl StoreSinks<'_> {
    fn running(&mut self) -> &mut Running {
        let store = self.cluster.stores.get_mut(&self.id).unwrap();
        store.running.as_mut().unwrap()
    }

    fn kv(&self) -> Arc<dyn Engine> {
        Arc::new(self.cluster.stores[&self.id].kv.clone())
    }

    fn finish(&mut self, result: TaskResult) {
        self.cluster.input(self.id, Input::Task(result));
    }
}

impl Sinks for StoreSinks<'_> {
    fn record_stats(&mut self, stats: &RaftStats) {
        self.cluster.splits += stats.splits;
    }

    fn send(&mut self, envelopes: Vec<Envelope>) {
        self.cluster.network.extend(envelopes);
    }

    fn apply(&mut self, tasks: Vec<ApplyTask>, barriers: impl Iterator<Item = Barrier>) {
        let id = self.id;
        let running = self.running();
        let mut has_resumed = false;
        for barrier in barriers {
            match barrier {
                Barrier::Resume(region) => has_resumed |= running.applier.resume(region),
                Barrier::Lifecycle(task) => running.lifecycle_tasks.push_back(task),
                Barrier::Forget(region) => running.forget.push(region),
            }
        }
        if has_resumed {
            self.cluster.apply(id, Vec::new());
        }
        self.cluster.apply_queues.get_mut(&id).unwrap().add(tasks);
        self.cluster.apply_queued(id);
        if !self.cluster.stalled.contains(&id) {
            self.cluster.run_lifecycle_tasks(id);
        }
    }

    fn offer(&mut self, _: RegionId, input: Input) {
        let is_merge = matches!(input, Input::Admin(_, AdminInput::CommitMerge(_)));
        if self.cluster.merges || !is_merge {
            self.cluster.input(self.id, input);
        }
    }

    fn send_snapshot(&mut self, task: SendTask) {
        self.cluster.send_snapshot(self.id, &task);
    }

    fn serve_read(&mut self, read: ConfirmedRead) {
        if read.is_txn_command() {
            let now = self.cluster.now.moment;
            let running = self.running();
            let command = running.dispatcher.confirmed_command(read, now);
            running.commands.schedule(Work::Command(command));
        } else {
            read.serve(&self.kv());
        }
    }

    fn start_split_peers(&mut self, peers: Vec<SplitPeer>) {
        assert!(peers.is_empty(), "one worker owns all regions");
    }

    fn ask_pd(&mut self, job: PdJob) {
        match job {
            PdJob::Ids(request) => {
                if self.cluster.ids {
                    self.cluster.allocate_ids(self.id, request);
                }
            }
            PdJob::Report(split) => {
                if !self.cluster.is_stale(&split.regions) {
                    self.cluster.routes(&split.regions);
                }
                if self.cluster.acks_splits {
                    self.finish(TaskResult::SplitReported(split.region, split.version));
                }
            }
            PdJob::Locate(lookup) => self.cluster.locate(self.id, &lookup),
        }
    }

    fn flush(&mut self, requests: Vec<FlushRequest>) {
        self.running().flush_requests.extend(requests);
        if self.cluster.flushes && !self.running().flush_requests.is_empty() {
            self.kv().sync().unwrap();
            let waiting = self.running().flush_requests.drain(..);
            let durable = waiting
                .map(|request| (request.region, request.index))
                .collect();
            self.finish(TaskResult::Durable(durable));
        }
    }

    fn check_size(&mut self, task: SizeCheckTask) {
        let checked = task.run(&self.kv()).unwrap();
        self.cluster.input(self.id, checked);
    }

    fn digest(&mut self, task: DigestTask) {
        let digest = task
            .snapshot
            .digest(&task)
            .map_err(|error| error.to_string());
        self.finish(TaskResult::Digested(task, digest));
    }

    fn record_check(&mut self, _: &Report) {
        self.cluster.compared += 1;
    }

    fn report_regions(&mut self, heartbeats: Vec<RegionHeartbeatRequest>) {
        for report in heartbeats {
            let region = report.region.clone().unwrap();
            self.cluster.learn(&region);
            self.cluster.reported.insert(region.id, report);
        }
    }
}

impl Running {
    /// Takes the next step of a request that needs nothing from PD.
    fn follow(&mut self, next: Next, kv: &Memory, now: Now) {
        match next {
            Next::Done => {}
            Next::AskPd(lookup) => panic!("unexpected {lookup:?}"),
            Next::Send(_, input) => self.worker.handle(input, now).unwrap(),
            Next::Read(read, task) => {
                let host = StoppedClock { kv, now };
                let served = self
                    .dispatcher
                    .serve_read(read, task, Source::Snapshot, &host);
                let next = in_one_go(served);
                self.follow(next, kv, now);
            }
        }
    }
}

/// Hosts a lease read, during which no time passes.
struct StoppedClock<'a> {
    kv: &'a Memory,
    now: Now,
}

impl ReadHost for StoppedClock<'_> {
    fn engine(&self) -> &dyn Engine {
        self.kv
    }

    fn now(&self) -> Moment {
        self.now.moment
    }
}

impl Store {
    fn wants_round(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.worker.wants_round() || !running.commands.is_empty())
    }
}

/// Holds a request's response once it arrives.
#[derive(Clone, Default)]
pub struct ResponseSlot(pub Arc<Mutex<Option<StoreResponse>>>);

impl ResponseSlot {
    pub fn take(&self) -> Option<StoreResponse> {
        self.0.lock().unwrap().take()
    }
}
