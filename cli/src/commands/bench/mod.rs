//! `yadkv bench`: benchmarks yadkv with the load generator in [`yadkv_load`].
//!
//! For the other targets, `--compare` and `--suite` it executes `yadkv-bench` ([`programs`]). That
//! program takes the same flags, and measures its targets with the public items of this module.
//!
//! The command starts and stops its own targets ([`target`]). For yadkv that is a playground,
//! unless `--pd` names a running cluster, in which it then needs a [`site`].
//!
//! Ctrl-C or SIGTERM aborts a run, kills the processes that it started and removes their temporary
//! directories. A second signal exits immediately and leaves the directories behind.

mod data_set;
pub mod programs;
mod site;
mod target;

pub use target::{Cluster, ReadyCluster, Running, TargetName, presplit_setting};

use super::isolation::IsolationName;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::output::print_line;
use crate::server::shutdown;
use crate::tls::TlsArgs;
use anyhow::{anyhow, bail};
use bytesize::ByteSize;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};
use data_set::PhaseName;
use site::Site;
use std::path::PathBuf;
use std::time::Duration;
use yadkv_client::DEFAULT_KEYSPACE;
use yadkv_load::report::{Report, cpu_text};
use yadkv_load::targets::transactions::ReadMode;
use yadkv_load::workload::{Shape, Workload};
use yadkv_load::write_timings::WriteTimings;
use yadkv_load::{Keys, Options};

/// Flags that conflict with `--suite`, which runs a fixed set of cases and starts its own targets.
const SUITE_CONFLICTS: [&str; 16] = [
    "target",
    "isolation",
    "workload",
    "keys",
    "batch",
    "clients",
    "rate",
    "warm_up",
    "pd",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "tls",
    "regions",
    "compare",
    "json",
];
/// Flags that conflict with `--data-set`, which defines its own records and workloads.
const DATA_SET_CONFLICTS: [&str; 9] = [
    "workload", "keys", "records", "batch", "rate", "warm_up", "regions", "compare", "suite",
];

/// A value size that every target accepts.
const VALUE_BYTES_MAX: i64 = 1 << 20;

/// The values of `--serve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Service {
    /// The gRPC echo service.
    Echo,
    /// A no-op cluster.
    Null,
}

