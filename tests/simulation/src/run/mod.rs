//! Runs one seed.
//!
//! 1. Three PD members and three to five stores start.
//! 2. Clients run under random faults for [`Plan::safety`], with invariants checked at every step.
//! 3. All faults are healed, and clients continue for [`QUIET`]. The cluster must then converge:
//!    one leader and identical replicas per region, no corrupt data, and all lost stores replaced.
//! 4. Every key is read once more, and the history is checked for linearizability and snapshot
//!    isolation.
//!
//! Only the plan and an injected bug affect the result. A panic in any core fails the seed.

pub mod caches;
pub mod convergence;
pub mod copies;
pub mod hibernation;
pub mod hot_key_races;
pub mod hot_keys;
pub mod late_commit;
pub mod outcomes;
pub mod overload;
pub mod races;
pub mod serializable;
pub mod service;
pub mod slow_scans;
pub mod transaction_model;
pub mod watches;

use crate::check::cycles::Forbidden;
use crate::check::linearizable::{self, Verdict};
use crate::check::{cycles, snapshot_isolation, unique_insert};
use crate::event::Event;
use crate::event_log::LoggedEvent;
use crate::fault::Step;
use crate::fault::plan::{CLIENTS, Plan};
use crate::history::Kind;
use crate::machine::{EPOCH_MS, Machine};
use crate::planted;
use crate::random::Generators;
use crate::seed::{PERIOD, TWO_PHASE, has_client_go, has_replica_reads, has_watches, is_idle};
use crate::tasks::sleep;
use crate::workload::{ClientTask, KEYS};
use crate::world::World;
use bytes::Bytes;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use yadkv_proto::pause::TSO_BOUND_LEAD_MS;

/// The time for which clients continue after the faults are healed.
pub const QUIET: Duration = Duration::from_secs(6);
/// The time allowed for a healed cluster to converge.
const CONVERGE: Duration = Duration::from_secs(60);

/// The idle time: longer than the short TTL plus clock skew, and shorter than the interval of
/// consistency checks, which wake regions.
const IDLE: Duration = Duration::from_secs(9);
const SHORT_S: u64 = 2;
/// The time for which size checks keep regions awake after the workload's deletions.
const SIZE_CHECK_WAIT: Duration = Duration::from_secs(32);
/// The time allowed for a new cluster to become ready.
const START: Duration = Duration::from_secs(15);

/// The result and statistics of one seed.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// The violation, if the seed failed.
    pub failure: Option<String>,
    pub virtual_ms: u64,
    pub events: u64,
    /// Operations with a known outcome.
    pub operations: usize,
    /// Operations whose outcome is unknown.
    pub unknown: usize,
    /// Regions at the end.
    pub regions: usize,
    /// Completed merges.
    pub merged: usize,
    /// Merges that were rolled back.
    pub rolled_back: usize,
    /// Consistency checks that compared at least two replicas.
    pub compared: usize,
    /// Snapshots that placement drivers installed.
    pub pd_snapshots: u64,
    /// Write attempts with an unknown outcome.
    pub copies: usize,
    /// Transactions that were committed.
    pub transactions: usize,
    /// Changes that watches have delivered.
    pub watched: usize,
    /// Timestamps issued.
    pub timestamps: u64,
    pub faults: u64,
    /// Keys on which the linearizability checker gave up.
    pub undecided: usize,
    /// The hash and count of all trace lines, which the seed determines.
    pub trace: (u64, u64),
    /// The last lines of the trace.
    pub tail: Vec<String>,
}

/// A finished run.
pub struct FinishedRun {
    /// The final state of the cluster.
    pub world: World,
    /// The violation, if the run failed.
    pub failure: Option<String>,
    /// Keys on which the linearizability checker gave up.
    pub undecided: usize,
}

