//! The command line of the `yadkv` binary: the servers ([`server`]) and the client tools ([`commands`]).
//!
//! The exit code is 0 only on success. An error is one line on standard error that says what
//! failed, where, and what to do.
//!
//! This is a library so that `yadkv-bench` can share the flags and the playground of [`mod@bench`].
//! It exports nothing else of the commands, and is not a stable interface.
// `eprintln!` panics on a closed pipe. Use `notice!`.
#![warn(clippy::print_stderr)]

mod commands;
mod connection;
mod error;
mod output;
mod recovery;
#[cfg(test)]
mod reference;
mod server;
mod settings;
mod table;
mod text;
mod tls;

pub use commands::bench;
pub use error::{CliResult, Context};
pub use output::print_line;

use crate::output::notice;
use clap::{CommandFactory, Parser, Subcommand};
use futures::future::LocalBoxFuture;
use server::debug_routes::LogFilter;
use std::process::ExitCode;
use tokio::runtime::Builder;

/// A distributed key-value store that speaks TiKV's protocol.
#[derive(Parser)]
// The last occurrence of a flag wins, so that a script can override the flags of an alias. List
// flags such as --set accumulate.
#[command(name = "yadkv", version, args_override_self = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a placement driver (PD) member.
    Pd(server::pd::PdArgs),
    /// Run a storage node (store).
    #[command(args_conflicts_with_subcommands = true)]
    Store {
        #[command(flatten)]
        args: server::ServerArgs,
        #[command(subcommand)]
        offline: Option<commands::offline::OfflineCommand>,
    },
    /// Run a front, which serves etcd's API from one keyspace, or prepare a keyspace for its fronts.
    Etcd {
        #[command(flatten)]
        args: server::etcd::EtcdArgs,
        #[command(subcommand)]
        command: Option<commands::etcd::EtcdCommand>,
    },
    /// Run a local cluster with one process per server, until Ctrl-C.
    Playground(server::playground::PlaygroundArgs),
    /// Read and write raw keys.
    Raw(commands::raw::RawArgs),
    /// Read and write keys in transactions.
    Txn(commands::txn::TxnArgs),
    /// Create, list, verify, prune and schedule backups.
    Backup(commands::backup::BackupArgs),
    /// Restore a backup, whole or in part.
    Restore(commands::backup::restore::RestoreArgs),
    /// Copy the keys of a running TiKV or yadkv cluster into this one.
    Migrate(commands::migrate::MigrateArgs),
    /// Inspect and administer a running cluster.
    Ctl(commands::ctl::CtlArgs),
    /// Check that a running cluster keeps its guarantees, also while its servers and network fail.
    Verify(commands::verify::VerifyArgs),
    /// Create a certificate authority, and issue certificates for servers and clients.
    Certificate(commands::certificate::CertificateArgs),
    /// Measure the throughput and latency of yadkv and other systems.
    Bench(commands::bench::BenchArgs),
    /// Print a shell completion script.
    Completions {
        /// Select the shell.
        shell: clap_complete::Shell,
    },
}

/// Runs the command that the process's arguments select.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let log = initialize_process();
    let mut runtime = Builder::new_multi_thread();
    let task = prepare(cli.command, log, &mut runtime);
    run_to_end(runtime, task)
}

/// Runs the task of another program, with the same logging, runtime and error output as a command.
pub fn run_tool(task: impl Future<Output = CliResult>) -> ExitCode {
    initialize_process();
    run_to_end(Builder::new_multi_thread(), task)
}

/// Installs the logger, the panic hook and the TLS provider.
fn initialize_process() -> LogFilter {
    let filter = tracing_subscriber::EnvFilter::try_from_env("YADKV_LOG")
        .unwrap_or_else(|_| "info,tikv_client=warn".into());
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        // The logger would report a failed write with `eprintln!`, which then panics.
        .log_internal_errors(false)
        .with_filter_reloading();
    let log = LogFilter::new(subscriber.reload_handle());
    subscriber.init();
    abort_on_panic();
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    log
}

