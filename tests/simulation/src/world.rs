//! The simulated cluster and its event loop.
//!
//! Each step pops one event, lets its machine handle it and check the invariants, and polls the
//! tasks that were woken. Everything runs on one thread, so the same seed gives the same run.

use crate::check::atomicity::GC_LIFE;
use crate::check::invariants::Invariants;
use crate::check::observer::PROBES;
use crate::event_log::{LoggedEvent, range};
use crate::fault::Step;
use crate::fault::plan::{ActionId, Plan};
use crate::history::History;
use crate::machine::PD_MEMBERS;
use crate::machine::{Clock, Machine};
use crate::pd::PdHost;
use crate::random::Random;
use crate::scheduler::{Scheduler, Shared};
use crate::seed::keeps_history;
use crate::store::StoreHost;
use crate::tasks::Tasks;
use crate::workload::ClientTask;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::codec;
use yadkv_proto::id::RegionId;
use yadkv_test_cluster::model::servers::Servers;

/// A simulated cluster.
pub struct World {
    pub scheduler: Shared,
    pub pds: Vec<PdHost>,
    pub stores: Vec<StoreHost>,
    pub history: Arc<Mutex<History>>,
    pub invariants: Invariants,
    tasks: Tasks,
    /// Faults so far.
    pub faults: u64,
    /// Events so far.
    pub events: u64,
    /// The start of the fault phase, in nanoseconds.
    pub faults_from: u64,
    /// The end of the fault phase, in nanoseconds.
    pub faults_until: u64,
    pub plan: Plan,
    /// The id of the current fault's next action.
    pub next_action: ActionId,
    /// True if the nemesis leaves disks, drains and rules alone, because a disaster is coming.
    pub awaits_disaster: bool,
    /// The machines that a disaster has taken, which do not boot.
    pub destroyed: BTreeSet<Machine>,
}

impl World {
    /// Creates stopped machines with empty disks and skewed clocks.
    pub fn new(seed: u64, stores: usize) -> Self {
        let mut scheduler = Scheduler::new(seed);
        scheduler.probes = PROBES;
        let machines = (0..PD_MEMBERS)
            .map(Machine::Pd)
            .chain((0..stores).map(Machine::Store));
        for machine in machines.chain((0..4).map(Machine::Client)) {
            let clock = Clock {
                boot: scheduler.random.below(1_000_000_000_000),
                drift_ppm: scheduler.random.between(0, 4000) as i64 - 2000,
                skew_ms: scheduler.random.between(0, 400) as i64 - 200,
            };
            scheduler.clocks.insert(machine, clock);
        }
        let workers = scheduler.random.between(1, 3);
        let gc_life = if keeps_history(seed) {
            Duration::from_secs(600)
        } else {
            GC_LIFE
        };
        Self {
            scheduler: Arc::new(Mutex::new(scheduler)),
            pds: (0..PD_MEMBERS)
                .map(|number| PdHost::new(number, split_keys(), seed % 4 == MERGES, gc_life))
                .collect(),
            stores: (0..stores)
                .map(|number| StoreHost::new(number, workers))
                .collect(),
            history: Arc::default(),
            invariants: Invariants::default(),
            tasks: Tasks::default(),
            faults: 0,
            events: 0,
            faults_from: 0,
            faults_until: 0,
            plan: Plan::of(seed),
            next_action: ActionId::default(),
            awaits_disaster: false,
            destroyed: BTreeSet::new(),
        }
    }

    /// Starts every process.
    pub fn boot_all(&mut self) {
        for machine in self.servers() {
            self.boot(machine);
        }
    }

    /// Returns all PD members and stores.
    pub fn servers(&self) -> Vec<Machine> {
        let pds = (0..self.pds.len()).map(Machine::Pd);
        pds.chain((0..self.stores.len()).map(Machine::Store))
            .collect()
    }

    /// Starts a process unless it is running.
    pub fn boot(&mut self, machine: Machine) {
        match machine {
            _ if self.destroyed.contains(&machine) => {}
            Machine::Pd(number) if self.pds[number].process.is_none() => {
                self.pds[number].boot(&self.scheduler)
            }
            Machine::Store(number) if self.stores[number].process.is_none() => {
                self.stores[number].boot(&self.scheduler)
            }
            _ => {}
        }
    }

    /// Kills a server's process and its tasks.
    pub fn kill(&mut self, machine: Machine, power_loss: bool) {
        match machine {
            Machine::Pd(number) => self.pds[number].kill(&self.scheduler, power_loss),
            Machine::Store(number) => {
                self.invariants.closed(number);
                self.stores[number].kill(&self.scheduler, power_loss);
            }
            Machine::Client(_) => return,
        }
        self.scheduler.lock().paused.remove(&machine);
        self.tasks.kill(machine);
    }

    /// Returns whether a machine's process is running.
    pub fn runs(&self, machine: Machine) -> bool {
        match machine {
            Machine::Pd(number) => self.pds[number].process.is_some(),
            Machine::Store(number) => self.stores[number].process.is_some(),
            Machine::Client(_) => true,
        }
    }