/// Flags of `yadkv bench` and `yadkv-bench`.
#[derive(Args, Debug)]
pub struct BenchArgs {
    /// Select the system to benchmark.
    #[arg(long, value_enum, default_value = "yadkv")]
    pub target: TargetName,
    /// Select the workload; a to f are the YCSB core workloads.
    #[arg(long, default_value = "put", value_parser = workload())]
    workload: Workload,
    /// Select the isolation level of `--target yadkv-txn`; the default is serializable. Use snapshot for a
    /// comparison with TiKV.
    #[arg(long, value_enum, conflicts_with = "compare")]
    isolation: Option<IsolationName>,
    /// Select the key distribution; YCSB workloads use their own.
    #[arg(long, default_value = "uniform", value_parser = keys())]
    keys: Keys,
    /// Set the number of distinct keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    records: u64,
    /// Set the value size in bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=VALUE_BYTES_MAX))]
    value_size: u32,
    /// Set the number of records per batch or scan.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=4096))]
    batch: u32,
    /// Set the number of concurrent clients, each with one request in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    clients: u32,
    /// Run an open loop at this total rate in operations per second, measuring latency from each
    /// operation's scheduled start. By default each client sends its next request as soon as it has
    /// a response.
    #[arg(long, value_parser = rate)]
    rate: Option<f64>,
    /// Warm up for this many seconds before measuring.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(..=86_400))]
    warm_up: u64,
    /// Measure for this many seconds.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Benchmark the running cluster with these PD addresses instead of starting a playground. The benchmark
    /// creates a keyspace there, and deletes it afterwards.
    #[arg(long, conflicts_with_all = ["set", "regions"])]
    pd: Option<String>,
    /// Use this existing keyspace of --pd instead, and leave the records there for a later run. It must have no
    /// other keys among them.
    #[arg(long, value_name = "NAME", requires = "pd")]
    keyspace: Option<String>,
    #[command(flatten)]
    files: TlsArgs,
    /// Enable TLS in the playground.
    #[arg(long, conflicts_with = "pd")]
    tls: bool,
    /// Override a setting of the playground; can be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
    /// Pre-split the workload's keys into this many regions in the playground.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=2048))]
    regions: u32,
    /// Compare put and get throughput of yadkv, etcd and the echo service, and print a table with
    /// ratios.
    #[arg(long, conflicts_with_all = ["target", "workload"])]
    pub compare: bool,
    /// Run every case for --seconds, print a table, and write a report with machine details, JSON
    /// results and plots to this directory.
    #[arg(long, value_name = "FOLDER", conflicts_with_all = SUITE_CONFLICTS)]
    pub suite: Option<PathBuf>,
    /// Load this much data, such as 8GiB, and then run YCSB A, B, C and E for --seconds each. A
    /// playground needs up to ten times the size in TMPDIR, and its stores get 512 MiB of memory.
    #[arg(long, value_name = "SIZE", value_parser = data_set::size, conflicts_with_all = DATA_SET_CONFLICTS)]
    data_set: Option<ByteSize>,
    /// Run these phases of --data-set, in this order. They must begin with the load, unless --keyspace names one that
    /// has the data set already.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "load,a,b,c,e",
        requires = "data_set"
    )]
    phases: Vec<PhaseName>,
    /// Finally overwrite the whole data set, and measure its disk space this many seconds later.
    #[arg(long, value_name = "SECONDS", requires = "data_set", value_parser = clap::value_parser!(u64).range(..=86_400))]
    overwrite: Option<u64>,
    /// Start the playground's servers from this yadkv binary, to compare builds.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["pd", "suite"])]
    pub server_binary: Option<PathBuf>,
    /// Print one JSON object per line.
    #[arg(long)]
    pub json: bool,
    /// Run a baseline service for the benchmark until standard input closes.
    #[arg(long, hide = true, value_enum)]
    pub serve: Option<Service>,
}

fn workload() -> impl TypedValueParser<Value = Workload> {
    named(&Workload::ALL, Workload::name)
}

fn keys() -> impl TypedValueParser<Value = Keys> {
    named(&Keys::ALL, Keys::name)
}

/// Returns a parser that selects one of `all` by its name.
fn named<T: Copy + Send + Sync + 'static>(
    all: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let names = all.iter().map(|one| name(*one));
    PossibleValuesParser::new(names).try_map(move |given| {
        let found = all.iter().find(|one| name(**one) == given);
        found.copied().ok_or("unknown")
    })
}

fn rate(given: &str) -> Result<f64, String> {
    let rate = given.parse::<f64>().ok();
    rate.filter(|rate| (1.0..=1e9).contains(rate))
        .ok_or_else(|| "use 1 to 1,000,000,000 operations per second".into())
}

impl BenchArgs {
    /// Returns the parameters of the load generator.
    pub fn options(&self) -> Options {
        Options {
            workload: self.workload,
            shape: Shape {
                records: self.records,
                value_bytes: self.value_size as usize,
                batch: self.batch,
                keys: self.keys,
            },
            preload: true,
            clients: self.clients as usize,
            rate: self.rate,
            warm_up: Duration::from_secs(self.warm_up),
            time: Duration::from_secs(self.seconds),
        }
    }

