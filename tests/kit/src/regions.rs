//! Finds, splits and merges regions by the transactional keys of keyspace DEFAULT, as an application writes them.

use crate::poll::wait_for;
use crate::{Cluster, http};
use bytes::Bytes;
use serde_json::Value;
use yadkv_client::{AdminClient, Client, Options};
use yadkv_proto::{codec, metapb};

/// Returns the key as requests carry it, with the prefix of the keyspace.
pub fn wire_key(key: &str) -> Bytes {
    [b"x\0\0\0", key.as_bytes()].concat().into()
}

/// Returns the key as it appears in region boundaries.
pub fn boundary(key: &str) -> Bytes {
    codec::encode(&wire_key(key))
}

/// Connects the SDK with its default options.
pub async fn connect(cluster: &Cluster) -> Client {
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    client.await.expect("the SDK connects")
}

/// Returns the region that contains the key and its leader, once PD knows one.
pub async fn locate(admin: &AdminClient, key: &str) -> (metapb::Region, metapb::Peer) {
    wait_for(&format!("the region of {key} has a leader"), async || {
        let found = admin.region_by_key(boundary(key)).await.ok()??;
        found.region.zip(found.leader.filter(|peer| peer.id != 0))
    })
    .await
}

/// Makes the key a region boundary, unless it is one already.
pub async fn split_at(admin: &AdminClient, key: &str) {
    wait_for(&format!("a region starts at {key}"), async || {
        if locate(admin, key).await.0.start_key == boundary(key) {
            return Some(());
        }
        // A concurrent split or merge can make this attempt fail.
        let _ = admin.split_regions([boundary(key)], None).await;
        None
    })
    .await;
}

/// Merges the region that ends at the key into the region that starts there.
pub async fn merge_at(cluster: &Cluster, admin: &AdminClient, key: &str) {
    wait_for(&format!("no region starts at {key}"), async || {
        let (right, _) = locate(admin, key).await;
        if right.start_key != boundary(key) {
            return Some(());
        }
        let regions = admin.regions("", 1024).await.ok()?;
        let mut regions = regions.into_iter().filter_map(|found| found.region);
        let left = regions.find(|region| region.end_key == right.start_key)?;
        // PD refuses this while the merge of an earlier attempt is in progress.
        let (source, target) = (left.id.to_string(), right.id.to_string());
        cluster.rows(&["region", "merge", &source, &target]);
        None
    })
    .await;
}

/// Waits until every replica of the key's region hibernates.
pub async fn wait_for_hibernation(cluster: &Cluster, admin: &AdminClient, key: &str) {
    wait_for(&format!("the region of {key} hibernates"), async || {
        let (region, _) = locate(admin, key).await;
        let path = format!("/regions/{}", region.id);
        let hibernates = |status: &&String| {
            let page = http::page(status, &path).ok();
            let replica = page.and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok());
            replica.is_some_and(|replica| replica["rests"] == true)
        };
        (cluster.status.iter().filter(hibernates).count() >= region.peers.len()).then_some(())
    })
    .await;
}
