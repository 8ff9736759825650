//! Golden scripts in `tests/scripts` that run directed scenarios on the simulated cluster.
//!
//! A script runs in one cluster per seed, in lockstep. A command fails, naming the seed, unless its
//! output is the same in all of them. Invariants are checked throughout.
//!
//! | command | effect |
//! |---|---|
//! | `cluster seeds=A..B [idle=true]` | Starts clusters of three stores and runs them for 2 s, with four clients unless idle. |
//! | `steady` | Ends the random pauses of threads, which last up to 1.5 s. |
//! | `kill TARGET`, `power_loss TARGET` | Stops `leader`, `pd_leader`, `all`, `storeN` or `pdN`. |
//! | `isolate TARGET TIME` | Partitions the target from its peers, but not from clients. |
//! | `jump_clocks MS` | Shifts each server's wall clock for 1 s, alternately ahead and back. |
//! | `boot` | Starts all servers, and reports whether every region has a leader within 10 s. |
//! | `pass TIME` | Advances time. |
//! | `leader [region=N]`, `pd_leader` | Compares the leader with the one that was killed or isolated. |
//! | `progress` | Reports whether clients complete 60 operations within 3 s. |
//! | `timestamps` | Reports whether clients get 20 timestamps within 1 s. |
//! | `put KEY VALUE` | Reports whether a write is acknowledged within 5 s. |
//! | `end` | Heals all faults, stops the clients, waits for convergence and checks the history. |
//!
//! `leader` refers to the first region, unless `region=N` gives another zero-based index.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p yadkv-simulation --test simulation scenarios` rewrites the scripts.

use crate::seeds;
use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use std::error::Error;
use std::time::Duration;
use yadkv_simulation::fault::Action;
use yadkv_simulation::history::{Kind, Operation, Outcome};
use yadkv_simulation::machine::Machine;
use yadkv_simulation::run::{check_history, converge, start};
use yadkv_simulation::world::World;

const SECOND: Duration = Duration::from_secs(1);
/// A client whose attempt timeout is longer than a store holds a request. Others time out whenever
/// an election is slow.
const PATIENT: usize = 2;

type Shown = Result<String, Box<dyn Error>>;

/// The cluster of one seed.
struct Scene {
    seed: u64,
    world: World,
    /// The store and the PD member that were leaders when they were targeted.
    hit: (Option<usize>, Option<usize>),
}

#[derive(Default)]
struct Script {
    scenes: Vec<Scene>,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Shown {
        let mut args = command.consume_args();
        if command.name == "cluster" {
            let seeds = args.take_key("seeds").ok_or("missing seeds=A..B")?;
            let (first, end) = seeds.split_once("..").ok_or("seeds=A..B")?;
            let idle = args.take_key("idle").is_some();
            args.reject_next()?;
            let seeds = seeds::limited(first.parse()?..end.parse()?);
            self.scenes = seeds
                .map(|seed| Scene::new(seed, idle))
                .collect::<Result<_, _>>()?;
            return Ok(String::new());
        }
        let mut common: Option<String> = None;
        for scene in &mut self.scenes {
            let mut args = command.consume_args();
            let outcome = scene.run(&command.name, &mut args);
            let outcome = outcome.map_err(|error| format!("seed {}: {error}", scene.seed))?;
            args.reject_next()?;
            if let Some(common) = common.as_ref().filter(|common| **common != outcome) {
                let seed = scene.seed;
                return Err(format!("seed {seed}: {outcome}, before: {common}").into());
            }
            common = Some(outcome);
        }
        Ok(common.ok_or("no cluster yet")? + "\n")
    }
}

impl Scene {
    fn new(seed: u64, idle: bool) -> Result<Self, Box<dyn Error>> {
        let mut world = World::new(seed, 3);
        start(&mut world)?;
        for client in (0..4).filter(|_| !idle) {
            let work = world.client_task(client).operations();
            world.spawn(client, work);
            let tso_client = world.client_task(client).timestamps();
            world.spawn(client, tso_client);
        }
        let hit = (None, None);
        let mut scene = Self { seed, world, hit };
        scene.pass(2 * SECOND)?;
        Ok(scene)
    }

