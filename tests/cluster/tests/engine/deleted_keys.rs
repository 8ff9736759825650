//! Scans among many deleted keys miss no write, although their threads pause between a snapshot and its use.

use super::{connect, total};
use futures::TryStreamExt;
use futures::future::join_all;
use std::cell::Cell;
use yadkv_client::{Client, Pair, ScanOptions, TransactionClient};
use yadkv_test_kit::regions::split_at;
use yadkv_test_kit::{Cluster, Setup};

/// More than a scan must pass to record a gap.
const DELETED_KEYS: usize = 150;
const SCANNERS: usize = 4;

/// Runs `work`, while several tasks repeat `scan`.
async fn beside_scans(work: impl Future<Output = ()>, scan: impl AsyncFn()) {
    let is_done = Cell::new(false);
    let scanner = async |_| {
        while !is_done.get() {
            scan().await;
        }
    };
    let work = async {
        work.await;
        is_done.set(true);
    };
    tokio::join!(work, join_all((0..SCANNERS).map(scanner)));
}

/// Each marker is put before the previous one is deleted, so every state has one.
async fn every_raw_page_has_a_marker(client: &Client) {
    let raw = client.raw();
    let key = |number: usize| format!("raw/{number:05}");
    let deleted = Vec::from_iter((0..20 * DELETED_KEYS).map(key));
    raw.batch_put(deleted.iter().map(|key| (key, "")))
        .await
        .unwrap();
    raw.batch_delete(&deleted).await.unwrap();
    let marker = |round: usize| key(round * 7 * DELETED_KEYS % (deleted.len() - 1));
    raw.put(marker(0), "").await.unwrap();
    let moves = async {
        for round in 1..300 {
            raw.put(marker(round), "").await.unwrap();
            raw.delete(marker(round - 1)).await.unwrap();
        }
    };
    beside_scans(moves, async || {
        let page = raw.scan_all("raw/", "raw0", ScanOptions::default()).await;
        assert_ne!(page.unwrap(), []);
    })
    .await;
}

/// Each commit has a key in another region, so it leaves locks that are removed after the client has its result.
async fn no_increment_is_lost(transactions: &TransactionClient) {
    let increments = async {
        for round in 0..60_u8 {
            let increment = transactions.retry(async |transaction| {
                let scan = transaction.scan_prefix("z/", ScanOptions::default());
                let pairs: Vec<Pair> = scan.try_collect().await?;
                let balance = pairs.first().map_or(0, |pair| pair.value[0]);
                transaction.put("a/primary", "")?;
                transaction.put("z/balance", vec![balance + 1])?;
                for number in 0..DELETED_KEYS {
                    transaction.delete(format!("z/deleted/{number}"))?;
                }
                Ok(balance)
            });
            assert_eq!(increment.await.unwrap(), round);
        }
    };
    beside_scans(increments, async || {
        let bystander = transactions.begin().await.unwrap();
        let scan = bystander.scan_prefix("z/", ScanOptions::default());
        scan.try_collect::<Vec<Pair>>().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_that_skip_gaps_miss_no_marker_and_no_lock() {
    let cluster = Cluster::start_with(Setup {
        pauses: true,
        ..Setup::default()
    });
    let client = connect(&cluster).await;
    split_at(&client.admin(), "m").await;
    let gaps = || total(&cluster, "yadkv_store_shortcuts_total{shortcut=\"gap\"}");

    every_raw_page_has_a_marker(&client).await;
    let raw_gaps = gaps();
    no_increment_is_lost(&client.transactions()).await;
    assert!(0.0 < raw_gaps && raw_gaps < gaps());
}
