//! Runs seeds and says how many a minute; shrinks one that fails.
//!
//! `yadkv-simulation --seed 7`, `yadkv-simulation --seeds 100`, and with the feature `planted-bugs`
//! `yadkv-simulation --seeds 50 --planted fsync-skipped`.
//!
//! `yadkv-simulation fleet` lets stores join, leave and die in a large made-up cluster, and says what balancing it costs.
//!
//! A failing seed: `--seed 7 --shrink` finds the few faults that it needs and tells what happened; its last line
//! repeats just that. `--trace` shows the last lines of the trace first.
//!
//! *Next stop*: `yadkv_simulation::run`.
#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::disallowed_types
)]

use clap::{Args, Parser, Subcommand};
use std::io::stdout;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use yadkv_simulation::fleet::scenario::Scenario;
use yadkv_simulation::many::{processors, run_many};
use yadkv_simulation::nemesis::plan::{Part, Plan, parse_list};
use yadkv_simulation::planted::Planted;
use yadkv_simulation::run::{run, run_plan, run_untraced};
use yadkv_simulation::shrink::{RUNS_MAX, shrink};
use yadkv_simulation::story;

/// Simulates whole clusters under faults.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// First seed; 0 if none is given.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of seeds; 1 if a seed is given, else 50.
    #[arg(long)]
    seeds: Option<u64>,
    /// How many run at once; as many as there are processors if none is given.
    #[arg(long)]
    jobs: Option<usize>,
    /// A mistake to plant; its seeds are expected to fail.
    #[arg(long)]
    planted: Option<String>,
    /// Looks for few faults with which the seed still fails, and tells their story.
    #[arg(long, conflicts_with = "seeds")]
    shrink: bool,
    /// Only these faults of the seed: strikes and single actions, as 3,7.2,11, or none.
    #[arg(long, conflicts_with = "seeds")]
    only: Option<String>,
    /// Only these clients, as 0,2, or none.
    #[arg(long, conflicts_with = "seeds")]
    clients: Option<String>,
    /// How long faults strike, milliseconds.
    #[arg(long, conflicts_with = "seeds")]
    safety_ms: Option<u64>,
    /// Which delays the network has from the first fault on; 0: those of the seed.
    #[arg(long, conflicts_with = "seeds", default_value_t = 0)]
    noise: u64,
    /// Shows the last lines of the trace of what failed.
    #[arg(long)]
    trace: bool,
}

#[derive(Subcommand)]
enum Command {
    /// A real placement driver with many made-up stores and regions.
    Fleet(FleetArgs),
}

#[derive(Args)]
struct FleetArgs {
    /// What happens: join, drain, loss, zone, skew, flap, office; all of them if none is given.
    scenarios: Vec<String>,
    /// Stores, in three zones.
    #[arg(long, default_value_t = 99)]
    stores: u64,
    /// Regions.
    #[arg(long, default_value_t = 10_000)]
    regions: u64,
}

impl Arguments {
    fn first(&self) -> u64 {
        self.seed.unwrap_or(0)
    }

    /// The part of a seed that is asked for.
    fn plan(&self) -> Result<Plan, String> {
        let mut plan = Plan::of(self.first());
        if let Some(only) = &self.only {
            plan.only = Some(parse_list::<Part>(only)?.into_iter().collect());
        }
        if let Some(clients) = &self.clients {
            let wrong = |error| format!("{clients:?} are no clients: {error}");
            plan.clients = parse_list(clients).map_err(wrong)?;
        }
        plan.safety = self.safety_ms.map_or(plan.safety, Duration::from_millis);
        plan.noise = self.noise;
        Ok(plan)
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Command::Fleet(fleet)) = &arguments.command {
        return match run_fleet(fleet) {
            Ok(true) => ExitCode::SUCCESS,
            Ok(false) => ExitCode::FAILURE,
            Err(reason) => {
                eprintln!("{reason}");
                ExitCode::FAILURE
            }
        };
    }
    let fine = match &arguments.planted {
        Some(name) => plant(name),
        None => Ok(()),
    };
    let fine = fine.and_then(|()| {
        let plan = arguments.plan()?;
        Ok(match plan == Plan::of(plan.seed) {
            _ if arguments.shrink => find_least(&arguments),
            true => many(&arguments),
            false => one(&plan, arguments.trace),
        })
    });
    match fine {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(reason) => {
            eprintln!("{reason}");
            ExitCode::FAILURE
        }
    }
}

