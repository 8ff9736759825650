//! A simulated store machine. It drives `yadkv_storage_core` in exactly the order of the real
//! server's threads, with one event per step and random delays in between.
//!
//! [`StoreHost`] is the machine, whose disks outlive each [`Process`]. A process gets its identity
//! from the disk or from PD ([`pd_tasks`]), opens its regions, and then runs the [`worker`],
//! [`apply`] and [`read`] loops.
//!
//! A process can be killed between any two events. Each engine then independently keeps a random
//! prefix of its unsynced writes, and the process's pending responses are dropped.

mod access;
mod admission;
pub mod apply;
mod corruption;
mod feed;
mod lost_wake_ups;
mod pd_tasks;
mod pd_transport;
pub mod read;
mod recovery;
pub mod snapshot;
pub mod split;
pub mod worker;

use crate::model::event::{Event, Message, RpcResult, StoreEvent};
use crate::model::lifecycle::{self, Disks};
use crate::model::machine::Machine;
use crate::model::observer::Observer;
use crate::model::scheduler::{Scheduler, Shared};
use parking_lot::Mutex;
use pd_transport::ProcessHost;
use read::Job;
use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;
use worker::WorkerHost;
use yadkv_access::Tenant;
use yadkv_client::TransactionClient;
use yadkv_client::runtime::CallError;
use yadkv_consensus::LogStore;
use yadkv_engine::comparison::EveryScan;
use yadkv_engine::memory::Memory;
use yadkv_engine::row_cache::RowCache;
use yadkv_engine::{Engine, LogEngine};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::recoverypb::MetadataCopy;
use yadkv_proto::release;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::Now;
use yadkv_storage_core::config::Config;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::dispatch::v1_owner::V1Ownership;
use yadkv_storage_core::health::corruption::Corruption;
use yadkv_storage_core::health::disk_stall::StallDetector;
use yadkv_storage_core::raftstore::apply::replay;
use yadkv_storage_core::raftstore::message::{AdminInput, Input, StoreInput, TaskResult};
use yadkv_storage_core::raftstore::peer::Peer;
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install;
use yadkv_storage_core::raftstore::worker::{Shared as Parts, Worker};
use yadkv_storage_core::recovery::Participant;
use yadkv_storage_core::region::layout;
use yadkv_storage_core::region::records::{self, StoreError};
use yadkv_storage_core::region::store_state::StoreState;
use yadkv_storage_core::request::responder::Reply;
use yadkv_storage_core::row_format::ROW_FORMAT;
use yadkv_storage_core::txn::scheduler::CommandQueue;
use yadkv_storage_core::txn::timestamp_check::TsoEstimate;
use yadkv_storage_node_pd::{LocalStore, region_heartbeat};

/// The size of a store's Raft entry cache.
const CACHE_BYTES: usize = 1 << 20;
/// The size of the row cache, small enough to cause evictions.
const ROW_BYTES: usize = 64 << 10;
/// The number of deleted rows or tombstones from which a scan remembers a gap, so that gaps arise among few keys.
const GAP_ROWS: usize = 1;
/// A deterministic hasher.
type Hashes = BuildHasherDefault<DefaultHasher>;
/// The data engine behind the process's row cache and gaps.
type Rows = RowCache<Memory, Hashes>;

/// A store's machine.
pub struct StoreHost {
    pub number: usize,
    /// Data engine.
    pub kv: Memory,
    /// Log engine.
    pub raft: Memory,
    /// The number of Raft workers.
    pub workers: u64,
    pub config: Config,
    /// The process, if one runs.
    pub process: Option<Process>,
    pub powered: bool,
    /// A power loss that is armed for the next log write with a vote.
    pub trap: Option<Trap>,
    /// The time before which the store starts no closing round, in nanoseconds.
    pub closes_from: u64,
    /// The file with the copy of PD's metadata. Only runs with disasters have one, and only their stores need a
    /// clearance. Other runs would otherwise rarely see a store that acts right after a start or a pause.
    pub metadata: Option<Arc<Mutex<MetadataCopy>>>,
    /// The reason for which a process has last lost its clearance for good.
    pub refusal: Arc<Mutex<Option<String>>>,
    /// The clients that the access policy restricts.
    pub tenants: BTreeMap<Machine, Tenant>,
}

/// A power loss that triggers while a vote is being written.
#[derive(Clone, Copy, Debug)]
pub struct Trap {
    /// The time until the restart.
    pub downtime: Duration,
    /// The time for which the candidate is isolated.
    pub cut: Duration,
}

