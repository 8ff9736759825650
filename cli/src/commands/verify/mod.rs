//! `yadkv verify`: runs the register, bank and write-skew workloads on a cluster, and reports whether it kept its guarantees.
//!
//! Its first two workloads use only what TiKV serves too. Its keys lie in a scratch keyspace under a prefix of their
//! own, and are deleted afterwards unless they show a violation.

mod tally;
mod workloads;

use crate::commands::isolation::IsolationName;
use crate::connection::Endpoints;
use crate::connection::args::ClusterArgs;
use crate::connection::new_keyspace;
use crate::error::{CliResult, Context};
use crate::output::notice;
use crate::table::{Output, columns};
use anyhow::anyhow;
use clap::Args;
use std::time::Duration;
use tally::{Tally, Verdict};
use workloads::WRITE_SKEW;
use yadkv_client::{Api, Client, Options};
use yadkv_proto::key::KeyRange;
use yadkv_verify::bank::Bank;
use yadkv_verify::rota::Rota;
use yadkv_verify::{PARTITIONS, prefix};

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
    /// Also run the write-skew workload, with this isolation level. It must pass with serializable, and is
    /// expected to fail with snapshot.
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
    let run = client.timestamp().await.context("timestamp")?.version();
    let bank = Bank::new(client.transactions(), run);
    bank.open().await.context("cannot create the accounts")?;
    let rota = args
        .isolation
        .map(|isolation| Rota::new(client.transactions().with_isolation(isolation.into()), run));
    if let Some(rota) = &rota {
        rota.open().await.context("cannot create the rota")?;
    }
    notice!(
        "yadkv: verifying for {} s in keyspace {}, with keys under */{run}/",
        args.seconds,
        args.keyspace
    );
    let tallies = workloads::run(
        &client,
        &bank,
        rota.as_ref(),
        run,
        Duration::from_secs(args.seconds.into()),
    )
    .await;
    let verdict = tallies
        .iter()
        .map(Tally::verdict)
        .max()
        .unwrap_or(Verdict::Inconclusive);
    let allows_skew = args.isolation == Some(IsolationName::Snapshot);
    let is_broken = tallies.iter().any(|tally| {
        tally.verdict() == Verdict::Violated && !(allows_skew && tally.name == WRITE_SKEW)
    });
    if !is_broken && let Err(error) = clean_up(&client, &bank, rota.as_ref(), run).await {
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

async fn clean_up(client: &Client, bank: &Bank, rota: Option<&Rota>, run: u64) -> CliResult {
    for partition in 0..PARTITIONS {
        let KeyRange { start, end } = KeyRange::prefix(prefix(partition, run));
        client
            .raw()
            .delete_range(start, end)
            .await
            .context("registers")?;
    }
    bank.close().await.context("accounts")?;
    if let Some(rota) = rota {
        rota.close().await.context("rota")?;
    }
    client
        .transactions()
        .wait_for_background(Options::default().timeout)
        .await
        .context("accounts")
}

fn report(tallies: &[Tally]) -> Output {
    let names = [
        "WORKLOAD",
        "CHECKS",
        "SUCCEEDED",
        "CONFLICTS",
        "FAILED",
        "UNKNOWN",
        "LONGEST STALL",
        "RESULT",
    ];
    let mut lines = columns(&names, &Vec::from_iter(tallies.iter().map(Tally::cells)));
    lines.extend(tallies.iter().flat_map(Tally::notes));
    Output::both(tallies.iter().map(Tally::to_json).collect(), lines)
}
