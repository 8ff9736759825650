//! The checks that need a quiet cluster: abandoned leases expire, and the cleaner leaves no garbage.

use super::check::log::Row;
use super::clients::App;
use super::clients::keys::{put, put_if};
use super::clients::leases::TTL_MAX;
use super::cluster::Cluster;
use super::fronts::connect;
use super::history::Request;
use futures::TryStreamExt;
use std::time::Duration;
use yadkv_client::runtime::Runtime;
use yadkv_client::{Client, Pair, ScanOptions, TransactionError};

/// The time for the batch that revokes an expired lease.
const EXPIRY_SLACK: Duration = Duration::from_secs(1);
/// A new leader gives each lease its full TTL. Without faults that is rare, but PD may still be moving regions.
const TERMS_MAX: usize = 3;
/// A lease that outlives the run. No other has its id.
const LASTING: i64 = 1 << 50;
/// The time for the cleaner's small transactions.
const CLEANING_TIME: Duration = Duration::from_secs(30);

/// Checks that all leases expire in time once nobody renews them.
pub(super) fn expire_leases(cluster: &mut Cluster) -> Result<(), String> {
    // The other leases are older, so it takes this one to measure the delay.
    let grant = Request::Grant {
        lease: 0,
        ttl: TTL_MAX as i64,
    };
    cluster.finish(
        "a grant",
        |mut app| async move { app.demand(0, grant).await },
    )?;
    let limit = Duration::from_secs(TTL_MAX) + EXPIRY_SLACK;
    let leases = |cluster: &Cluster| cluster.app.log.lock().timeline.latest().leases.len();
    for _ in 0..TERMS_MAX {
        let term = cluster.app.log.lock().term;
        cluster.run_for(limit)?;
        if leases(cluster) == 0 {
            return Ok(());
        }
        if cluster.app.log.lock().term == term {
            break;
        }
    }
    Err(format!("{} leases outlive their TTL", leases(cluster)))
}

/// Compacts all history, and checks that only the rows of existing keys and leases remain.
pub(super) async fn clean_up(mut app: App) -> Result<(), String> {
    let grant = Request::Grant {
        lease: LASTING,
        ttl: 3600,
    };
    // A repeated grant or compaction is refused, which is as good.
    let _ = app.insist(0, grant).await;
    app.demand(0, put("leased", "last", LASTING)).await?;
    // A version that the compaction revision itself supersedes is retained, so that revision only creates a key.
    let revision = app.demand(0, put_if("new", 0, "last")).await?.revision;
    let _ = app.insist(0, Request::Compact { revision }).await;

    let client = connect(&app.process).await;
    let deadline = app.process.now().after(CLEANING_TIME);
    loop {
        app.process.sleep(Duration::from_millis(500)).await;
        // A failed scan is repeated.
        let Ok(rows) = stored_rows(&client).await else {
            continue;
        };
        match find_garbage(&app, &rows)? {
            None => return app.audit_once(&client).await,
            Some(row) if app.process.now() >= deadline => {
                return Err(format!("the cleaner leaves the row {row:?}"));
            }
            Some(_) => {}
        }
    }
}

pub(super) async fn stored_rows(client: &Client) -> Result<Vec<Pair>, TransactionError> {
    let snapshot = client.transactions().snapshot(client.timestamp().await?);
    let rows = snapshot.scan("", "", ScanOptions::default());
    rows.try_collect().await
}

fn find_garbage(app: &App, rows: &[Pair]) -> Result<Option<Row>, String> {
    let log = app.log.lock();
    let state = log.timeline.latest();
    for (index, pair) in rows.iter().enumerate() {
        let row = Row::decode(&pair.key, &pair.value)?;
        let is_live = match &row {
            Row::Put(kv) => state.keys.get(&kv.key) == Some(kv),
            Row::Grant { lease, .. } => state.leases.contains_key(lease),
            Row::Head { .. } => index == rows.len() - 1,
            Row::Deletion { .. } | Row::Revocation { .. } => false,
        };
        if !is_live {
            return Ok(Some(row));
        }
    }
    Ok(None)
}
