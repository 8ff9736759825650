//! MVCC garbage collection removes old versions automatically, unless a GC barrier protects them.

use std::time::Duration;
use yadkv_client::{Client, Options, TransactionClient, TransactionError};
use yadkv_proto::kvrpcpb::LockInfo;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{
    DeleteGcBarrierRequest, GetGcStateRequest, RequestHeader, SetGcBarrierRequest,
};
use yadkv_test_kit::{Cluster, eventually, txn_split_key};

const KEYS: u64 = 40;
const TIMES: u64 = 30;
const TIMEOUT: Duration = Duration::from_secs(60);

fn key(number: u64) -> String {
    format!("k{number:02}")
}

async fn write(client: &TransactionClient, time: u64) {
    let transaction = client.begin().await.unwrap();
    for number in 0..KEYS {
        let value = format!("{time} ").repeat(if number % 2 == 0 { 1 } else { 200 });
        transaction.put(key(number), value).unwrap();
    }
    transaction.commit().await.unwrap();
}

/// Counts the lock and write records of a key.
fn version_count(cluster: &Cluster, number: u64) -> usize {
    cluster.ctl(&["mvcc", &key(number)]).len()
}

#[tokio::test(flavor = "multi_thread")]
async fn gc_collects_old_versions_up_to_a_barrier() {
    let cluster = Cluster::start(&["gc.life=2s"]);
    let boundary = txn_split_key(&key(KEYS / 2));
    cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let transactions = client.transactions();
    for time in 0..TIMES {
        write(&transactions, time).await;
    }
    let then = client.timestamp().await.unwrap();
    let mut pd = PdClient::connect(format!("http://{}", cluster.endpoints[0]))
        .await
        .unwrap();
    let members = pd.get_members(yadkv_proto::pdpb::GetMembersRequest::default());
    let header = members.await.unwrap().into_inner().header.unwrap();
    let header = Some(RequestHeader {
        cluster_id: header.cluster_id,
        ..Default::default()
    });
    let barrier = SetGcBarrierRequest {
        header: header.clone(),
        barrier_id: "backup".into(),
        barrier_ts: then.version(),
        ttl_seconds: 600,
        ..Default::default()
    };
    let set = pd.set_gc_barrier(barrier).await.unwrap().into_inner();
    assert_eq!(set.new_barrier_info.unwrap().barrier_id, "backup");
    write(&transactions, TIMES).await;

    let kept = |number| version_count(&cluster, number);
    eventually("versions before the barrier are collected", TIMEOUT, || {
        (0..KEYS).all(|number| kept(number) == 2).then_some(())
    });
    let snapshot = transactions.snapshot(then);
    let value = snapshot.get(key(2)).await.unwrap().unwrap();
    assert_eq!(value, format!("{} ", TIMES - 1));
    let held = eventually("ctl reports what blocks GC", TIMEOUT, || {
        let gc = cluster.ctl(&["gc"]).remove(0);
        (!gc["held_by"].is_null()).then_some(gc)
    });
    assert_eq!(held["held_by"]["barrier"], "backup", "{held}");
    let state = GetGcStateRequest {
        header: header.clone(),
        ..Default::default()
    };
    let state = pd.get_gc_state(state).await.unwrap().into_inner();
    assert_eq!(state.gc_state.unwrap().txn_safe_point, then.version());

    let delete = DeleteGcBarrierRequest {
        header,
        barrier_id: "backup".into(),
        ..Default::default()
    };
    pd.delete_gc_barrier(delete).await.unwrap();
    eventually("the remaining old versions are collected", TIMEOUT, || {
        (0..KEYS).all(|number| kept(number) == 1).then_some(())
    });
    let missed = snapshot.get(key(2)).await;
    assert!(
        matches!(missed, Err(TransactionError::TooOld { .. })),
        "{missed:?}"
    );
    let found = transactions
        .begin()
        .await
        .unwrap()
        .get(key(3))
        .await
        .unwrap();
    assert_eq!(found.unwrap(), format!("{TIMES} ").repeat(200));
    eventually("no garbage is left", TIMEOUT, || {
        (cluster.ctl(&["gc"])[0]["garbage_rows"] == 0).then_some(())
    });
    println!("{}", cluster.run(&["ctl", "--pd", &cluster.pd(), "gc"]));
    cluster.assert_no_crashes();
}

/// A slow client may try to resolve a lock after GC has removed the transaction's record from the
/// primary, while the secondary still has its own.
#[tokio::test(flavor = "multi_thread")]
async fn resolving_a_lock_after_gc_keeps_the_committed_value() {
    let cluster = Cluster::start(&["gc.life=2s"]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let transactions = client.await.unwrap().transactions();
    let both = transactions.begin().await.unwrap();
    for number in 0..2 {
        both.put(key(number), "both").unwrap();
    }
    both.commit().await.unwrap();
    let states = cluster.ctl(&["mvcc", &key(1)]);
    let lock_version = states[0]["start_ts"].as_u64().unwrap();
    let alone = transactions.begin().await.unwrap();
    alone.put(key(0), "alone").unwrap();
    alone.commit().await.unwrap();
    eventually("the primary's old version is collected", TIMEOUT, || {
        (version_count(&cluster, 0) == 1).then_some(())
    });
    let stored = |number| [b"x\0\0\0", key(number).as_bytes()].concat().into();
    let lock = LockInfo {
        primary_lock: stored(0),
        key: stored(1),
        lock_version,
        lock_ttl: 1,
        txn_size: 2,
        ..LockInfo::default()
    };
    transactions.settle(lock).await.unwrap();
    let found = transactions.begin().await.unwrap().get(key(1)).await;
    assert_eq!(found.unwrap().unwrap(), "both");
}
