//! Compaction may drop a value only when its own region's durable clock has passed its expiry.

use crate::harness::Cluster;
use std::sync::Arc;
use yadkv_engine::{Durability, Engine, LogEngine, WriteBatch};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawPutRequest};
use yadkv_storage_core::raw::ttl::{self, ExpiryFilter};
use yadkv_storage_core::region::layout::RAW;
use yadkv_storage_core::region::registry::RegionRegistry;

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&["", "m"]);
    wait(&mut cluster, 3);
    cluster
}

fn wait(cluster: &mut Cluster, seconds: u64) {
    (0..10 * seconds).for_each(|_| cluster.tick());
}

/// Writes a pair to region 1 that takes 100 bytes with a TTL.
fn put(cluster: &mut Cluster, key: &'static str, ttl: u64) {
    let leader = cluster.leader(1).unwrap();
    let context = Some(Box::new(cluster.context(
        leader,
        key.as_bytes(),
        ApiVersion::V1,
    )));
    let put = RawPutRequest {
        context,
        key: key.into(),
        value: vec![0; 90].into(),
        ttl,
        ..Default::default()
    };
    cluster.call(leader, put.into());
}

fn registry(cluster: &Cluster) -> &RegionRegistry {
    &cluster.stores[&1]
        .running
        .as_ref()
        .unwrap()
        .dispatcher
        .store_state
        .regions
}

#[test]
fn the_filter_uses_the_durable_clock_of_each_region() {
    let mut cluster = cluster();
    for (key, ttl) in [("a", 3), ("b", 100), ("c", 0)] {
        put(&mut cluster, key, ttl);
    }
    wait(&mut cluster, 1);
    let kv = cluster.stores[&1].kv.clone();
    kv.sync().unwrap();
    wait(&mut cluster, 5);
    // The last pair has the expired value under a key of the other region, whose clock is behind.
    let dropped = || {
        let filter = ExpiryFilter::load(&kv, registry(&cluster)).unwrap();
        [(b"a", b"a"), (b"b", b"b"), (b"c", b"c"), (b"m", b"a")]
            .map(|(key, value_of)| filter.drops(key, &kv.get(RAW, value_of).unwrap().unwrap()))
    };
    assert_eq!(dropped(), [false; 4], "a crash would turn the clock back");
    kv.sync().unwrap();
    assert_eq!(dropped(), [true, false, false, false]);
}

#[test]
fn a_region_is_reported_once_when_a_quarter_has_expired() {
    let mut cluster = cluster();
    let kv: Arc<dyn Engine> = Arc::new(cluster.stores[&1].kv.clone());
    let expired = |cluster: &Cluster| {
        ttl::find_expired(&kv, &registry(cluster).get(RegionId(1)).unwrap()).unwrap()
    };
    assert_eq!(expired(&cluster), None);
    for (key, ttl) in [("a", 2), ("b", 8), ("c", 1000), ("d", 0), ("e", 0)] {
        put(&mut cluster, key, ttl);
    }
    wait(&mut cluster, 5);
    assert_eq!(expired(&cluster), None);
    wait(&mut cluster, 6);
    assert_eq!([expired(&cluster), expired(&cluster)], [Some(200), None]);
    cluster.crash(1);
    cluster.start(1);
    assert_eq!(expired(&cluster), Some(200), "the values are still on disk");
}

#[test]
fn a_region_is_reported_although_a_compaction_has_dropped_its_values_first() {
    let mut cluster = cluster();
    let kv: Arc<dyn Engine> = Arc::new(cluster.stores[&1].kv.clone());
    let view = registry(&cluster).get(RegionId(1)).unwrap();
    let expired = || ttl::find_expired(&kv, &view).unwrap();
    put(&mut cluster, "a", 3);
    put(&mut cluster, "b", 0);
    wait(&mut cluster, 1);
    assert_eq!(expired(), None);
    wait(&mut cluster, 5);
    let mut compaction = WriteBatch::new();
    compaction.delete(RAW, "a");
    kv.write(compaction, Durability::Synced).unwrap();
    assert_eq!([expired(), expired()], [Some(0), None]);
}
