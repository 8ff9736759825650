//! The thread that runs the model, and keeps its time in step with real time.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this joins the model to real time"
)]

use crate::model::event::{Event, RpcResult, StoreEvent};
use crate::model::machine::{Machine, PD_MEMBERS};
use crate::model::pd::PdHost;
use crate::model::scheduler::{Scheduler, Shared};
use crate::model::servers::Servers;
use crate::model::store::StoreHost;
use crate::model::tasks::Tasks;
use futures::channel::oneshot;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::Thread;
use std::time::{Duration, Instant};
use yadkv_client::runtime::CallError;
use yadkv_placement_core::cluster::bootstrap;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_storage_core::config::Config;

const STORES: usize = 3;
/// The default of `gc.life`.
const GC_LIFE: Duration = Duration::from_secs(600);
/// The longest time that [`Driver::advance`] simulates event by event.
const SIMULATED_MAX: Duration = Duration::from_secs(60);
/// The end of a skipped time is simulated, so that the servers have noticed it.
const AFTER_SKIP: Duration = Duration::from_secs(3);
/// A century keeps the model's nanoseconds within 63 bits.
const AGE_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// The virtual time within which a cluster starts, or its leaders change.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

type Command = Box<dyn FnOnce(&mut Driver) + Send>;

/// The side of the driver that other threads use.
pub(crate) struct Handle {
    pub(crate) scheduler: Shared,
    thread: Thread,
    /// One for each caller that waits, or `None` once the cluster has stopped.
    commands: Arc<Mutex<Option<Vec<Command>>>>,
}

impl Handle {
    pub(crate) async fn start() -> Arc<Self> {
        let mut scheduler = Scheduler::new(0);
        scheduler.steady = true;
        scheduler.trace.is_on = false;
        let scheduler = Arc::new(Mutex::new(scheduler));
        let commands = Arc::new(Mutex::new(Some(Vec::new())));
        let (shared, inbox) = (scheduler.clone(), commands.clone());
        let thread = std::thread::spawn(move || Driver::new(shared, inbox).serve());
        let handle = Self {
            scheduler,
            thread: thread.thread().clone(),
            commands,
        };
        handle.run(Driver::boot).await;
        Arc::new(handle)
    }

    pub(crate) async fn run(&self, command: impl FnOnce(&mut Driver) + Send + 'static) {
        let (done, is_done) = oneshot::channel();
        if let Some(commands) = &mut *self.commands.lock() {
            commands.push(Box::new(|driver| {
                command(driver);
                // The test may have stopped waiting.
                let _ = done.send(());
            }));
        } else {
            drop(done);
        }
        self.wake();
        is_done
            .await
            .expect("the test cluster has failed: see the panic of its thread");
    }

    /// Makes the driver look for new events and tasks.
    pub(crate) fn wake(&self) {
        self.thread.unpark();
    }

    pub(crate) fn stop(&self) {
        *self.commands.lock() = None;
        self.wake();
    }

    /// Begins a call unless the cluster has stopped. The driver then either answers it, or fails it when it stops.
    pub(crate) fn unless_stopped<T>(&self, begin: impl FnOnce() -> T) -> Option<T> {
        let begun = self.commands.lock().as_ref().map(|_| begin());
        self.wake();
        begun
    }
}

pub(crate) fn stopped() -> CallError {
    CallError::Refused(
        "the test cluster has stopped: keep the TestCluster for as long as its clients".into(),
    )
}

pub(crate) struct Driver {
    scheduler: Shared,
    commands: Arc<Mutex<Option<Vec<Command>>>>,
    pds: Vec<PdHost>,
    stores: Vec<StoreHost>,
    tasks: Tasks,
}

impl Driver {
    fn new(scheduler: Shared, commands: Arc<Mutex<Option<Vec<Command>>>>) -> Self {
        let store = |number| {
            let mut store = StoreHost::new(number, 1);
            store.config = Config::default();
            store
        };
        Self {
            scheduler,
            commands,
            pds: Vec::from_iter(
                (0..PD_MEMBERS).map(|number| PdHost::new(number, Vec::new(), false, GC_LIFE)),
            ),
            stores: Vec::from_iter((0..STORES).map(store)),
            tasks: Tasks::polled_by(std::thread::current()),
        }
    }

    fn serve(mut self) {
        let mut simulated_until = Instant::now();
        loop {
            let Some(commands) = self.commands.lock().as_mut().map(std::mem::take) else {
                return;
            };
            for command in commands {
                command(&mut self);
                simulated_until = Instant::now();
            }
            let now = Instant::now();
            self.simulate(now - simulated_until);
            simulated_until = now;
            let scheduler = self.scheduler.lock();
            let idle = scheduler
                .next_event_at()
                .map(|at| Duration::from_nanos(at.saturating_sub(scheduler.now)));
            drop(scheduler);
            std::thread::park_timeout(idle.unwrap_or(POLL_INTERVAL).saturating_sub(now.elapsed()));
        }
    }

