//! A Zipfian read workload that creates a hot region, and a measure of how evenly the stores serve
//! it.
//!
//! The workload panics if a request fails or a key is missing.

use crate::Cluster;
use crate::http::page;
use crate::poll::TIMEOUT;
use crate::workers::Workers;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use yadkv_client::RawClient;

/// The number of keys per preload batch.
const BATCH: u64 = 500;

/// The running reader tasks.
#[derive(Debug)]
pub struct Readers(Workers<()>);

fn key(number: u64) -> Vec<u8> {
    format!("hot{number:08}").into_bytes()
}

/// The SplitMix64 finaliser.
fn mixed(state: u64) -> u64 {
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Picks a key from a Zipfian distribution with exponent 1, in which the logarithm of the rank is
/// uniform. Hashing the rank scatters the popular keys.
fn pick(records: u64, state: u64) -> u64 {
    let chance = mixed(state) as f64 / u64::MAX as f64;
    mixed((records as f64).powf(chance) as u64) % records
}

impl Readers {
    /// Preloads `records` keys and starts `clients` readers.
    pub async fn start(raw: &RawClient, clients: u64, records: u64) -> Self {
        for first in (0..records).step_by(BATCH as usize) {
            let pairs = (first..records.min(first + BATCH)).map(|at| (key(at), vec![1_u8; 100]));
            raw.batch_put(pairs)
                .await
                .expect("the cluster is available");
        }
        let next = Arc::new(AtomicU64::new(0));
        let mut readers = Workers::new(TIMEOUT);
        for _ in 0..clients {
            let raw = raw.clone();
            let next = next.clone();
            readers.spawn(|control| async move {
                while control.is_running() {
                    let wanted = key(pick(records, next.fetch_add(1, Ordering::Relaxed)));
                    let found = raw.get(wanted).await.expect("the cluster is available");
                    assert!(found.is_some(), "a record is missing");
                }
            });
        }
        Self(readers)
    }

    /// Stops the readers, and panics if any has failed.
    pub async fn stop(mut self) {
        self.0.stop().await;
    }
}

/// Returns the number of gets that each store has served.
fn answered(cluster: &Cluster) -> Vec<f64> {
    let count = |address: &String| {
        let (_, text) = page(address, "/metrics").expect("the store responds");
        let lines = text.lines().filter(|line| {
            line.starts_with("yadkv_store_request_seconds_count") && line.contains("\"RawGet\"")
        });
        let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        counts.sum()
    };
    cluster.status.iter().map(count).collect()
}

/// Returns the fraction of gets that the busiest store serves during the next `time`.
pub fn busiest(cluster: &Cluster, time: Duration) -> f64 {
    let before = answered(cluster);
    std::thread::sleep(time);
    let after = answered(cluster);
    let gets: Vec<f64> = after
        .iter()
        .zip(before)
        .map(|(one, other)| one - other)
        .collect();
    gets.iter().copied().fold(0.0, f64::max) / gets.iter().sum::<f64>().max(1.0)
}
