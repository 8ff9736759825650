//! The `yadkv-simulation` binary.
//!
//! - `--seed 7` runs one seed, and `--seeds 100` runs many and prints their rate.
//! - `--seeds 50 --planted fsync-skipped` injects a bug. It needs the `planted-bugs` feature.
//! - `--seed 7 --shrink` minimises a failing seed's faults and prints a report, whose last line
//!   reproduces the failure. `--trace` adds the end of the trace.
//! - `fleet` measures PD's balancing in a large cluster of mock stores.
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
use yadkv_simulation::failure_report;
use yadkv_simulation::fault::plan::{FaultSelector, Plan, parse_list};
use yadkv_simulation::fleet::scenario::Scenario;
use yadkv_simulation::parallel::{cpu_count, run_many};
use yadkv_simulation::planted::{self, Planted};
use yadkv_simulation::run::{run, run_plan, run_untraced};
use yadkv_simulation::shrink::{RUNS_MAX, shrink};

/// Simulate whole clusters deterministically under random faults.
#[derive(Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Start at this seed; the default is 0.
    #[arg(long)]
    seed: Option<u64>,
    /// Run this many seeds; the default is 1 with --seed and 50 without.
    #[arg(long)]
    seeds: Option<u64>,
    /// Run this many seeds in parallel; the default is the number of CPUs.
    #[arg(long)]
    jobs: Option<usize>,
    /// Inject the named bug, which some seeds should then find.
    #[arg(long)]
    planted: Option<String>,
    /// Minimise the faults of a failing seed and print a failure report.
    #[arg(long, conflicts_with = "seeds")]
    shrink: bool,
    /// Inject only these faults or single actions, such as 3,7.2,11, or none.
    #[arg(long, conflicts_with = "seeds")]
    only: Option<String>,
    /// Run only these clients, such as 0,2, or none.
    #[arg(long, conflicts_with = "seeds")]
    clients: Option<String>,
    /// Inject faults for this many milliseconds.
    #[arg(long, conflicts_with = "seeds")]
    safety_ms: Option<u64>,
    /// Redraw the network and disk delays of the fault phase; 0 keeps the seed's own.
    #[arg(long, conflicts_with = "seeds", default_value_t = 0)]
    noise: u64,
    /// Print the end of the trace after a failure.
    #[arg(long)]
    trace: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate PD's scheduling with many mock stores and regions.
    Fleet(FleetArgs),
}

#[derive(Args)]
struct FleetArgs {
    /// Select scenarios: join, drain, loss, zone, skew, flap, office (PD restart) or hot. The
    /// default is all.
    scenarios: Vec<String>,
    /// Set the number of stores, which are spread over three zones.
    #[arg(long, default_value_t = 99)]
    stores: u64,
    /// Set the number of regions.
    #[arg(long, default_value_t = 10_000)]
    regions: u64,
}

impl Arguments {
    fn first(&self) -> u64 {
        self.seed.unwrap_or(0)
    }

    /// Builds the plan that the flags select.
    fn plan(&self) -> Result<Plan, String> {
        let mut plan = Plan::of(self.first());
        if let Some(only) = &self.only {
            plan.only = Some(parse_list::<FaultSelector>(only)?.into_iter().collect());
        }
        if let Some(clients) = &self.clients {
            let wrong = |error| format!("invalid client list {clients:?}: {error}");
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
        Ok(if arguments.shrink {
            find_least(&arguments)
        } else if plan == Plan::of(plan.seed) {
            many(&arguments)
        } else {
            one(&plan, arguments.trace)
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

/// Runs fleet scenarios and returns whether all passed.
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
        let started = Instant::now();
        let report = scenario.run(arguments.stores, arguments.regions);
        fine &= report.violation.is_none() && report.faults == 0;
        println!(
            "{report} ({:.1} s of work)",
            started.elapsed().as_secs_f64()
        );
    }
    Ok(fine)
}

/// Runs a range of seeds and returns whether all passed.
fn many(arguments: &Arguments) -> bool {
    let first = arguments.first();
    let alone = arguments.seed.map_or(50, |_| 1);
    let seeds = arguments.seeds.unwrap_or(alone);
    let started = Instant::now();
    let jobs = arguments.jobs.unwrap_or_else(cpu_count);
    let failed = AtomicU64::new(0);
    let run = if arguments.trace || seeds == 1 {
        run
    } else {
        run_untraced
    };
    run_many(first..first + seeds, jobs, run, |report| {
        // Keep one seed's lines together.
        let _lines = stdout().lock();
        if report.failure.is_some() {
            failed.fetch_add(1, Ordering::Relaxed);
            show_tail(arguments.trace, &report.tail);
        }
        println!("{report}");
    });
    let failed = failed.into_inner();
    let minutes = started.elapsed().as_secs_f64() / 60.0;
    println!(
        "{seeds} seeds, {failed} failed, {:.1} seeds per minute",
        seeds as f64 / minutes
    );
    failed == 0
}

/// Runs a plan and prints a failure report if it fails.
fn one(plan: &Plan, trace: bool) -> bool {
    let ended = run_plan(plan);
    let report = ended.report();
    match &ended.failure {
        Some(failure) => {
            show_tail(trace, &report.tail);
            println!("{}", failure_report::render(&ended, failure));
        }
        None => println!("{report}"),
    }
    ended.failure.is_none()
}

fn find_least(arguments: &Arguments) -> bool {
    println!("shrinking: at most {RUNS_MAX} runs, which takes minutes");
    // Silence the panics of intermediate runs. The final run prints its own.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let shrunk = shrink(arguments.first());
    std::panic::set_hook(hook);
    let Some(shrunk) = shrunk else {
        println!("seed {} passes", arguments.first());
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
        .ok_or_else(|| format!("unknown bug {name:?}: use one of {}", names.join(", ")))?;
    if !planted::ENABLED {
        return Err(format!("{name} needs a build with --features planted-bugs"));
    }
    planted::set(Some(bug));
    Ok(())
}
