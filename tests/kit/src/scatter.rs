//! Pre-splits and scatters a key range with PD's `SplitAndScatterRegions`, as a client does before
//! a bulk load.

use crate::Cluster;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use yadkv_client::Client;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{GetMembersRequest, RequestHeader, SplitAndScatterRegionsRequest};

const TIMEOUT: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(100);

/// Returns a raw key of keyspace DEFAULT.
pub fn key(number: usize) -> String {
    format!("bulk/{number:06}")
}

/// Returns [`key`] encoded as a region boundary.
pub fn boundary(number: usize) -> Bytes {
    yadkv_proto::codec::encode(&[b"r\0\0\0", key(number).as_bytes()].concat())
}

/// Repeats the request until PD reports completion. Each call returns quickly with the progress so
/// far.
pub async fn split_and_scatter(cluster: &Cluster, boundaries: &[Bytes]) {
    let pd = PdClient::connect(format!("http://{}", cluster.endpoints[1])).await;
    let mut pd = pd.expect("PD is running");
    let members = pd.get_members(GetMembersRequest::default()).await;
    let header = members.expect("PD responds").into_inner().header;
    let request = SplitAndScatterRegionsRequest {
        header: header.map(|header| RequestHeader {
            cluster_id: header.cluster_id,
            ..Default::default()
        }),
        split_keys: boundaries.to_vec(),
        ..Default::default()
    };
    let started = Instant::now();
    loop {
        let response = pd.split_and_scatter_regions(request.clone()).await;
        let percent = response.map(tonic::Response::into_inner).map(|done| {
            (
                done.split_finished_percentage,
                done.scatter_finished_percentage,
            )
        });
        if matches!(percent, Ok((100, 100))) {
            return;
        }
        assert!(
            started.elapsed() < TIMEOUT,
            "split and scattered: {percent:?}"
        );
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the leader's store for the region at each boundary, in key order, or `None` if any is
/// unknown.
pub async fn leaders(client: &Client, boundaries: &[Bytes]) -> Option<Vec<u64>> {
    let wanted: BTreeSet<_> = boundaries.iter().collect();
    let regions = client.admin().regions("", 0).await.ok()?;
    let leaders = regions.into_iter().filter_map(|found| {
        let store = found.leader?.store_id;
        (store != 0 && wanted.contains(&found.region?.start_key)).then_some(store)
    });
    Some(leaders.collect::<Vec<_>>()).filter(|leaders| leaders.len() == boundaries.len())
}

/// Waits until the leaders of these regions are balanced across stores to within 10 %.
pub async fn wait_until_balanced(cluster: &Cluster, client: &Client, boundaries: &[Bytes]) {
    let (started, stores) = (Instant::now(), cluster.stores.len());
    let share = boundaries.len() / stores;
    loop {
        let mut led = BTreeMap::<u64, usize>::new();
        for store in leaders(client, boundaries).await.unwrap_or_default() {
            *led.entry(store).or_default() += 1;
        }
        if led.len() == stores && led.values().all(|led| led.abs_diff(share) <= share / 10) {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "leaders by store: {led:?}");
        tokio::time::sleep(PAUSE).await;
    }
}