impl fmt::Display for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(failure) = &self.failure {
            writeln!(formatter, "seed {} FAILED: {failure}", self.seed)?;
            let shrink = command(&format!("--seed {} --shrink", self.seed));
            return write!(formatter, "to minimise it: {shrink}");
        }
        write!(
            formatter,
            "seed {}: {} s, {} events, {} operations ({} unknown, {} copies), {} transactions, {} timestamps, {} faults, {} regions ({} merged, {} rolled back, {} compared), {} PD snapshots",
            self.seed,
            self.virtual_ms / 1000,
            self.events,
            self.operations,
            self.unknown,
            self.copies,
            self.transactions,
            self.timestamps,
            self.faults,
            self.regions,
            self.merged,
            self.rolled_back,
            self.compared,
            self.pd_snapshots,
        )?;
        if self.watched > 0 {
            write!(formatter, ", {} watched changes", self.watched)?;
        }
        match self.trace {
            (_, 0) => Ok(()),
            (hash, _) => write!(formatter, ", trace {hash:016x}"),
        }
    }
}

/// Runs a seed.
pub fn run(seed: u64) -> Report {
    run_plan(&Plan::of(seed)).report()
}

/// Runs a seed without tracing, which is much faster.
pub fn run_untraced(seed: u64) -> Report {
    execute(&Plan::of(seed), false).report()
}

/// Runs a seed, or part of it.
pub fn run_plan(plan: &Plan) -> FinishedRun {
    execute(plan, true)
}

fn execute(plan: &Plan, traces: bool) -> FinishedRun {
    let mut world = World::new(plan.seed, 3 + (plan.seed % 3) as usize);
    world.scheduler.lock().trace.is_on = traces;
    world.plan = plan.clone();
    let mut undecided = 0;
    let ended = catch_unwind(AssertUnwindSafe(|| phases(&mut world, &mut undecided)));
    let failure = match ended {
        Ok(Ok(())) => None,
        Ok(Err(failure)) => Some(failure),
        Err(panic) => Some(format!("panic: {}", panic_message(&*panic))),
    };
    FinishedRun {
        world,
        failure,
        undecided,
    }
}

impl FinishedRun {
    pub fn report(&self) -> Report {
        let world = &self.world;
        let history = world.history.lock();
        let scheduler = world.scheduler.lock();
        let done = history
            .operations
            .iter()
            .filter(|operation| operation.ended != u64::MAX)
            .count();
        Report {
            seed: world.plan.seed,
            failure: self.failure.clone(),
            virtual_ms: scheduler.now / 1_000_000,
            events: world.events,
            operations: done,
            unknown: history.operations.len() - done,
            regions: world.regions().len(),
            merged: scheduler.merged.len(),
            rolled_back: scheduler.rolled_back.len(),
            compared: scheduler.compared,
            pd_snapshots: scheduler.pd_snapshots,
            copies: history.copies,
            transactions: history.bank.committed(),
            watched: world
                .invariants
                .changes
                .as_ref()
                .map_or(0, |model| model.lock().delivered),
            timestamps: history.timestamps,
            faults: world.faults,
            undecided: self.undecided,
            trace: (scheduler.trace.hash(), scheduler.trace.count()),
            tail: scheduler.trace.tail(),
        }
    }
}

/// Runs a scenario, and turns a panic into its failure.
pub(crate) fn catching_panics<R>(run: impl FnOnce() -> Result<R, String>) -> Result<R, String> {
    let ended = catch_unwind(AssertUnwindSafe(run));
    ended.unwrap_or_else(|panic| Err(format!("panic: {}", panic_message(&*panic))))
}

pub(crate) fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref::<&str>().copied())
        .unwrap_or("no message")
        .to_owned()
}

