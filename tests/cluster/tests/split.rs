//! Size-based and manual region splits, while clients keep running.

use std::time::{Duration, Instant};
use yadkv_client::{Api, Client, Options};
use yadkv_proto::api::CUTS_MAX;
use yadkv_test_kit::demo::{import, packages, read_back, scan_both_ways};
use yadkv_test_kit::load::Load;
use yadkv_test_kit::{Cluster, scatter};

/// The longest time that a store delays a split response while it reports the split to PD.
const REPORT_WAIT: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(20);

async fn client(cluster: &Cluster, api: Api) -> Client {
    let options = Options {
        api,
        ..Options::default()
    };
    let endpoints = cluster.endpoints.clone();
    Client::connect(endpoints, options).await.unwrap()
}

fn user(number: u64) -> String {
    format!("user{number:016}")
}

/// Returns the start keys of all regions that PD knows.
async fn boundaries(client: &Client) -> Vec<Vec<u8>> {
    let regions = client.admin().regions("", 0).await.unwrap();
    let descriptors = regions.into_iter().filter_map(|found| found.region);
    descriptors
        .map(|region| region.start_key.to_vec())
        .collect()
}

/// Package names share long prefixes, and keys of both API versions share one region map.
#[tokio::test(flavor = "multi_thread")]
async fn regions_split_by_key_count_while_a_store_is_down() {
    let records = packages();
    let mut cluster = Cluster::start(&["region.split_keys=2000", "store.memory=256MiB"]);
    for api in [Api::V1, Api::default()] {
        let client = client(&cluster, api.clone()).await;
        let raw = client.raw();
        raw.delete("ready").await.unwrap();
        let before = boundaries(&client).await.len();
        let victim = cluster.stores.len() - 1;
        import(&raw, &records, || cluster.stores[victim].kill()).await;
        read_back(&raw, &records).await;
        cluster.stores[victim].start();
        scan_both_ways(&raw, &records).await;
        read_back(&raw, &records).await;
        // A region splits at 3000 keys. Allow for writes that arrive before its size check.
        let least = records.len() / 4000;
        let mut after = 0;
        for _ in 0..500 {
            after = boundaries(&client).await.len() - before;
            if after >= least {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        println!("{api:?}: {} records in {after} more regions", records.len());
        assert!(after >= least, "{after} more regions, {least} expected");
        scan_both_ways(&raw, &records).await;
        let sum = raw.checksum("", "").await.unwrap();
        assert_eq!(sum.total_kvs, records.len() as u64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn manual_splits_cause_no_client_errors() {
    // If leadership moves before the split is applied, the client may learn of the split from any
    // store at any time. Balancing is off to prevent that.
    let cluster = Cluster::start(&[
        "store.memory=256MiB",
        "schedule.balance_leaders=false",
        "schedule.balance_load=false",
    ]);
    let client = client(&cluster, Api::V1).await;
    // The workload must see splits only as short delays.
    let load = Load::start(&client.raw(), 16, |writer, number| {
        format!("{}-{writer}", user((number * 97 + writer * 131) % 10_000))
    })
    .with_timeout(Duration::from_secs(10));
    for number in [5000, 2500, 7500] {
        load.wait_for_progress(100, "before a split");
        let key = user(number);
        let started = Instant::now();
        let regions = client
            .admin()
            .split_regions([key.clone().into()], None)
            .await
            .unwrap();
        assert_eq!(regions.len(), 2);
        assert_eq!(regions[0].end_key, key.as_bytes());
        assert_eq!(regions[1].start_key, key.as_bytes());
        // PD learns of the split before the client does, unless the report takes longer than
        // `REPORT_WAIT`.
        let is_in_time = started.elapsed() < REPORT_WAIT;
        let boundary = key.into_bytes();
        while !boundaries(&client).await.contains(&boundary) {
            assert!(!is_in_time, "the client learned of the split before PD");
            assert!(started.elapsed() < TIMEOUT, "PD lacks the boundary");
        }
    }
    let many: Vec<_> = (1..100)
        .map(|number| user(number * 100 + 7).into())
        .collect();
    let regions = client.admin().split_regions(many, None).await.unwrap();
    assert_eq!(regions.len(), 99 + 4, "four regions were split");
    load.wait_for_progress(1000, "after the splits");
    load.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_split_keys_are_rejected() {
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    let ctl = |args: &[&str]| cluster.yadkv(&[&["ctl", "--pd", &pd, "region"], args].concat());
    let run = |args: &[&str]| ctl(&[&["split"], args].concat());
    let done = run(&["k", "m", "--json"]);
    assert!(done.status.success(), "{done:?}");
    assert_eq!(String::from_utf8_lossy(&done.stdout).lines().count(), 3);
    let whole = |args: &[&str], reason: &str| {
        let output = run(args);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!output.status.success() && text.contains(reason), "{text}");
    };
    whole(&["k"], "is already a region boundary: omit it");
    whole(&["kk", "kk"], "is not above the one before it");
    whole(&["z", "--region", "999999"], "not in region 999999");
    whole(
        &[r"dog\x00\x00\x00\x00\x00\xfax"],
        "separates rows of one encoded key: split at its first 9 bytes",
    );
    whole(&[], "required arguments were not provided");
    let regions = ctl(&["--json"]);
    assert_eq!(String::from_utf8_lossy(&regions.stdout).lines().count(), 8);
    // The health of a new region's peers is not known yet, so they have no marks.
    let table = String::from_utf8(run(&["p"]).stdout).unwrap();
    assert!(table.contains("stores ") && !table.contains('('), "{table}");
}

/// A client pre-splits and scatters a range before a bulk load.
#[tokio::test(flavor = "multi_thread")]
async fn split_and_scatter_spreads_leaders() {
    // Balancing is off, so only the scatter can spread the leaders.
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = client(&cluster, Api::default()).await;
    let wanted: Vec<_> = (0..60).map(scatter::boundary).collect();
    scatter::split_and_scatter(&cluster, &wanted).await;
    let there = boundaries(&client).await;
    assert!(
        wanted
            .iter()
            .all(|boundary| there.contains(&boundary.to_vec()))
    );
    scatter::wait_until_balanced(&cluster, &client, &wanted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn split_keys_beyond_one_batch_are_applied() {
    let cluster = Cluster::start(&["schedule.balance_leaders=false", "region.rest_after=1s"]);
    let client = client(&cluster, Api::default()).await;
    let wanted: Vec<_> = (0..2 * (CUTS_MAX + 2)).map(scatter::boundary).collect();
    let (of_stores, of_pd) = wanted.split_at(wanted.len() / 2);
    let parts = client.admin().split_regions(of_stores.to_vec(), None).await;
    let starts = parts.unwrap().into_iter().map(|part| part.start_key);
    assert!(starts.skip(1).eq(of_stores.iter().cloned()));
    scatter::split_and_scatter(&cluster, of_pd).await;
    let there = boundaries(&client).await;
    assert!(
        wanted
            .iter()
            .all(|boundary| there.contains(&boundary.to_vec()))
    );
}