/// A store process.
pub struct Process {
    pub boot_id: u64,
    /// Present once the regions are open.
    pub running: Option<Running>,
    /// Present once the store has its identity.
    participant: Option<Participant>,
}

/// The state of a store whose regions are open.
pub struct Running {
    pub store: StoreId,
    /// Worker threads.
    pub workers: Vec<WorkerHost>,
    /// The region state that is shared with readers.
    pub store_state: Arc<StoreState>,
    dispatcher: Arc<Dispatcher>,
    /// Transaction commands that are waiting for evaluation.
    commands: Arc<CommandQueue>,
    /// The data engine behind the row cache.
    rows: Arc<Rows>,
    apply: Vec<apply::ApplyHost>,
    feed: feed::FeedHost,
    log: LogStore,
    lifecycle: snapshot::PeerLifecycle,
    /// The corruption that was last reported to the workers.
    corruption: Corruption,
    jobs: BTreeMap<u64, Job>,
    queues: admission::Queues,
    /// The store as its PD tasks see it, and the queues to them.
    local: LocalStore,
    to_pd: pd_tasks::Senders,
    /// The client that resolves locks for tenants, once it has connected.
    resolver: Arc<Mutex<Option<TransactionClient>>>,
}

impl StoreHost {
    /// Creates a machine with empty disks.
    pub fn new(number: usize, workers: u64) -> Self {
        let (kv, raft) = empty_disks();
        Self {
            number,
            kv,
            raft,
            workers,
            config: config(),
            process: None,
            powered: true,
            trap: None,
            closes_from: 0,
            metadata: None,
            refusal: Arc::default(),
            tenants: BTreeMap::new(),
        }
    }

    pub fn machine(&self) -> Machine {
        Machine::Store(self.number)
    }

    /// Starts a process.
    pub fn boot(&mut self, scheduler: &Shared) {
        self.powered = true;
        let machine = self.machine();
        let boot_id = lifecycle::begin(scheduler, machine, self.disks());
        self.process = Some(Process {
            boot_id,
            running: None,
            participant: None,
        });
        let identity = pd_tasks::identity(self.process_host(scheduler), self.kv.clone());
        scheduler.lock().spawned.push((machine, Box::pin(identity)));
    }

    fn process_host(&self, scheduler: &Shared) -> ProcessHost {
        ProcessHost {
            scheduler: scheduler.clone(),
            machine: self.machine(),
            boot_id: self.boot_id(),
            workers: self.workers,
        }
    }