fn phases(world: &mut World, undecided: &mut usize) -> Result<(), String> {
    let model = has_watches(world.plan.seed).then(|| watches::prepare(world));
    start(world)?;
    for client in 0..CLIENTS {
        let (works, tso_client) = (world.client_task(client), world.client_task(client));
        let bank = world.client_task(client);
        let mut other = world.client_task(client);
        other.reads_only = other.random.chance(300);
        if world.plan.clients.contains(&client) {
            if let Some(model) = &model {
                watches::spawn(world, client, model);
            } else {
                world.spawn(client, works.operations());
                world.spawn(client, other.operations());
            }
            world.spawn(client, tso_client.timestamps());
            if bank.v2 {
                let other = world.client_task(client);
                world.spawn(client, bank.transfers());
                world.spawn(client, other.transfers());
                let inserter = world.client_task(client);
                world.spawn(client, inserter.unique_inserts());
                let counts = world.client_task(client);
                world.spawn(client, counts.increment_counters());
                let cleans = world.client_task(client);
                world.spawn(client, cleans.resolve_locks());
                let returns = world.client_task(client);
                world.spawn(client, returns.reinsert());
                if world.plan.seed % PERIOD as u64 == TWO_PHASE {
                    let late = world.client_task(client);
                    world.spawn(client, late.two_phase_commits());
                }
                if has_client_go(world.plan.seed) {
                    let go = world.client_task(client);
                    world.spawn(client, go.acts_like_client_go());
                }
                if has_replica_reads(world.plan.seed) {
                    let replica_reader = world.client_task(client);
                    world.spawn(client, replica_reader.double_check());
                }
            }
        }
    }
    if has_replica_reads(world.plan.seed) && world.plan.clients.contains(&0) {
        let (reads, races) = (world.client_task(0), world.client_task(0));
        world.spawn(0, reads.commits_after_reads());
        world.spawn(0, races.races());
    }
    let regions = world.led_regions();
    world
        .scheduler
        .lock()
        .log_event(LoggedEvent::Ready(regions));
    let safety = world.plan.safety;
    start_faults(world, safety);
    // ANCHOR: phases
    unless_violated(world, |world| world.run_for(safety))?;
    world.heal();
    let ahead = timestamp_lead(world);
    unless_violated(world, |world| world.run_for(QUIET))?;
    world.history.lock().stop = true;
    // Abandoned locks expire that much later if timestamps have run ahead.
    unless_violated(world, |world| world.run_for(ahead))?;
    converge(world)?;
    *undecided = check_history(world)?;
    // ANCHOR_END: phases
    Ok(())
}

/// Schedules the plan's random faults for the given time.
pub(crate) fn start_faults(world: &mut World, time: Duration) {
    world.faults_from = world.now();
    world.faults_until = world.now() + time.as_nanos() as u64;
    let mut scheduler = world.scheduler.lock();
    if world.plan.noise != 0 {
        scheduler.rngs = Generators::new(world.plan.seed, world.plan.noise);
    }
    scheduler.after(Duration::from_secs(1), Event::Nemesis(Step::Fault(0)));
}

/// Returns how far timestamps are, or may get, ahead of the true time because of clock jumps.
pub(crate) fn timestamp_lead(world: &World) -> Duration {
    let present_ms = EPOCH_MS + world.now() / 1_000_000;
    let scheduler = world.scheduler.lock();
    let ahead = world.pds.iter().filter_map(|pd| {
        let bound_ms = pd.process.as_ref()?.member.cluster().tso_bound_ms();
        let clock_ms = scheduler.clock(pd.machine()).wall_ms;
        Some(clock_ms.max(bound_ms.saturating_sub(TSO_BOUND_LEAD_MS)))
    });
    let latest_ms = ahead.max().unwrap_or(present_ms);
    Duration::from_millis(latest_ms.saturating_sub(present_ms))
}

/// Boots a cluster and waits until it serves.
pub fn start(world: &mut World) -> Result<(), String> {
    world.boot_all();
    let serves = unless_violated(world, |world| world.run_until(START, World::is_serving))?;
    if serves {
        Ok(())
    } else {
        Err("a new cluster does not become ready".into())
    }
}

pub(crate) fn unless_violated(
    world: &mut World,
    go: impl FnOnce(&mut World) -> bool,
) -> Result<bool, String> {
    let went = go(world);
    match world.scheduler.lock().violation.clone() {
        Some(violation) => Err(violation),
        None => Ok(went),
    }
}

fn pause(world: &mut World, seconds: u64) -> Result<bool, String> {
    unless_violated(world, |world| world.run_for(Duration::from_secs(seconds)))
}

/// Runs a task to its end, and returns its result or the first violation.
pub(crate) fn finish<T: Send + 'static>(
    world: &mut World,
    what: &str,
    task: impl Future<Output = Result<T, String>> + Send + 'static,
) -> Result<T, String> {
    let result = world.finish(Duration::from_secs(400), task);
    unless_violated(world, |_| true)?;
    result.unwrap_or_else(|| Err(format!("{what} does not finish")))
}

