//! `yadkv verify`: runs the workloads of [`yadkv_verify`] on a cluster, and reports whether it kept its guarantees.
//!
//! Its keys lie in a scratch keyspace under a prefix of their own, and are deleted afterwards unless they show a
//! violation.

mod report;

use crate::commands::isolation::IsolationName;
use crate::connection::Endpoints;
use crate::connection::args::ClusterArgs;
use crate::connection::new_keyspace;
use crate::error::{CliResult, Context};
use crate::output::notice;
use anyhow::anyhow;
use clap::Args;
use report::report;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_client::grpc::{GrpcRuntime, Tls};
use yadkv_client::{Api, Client, Options};
use yadkv_proto::key::KeyRange;
use yadkv_verify::PARTITIONS;
use yadkv_verify::run::{Plan, Run};
use yadkv_verify::tally::{Tally, Verdict, Workload};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
#[command(
    after_help = "Kill servers or cut the network while it runs. Failed calls are allowed, and wrong results are not."
)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Run for this long, or until Ctrl-C.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Write to this keyspace, which is created if necessary. Its other keys are not touched.
    #[arg(long, value_name = "NAME", default_value = "yadkv-verify")]
    keyspace: String,
    /// Run the write-skew workload with this isolation level. It must pass with serializable, and is expected to fail
    /// with snapshot. The default is serializable, but TiKV gets this workload only with the flag.
    #[arg(long, value_enum)]
    isolation: Option<IsolationName>,
    /// Print one JSON object per workload.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: VerifyArgs) -> CliResult {
    let client = connect(&args.cluster.checked_endpoints().await?, &args.keyspace).await?;
    if let Err(error) = partition(&client).await {
        notice!("yadkv: the keys may be in fewer regions than planned: {error}");
    }
    let plan = Plan {
        seed: rand::random(),
        isolation: args.isolation.map(Into::into),
    };
    let clock = Arc::new(GrpcRuntime::new(Tls::off()));
    let run = Run::open(client.clone(), clock, plan).await;
    let run = run.context("cannot create the keys")?;
    if !run.is_on_yadkv() {
        notice!(
            "yadkv: this cluster is TiKV, so watches, stale reads and transactional TTLs are left out"
        );
    }
    notice!(
        "yadkv: verifying for {} s in keyspace {}, with keys under */{}/",
        args.seconds,
        args.keyspace,
        run.id()
    );
    let tallies = work(&run, Duration::from_secs(args.seconds.into())).await;
    let verdicts = tallies.values().map(Tally::verdict);
    let verdict = verdicts.max().unwrap_or(Verdict::Inconclusive);
    let allows_skew = args.isolation == Some(IsolationName::Snapshot);
    let is_broken = tallies.iter().any(|(workload, tally)| {
        tally.verdict() == Verdict::Violated && !(allows_skew && *workload == Workload::WriteSkew)
    });
    if !is_broken && let Err(error) = clean_up(&client, &run).await {
        notice!("yadkv: some keys of this run remain: {error}");
    }
    report(&tallies).print(args.json)?;
    match verdict {
        Verdict::Kept => Ok(()),
        Verdict::Inconclusive => Err(anyhow!(
            "the result is inconclusive: repair the cluster, and run this again"
        )),
        Verdict::Violated if !is_broken => Err(anyhow!(
            "snapshot isolation has allowed write skew, as it may: use `--isolation serializable` to prevent it"
        )),
        Verdict::Violated => Err(anyhow!(
            "the cluster has broken a guarantee: report this output with `yadkv ctl debug-bundle`; the keys are kept"
        )),
    }
}

/// Runs the workloads until the time is over, Ctrl-C or the first violation.
async fn work(run: &Run, time: Duration) -> BTreeMap<Workload, Tally> {
    tokio::select! {
        () = run.work() => run.tallies(),
        () = supervise(run, time) => {
            let mut tallies = run.tallies();
            for tally in tallies.values_mut() {
                tally.unchecked = Some("the run was interrupted before its last calls had ended".into());
            }
            tallies
        }
    }
}

/// Prints the progress, and ends the workloads. Returns only on a Ctrl-C while they are ending.
async fn supervise(run: &Run, time: Duration) {
    let began = Instant::now();
    let progress = async {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let tallies = run.tallies();
            notice!(
                "yadkv: {} s: {} calls and transactions have succeeded, and {} have failed",
                began.elapsed().as_secs(),
                tallies.values().map(|tally| tally.succeeded).sum::<u64>(),
                tallies.values().map(|tally| tally.failed).sum::<u64>()
            );
        }
    };
    tokio::select! {
        () = progress => {}
        () = tokio::time::sleep(time) => {}
        Ok(()) = tokio::signal::ctrl_c() => {}
    }
    run.stop();
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending().await
    }
}

async fn connect(pd: &Endpoints, keyspace: &str) -> CliResult<Client> {
    let options = Options {
        api: Api::V2 {
            keyspace: keyspace.to_owned(),
        },
        ..Options::default()
    };
    let first = match pd.connect_with(options.clone()).await {
        Ok(client) => return Ok(client),
        Err(error) => error,
    };
    let created = new_keyspace::create(pd, keyspace).await;
    created.context(format!("{first}; creating the keyspace"))?;
    pd.connect_with(options).await
}

/// Gives each partition a region, so that transactions span regions and the leaders lie on several stores.
async fn partition(client: &Client) -> CliResult {
    let keys = [false, true].into_iter().flat_map(|txn| {
        let space = client.space(client.own_space(txn));
        (1..PARTITIONS).map(move |number| {
            space
                .routing_range(&KeyRange::prefix(number.to_string()))
                .start
        })
    });
    // An earlier run may have made the splits, and TiKV's PD fails a request that yields no new region.
    let mut missing = Vec::new();
    for key in Vec::from_iter(keys) {
        let found = client.admin().region_by_key(key.clone()).await;
        let region = found.context("region")?.and_then(|found| found.region);
        if region.is_none_or(|region| region.start_key != key) {
            missing.push(key);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let finished = client.admin().split_and_scatter(&missing).await;
    match finished.context("split")? {
        100.. => Ok(()),
        done => Err(anyhow!("only {done} % of the splits have finished")),
    }
}

async fn clean_up(client: &Client, run: &Run) -> CliResult {
    run.close().await.context("deleting them")?;
    client
        .transactions()
        .wait_for_background(Options::default().timeout)
        .await
        .context("releasing their locks")
}