    fn disks(&self) -> Disks<'_> {
        Disks {
            kv: &self.kv,
            raft: &self.raft,
        }
    }

    /// Kills the process, losing a random suffix of its unsynced writes.
    pub fn kill(&mut self, scheduler: &Shared, power_loss: bool) {
        lifecycle::end(scheduler, self.machine(), self.disks(), power_loss);
        self.powered = !power_loss;
        // Drop the process without holding the scheduler's lock, which its response callbacks take.
        drop(self.process.take());
    }

    /// Wipes the disks of a stopped machine.
    pub fn lose_disks(&mut self) {
        (self.kv, self.raft) = empty_disks();
        if let Some(copy) = &mut self.metadata {
            *copy = Arc::default();
        }
    }

    /// Handles one event.
    pub fn step(
        &mut self,
        scheduler: &Shared,
        boot_id: u64,
        event: StoreEvent,
        observer: &mut dyn Observer,
    ) {
        if self
            .process
            .as_ref()
            .is_none_or(|process| process.boot_id != boot_id)
        {
            return;
        }
        match event {
            StoreEvent::Open => self.open(scheduler, observer),
            StoreEvent::Tick(number) => {
                self.note_closed(observer);
                self.expire_waiting(scheduler);
                self.tick(scheduler, number);
            }
            StoreEvent::Loop(number) => self.make_round(scheduler, number),
            StoreEvent::LogWritten(number) => self.write_log(scheduler, number),
            StoreEvent::LogSynced(number) => self.log_synced(scheduler, number),
            StoreEvent::SyncEnded(number, written) => self.sync_ended(scheduler, number, written),
            StoreEvent::ApplyPrepare(number) => self.prepare(scheduler, number, observer),
            StoreEvent::ApplyWritten(number) => self.write_data(scheduler, number),
            StoreEvent::ApplyFinished(number) => self.finish(scheduler, number),
            StoreEvent::Read(job) => self.step_job(scheduler, job),
            StoreEvent::Input(region, input) => self.input(scheduler, region, *input),
            StoreEvent::Broadcast(inputs) => self.deliver_to_each(scheduler, inputs),
            StoreEvent::Resubmit(pending) => {
                self.dispatch(scheduler, pending.request, pending.reply)
            }
            StoreEvent::TransferLeader(region, to) => {
                let region = RegionId(region);
                self.input(
                    scheduler,
                    region,
                    Input::Admin(region, AdminInput::TransferLeader(to)),
                );
            }
            StoreEvent::RequestSplit(region, key) => self.request_split(scheduler, region, key),
            StoreEvent::SizeCheck(task) => self.check_size(scheduler, &task),
            StoreEvent::Digest(task) => self.digest(scheduler, *task),
            StoreEvent::Flushed(positions) => {
                self.kv.sync().expect("no engine error is injected");
                self.broadcast(scheduler, || {
                    Input::Task(TaskResult::Durable(positions.clone()))
                });
            }
            StoreEvent::Flush => {
                let _ = self.kv.sync();
            }
            StoreEvent::CompactLogs => self.broadcast(scheduler, || {
                Input::Store(StoreInput::CompactLogs { share: u64::MAX })
            }),
            StoreEvent::ChangePeers(region, task) if pd_tasks::lacks_id(&task) => {
                if let Some(running) = self.runs() {
                    let host = self.process_host(scheduler);
                    let named =
                        pd_tasks::allocate_peer_id(host, running.local.clone(), region, task);
                    scheduler
                        .lock()
                        .spawned
                        .push((self.machine(), Box::pin(named)));
                }
            }
            StoreEvent::ChangePeers(region, task) => {
                let region = RegionId(region);
                self.input(
                    scheduler,
                    region,
                    Input::Admin(region, AdminInput::ChangePeers(*task)),
                );
            }
            StoreEvent::SendSnapshot(task) => self.send_snapshot(scheduler, &task),
            StoreEvent::SnapshotTimeout(transfer) => {
                self.snapshot_ended(scheduler, transfer, false)
            }
            StoreEvent::LifecycleStep => self.take_step(scheduler),
            StoreEvent::PollCorruption => self.poll_corruption(scheduler),
            StoreEvent::DeleteCorruptFiles => self.on_deletion_timer(scheduler),
            StoreEvent::FeedStep => self.step_feed(scheduler),
            StoreEvent::FeedScan => self.step_scan(scheduler),
            StoreEvent::Merge(region, task) => {
                self.input(
                    scheduler,
                    region,
                    Input::Admin(region, AdminInput::Merge(*task)),
                );
            }
        }
        // Any step may have released a permit, a latch or a lock that other requests wait for.
        self.start_waiting(scheduler);
        self.schedule_commands(scheduler);
        if let Some(running) = self.runs() {
            observer.after_store(
                scheduler,
                self.number,
                &mut peers(&running.workers),
                &running.store_state.regions,
            );
        }
    }

    fn open(&mut self, scheduler: &Shared, observer: &mut dyn Observer) {
        let machine = self.machine();
        let record = records::store_record(&self.kv)
            .expect("a valid store record")
            .expect("the identity was written");
        let (now, seed) = {
            let mut scheduler = scheduler.lock();
            // The process may be that of a copy, which gets no messages unless it is cleared.
            if self.metadata.is_none() {
                scheduler.stores.insert(record.store_id, self.number);
            }
            (
                scheduler.clock(machine),
                scheduler.rngs.machine(machine).draw(),
            )
        };
        let host = self.process_host(scheduler);
        let Some(process) = &mut self.process else {
            return;
        };
        let directory = Arc::new(StoreState::default());
        let mut boot_id = process.boot_id;
        if self.metadata.is_some() {
            directory.clearance.require();
            directory.catch_up.begin();
            // A directory may move to another machine.
            boot_id += (self.number as u64) << 32;
        }
        let disk = Arc::new(self.kv.clone());
        disk.keep_tombstones(GAP_ROWS);
        let rows = RowCache::new(disk, &layout::DATA, ROW_BYTES, Hashes::default());
        let mut rows = rows.with_gaps_from(GAP_ROWS);
        // The simulation's checkers must find injected bugs on their own.
        if !yadkv_planted::ENABLED {
            rows = rows.with_comparisons(ROW_FORMAT, EveryScan);
        }
        let rows = Arc::new(rows);
        let kv: Arc<dyn Engine> = rows.clone();
        let log =
            LogStore::open(Arc::new(self.raft.clone()), CACHE_BYTES).expect("the log store opens");
        let store = StoreId(record.store_id);
        let parts = Parts {
            store,
            boot_id,
            seed,
            config: Config {
                pack_bytes: self.config.pack_bytes.min(self.config.entry_bytes_max),
                ..self.config.clone()
            },
            kv,
            ingester: rows.clone(),
            log,
            store_state: directory.clone(),
        };
        match Participant::open(parts.engines(), record)
            .map(|opened| process.participant.insert(opened).is_frozen())
        {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => {
                return scheduler
                    .lock()
                    .violated(format!("{machine} cannot freeze: {error}"));
            }
        }
        install::discard_orphans(&parts.engines()).expect("no engine error is injected");
        let workers = match open_workers(&parts, self.workers, now) {
            Ok(workers) => workers,
            Err(error) => {
                let text = format!("{machine} cannot open its regions: {error}");
                return scheduler.lock().violated(text);
            }
        };
        observer.opened(self.number, &mut peers(&workers));
        let generation = process
            .participant
            .as_ref()
            .map_or(0, Participant::generation);
        let commands = Arc::new(CommandQueue::default());
        let dispatcher = dispatcher(&parts, ClusterId(record.cluster_id), commands.clone());
        let pd = pd_transport::connect(scheduler, machine);
        pd.require_generation(dispatcher.cluster, generation);
        if let Some(copy) = &self.metadata {
            pd.require_state(dispatcher.cluster, &copy.lock());
        }
        let local = LocalStore {
            pd: Arc::new(pd),
            dispatcher: dispatcher.clone(),
            kv: parts.kv.clone(),
            host: Arc::new(host.clone()),
        };
        let (to_pd, queues) = pd_tasks::queues();
        let tasks = pd_tasks::Tasks {
            host,
            store: local.clone(),
            log: parts.log.clone(),
            closes_from: self.closes_from,
        };
        process.running = Some(Running {
            store,
            workers,
            store_state: directory,
            dispatcher,
            commands,
            rows,
            apply: apply::ApplyHost::pool(&parts, 1 + seed % 3),
            log: parts.log.clone(),
            feed: feed::FeedHost::new(&parts),
            lifecycle: snapshot::PeerLifecycle::new(parts.engines()),
            corruption: Corruption::default(),
            jobs: BTreeMap::new(),
            queues: admission::Queues::default(),
            local: local.clone(),
            to_pd,
            resolver: Arc::default(),
        });
        self.begin(&mut scheduler.lock(), tasks.run(queues));
        self.keep_clearance(scheduler, local.clone(), parts.log);
        self.copy_metadata(scheduler, local);
    }

    /// Starts the ticks and background tasks.
    fn begin(&self, scheduler: &mut Scheduler, pd_task: impl Future<Output = ()> + Send + 'static) {
        let (machine, boot_id) = (self.machine(), self.boot_id());
        crate::note!(scheduler, "{machine} begins to serve");
        for number in 0..self.workers as usize {
            schedule(
                scheduler,
                machine,
                boot_id,
                Duration::from_millis(100),
                StoreEvent::Tick(number),
            );
        }
        self.watch_corruption(scheduler);
        scheduler.spawned.push((machine, Box::pin(pd_task)));
    }

    /// Handles a message from the network.
    pub fn receive(&mut self, scheduler: &Shared, message: Message) {
        let machine = self.machine();
        if !self.powered {
            return;
        }
        match message {
            Message::Raft(envelope) => {
                self.input(
                    scheduler,
                    RegionId(envelope.region_id),
                    Input::Raft(envelope),
                );
            }
            Message::Operator(operator) => {
                region_heartbeat::dispatch_operator(&self.process_host(scheduler), *operator)
            }
            Message::Snapshot(transit) => self.receive_snapshot(scheduler, *transit),
            Message::SnapshotEnd(transfer, arrived) => {
                self.snapshot_ended(scheduler, transfer, arrived);
            }
            Message::StoreCall(call, from, request) => {
                if !self.tenants.contains_key(&from)
                    && let StoreRequest::Recover(request) = *request
                {
                    return self.recover(scheduler, call, request);
                }
                if let StoreRequest::Witness(request) = &*request
                    && let Some(response) = self.witness_while_frozen(request)
                {
                    return scheduler.lock().respond(machine, call, response);
                }
                if self.running().is_none() {
                    let refused =
                        RpcResult::Failed(CallError::NotSent("connection refused".into()));
                    return scheduler.lock().respond(machine, call, refused);
                }
                self.submit(scheduler, call, from, *request);
            }
            Message::PdCall(..) | Message::Removed(_) => {}
        }
        self.schedule_commands(scheduler);
    }

    fn submit(&mut self, scheduler: &Shared, call: u64, from: Machine, request: StoreRequest) {
        let machine = self.machine();
        let Some(process) = &self.process else { return };
        let (boot_id, shared) = (process.boot_id, scheduler.clone());
        let number = {
            let mut scheduler = scheduler.lock();
            let number = scheduler.id();
            let open = (machine, boot_id, request.name());
            scheduler.unanswered.insert(number, open);
            number
        };
        let reply: Reply = Box::new(move |response: StoreResponse| {
            let mut scheduler = shared.lock();
            scheduler.unanswered.remove(&number);
            if response.region_error().is_none() && scheduler.calls.caller(call).is_none() {
                scheduler.served_in_vain += 1;
            }
            if scheduler.boot_id(machine) == boot_id {
                scheduler.respond(machine, call, RpcResult::Store(Box::new(response)));
            }
        });
        let Some((request, reply)) = self.screen(scheduler, from, request, reply) else {
            return;
        };
        match request {
            StoreRequest::PollFeed(poll) => self.poll_feed(scheduler, poll, reply),
            request => self.admit(scheduler, from, request, reply),
        }
        self.start_waiting(scheduler);
        self.schedule_commands(scheduler);
    }

    /// Returns the store's mutable state, once its regions are open.
    pub fn running(&mut self) -> Option<&mut Running> {
        self.process.as_mut()?.running.as_mut()
    }

    /// Returns the store's state, once its regions are open.
    pub fn runs(&self) -> Option<&Running> {
        self.process.as_ref()?.running.as_ref()
    }

    fn boot_id(&self) -> u64 {
        self.process.as_ref().map_or(0, |process| process.boot_id)
    }

    /// Schedules an event for the current process.
    fn later(&self, scheduler: &mut Scheduler, delay: Duration, event: StoreEvent) {
        schedule(scheduler, self.machine(), self.boot_id(), delay, event);
    }
}

