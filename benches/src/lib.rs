//! `yadkv-bench`: the [`baselines`] that yadkv is compared with, the comparison and the suite.
//!
//! They are a program of their own, so that the `yadkv` binary contains no client of another system
//! and no plotting library. The program takes the flags of `yadkv bench`, which executes it for
//! everything but yadkv's own targets. Its playgrounds run the `yadkv` binary.

pub mod baselines;
mod compare;
mod suite;
mod target;

use baselines::serve;
use clap::{Parser, Subcommand};
use std::process::ExitCode;
use yadkv_cli::bench::{self, BenchArgs, programs};
use yadkv_cli::{CliResult, Context};

/// Runs the cluster benchmarks with these names, or all of them if there is no name.
pub type ClusterBenchmarks = fn(&[String]) -> ExitCode;

/// Measure the throughput and latency of yadkv and other systems.
#[derive(Parser)]
#[command(
    name = "yadkv-bench",
    version,
    args_override_self = true,
    args_conflicts_with_subcommands = true
)]
struct Cli {
    #[command(flatten)]
    args: BenchArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Benchmark the failover, balancing, backups and other behaviour of whole clusters.
    Cluster {
        /// Run only these benchmarks.
        names: Vec<String>,
    },
}

/// Runs the program. The cluster benchmarks need the test kit and the simulation, so only a build
/// for developers passes them in.
pub fn main(cluster_benchmarks: Option<ClusterBenchmarks>) -> ExitCode {
    let cli = Cli::parse();
    let Some(Command::Cluster { names }) = cli.command else {
        return yadkv_cli::run_tool(run(cli.args));
    };
    let Some(cluster_benchmarks) = cluster_benchmarks else {
        eprintln!(
            "yadkv-bench: this build has no cluster benchmarks: use `cargo build --release --package yadkv --features cluster-benchmarks`"
        );
        return ExitCode::FAILURE;
    };
    cluster_benchmarks(&names)
}

async fn run(mut args: BenchArgs) -> CliResult {
    if let Some(service) = args.serve {
        return serve::run(service).await.context(serve::name(service));
    }
    // Releases have accepted these combinations, so they cannot be refused.
    for flag in args.ignored_flags() {
        eprintln!(
            "yadkv: {flag} applies only to a yadkv cluster, and has no effect on this target"
        );
    }
    let options = args.options();
    let yadkv = args
        .server_binary
        .get_or_insert_with(programs::yadkv)
        .clone();
    bench::with_cluster(&args, async |cluster| {
        if let Some(folder) = &args.suite {
            return suite::run(options, &args.set, &yadkv, folder).await;
        }
        if args.compare {
            return compare::run(options, cluster, args.json).await;
        }
        let running = target::start(args.target, cluster, options.shape.value_bytes).await?;
        bench::run_against(running, &args).await
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{CommandFactory, ValueEnum};
    use yadkv_cli::bench::Service;

    fn parse(arguments: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(std::iter::once("yadkv-bench").chain(arguments.split(' ')))
    }

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_cluster_benchmarks_take_names_and_no_flags() {
        let cli = parse("cluster fleet locks").expect("valid arguments");
        let Some(Command::Cluster { names }) = cli.command else {
            panic!("expected the cluster command");
        };
        assert_eq!(names, ["fleet", "locks"]);
        assert!(parse("--seconds 1 cluster").is_err());
    }

    #[test]
    fn every_service_can_be_started_by_its_name() {
        for service in Service::value_variants() {
            let cli = parse(&format!("--serve {}", serve::name(*service)));
            assert_eq!(cli.expect("a known service").args.serve, Some(*service));
        }
    }
}
