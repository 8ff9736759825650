//! `yadkv ctl store can-stop`: succeeds if every region keeps a caught-up quorum without a store.

use super::pd_api;
use super::servers::{self, Server};
use crate::connection::{Endpoints, http};
use crate::error::{CliResult, Context};
use crate::table::Output;
use anyhow::{anyhow, bail};
use futures::{StreamExt, stream};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use yadkv_admin_api::replica::{RaftState, Replicas};
use yadkv_doctor::can_stop::{self, Blocker};

const TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The number of stores that are asked at a time.
const CONCURRENCY: usize = 32;
/// The largest page that a store returns.
const PAGE: usize = 256;
/// The number of regions that the output lists.
const LISTED_MAX: usize = 20;

struct Answer {
    blockers: Vec<Blocker>,
    /// The stores that could not be asked, each with the reason.
    unreachable: Vec<String>,
}

/// A refusal prints its regions before it fails.
pub(super) async fn run(
    pd: &Endpoints,
    store: u64,
    wait: Duration,
    json: bool,
) -> CliResult<Output> {
    let started = Instant::now();
    let Answer {
        blockers,
        unreachable,
    } = loop {
        let is_last = started.elapsed() >= wait;
        match pd_api::stores(pd).await {
            Ok(stores) if stores.iter().all(|shown| shown.store.id != store) => {
                bail!("there is no store {store}: `yadkv ctl store` lists them");
            }
            Ok(stores) => match ask(pd, store, &servers::of_stores(&stores)).await {
                Ok(answer) if is_last || answer.blockers.is_empty() => break answer,
                Err(error) if is_last => return Err(error),
                Ok(_) | Err(_) => {}
            },
            Err(error) if is_last => return Err(error),
            // PD may be restarting as well, and the last attempt reports it.
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let listed = || blockers.iter().take(LISTED_MAX);
    let row = json!({
        "store": store,
        "can_stop": blockers.is_empty(),
        "region_count": blockers.len(),
        "regions": Vec::from_iter(listed().map(|one| json!({ "id": one.region_id, "reason": one.reason }))),
        "unreachable": unreachable,
    });
    if blockers.is_empty() {
        let line = format!("every region keeps a caught-up quorum without store {store}");
        return Ok(Output::both(vec![row], vec![line]));
    }
    let lines = listed().map(|one| format!("region {}: {}", one.region_id, one.reason));
    Output::both(vec![row], lines.chain(unreachable).collect()).print(json)?;
    Err(anyhow!(
        "{} regions would lack a caught-up quorum without store {store}: keep it running, and ask again with --wait",
        blockers.len()
    ))
}

async fn ask(pd: &Endpoints, store: u64, servers: &[Server]) -> CliResult<Answer> {
    let regions = pd_api::regions(pd).await?;
    if regions.is_empty() {
        bail!("PD knows no regions: check --pd, and see `yadkv ctl doctor`");
    }
    let ask_one = async |server| (server, replicas_of(pd, server).await);
    let responses: Vec<_> = stream::iter(servers)
        .map(ask_one)
        .buffered(CONCURRENCY)
        .collect()
        .await;
    let mut replicas = BTreeMap::new();
    let mut unreachable = Vec::new();
    for (server, response) in responses {
        match response {
            Ok(found) => drop(replicas.insert(server.id, found)),
            Err(error) => unreachable.push(format!("{} cannot be asked: {}", server.name(), error)),
        }
    }
    Ok(Answer {
        blockers: can_stop::blockers(store, &regions, &replicas),
        unreachable,
    })
}

async fn replicas_of(pd: &Endpoints, server: &Server) -> CliResult<BTreeMap<u64, RaftState>> {
    let address = pd.at(&server.address.clone().map_err(anyhow::Error::msg)?);
    let mut replicas = BTreeMap::new();
    let mut next = Some(0);
    while let Some(from) = next {
        let page = http::fetch(
            &address,
            &format!("/regions?from={from}&limit={PAGE}"),
            TIMEOUT,
        )
        .await?;
        let page: Replicas = serde_json::from_slice(&page).context("its list of replicas")?;
        if page.store_id != server.id {
            bail!("store {} responds at its status address", page.store_id);
        }
        replicas.extend(
            page.regions
                .into_iter()
                .filter_map(|one| Some((one.region_id, one.raft?))),
        );
        next = page.next.filter(|next| *next > from);
    }
    Ok(replicas)
}
