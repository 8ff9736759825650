//! A log is as large as its entries, whatever they do.
#![allow(clippy::unwrap_used, missing_docs)]

mod harness;

use harness::Cluster;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::{ApiVersion, RawBatchDeleteRequest};
use yadkv_storage_core::config::Config;

#[test]
fn a_log_of_deletions_is_shortened_by_its_bytes() {
    let config = Config {
        log_bytes: 64 << 10,
        ..Config::default()
    };
    let mut cluster = Cluster::with_config(&[""], config);
    while cluster.leader(1).is_none() {
        cluster.tick();
    }
    let leads = cluster.leader(1).unwrap();
    let mut begins_after = |keys: u32| {
        let delete = RawBatchDeleteRequest {
            context: Some(Box::new(cluster.context(leads, b"0", ApiVersion::V1))),
            keys: (0..keys).map(|key| format!("{key:0100}").into()).collect(),
            ..Default::default()
        };
        cluster.call(leads, delete.into());
        (0..5).for_each(|_| cluster.tick());
        let worker = &cluster.stores[&leads].running.as_ref().unwrap().worker;
        worker.peer(RegionId(1)).unwrap().node().truncated_index()
    };
    let first = begins_after(1);
    assert_eq!(begins_after(400), first);
    assert!(begins_after(400) > first);
}
