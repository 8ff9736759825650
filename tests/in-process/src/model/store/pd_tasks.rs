//! Runs the real PD tasks of [`yadkv_storage_node_pd`] in a simulated store, as the server's node does.
//!
//! A real store exits if PD refuses it, and its supervisor starts it again. A simulated one registers
//! again without exiting, so the other stores must also cope with a removed store that keeps running.

use super::lost_wake_ups;
use super::pd_transport::{ProcessHost, connect, pd_addresses, runtime};
use crate::model::event::StoreEvent;
use crate::model::machine::Machine;
use crate::model::tasks::sleep;
use futures::channel::mpsc::{Receiver, Sender, channel};
use futures::future::{Either, join, select};
use parking_lot::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::{Client, Options};
use yadkv_consensus::LogStore;
use yadkv_engine::memory::Memory;
use yadkv_proto::metapb::{NodeState, Store, StoreLabel, StoreState};
use yadkv_proto::pdpb::StoreHeartbeatResponse;
use yadkv_proto::pdpb::{AllocIdRequest, AllocIdResponse, RegionHeartbeatRequest, StoreStats};
use yadkv_proto::release;
use yadkv_proto::storagepb::StoreRecord;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::mvcc::unresolved::{self, UnresolvedLock};
use yadkv_storage_core::raftstore::message::ConfChangeTask;
use yadkv_storage_core::raftstore::route::PdJob;
use yadkv_storage_core::region::records;
use yadkv_storage_core::txn::scheduler::group::Group;
use yadkv_storage_node_pd::clearance;
use yadkv_storage_node_pd::closed_ts::Rounds;
use yadkv_storage_node_pd::gc::{self, GcState};
use yadkv_storage_node_pd::lookups::{self, Lookups};
use yadkv_storage_node_pd::register::{self, RegisterError};
use yadkv_storage_node_pd::splits::{self, Splits};
use yadkv_storage_node_pd::store_heartbeat::{self, Monitor};
use yadkv_storage_node_pd::{LocalStore, commit_timestamps, deadlock, region_heartbeat};

/// The time after which a refused store tries again.
const RETRY: Duration = Duration::from_millis(200);
const HEARTBEAT: Duration = Duration::from_secs(3);
/// The capacity of the region heartbeat queue.
const REPORTS_MAX: usize = 256;
const RESOLVE_INTERVAL: Duration = Duration::from_millis(100);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of abandoned locks that wait for the resolver. GC finds the others again.
const ABANDONED_MAX: usize = 256;

/// The workers' and the dispatcher's ends of the queues to the tasks.
pub(super) struct Senders {
    pub(super) reports: Sender<RegionHeartbeatRequest>,
    pub(super) splits: Sender<PdJob>,
    pub(super) lookups: Sender<Box<PendingLookup>>,
    pub(super) groups: Sender<Box<Group>>,
}

pub(super) struct Receivers {
    reports: Receiver<RegionHeartbeatRequest>,
    splits: Receiver<PdJob>,
    lookups: Receiver<Box<PendingLookup>>,
    groups: Receiver<Box<Group>>,
}

pub(super) fn queues() -> (Senders, Receivers) {
    let reports = channel(REPORTS_MAX);
    let splits = channel(splits::QUEUE);
    let lookups = channel(lookups::QUEUE);
    let groups = channel(commit_timestamps::QUEUE);
    let senders = Senders {
        reports: reports.0,
        splits: splits.0,
        lookups: lookups.0,
        groups: groups.0,
    };
    let receivers = Receivers {
        reports: reports.1,
        splits: splits.1,
        lookups: lookups.1,
        groups: groups.1,
    };
    (senders, receivers)
}

/// Loads or allocates the store's identity, then opens its regions.
pub(super) async fn identity(host: ProcessHost, kv: Memory) {
    let pd = connect(&host.scheduler, host.machine);
    let known = records::store_record(&kv).expect("a valid store record");
    while register::identity(&pd, &kv, known).await.is_err() {
        sleep(&host.scheduler, host.machine, RETRY).await;
    }
    host.notify(StoreEvent::Open);
}

/// Returns whether a membership change adds a peer that has no id yet.
pub(super) fn lacks_id(task: &ConfChangeTask) -> bool {
    task.changes
        .iter()
        .any(|change| change.peer.is_some_and(|peer| peer.id == 0))
}

/// Allocates the new peer's id for a membership change of the nemesis, and resubmits the change.
pub(super) async fn allocate_peer_id(
    host: ProcessHost,
    store: LocalStore,
    region: u64,
    mut task: Box<ConfChangeTask>,
) {
    let request = AllocIdRequest {
        header: store.header(),
        count: 1,
    };
    let allocated = store.pd.call::<AllocIdResponse>(request).await.ok();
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
    host.notify(StoreEvent::ChangePeers(region, task));
}

/// Returns a store's zone. Stores are assigned to three zones round-robin.
fn zone(machine: Machine) -> usize {
    match machine {
        Machine::Store(number) => number % 3,
        _ => 0,
    }
}

/// The tasks of a store whose regions are open.
pub(super) struct Tasks {
    pub(super) host: ProcessHost,
    pub(super) store: LocalStore,
    pub(super) log: LogStore,
    /// The time of the first closing round, in nanoseconds.
    pub(super) closes_from: u64,
}