    /// Handles the events of the next `duration`, as fast as it can.
    fn simulate(&mut self, duration: Duration) {
        let end = self.scheduler.lock().now + duration.as_nanos() as u64;
        let mut servers = Servers {
            scheduler: &self.scheduler,
            pds: &mut self.pds,
            stores: &mut self.stores,
        };
        loop {
            servers.run_tasks(&mut self.tasks);
            let mut scheduler = self.scheduler.lock();
            assert_eq!(
                scheduler.violation, None,
                "a server of the test cluster has failed"
            );
            let is_due = scheduler.next_event_at().is_some_and(|at| at <= end);
            let Some(event) = is_due.then(|| scheduler.next_event()).flatten() else {
                scheduler.now = end;
                return;
            };
            drop(scheduler);
            servers.deliver(event, &mut ());
        }
    }

    /// Simulates until `step` returns true.
    fn simulate_until(&mut self, what: &str, mut step: impl FnMut(&mut Self) -> bool) {
        for _ in 0..PATIENCE.as_millis() / POLL_INTERVAL.as_millis() {
            if step(self) {
                return;
            }
            self.simulate(POLL_INTERVAL);
        }
        panic!("the test cluster cannot {what}");
    }

    fn boot(&mut self) {
        self.pds.iter_mut().for_each(|pd| pd.boot(&self.scheduler));
        self.stores
            .iter_mut()
            .for_each(|store| store.boot(&self.scheduler));
        let regions = bootstrap::boundaries(&[]).len() + 1;
        self.simulate_until("start", |driver| driver.leaders().len() == regions);
    }

    pub(crate) fn advance(&mut self, duration: Duration) {
        if duration <= SIMULATED_MAX {
            return self.simulate(duration);
        }
        // What the clients have in flight would otherwise time out, and leave locks.
        self.simulate(POLL_INTERVAL);
        let mut scheduler = self.scheduler.lock();
        let age = Duration::from_nanos(scheduler.now)
            .saturating_add(duration - AFTER_SKIP - POLL_INTERVAL);
        assert!(
            age <= AGE_MAX,
            "a test cluster can advance by 100 years in all"
        );
        scheduler.now = age.as_nanos() as u64;
        drop(scheduler);
        self.simulate(AFTER_SKIP);
    }

    /// Returns the store that leads each region, and another voter.
    fn leaders(&self) -> BTreeMap<RegionId, (usize, Option<Peer>)> {
        let mut leaders = BTreeMap::new();
        for store in &self.stores {
            let views = store
                .runs()
                .map(|running| running.store_state.regions.all());
            for view in views
                .iter()
                .flatten()
                .filter(|view| view.eval_token().is_some())
            {
                let mut others = view
                    .region()
                    .peers
                    .iter()
                    .filter(|peer| peer.id != view.peer().id);
                let successor = others.find(|peer| peer.role() == PeerRole::Voter);
                leaders.insert(view.id(), (store.number, successor.copied()));
            }
        }
        leaders
    }

    pub(crate) fn change_leaders(&mut self) {
        let mut unchanged = self.leaders();
        self.simulate_until("change its leaders", |driver| {
            let leaders = driver.leaders();
            unchanged.retain(|region, (before, _)| {
                leaders.get(region).is_none_or(|(store, _)| store == before)
            });
            let mut scheduler = driver.scheduler.lock();
            for region in unchanged.keys() {
                if let Some(&(store, Some(successor))) = leaders.get(region) {
                    let boot_id = scheduler.boot_id(Machine::Store(store));
                    let transfer = StoreEvent::TransferLeader(region.0, successor);
                    scheduler.after(Duration::ZERO, Event::Store(store, boot_id, transfer));
                }
            }
            unchanged.is_empty()
        });
    }
}

/// This also runs after a panic, so that no call of a client waits for ever.
impl Drop for Driver {
    fn drop(&mut self) {
        *self.commands.lock() = None;
        let mut scheduler = self.scheduler.lock();
        for call in Vec::from_iter(scheduler.calls.0.keys().copied()) {
            scheduler.calls.end(call, RpcResult::Failed(stopped()));
        }
        scheduler.timers.values_mut().for_each(|timer| timer.fire());
        // Tasks and events refer to the scheduler, and would keep it for ever. Dropping them takes its lock.
        let spawned = std::mem::take(&mut scheduler.spawned);
        let events = Vec::from_iter(std::iter::from_fn(|| scheduler.next_event()));
        drop(scheduler);
        drop((spawned, events));
    }
}