fn run_to_end(mut runtime: Builder, task: impl Future<Output = CliResult>) -> ExitCode {
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            notice!("yadkv: cannot start threads: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(task);
    // A thread may still be blocked on standard input.
    runtime.shutdown_background();
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            notice!("yadkv: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Returns half the cores. One network thread per core would wake more threads than there is work
/// for.
fn pd_network_threads() -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / 2).max(1)
}

/// Makes any panic abort the process, so that a server with a dead worker does not keep its
/// connections open.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Sizes the runtime for a command, and returns the task that runs it.
fn prepare(
    command: Command,
    log: LogFilter,
    runtime: &mut Builder,
) -> LocalBoxFuture<'static, CliResult> {
    match command {
        Command::Pd(args) => {
            runtime.worker_threads(pd_network_threads());
            Box::pin(server::pd::run(args, log))
        }
        Command::Store {
            offline: Some(command),
            ..
        } => Box::pin(commands::offline::run(command)),
        Command::Store { args, .. } => {
            let config = server::store::config(&args);
            runtime.worker_threads(
                config
                    .as_ref()
                    .map_or(1, |config| config.store.network_threads),
            );
            Box::pin(server::store::run(args, config, log))
        }
        Command::Etcd {
            args,
            command: Some(command),
        } => {
            let keyspace = server::etcd::config_of_command(args).and_then(|config| {
                Ok(commands::etcd::Keyspace {
                    pd: server::etcd::endpoints(&config)?,
                    name: config.etcd.keyspace,
                })
            });
            Box::pin(commands::etcd::run(command, keyspace))
        }
        Command::Etcd { args, .. } => Box::pin(server::etcd::run(args)),
        Command::Playground(args) => Box::pin(server::playground::run(args)),
        Command::Raw(args) => Box::pin(commands::raw::run(args)),
        Command::Txn(args) => Box::pin(commands::txn::run(args)),
        Command::Backup(args) => Box::pin(commands::backup::run(args)),
        Command::Restore(args) => Box::pin(commands::backup::restore::run(args)),
        Command::Migrate(args) => Box::pin(commands::migrate::run(args)),
        Command::Ctl(args) => Box::pin(commands::ctl::run(args)),
        Command::Verify(args) => Box::pin(commands::verify::run(args)),
        Command::Certificate(args) => Box::pin(async move { commands::certificate::run(args) }),
        Command::Bench(args) => Box::pin(commands::bench::run(args)),
        Command::Completions { shell } => Box::pin(async move {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "yadkv", &mut script);
            print_line(String::from_utf8_lossy(&script).trim_end())
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn last_occurrence_of_a_flag_wins() {
        let flags = [
            "--data-dir",
            "a",
            "--set",
            "store.x=1",
            "--data-dir",
            "b",
            "--tls",
        ];
        let more = ["--set", "store.y=2", "--tls"];
        let args = [&["yadkv", "playground"], &flags[..], &more].concat();
        let parsed = Cli::try_parse_from(args).map(|cli| cli.command);
        let Ok(Command::Playground(args)) = parsed else {
            panic!("expected the playground command");
        };
        assert_eq!(args.data_dir, Some("b".into()));
        assert_eq!(args.set, ["store.x=1", "store.y=2"]);
        for args in [
            "raw --pd a --api v1 --pd b --api v2 put k v --ttl 1 --ttl 2",
            "ctl --json --pd a region --json --pd b --store 1 --store 2",
            "store --addr a --addr b --data-dir c --data-dir d",
            "bench --seconds 1 --seconds 2",
        ] {
            let args = args.split(' ');
            let parsed = Cli::try_parse_from(std::iter::once("yadkv").chain(args));
            assert!(parsed.is_ok(), "{:?}", parsed.err());
        }
    }
}
