//! `yadkv ctl region check`: runs the consistency check, which compares the data of a region's
//! replicas.
//!
//! Regions are checked one at a time and addressed by start key, so after a concurrent split or
//! merge the region that now contains that key is checked. The command fails at the end if any
//! replicas differ or could not be compared.

use super::key_encoding::keyspace_names;
use crate::connection::Endpoints;
use crate::error::{CliResult, Context};
use crate::output::print_line;
use crate::table::line;
use crate::text::escape;
use anyhow::anyhow;
use serde_json::{Value, json};
use std::time::Duration;
use yadkv_admin_api::key::KeyspaceNames;
use yadkv_client::{AdminClient, Api, Options};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::yadkvpb::CheckRegionResponse;

/// The leader's store waits up to 45 s for each of its two requests to a replica.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(100);
const TIMEOUT: Duration = Duration::from_secs(300);

/// Checks one region, or all of them if `region` is `None`.
pub(super) async fn run(pd: &Endpoints, region: Option<u64>, json: bool) -> CliResult {
    let options = Options {
        api: Api::V1,
        timeout: TIMEOUT,
        attempt_timeout: ATTEMPT_TIMEOUT,
        ..Options::default()
    };
    let admin = pd.connect_with(options).await?.admin();
    let (keyspaces, mut checked, mut bad) = (keyspace_names(pd).await, 0, 0);
    for region in regions(&admin, region).await? {
        let report = admin.check_region(region.start_key).await;
        let report = report.context(format!("region {}", region.id))?;
        let row = row(&report);
        if json {
            print_line(&row)?
        } else {
            print_line(line(&decode_keys(row, &keyspaces)))?
        }
        checked += 1;
        bad += usize::from(report.difference.is_some() || !report.silent.is_empty());
    }
    match bad {
        0 => Ok(()),
        bad => Err(anyhow!(
            "{bad} of {checked} regions have replicas that differ or were not compared: see `difference` and `silent`; \
             `yadkv ctl region move-peer` replaces a replica"
        )),
    }
}

async fn regions(admin: &AdminClient, id: Option<u64>) -> CliResult<Vec<Region>> {
    let found = match id {
        Some(id) => {
            let found = admin.region_by_id(id).await.context("region")?;
            let missing = || format!("region {id}: not found; `yadkv ctl region` lists them");
            vec![found.ok_or_else(|| anyhow!(missing()))?]
        }
        None => admin.regions("", u32::MAX).await.context("regions")?,
    };
    Ok(found.into_iter().filter_map(|found| found.region).collect())
}

/// Decodes the differing key for human-readable output.
fn decode_keys(mut row: Value, keyspaces: &KeyspaceNames) -> Value {
    if let Some(key) = row["difference"]["key"].as_str() {
        row["difference"]["key"] = keyspaces.describe_escaped(key).into();
    }
    row
}

fn row(report: &CheckRegionResponse) -> Value {
    let stores = |peers: &[Peer]| -> Vec<u64> { peers.iter().map(|peer| peer.store_id).collect() };
    let silent = report.silent.iter().map(|silence| {
        let store = silence.peer.as_ref().map_or(0, |peer| peer.store_id);
        json!({ "store_id": store, "reason": silence.reason })
    });
    let difference = report.difference.as_ref().map(|difference| {
        let agree = difference.groups.iter().map(|group| stores(&group.peers));
        json!({
            "family": difference.family,
            "key": escape(&difference.key),
            "exact": difference.exact,
            "stores_that_agree": agree.collect::<Vec<_>>(),
        })
    });
    json!({
        "id": report.region_id,
        "same": report.difference.is_none() && report.silent.is_empty(),
        "index": report.index,
        "pairs": report.pairs,
        "compared": stores(&report.compared),
        "silent": silent.collect::<Vec<_>>(),
        "difference": difference,
    })
}