    /// Handles the next event. Returns false if there is none or an invariant is violated.
    pub fn step(&mut self) -> bool {
        if self.scheduler.lock().violation.is_some() {
            return false;
        }
        let Some(event) = self.scheduler.lock().next_event() else {
            return false;
        };
        self.events += 1;
        let mut servers = Servers {
            scheduler: &self.scheduler,
            pds: &mut self.pds,
            stores: &mut self.stores,
        };
        match servers.deliver(event, &mut self.invariants) {
            None => {}
            Some(Step::Fault(number)) => self.start_fault(number),
            Some(Step::Do(cause, action)) => self.execute_planned(cause, action),
            Some(Step::Follow(action)) => {
                self.scheduler
                    .lock()
                    .log_event(LoggedEvent::FollowUp(action));
                self.act(action);
            }
        }
        let mut servers = Servers {
            scheduler: &self.scheduler,
            pds: &mut self.pds,
            stores: &mut self.stores,
        };
        servers.run_tasks(&mut self.tasks);
        true
    }

    /// Returns the true time since the start of the run, in nanoseconds.
    pub fn now(&self) -> u64 {
        self.scheduler.lock().now
    }

    /// Runs for `time`, and returns false if an invariant is violated.
    pub fn run_for(&mut self, time: Duration) -> bool {
        let end = self.now() + time.as_nanos() as u64;
        while self.now() < end {
            if !self.step() {
                return false;
            }
        }
        true
    }

    /// Runs for up to `limit`, polling a condition every 10 ms, and returns whether it became true.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now() + limit.as_nanos() as u64;
        while self.now() < end {
            if holds(self) {
                return true;
            }
            if !self.run_for(Duration::from_millis(10)) {
                return false;
            }
        }
        holds(self)
    }

    /// Returns the ids of the regions on running stores.
    pub fn regions(&self) -> Vec<u64> {
        let mut regions: Vec<u64> = self
            .stores
            .iter()
            .filter_map(StoreHost::runs)
            .flat_map(|running| {
                running
                    .workers
                    .iter()
                    .flat_map(|worker| worker.worker.peers())
            })
            .map(|peer| peer.id().0)
            .collect();
        regions.sort_unstable();
        regions.dedup();
        regions
    }

    /// Returns the running store that leads a region in the highest term.
    pub fn leader(&self, region: u64) -> Option<usize> {
        let leads = |host: &StoreHost| {
            let running = host.runs()?;
            let mut peers = running
                .workers
                .iter()
                .filter_map(|worker| worker.worker.peer(RegionId(region)));
            let peer = peers.find(|peer| peer.is_leader())?;
            Some((peer.node().term(), host.number))
        };
        self.stores
            .iter()
            .filter_map(leads)
            .max()
            .map(|(_, number)| number)
    }

    /// Describes the regions that each store leads.
    pub fn led_regions(&self) -> BTreeMap<usize, Vec<String>> {
        let mut led: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for region in self.regions() {
            let store = self.leader(region);
            let host = store.and_then(|store| self.stores[store].runs());
            let view = host.and_then(|running| running.store_state.regions.get(RegionId(region)));
            if let (Some(store), Some(view)) = (store, view) {
                led.entry(store).or_default().push(range(view.region()));
            }
        }
        led
    }

    /// Returns the PD leader with the highest term.
    pub fn pd_leader(&self) -> Option<usize> {
        let leads = |host: &&PdHost| {
            host.process
                .as_ref()
                .is_some_and(|process| process.member.is_leader())
        };
        let term = |host: &&PdHost| host.process.as_ref().map(|process| process.member.term());
        self.pds
            .iter()
            .filter(leads)
            .max_by_key(term)
            .map(|host| host.number)
    }

    /// Returns whether every bootstrap region has a leader.
    pub fn is_serving(&self) -> bool {
        let regions = self.regions();
        let expected =
            yadkv_placement_core::cluster::bootstrap::boundaries(&split_keys()).len() + 1;
        regions.len() == expected && regions.iter().all(|region| self.leader(*region).is_some())
    }

    /// Creates a task of a client, with its own RNG.
    pub fn client_task(&self, client: usize) -> ClientTask {
        let choices = self.scheduler.lock().random.draw();
        ClientTask {
            scheduler: self.scheduler.clone(),
            history: self.history.clone(),
            client,
            v2: client % 2 == 1,
            reads_only: false,
            random: Random::new(choices),
        }
    }

    /// Starts a task on a client's machine.
    pub fn spawn(&mut self, client: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.history.lock().working += 1;
        self.scheduler
            .lock()
            .spawned
            .push((Machine::Client(client), Box::pin(task)));
        self.tasks.run(&self.scheduler);
    }

    /// Runs a client task for up to `limit` and returns its result.
    pub fn finish<T: Send + 'static>(
        &mut self,
        limit: Duration,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let slot = Arc::new(Mutex::new(None));
        let fill = slot.clone();
        let task = async move {
            let value = task.await;
            *fill.lock() = Some(value);
        };
        self.scheduler
            .lock()
            .spawned
            .push((Machine::Client(0), Box::pin(task)));
        self.tasks.run(&self.scheduler);
        self.run_until(limit, |_| slot.lock().is_some());
        slot.lock().take()
    }
}

/// PD merges regions automatically in seeds with this remainder modulo 4. Other seeds keep the
/// regions that faults target.
const MERGES: u64 = 3;

/// Returns the bootstrap split keys, which give three raw V1 regions and two each for keyspace
/// DEFAULT's raw and transactional keys.
fn split_keys() -> Vec<Bytes> {
    vec![
        Bytes::from_static(b"g"),
        Bytes::from_static(b"o"),
        codec::encode(b"r\0\0\0m"),
        codec::encode(b"x\0\0\0h"),
    ]
}
