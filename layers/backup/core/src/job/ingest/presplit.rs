//! Splits the empty ranges of a load into regions of the cluster's size, and lets PD spread them.
//! Moving a region costs little while it is empty.

use super::target::Part;
use crate::error::Result;
use crate::job::metadata::cluster_metadata;
use bytes::Bytes;
use std::time::Duration;
use yadkv_client::Client;
use yadkv_proto::codec;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Region, StoreState};

/// The size at which the stores split a region.
struct RegionSize {
    bytes: u64,
    rows: u64,
}

/// The stores' default region size, for a cluster whose stores have not reported theirs yet.
const DEFAULT_SIZE: RegionSize = RegionSize {
    bytes: 256 << 20,
    rows: 2_500_000,
};
const KEYS_PER_REQUEST: usize = 256;
/// The number of requests for one set of keys. The stores split what is left once it has filled.
const REQUESTS_MAX: u32 = 10;
/// Balancing counts as finished once no replica has moved for this long.
const QUIET: Duration = Duration::from_secs(2);

pub(super) async fn run(client: &Client, parts: &[Part], balance_wait: Duration) -> Result<()> {
    let size = match cluster_metadata(client).await? {
        reported if reported.split_bytes == 0 => DEFAULT_SIZE,
        reported => RegionSize {
            bytes: reported.split_bytes,
            rows: reported.split_keys,
        },
    };
    let keys = split_keys(client, parts, size);
    for keys in keys.chunks(KEYS_PER_REQUEST) {
        for _ in 0..REQUESTS_MAX {
            if client.admin().split_and_scatter(keys).await? == 100 {
                break;
            }
        }
    }
    match keys.iter().min() {
        Some(first) => wait_for_balance(client, first, keys.len() as u32, balance_wait).await,
        None => Ok(()),
    }
}

/// Returns routing keys at the starts of pieces, about one region apart.
fn split_keys(client: &Client, parts: &[Part], size: RegionSize) -> Vec<Bytes> {
    let mut keys = Vec::new();
    for parts in parts.chunk_by(|left, right| left.space == right.space) {
        let space = client.space(parts[0].space);
        let mut bytes = 0_u64;
        let mut rows = 0_u64;
        for (start, piece) in parts.iter().flat_map(Part::beginnings) {
            if bytes >= size.bytes || rows >= size.rows {
                keys.push(space.routing_range(&KeyRange::new(start, "")).start);
                bytes = 0;
                rows = 0;
            }
            bytes = bytes.saturating_add(piece.bytes);
            rows = rows.saturating_add(piece.rows);
        }
    }
    keys.dedup();
    keys.retain(|key| !key.is_empty() && codec::is_legal_border(key));
    keys
}

async fn wait_for_balance(
    client: &Client,
    first: &Bytes,
    count: u32,
    limit: Duration,
) -> Result<()> {
    let admin = client.admin();
    let runtime = client.runtime();
    let stores = admin.stores(false).await?;
    let stores = stores
        .iter()
        .filter(|store| store.state() == StoreState::Up)
        .count();
    let started = runtime.now();
    let mut before = Vec::new();
    while runtime.now().since(started) < limit {
        let regions = admin.regions(first.clone(), count).await?;
        let regions: Vec<Region> = regions
            .into_iter()
            .filter_map(|found| found.region)
            .collect();
        if regions == before || regions.iter().all(|region| region.peers.len() >= stores) {
            break;
        }
        before = regions;
        runtime.sleep(QUIET).await;
    }
    Ok(())
}