/// Runs scenarios of the fleet; whether none went against a law.
fn run_fleet(arguments: &FleetArgs) -> Result<bool, String> {
    let named = |name: &String| {
        let names = Scenario::ALL.map(Scenario::name).join(", ");
        Scenario::named(name).ok_or_else(|| format!("no scenario {name:?}: use one of {names}"))
    };
    let chosen = arguments
        .scenarios
        .iter()
        .map(named)
        .collect::<Result<Vec<_>, _>>()?;
    let scenarios = if chosen.is_empty() {
        Scenario::ALL.to_vec()
    } else {
        chosen
    };
    let mut fine = true;
    for scenario in scenarios {
        let begun = Instant::now();
        let report = scenario.run(arguments.stores, arguments.regions);
        fine &= report.wrong.is_none() && report.faults == 0;
        println!("{report} ({:.1} s of work)", begun.elapsed().as_secs_f64());
    }
    Ok(fine)
}

/// Runs seeds; whether all are fine.
fn many(arguments: &Arguments) -> bool {
    let first = arguments.first();
    let alone = arguments.seed.map_or(50, |_| 1);
    let seeds = arguments.seeds.unwrap_or(alone);
    let begun = Instant::now();
    let jobs = arguments.jobs.unwrap_or_else(processors);
    let failed = AtomicU64::new(0);
    let run = match arguments.trace || seeds == 1 {
        true => run,
        false => run_untraced,
    };
    run_many(first..first + seeds, jobs, run, |report| {
        // What belongs together stays together.
        let _lines = stdout().lock();
        if report.failure.is_some() {
            failed.fetch_add(1, Ordering::Relaxed);
            show_tail(arguments.trace, &report.tail);
        }
        println!("{report}");
    });
    let failed = failed.into_inner();
    let minutes = begun.elapsed().as_secs_f64() / 60.0;
    println!(
        "{seeds} seeds, {failed} failed, {:.1} seeds a minute",
        seeds as f64 / minutes
    );
    failed == 0
}

/// Runs a plan, and tells the story if it fails.
fn one(plan: &Plan, trace: bool) -> bool {
    let ended = run_plan(plan);
    let report = ended.report();
    match &ended.failure {
        Some(failure) => {
            show_tail(trace, &report.tail);
            println!("{}", story::tell(&ended, failure));
        }
        None => println!("{report}"),
    }
    ended.failure.is_none()
}

fn find_least(arguments: &Arguments) -> bool {
    println!("looking for fewer faults: at most {RUNS_MAX} runs, which takes minutes");
    // Panics of the runs on the way are part of the search; the last run shows its own.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let shrunk = shrink(arguments.first());
    std::panic::set_hook(hook);
    let Some(shrunk) = shrunk else {
        println!("seed {} keeps every law", arguments.first());
        return true;
    };
    let (all, left) = shrunk.actions;
    println!(
        "{left} of {all} actions are left after {} runs\n",
        shrunk.runs
    );
    one(&shrunk.plan, arguments.trace)
}

fn show_tail(wanted: bool, tail: &[String]) {
    if wanted {
        tail.iter().for_each(|line| println!("{line}"));
    }
}

fn plant(name: &str) -> Result<(), String> {
    let names: Vec<_> = Planted::ALL.iter().map(|bug| bug.name()).collect();
    let bug = Planted::named(name)
        .ok_or_else(|| format!("no mistake {name:?}: use one of {}", names.join(", ")))?;
    set(bug)
}

#[cfg(feature = "planted-bugs")]
fn set(bug: Planted) -> Result<(), String> {
    yadkv_simulation::planted::set(Some(bug));
    Ok(())
}

#[cfg(not(feature = "planted-bugs"))]
fn set(bug: Planted) -> Result<(), String> {
    Err(format!(
        "{} needs a build with --features planted-bugs",
        bug.name()
    ))
}