    /// Returns the given flags that have no effect, because the target is not a yadkv cluster.
    pub fn ignored_flags(&self) -> Vec<&'static str> {
        use TargetName::{Floor, TikvClient, Yadkv, YadkvSnapshot, YadkvTxn};
        if matches!(self.target, Yadkv | YadkvTxn | YadkvSnapshot | TikvClient) {
            return Vec::new();
        }
        let flags = [
            ("--pd", self.pd.is_some()),
            ("--tls", self.tls),
            ("--server-binary", self.server_binary.is_some()),
            // The floor takes its engine sizes from the settings.
            ("--set", !self.set.is_empty() && self.target != Floor),
        ];
        let given = flags.into_iter().filter(|(_, is_given)| *is_given);
        given.map(|(flag, _)| flag).collect()
    }

    fn is_transactional(&self) -> bool {
        matches!(
            self.target,
            TargetName::YadkvTxn | TargetName::YadkvSnapshot
        )
    }

    /// Returns the cluster that yadkv's targets use.
    fn cluster(&self) -> CliResult<Cluster> {
        if self.isolation.is_some() && self.target != TargetName::YadkvTxn {
            bail!("--isolation needs --target yadkv-txn");
        }
        if self.keyspace.is_none() && self.phases.first() != Some(&PhaseName::Load) {
            bail!(
                "a new cluster or keyspace is empty: begin --phases with load, or name a loaded one with --pd and --keyspace"
            );
        }
        let options = self.options();
        let keys = options.workload.keys(&options.shape);
        let mode = if self.is_transactional() { b'x' } else { b'r' };
        let default = match self.data_set {
            Some(_) => data_set::STORE_MEMORY.to_owned(),
            None => presplit_setting(mode, self.regions, keys, self.records),
        };
        let running = match &self.pd {
            Some(pd) => Some(Endpoints::new(pd, self.files.files()?)?),
            None => None,
        };
        Ok(Cluster {
            running,
            keyspace: DEFAULT_KEYSPACE.into(),
            // The user's settings come last, so that they override the default.
            set: [vec![default], self.set.clone()].concat(),
            tls: self.tls,
            binary: self.server_binary.clone(),
            isolation: self.isolation.map(Into::into).unwrap_or_default(),
        })
    }
}

/// Measures one of yadkv's own targets, or replaces the process with `yadkv-bench`.
pub(crate) async fn run(args: BenchArgs) -> CliResult {
    if args.suite.is_some() || args.compare || args.serve.is_some() {
        return programs::exec_bench();
    }
    let read_mode = match args.target {
        TargetName::Yadkv => None,
        TargetName::YadkvTxn => Some(ReadMode::PerTransaction),
        TargetName::YadkvSnapshot => Some(ReadMode::Shared),
        _ => return programs::exec_bench(),
    };
    with_cluster(&args, async |cluster| {
        let running = match read_mode {
            Some(mode) => Running::transactions(cluster, mode).await?,
            None => Running::raw(cluster).await?,
        };
        run_against(running, &args).await
    })
    .await
}

/// Runs a benchmark until it finishes or a signal interrupts it, and then removes its records from a running cluster.
pub async fn with_cluster(
    args: &BenchArgs,
    benchmark: impl AsyncFnOnce(&Cluster) -> CliResult,
) -> CliResult {
    let mut cluster = args.cluster()?;
    let signal = shutdown(false)?.leave;
    let mut site = None;
    if let Some(pd) = &cluster.running
        && args.ignored_flags().is_empty()
    {
        let claimed = Site::claim(pd, args.keyspace.as_deref(), args.is_transactional()).await?;
        cluster.keyspace = claimed.keyspace().into();
        site = Some(claimed);
    }
    let ended = tokio::select! {
        ended = benchmark(&cluster) => ended,
        () = signal.cancelled() => Err(anyhow!("interrupted")),
    };
    let released = match site {
        Some(site) => site.release().await,
        None => Ok(()),
    };
    match (ended, released) {
        (Err(error), Err(left)) => Err(anyhow!("{error}; {left}")),
        (ended, released) => ended.and(released),
    }
}