    fn run(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Shown {
        let region = args.take_key("region").unwrap_or("0").parse()?;
        let mut next = || args.next_pos().ok_or("an argument is missing");
        match name {
            "steady" => {
                self.world.scheduler.lock().steady = true;
                Ok(String::new())
            }
            "kill" => self.end(next()?, region, false),
            "power_loss" => self.end(next()?, region, true),
            "isolate" => {
                let machines = self.machines(next()?, region)?;
                let time = time(next()?)?;
                for machine in machines {
                    self.world.act(Action::Isolate(machine, time));
                }
                Ok(String::new())
            }
            "jump_clocks" => self.jump_clocks(next()?.parse()?),
            "boot" => {
                self.world.boot_all();
                let serves = self.until(10 * SECOND, World::is_serving)?;
                Ok(wording(
                    serves,
                    "every region has a leader",
                    "regions stay without leader",
                ))
            }
            "pass" => self.pass(time(next()?)?),
            "leader" => {
                let leader = self.world.leader(self.world.regions()[region]);
                Ok(compared(leader, self.hit.0, "store"))
            }
            "pd_leader" => {
                let leader = self.world.pd_leader();
                Ok(compared(leader, self.hit.1, "placement driver"))
            }
            "progress" => {
                let before = answered(&self.world);
                let most = before + 60;
                self.until(3 * SECOND, |world| answered(world) > most)?;
                Ok(match answered(&self.world) {
                    now if now > most => "clients make progress".into(),
                    now if now == before => "no request succeeds".into(),
                    now => format!("few requests succeed: {}", now - before),
                })
            }
            "timestamps" => {
                let most = self.world.history.lock().timestamps + 20;
                let enough = self.until(SECOND, |world| world.history.lock().timestamps > most)?;
                Ok(wording(enough, "timestamps advance", "too few timestamps"))
            }
            "put" => {
                let (key, value) = (next()?.to_owned(), next()?.to_owned());
                self.put(key, value)
            }
            "end" => self.well(),
            other => Err(format!("unknown command {other}").into()),
        }
    }

    /// Resolves a target to machines, and remembers a targeted leader.
    fn machines(&mut self, who: &str, region: usize) -> Result<Vec<Machine>, Box<dyn Error>> {
        match who {
            "all" => Ok(self.world.servers()),
            "leader" => {
                self.hit.0 = self.world.leader(self.world.regions()[region]);
                Ok(vec![Machine::Store(self.hit.0.ok_or("no leader")?)])
            }
            "pd_leader" => {
                self.hit.1 = self.world.pd_leader();
                Ok(vec![Machine::Pd(self.hit.1.ok_or("no leader")?)])
            }
            name => Ok(vec![Machine::at(name).ok_or("there is no such machine")?]),
        }
    }

    fn end(&mut self, who: &str, region: usize, power_loss: bool) -> Shown {
        for machine in self.machines(who, region)? {
            self.world.kill(machine, power_loss);
        }
        Ok(String::new())
    }

    fn jump_clocks(&mut self, by: i64) -> Shown {
        for (number, machine) in self.world.servers().into_iter().enumerate() {
            let by = if number % 2 == 0 { by } else { -by };
            self.world.act(Action::StepClock(machine, by));
            self.pass(SECOND)?;
            self.world.act(Action::StepClock(machine, -by));
        }
        Ok(String::new())
    }

    fn pass(&mut self, time: Duration) -> Shown {
        self.world.run_for(time);
        self.unless_violated(String::new())
    }

    fn until(
        &mut self,
        limit: Duration,
        holds: impl FnMut(&World) -> bool,
    ) -> Result<bool, Box<dyn Error>> {
        let held = self.world.run_until(limit, holds);
        self.unless_violated(held)
    }

    fn unless_violated<T>(&self, value: T) -> Result<T, Box<dyn Error>> {
        match self.world.scheduler.lock().violation.clone() {
            Some(violation) => Err(violation.into()),
            None => Ok(value),
        }
    }

    fn put(&mut self, key: String, value: String) -> Shown {
        let key = yadkv_simulation::workload::KEYS
            .into_iter()
            .find(|known| *known == key)
            .ok_or("the key must be one of the workload's keys")?;
        let work = self.world.client_task(PATIENT);
        let value = Bytes::from(value);
        let kind = Kind::Put(value.clone(), 0);
        let put = async move { work.session().await.perform(key, kind).await };
        self.world.finish(5 * SECOND, put);
        let done = |one: &Operation| {
            one.outcome == Outcome::Done && one.kind == Kind::Put(value.clone(), 0)
        };
        let acknowledged = self.world.history.lock().operations.iter().any(done);
        self.unless_violated(wording(acknowledged, "acknowledged", "not acknowledged"))
    }

    /// Heals all faults, stops the clients and runs the final checks.
    fn well(&mut self) -> Shown {
        self.world.heal();
        self.pass(3 * SECOND)?;
        self.world.history.lock().stop = true;
        converge(&mut self.world)?;
        let undecided = check_history(&self.world)?;
        Ok(wording(
            undecided == 0,
            "replicas converged, history is linearizable",
            "the linearizability checker gave up",
        ))
    }
}

fn time(written: &str) -> Result<Duration, Box<dyn Error>> {
    let seconds = written.strip_suffix('s').ok_or("times end in s")?;
    Ok(Duration::from_secs_f64(seconds.parse()?))
}

fn wording(holds: bool, yes: &str, no: &str) -> String {
    if holds { yes } else { no }.to_owned()
}

fn compared(leader: Option<usize>, hit: Option<usize>, what: &str) -> String {
    match leader {
        None => "no leader".into(),
        Some(_) if leader == hit => format!("the same {what} leads"),
        Some(_) => format!("another {what} leads"),
    }
}

fn answered(world: &World) -> usize {
    let history = world.history.lock();
    let operations = history.operations.iter();
    operations
        .filter(|operation| operation.ended != u64::MAX)
        .count()
}

fn run(name: &str) {
    goldenscript::run(&mut Script::default(), format!("tests/scripts/{name}")).unwrap();
}

#[test]
fn killed_leader() {
    run("killed_leader");
}

#[test]
fn isolated_leader() {
    run("isolated_leader");
}

#[test]
fn full_restart() {
    run("full_restart");
}

#[test]
fn power_loss_of_all() {
    run("power_loss_of_all");
}

#[test]
fn killed_placement_driver() {
    run("killed_placement_driver");
}

#[test]
fn isolated_placement_driver() {
    run("isolated_placement_driver");
}

#[test]
fn clock_steps() {
    run("clock_steps");
}

#[test]
fn writes_wait_for_a_leader() {
    run("writes_wait_for_a_leader");
}

#[test]
fn no_majority() {
    run("no_majority");
}