/// Waits until the clients have stopped and the cluster has converged, then does the final reads.
pub fn converge(world: &mut World) -> Result<(), String> {
    let ended = unless_violated(world, |world| {
        world.run_until(CONVERGE, |world| world.history.lock().working == 0)
    })?;
    if !ended {
        return Err("clients do not finish in a quiet cluster".into());
    }
    let equal = unless_violated(world, |world| {
        world.run_until(CONVERGE, |world| convergence::differences(world).is_empty())
    })?;
    if !equal {
        return Err(format!(
            "replicas do not converge: {}",
            convergence::differences(world).join("; ")
        ));
    }
    for client in [0, 1] {
        let work = world.client_task(client);
        let reads = async move {
            let session = work.session().await;
            for key in KEYS {
                session.perform(key, Kind::Get).await;
            }
        };
        let done = world.finish(Duration::from_secs(30), reads);
        unless_violated(world, |_| true)?;
        done.ok_or("a quiet cluster does not answer")?;
    }
    if is_idle(world.plan.seed) {
        let work = world.client_task(0);
        let waits = async move { find_unexpired(&work).await };
        let left = world.finish(Duration::from_secs(60), waits);
        unless_violated(world, |_| true)?;
        match left {
            Some(None) => {}
            Some(Some(value)) => {
                return Err(format!(
                    "{value:?} had a TTL of {SHORT_S} s, but is read {IDLE:?} later"
                ));
            }
            None => return Err("a quiet cluster does not answer".into()),
        }
        if has_watches(world.plan.seed) {
            watches::advance_while_hibernating(world)?;
        }
        hibernation::quiet(world)?;
        hibernation::lock_wait_ends(world)?;
        unless_violated(world, |_| true)?;
    }
    // The locks of crashed clients must not block a reader for long.
    let work = (0..CLIENTS)
        .map(|client| world.client_task(client))
        .find(|work| work.v2);
    let lookups = work.map(|work| async move {
        work.clone().verify_accounts().await;
        work.verify_counters().await;
    });
    if let Some(lookups) = lookups {
        let done = world.finish(Duration::from_secs(10), lookups);
        unless_violated(world, |_| true)?;
        done.ok_or("a quiet cluster does not return the accounts")?;
    }
    hibernation::all_answered(world)
}

/// Writes values with a short TTL, idles, and returns one that has failed to expire.
async fn find_unexpired(work: &ClientTask) -> Option<Bytes> {
    let session = work.session().await;
    let pause = |time| sleep(&work.scheduler, Machine::Client(work.client), time);
    pause(SIZE_CHECK_WAIT).await;
    let mut short = Vec::new();
    for key in KEYS {
        let value = work.history.lock().value();
        short.push(value.clone());
        session.perform(key, Kind::Put(value, SHORT_S)).await;
    }
    pause(IDLE).await;
    let mut left = None;
    for key in KEYS {
        left = left.or(session.perform(key, Kind::Get).await.flatten());
    }
    // An older value may remain if the put's outcome was unknown.
    left.filter(|left| short.contains(left))
}

/// Checks the whole history, and returns the number of undecided keys.
pub fn check_history(world: &World) -> Result<usize, String> {
    snapshot_isolation::check(&world.history.lock().bank, KEYS.len())?;
    cycles::check(&world.history.lock().bank, Forbidden::BySnapshotIsolation)?;
    unique_insert::check(&world.history.lock().inserts)?;
    match linearizable::check(&world.history.lock().operations) {
        Verdict::Linearizable => Ok(0),
        Verdict::Undecided(keys) => Ok(keys),
        Verdict::Violated(broken) => Err(broken.to_string()),
    }
}

/// Returns the command that runs the binary from the repository root, with the current injected
/// bug.
pub fn command(arguments: &str) -> String {
    let (feature, planted) = match planted::active() {
        Some(bug) => (
            " --features planted-bugs",
            format!(" --planted {}", bug.name()),
        ),
        None => ("", String::new()),
    };
    format!("cargo run -p yadkv-simulation{feature} -- {arguments}{planted}")
}
