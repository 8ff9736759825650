//! Stores use a large machine, keep serving during flushes, and give disk space back.

mod benchmark;
mod cold_reads;
mod dashboard_metrics;
mod deleted_keys;
mod flushes;
mod scan_pages;
mod space;
mod threads;

use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use yadkv_client::RawClient;
use yadkv_test_kit::http::page;
use yadkv_test_kit::regions::connect;
use yadkv_test_kit::{Cluster, eventually, random_value};

const TIMEOUT: Duration = Duration::from_secs(120);
const VALUE_BYTES: usize = 16 << 10;
/// The number of values in one MiB.
const MIB: u64 = 64;

/// Scatters consecutive numbers over the key space, so that all SST files overlap.
fn key(number: u64) -> Vec<u8> {
    number.reverse_bits().to_be_bytes().into()
}

async fn fill(raw: &RawClient, numbers: Range<u64>, ttl: Option<Duration>) {
    let put = async |number| {
        let (key, value) = (key(number), random_value(number, VALUE_BYTES));
        match ttl {
            Some(ttl) => raw.put_with_ttl(key, value, ttl).await.unwrap(),
            None => raw.put(key, value).await.unwrap(),
        }
    };
    stream::iter(numbers).for_each_concurrent(32, put).await;
}

async fn assert_present(raw: &RawClient, numbers: Range<u64>) {
    for number in numbers {
        let found = raw.get(key(number)).await.unwrap();
        assert!(
            found == Some(random_value(number, VALUE_BYTES).into()),
            "key {number}"
        );
    }
}

fn assert_replicas_agree(cluster: &Cluster) {
    for region in cluster.ctl(&["region"]) {
        eventually("the replicas agree", TIMEOUT, || {
            cluster.rows(&["region", "check", &region["id"].to_string()])
        });
    }
}

/// Returns the sum of a series over all stores.
fn total(cluster: &Cluster, series: &str) -> f64 {
    let stores = cluster.status.iter();
    stores
        .filter_map(|store| scrape(store).remove(series))
        .sum()
}

/// Returns a server's metrics by name and labels, or none if it does not respond.
fn scrape(address: &str) -> BTreeMap<String, f64> {
    let (_, text) = page(address, "/metrics").unwrap_or_default();
    let samples = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '));
    samples
        .map(|(series, value)| (series.to_owned(), value.parse().unwrap()))
        .collect()
}