/// Runs the workload or the data set that the flags select, prints the results and stops the target.
pub async fn run_against(running: Running, args: &BenchArgs) -> CliResult {
    if cfg!(debug_assertions) {
        crate::output::notice!(
            "yadkv: this development build is several times slower than a release: measure with \
             the binary of `cargo build --release`"
        );
    }
    let options = args.options();
    let overwrite = args.overwrite.map(Duration::from_secs);
    let ended = match args.data_set {
        Some(size) => {
            data_set::run(&running, options, size, &args.phases, overwrite, args.json).await
        }
        None => measure(&running, options)
            .await
            .and_then(|report| print(&report, args.json)),
    };
    running.stop().await;
    ended
}

/// Runs one workload against a target.
pub async fn measure(running: &Running, options: Options) -> CliResult<Report> {
    // Read workloads preload their records, which would distort the write batching statistics.
    let before = if options.workload.reads() {
        None
    } else {
        running.metrics().await
    };
    let report = yadkv_load::run(running.target.clone(), options).await;
    let mut report = report.context("benchmark")?;
    if let Some(before) = before
        && let Some(after) = running.metrics().await
    {
        report.rounds = WriteTimings::between(&before, &after);
    }
    Ok(report)
}

/// Prints a report on one line.
pub fn print(report: &Report, json: bool) -> CliResult {
    if json {
        return print_line(serde_json::to_string(report).context("report")?);
    }
    print_line(format_args!(
        "{:<16} {:<9} {:>5} clients  {:>10.0} ops/s  p50 {:>7} µs  p95 {:>7} µs  p99 {:>7} µs  p99.9 {:>7} µs  \
         CPU/op: client {} µs, servers {} µs  {} errors{}{}{}",
        report.target,
        report.workload,
        report.clients,
        report.ops_per_s,
        report.p50_us,
        report.p95_us,
        report.p99_us,
        report.p999_us,
        cpu_text(report.client_us_per_op),
        cpu_text(report.server_us_per_op),
        report.errors,
        data_set::kinds(report),
        match report.not_begun {
            0 => String::new(),
            late => format!("  {late} not started (all clients busy)"),
        },
        report
            .rounds
            .map_or(String::new(), |rounds| format!("  {rounds}")),
    ))
}

#[cfg(test)]
mod tests {
    use crate::Cli;
    use clap::Parser;
    use clap::error::ErrorKind;

    fn refused(flags: &str) -> Option<ErrorKind> {
        let words = ["yadkv", "bench"].into_iter().chain(flags.split(' '));
        let parsed = Cli::try_parse_from(words);
        parsed.err().map(|error| error.kind())
    }

    #[test]
    fn conflicting_flags_are_rejected() {
        let conflicts = [
            "--suite a --target etcd",
            "--suite a --workload get",
            "--suite a --keys zipfian",
            "--suite a --batch 1",
            "--suite a --clients 1",
            "--suite a --rate 1",
            "--suite a --warm-up 1",
            "--suite a --pd b",
            "--suite a --tls-ca b",
            "--suite a --tls",
            "--suite a --regions 1",
            "--suite a --compare",
            "--suite a --json",
            "--compare --target etcd",
            "--compare --workload get",
            "--pd a --set b=1",
            "--pd a --regions 1",
            "--pd a --tls",
            "--pd a --server-binary b",
            "--data-set 1GiB --records 1",
            "--data-set 1GiB --regions 1",
        ];
        for flags in conflicts {
            assert_eq!(refused(flags), Some(ErrorKind::ArgumentConflict), "{flags}");
        }
        for flags in [
            "--suite a --records 1 --value-size 1 --seconds 1 --set b=1",
            "--compare --clients 1 --keys zipfian --set b=1 --tls",
            "--pd a --tls-ca b --compare --json",
        ] {
            assert_eq!(refused(flags), None, "{flags}");
        }
    }

    #[test]
    fn numbers_have_limits() {
        for flags in [
            "--value-size 0",
            "--value-size 1048577",
            "--warm-up 86401",
            "--data-set 8",
        ] {
            assert_eq!(refused(flags), Some(ErrorKind::ValueValidation), "{flags}");
        }
        assert_eq!(refused("--value-size 1048576 --warm-up 86400"), None);
    }
}
