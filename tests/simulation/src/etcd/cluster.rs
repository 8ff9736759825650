//! A cluster with fronts, and an event loop that keeps the [`Log`] up to date.

use super::check::log::Log;
use super::check::{self, Findings};
use super::clients::keys::{list, put};
use super::clients::{APP_CLIENT, App};
use super::fronts::process::Process;
use super::fronts::{self, Fronts, Settings};
use crate::check::changes::SharedModel;
use crate::machine::Machine;
use crate::random::Random;
use crate::run::{start, unless_violated};
use crate::world::World;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The time for any one task in a cluster without faults. It outlasts a takeover and the locks of a crashed leader.
pub(super) const TASK_TIME: Duration = Duration::from_secs(40);

/// The result of a task that runs in the background.
pub(super) type Task<T> = BoxFuture<'static, Option<T>>;

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) app: App,
    changes: SharedModel,
    expects_rollback: bool,
}

impl Cluster {
    /// Starts the servers and the fronts, and waits until all of them serve.
    pub(super) fn start(seed: u64, settings: Settings) -> Result<Self, String> {
        let mut world = World::new(seed, 3 + (seed % 2) as usize);
        world.scheduler.lock().trace.is_on = false;
        let changes = SharedModel::default();
        world.invariants.changes = Some(changes.clone());
        start(&mut world)?;
        let scheduler = world.scheduler.clone();
        let random = Random::new(scheduler.lock().random.draw());
        let app = App {
            process: Process::start(&scheduler, Machine::Client(APP_CLIENT)),
            fronts: Fronts::new(&scheduler, settings),
            log: Arc::new(Mutex::new(Log::new())),
            history: Arc::default(),
            orders: Arc::default(),
            scheduler,
            random,
        };
        // They race to create the log.
        for number in 0..settings.fronts {
            app.fronts.boot(number);
        }
        let mut cluster = Self {
            world,
            app,
            changes,
            expects_rollback: false,
        };
        cluster.use_every_front(TASK_TIME)?;
        Ok(cluster)
    }

    /// Checks that every front serves a write and a linearizable read.
    pub(super) fn use_every_front(&mut self, limit: Duration) -> Result<(), String> {
        let task = self.spawn(|mut app| async move {
            for number in 0..app.fronts.settings.fronts {
                app.demand(number, put("a", "probe", 0)).await?;
                app.demand(number, list(0, false)).await?;
            }
            Ok(())
        });
        self.wait("a call on every front", limit, task)?
    }

    /// Returns the front that the last head names.
    pub(super) fn leader(&self) -> Option<usize> {
        fronts::number_of(&self.app.log.lock().head.leader)
    }

    /// Prepares for a restore. The models know only one history, so they end here, and fronts may stop.
    pub(super) fn expect_rollback(&mut self) {
        self.world.invariants.changes = None;
        self.expects_rollback = true;
    }

    fn step(&mut self) -> Result<(), String> {
        unless_violated(&mut self.world, World::step)?;
        if self.expects_rollback {
            return Ok(());
        }
        if let Some((number, fatal)) = self.app.fronts.fatal.lock().first_key_value() {
            return Err(format!("front {number} stops: {fatal}"));
        }
        let now = self.world.now();
        self.app.log.lock().advance(&self.changes.lock(), now)
    }

    /// Runs for up to `limit`, and returns whether a condition has become true. It is tested after every event.
    pub(super) fn run_until(
        &mut self,
        limit: Duration,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> Result<bool, String> {
        let end = self.world.now() + limit.as_nanos() as u64;
        while !holds(self) {
            if self.world.now() >= end {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    pub(super) fn run_for(&mut self, time: Duration) -> Result<(), String> {
        self.run_until(time, |_| false)?;
        Ok(())
    }

    /// Starts an application.
    pub(super) fn spawn<T, F>(&mut self, work: impl FnOnce(App) -> F) -> Task<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let work = work(self.app.fork());
        self.app.process.run(work).boxed()
    }

    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        limit: Duration,
        mut task: Task<T>,
    ) -> Result<T, String> {
        let mut result = None;
        self.run_until(limit, |_| {
            result = (&mut task).now_or_never().flatten();
            result.is_some()
        })?;
        result.ok_or_else(|| format!("{what} does not finish in a quiet cluster"))
    }

    /// Runs an application to its end.
    pub(super) fn finish<T, F>(
        &mut self,
        what: &str,
        work: impl FnOnce(App) -> F,
    ) -> Result<T, String>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let task = self.spawn(work);
        self.wait(what, TASK_TIME, task)?
    }

    /// Checks the history so far. No application may be running.
    pub(super) fn check(&mut self) -> Result<Findings, String> {
        // A batch is acknowledged before all of its rows are committed, but it precedes the next one.
        let probe = |mut app: App| async move { app.demand(0, put("a", "probe", 0)).await };
        let revision = self.finish("the last write", probe)?.revision;
        let has_caught_up = |this: &Self| this.app.log.lock().head.revision >= revision;
        if !self.run_until(TASK_TIME, has_caught_up)? {
            return Err(format!(
                "the log lacks the acknowledged revision {revision}"
            ));
        }
        let log = self.app.log.lock();
        log.check_single(&self.changes.lock())?;
        check::check(&log, &self.app.history.lock())
    }
}