impl Tasks {
    /// Runs until the process exits.
    pub(super) async fn run(self, mut queues: Receivers) {
        let store = &self.store;
        let gc_state = &GcState::default();
        let abandoned = Mutex::new(Vec::new());
        let resolve = |lock| {
            let mut abandoned = abandoned.lock();
            if abandoned.len() < ABANDONED_MAX {
                abandoned.push(lock);
            }
        };
        let membership = async {
            loop {
                let refusal = self.serve_pd(&mut queues.reports, &mut queues.splits).await;
                if let Err(RegisterError::Store(error)) = refusal {
                    self.violated(format!("cannot register: {error}"));
                }
                self.sleep(RETRY).await;
            }
        };
        futures::join!(
            membership,
            Lookups { store }.run(queues.lookups),
            commit_timestamps::run(store, queues.groups),
            self.close_timestamps(gc_state),
            deadlock::run(store),
            gc::run(store, &resolve, gc_state),
            self.resolve_locks(&abandoned),
            lost_wake_ups::watch(&self.host, store),
        );
    }

    /// Registers, bootstraps and sends heartbeats, until PD refuses the store.
    async fn serve_pd(
        &self,
        reports: &mut Receiver<RegionHeartbeatRequest>,
        jobs: &mut Receiver<PdJob>,
    ) -> Result<(), RegisterError> {
        let store = &self.store;
        let record: StoreRecord =
            records::store_record(&*store.kv)?.expect("the identity was written");
        let description = Store {
            id: record.store_id,
            address: self.host.machine.address(),
            state: StoreState::Up as i32,
            node_state: NodeState::Serving as i32,
            entry_bytes_max: store.dispatcher.config.entry_bytes_max as u64,
            labels: vec![StoreLabel {
                key: "zone".into(),
                value: zone(self.host.machine).to_string(),
            }],
            ..Default::default()
        };
        clearance::granted(store).await;
        let Machine::Store(number) = self.host.machine else {
            unreachable!("only stores run these tasks");
        };
        self.host
            .scheduler
            .lock()
            .stores
            .insert(record.store_id, number);
        // A fixed version keeps the seeds the same from one release to the next.
        register::put_store(
            &store.pd,
            &record,
            release::tell(release::OLDEST, description),
        )
        .await?;
        register::create_bootstrap_regions(store, &record).await?;
        let monitor = Heartbeats {
            host: &self.host,
            has_begun: false,
        };
        let splits = Splits { store };
        let regions = pin!(join(
            region_heartbeat::run(store, reports),
            splits.run(jobs)
        ));
        match select(pin!(store_heartbeat::run(store, monitor)), regions).await {
            Either::Left((removed, _)) => Err(removed),
            Either::Right(_) => Ok(()),
        }
    }

    /// Starts closing rounds at their time, or once another store has begun.
    async fn close_timestamps(&self, gc_state: &GcState) {
        let stamps = &self.store.dispatcher.store_state.stamps;
        while stamps.floor() == Ts::ZERO && self.host.scheduler.lock().now < self.closes_from {
            self.sleep(RETRY).await;
        }
        let rounds = Rounds {
            store: &self.store,
            log: &self.log,
            gc_state,
        };
        if let Err(error) = rounds.run().await {
            self.violated(format!("cannot write its floor: {error}"));
        }
    }

    /// Stands in for the server's lock resolver. The SDK resolves the locks of expired transactions
    /// and leaves live ones alone.
    async fn resolve_locks(&self, abandoned: &Mutex<Vec<UnresolvedLock>>) {
        let ProcessHost {
            scheduler, machine, ..
        } = &self.host;
        loop {
            self.sleep(RESOLVE_INTERVAL).await;
            let mut left = std::mem::take(&mut *abandoned.lock());
            // Include the locks that clients have encountered but cannot resolve.
            for view in self.store.dispatcher.store_state.regions.contended() {
                let now = scheduler.lock().moment(*machine);
                // Other checks report read errors.
                left.extend(unresolved::take_due(&view, now, &*self.store.kv).unwrap_or_default());
            }
            if left.is_empty() {
                continue;
            }
            let options = Options {
                timeout: RESOLVE_TIMEOUT,
                ..Options::default()
            };
            let runtime = Arc::new(runtime(scheduler, *machine));
            if let Ok(client) = Client::connect_with(runtime, pd_addresses(), options).await {
                for one in left {
                    // GC or the next reader finds a lock that remains.
                    let _ = client.transactions().settle(one.lock).await;
                }
            }
        }
    }

    async fn sleep(&self, duration: Duration) {
        sleep(&self.host.scheduler, self.host.machine, duration).await;
    }

    fn violated(&self, what: String) {
        let violation = format!("{} {what}", self.host.machine);
        self.host.scheduler.lock().violated(violation);
    }
}

/// Reports a large and mostly empty disk at a fixed interval.
struct Heartbeats<'a> {
    host: &'a ProcessHost,
    has_begun: bool,
}

impl Monitor for Heartbeats<'_> {
    async fn due(&mut self) {
        if !std::mem::replace(&mut self.has_begun, true) {
            return;
        }
        let ProcessHost {
            scheduler, machine, ..
        } = self.host;
        // The data engine flushes on its own now and then.
        if scheduler.lock().rngs.machine(*machine).chance(200) {
            self.host.notify(StoreEvent::Flush);
        }
        sleep(scheduler, *machine, HEARTBEAT).await;
    }

    fn measure(&mut self) -> StoreStats {
        StoreStats {
            capacity: 1 << 40,
            available: 1 << 39,
            ..Default::default()
        }
    }

    /// The statistics have no counters to reset.
    fn on_reported(&mut self, _: &StoreHeartbeatResponse) {}
}