/// Creates the data engine and the log engine.
fn empty_disks() -> (Memory, Memory) {
    let families = [layout::FAMILIES.len(), yadkv_consensus::FAMILIES.len()];
    let [kv, raft] = families.map(Memory::new);
    (kv, raft)
}

/// Schedules an event for one process of a store.
pub fn schedule(
    scheduler: &mut Scheduler,
    machine: Machine,
    boot_id: u64,
    delay: Duration,
    event: StoreEvent,
) {
    if let Machine::Store(number) = machine {
        scheduler.after(delay, Event::Store(number, boot_id, event));
    }
}

/// Returns tiny limits, so that log truncation, snapshots and apply backpressure happen constantly.
fn config() -> Config {
    Config {
        log_entries: 8,
        lag_entries: 24,
        apply_queue_bytes: 1024,
        apply_bytes: 512,
        unapplied_bytes_max: 4096,
        check_interval: Duration::from_secs(10),
        hibernate_after: Duration::from_millis(400),
        ..Config::default()
    }
}

fn dispatcher(parts: &Parts, cluster: ClusterId, commands: Arc<CommandQueue>) -> Arc<Dispatcher> {
    Arc::new(Dispatcher {
        cluster,
        store: parts.store,
        store_state: parts.store_state.clone(),
        config: parts.config.clone(),
        log_full: false.into(),
        reserve_full: false.into(),
        // Disk stall detection is unused, because a stall is modelled as a pause of the whole
        // machine.
        disk_stalls: StallDetector::new(1),
        scheduler: commands,
        entry_level: release::ENTRIES.into(),
        v1_owner: V1Ownership::new(V1Owner::Raw),
        tso: TsoEstimate::default(),
    })
}

fn open_workers(parts: &Parts, of: u64, now: Now) -> Result<Vec<WorkerHost>, StoreError> {
    replay::restore_splits(&parts.kv, &parts.log)?;
    let open = |number| {
        let worker = Worker::open(parts.clone(), Shard { number, of }, now)?;
        Ok(WorkerHost::new(worker, now.moment))
    };
    (0..of).map(open).collect()
}

fn peers(workers: &[WorkerHost]) -> impl Iterator<Item = &Peer> {
    workers.iter().flat_map(|host| host.worker.peers())
}
