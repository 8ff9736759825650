//! Many busy clients cost no other one its lease, its watch or its login.

use super::CLUSTER;
use bytes::Bytes;
use futures::future::{join, join_all};
use serde_json::json;
use std::time::Duration;
use yadkv_etcd_core::proto::etcdserverpb::request_op::Request;
use yadkv_etcd_core::proto::etcdserverpb::{
    AuthenticateRequest, AuthenticateResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    RangeRequest, RangeResponse, WatchCreateRequest,
};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::doctor::Diagnosis;
use yadkv_test_kit::etcd::{self, Etcd};
use yadkv_test_kit::eventually;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::{TIMEOUT, wait_for};
use yadkv_test_kit::process::{cpu_seconds, resident_mib};

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_does_not_wait_behind_large_writes() {
    const TTL: i64 = 5;
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start(&cluster, 2);
    let leader = fronts.leader();
    let renew = async |front: usize| {
        let etcd = Etcd::of(&fronts, front);
        let lease = etcd.grant(TTL).await.unwrap();
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_millis(1700)).await;
            assert_eq!(
                etcd.renew(lease).await.unwrap(),
                TTL,
                "through front {front}"
            );
        }
    };
    let value = Bytes::from(vec![1; 1_000_000]);
    let writers = (0..250).map(|number| {
        let (etcd, value) = (Etcd::of(&fronts, leader), value.clone());
        async move {
            loop {
                // The writers' own requests may time out.
                let _ = etcd.put(format!("large/{number}"), value.clone()).await;
            }
        }
    });
    tokio::select! {
        _ = join_all([leader, fronts.follower()].map(renew)) => {}
        _ = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            join_all(writers).await
        } => unreachable!("the writers never end"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_that_cannot_start_in_half_of_their_timeout_are_refused() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    // The first range takes one turn, and the second three.
    for keys in [4000, 12_000] {
        etcd.fill(keys, 0).await;
        overload_with_counts(&etcd, keys).await;
    }
}

async fn overload_with_counts(etcd: &Etcd, keys: usize) {
    let hasty = etcd.with_timeout(Duration::from_millis(400));
    // A count takes the front long, and the client no time.
    let request = RangeRequest {
        key: etcd::ALL,
        range_end: etcd::ALL,
        count_only: true,
        ..Default::default()
    };
    let count = async |etcd: &Etcd| {
        let response = etcd.call::<RangeResponse>("/etcdserverpb.KV/Range", request.clone());
        response.await.map(|response| response.count as usize)
    };
    let mut calls = 64;
    let refusal = wait_for("a burst is served in part", async || {
        calls = (2 * calls).min(8192);
        let results = join_all((0..calls).map(|_| count(&hasty))).await;
        results.iter().flatten().find(|count| **count == keys)?;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.find(|error| error.code() == tonic::Code::ResourceExhausted)
    })
    .await;
    assert_eq!(refusal.message(), "etcdserver: too many requests");
    for patient in join_all((0..calls).map(|_| count(etcd))).await {
        assert_eq!(patient.unwrap(), keys);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn thousands_of_logins_at_once_all_succeed() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    for (method, request) in [
        ("user/add", json!({"name": "root", "password": "secret"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("enable", json!({})),
    ] {
        fronts.call(0, &format!("auth/{method}"), &request).unwrap();
    }
    let etcd = Etcd::of(&fronts, 0);
    let log_in = |password: &str| {
        let request = AuthenticateRequest {
            name: "root".into(),
            password: password.into(),
        };
        etcd.call::<AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", request)
    };
    for login in join_all((0..2000).map(|_| log_in("secret"))).await {
        login.unwrap();
    }
    assert!(log_in("wrong").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_revision_exists_once_for_all_its_watchers() {
    const KEYS: usize = 50_000;
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    let etcd = Etcd::of(&fronts, 0);
    etcd.fill(KEYS, 0).await;
    let with_previous = WatchCreateRequest {
        prev_kv: true,
        ..etcd::of_all(0)
    };
    let watch = async |create: &WatchCreateRequest| {
        Etcd::of(&fronts, 0).watch_each(vec![create.clone()]).await
    };
    let mut whole = join_all([&with_previous; 60].map(watch)).await;
    let mut in_fragments = watch(&WatchCreateRequest {
        fragment: true,
        ..with_previous
    })
    .await;
    let resident = || resident_mib(fronts.processes[0].id().unwrap()).unwrap();
    let before = resident();
    let revision = etcd.delete_all().await;
    etcd.put("later", "1").await.unwrap();

    let events = whole[0].next().await.unwrap().events;
    assert_eq!(events.len(), KEYS);
    for (number, event) in events.iter().enumerate() {
        let previous = event.prev_kv.as_ref().unwrap();
        assert_eq!(
            (&previous.key, &previous.value[..]),
            (&etcd::key(number), &b"value"[..])
        );
        assert_eq!(etcd::revision_of(event), revision);
    }
    let mut joined = Vec::new();
    while joined.len() < KEYS {
        let response = in_fragments.next().await.unwrap();
        joined.extend(response.events);
        assert_eq!(response.fragment, joined.len() < KEYS);
    }
    assert!(joined == events);
    // The other watchers have 59 times 6 MB to read.
    let growth = resident() - before;
    assert!(growth < 100.0, "{growth} MiB");
    assert!(whole[59].next().await.unwrap().events == events);
    assert_eq!(whole[59].events_through(revision + 1).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_do_not_read_give_way_even_to_a_list_that_exceeds_the_budget() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start_with(&cluster, 2, &["etcd.unsent=16MiB"]);
    let [leader, follower] =
        [fronts.leader(), fronts.follower()].map(|front| Etcd::of(&fronts, front));
    let mut prompt = Etcd::of(&fronts, fronts.leader()).watch(0).await;
    let stalled = Vec::from_iter((0..8).map(|_| Etcd::of(&fronts, fronts.leader())));
    let _unread = join_all(stalled.iter().map(|etcd| etcd.watch(0))).await;
    for count in 1..=20 {
        let revision = follower
            .put(etcd::key(count), vec![0; 1 << 20])
            .await
            .unwrap();
        assert_eq!(prompt.events_through(revision).await.len(), 1);
    }
    for etcd in [leader, follower] {
        assert_eq!(etcd.all().await.unwrap().len(), 20);
    }
    let finding = format!(
        "{} holds a client back: the client 127.0.0.1 asks for more",
        fronts.url(fronts.leader())
    );
    eventually("the doctor names the client", TIMEOUT, || {
        Diagnosis::of(&cluster)
            .problems("clients")
            .contains(&finding)
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_costs_its_watchers_linear_time() {
    let cluster = CLUSTER.get();
    let cost = async |keys: usize| {
        let fronts = Fronts::start(&cluster, 1);
        let etcd = Etcd::of(&fronts, 0);
        let id = etcd.grant(600).await.unwrap();
        etcd.fill(keys, id).await;
        let creations = (0..keys).map(|number| WatchCreateRequest {
            key: etcd::key(number),
            ..Default::default()
        });
        let mut watch = etcd.watch_each(creations.collect()).await;
        let cpu = || cpu_seconds(fronts.processes[0].id().unwrap());
        let before = cpu();
        let revoked = etcd.call::<LeaseRevokeResponse>(
            "/etcdserverpb.Lease/LeaseRevoke",
            LeaseRevokeRequest { id },
        );
        revoked.await.unwrap();
        for _ in 0..keys {
            let response = watch.next().await.unwrap();
            let keys = Vec::from_iter(
                response
                    .events
                    .into_iter()
                    .map(|event| event.kv.unwrap().key),
            );
            assert_eq!(keys, [etcd::key(response.watch_id as usize)]);
        }
        cpu() - before
    };
    // The kernel counts CPU time in hundredths of a second.
    let (few, many) = (cost(4000).await.max(0.1), cost(40_000).await);
    assert!(many < 30.0 * few, "{few} s and {many} s of CPU");
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_do_not_outrun_the_cleaner() {
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start_with(&cluster, 1, &["etcd.retention=1s", "etcd.memory=32MiB"]);
    let writers = (0..32).map(|writer| {
        let etcd = Etcd::of(&fronts, 0);
        async move {
            // Together they write four times the limit.
            for _ in 0..320 {
                let puts = (0..128).map(|number| etcd::put(etcd::key(128 * writer + number), 0));
                // On a busy machine the cleaner slows the writers to an overload. Running out of memory is another error.
                while let Err(error) = etcd.txn(puts.clone()).await {
                    assert_eq!(error.message(), "etcdserver: too many requests");
                }
            }
        }
    });
    join_all(writers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_does_not_wait_behind_expensive_transactions() {
    const TTL: i64 = 5;
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start(&cluster, 1);
    let light = Etcd::of(&fronts, 0);
    light.fill(5000, 0).await;
    let lease = light.grant(TTL).await.unwrap();
    let connections = Vec::from_iter((0..100).map(|_| Etcd::of(&fronts, 0)));
    let greedy = connections
        .iter()
        .cycle()
        .take(2500)
        .enumerate()
        .map(async |(number, etcd)| {
            // Half of them only read.
            let first = [etcd::put(etcd::key(0), 0), etcd::count()][number % 2].clone();
            let operations = [vec![first], vec![etcd::count(); 127]].concat();
            loop {
                // Their own requests may time out.
                let _ = etcd.txn(operations.clone()).await;
            }
        });
    let renewals = async {
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_millis(1700)).await;
            assert_eq!(light.renew(lease).await.unwrap(), TTL);
        }
    };
    let puts = async {
        for _ in 0..8 {
            tokio::time::sleep(Duration::from_millis(1700)).await;
            light.put("light", "1").await.unwrap();
        }
    };
    tokio::select! {
        _ = join(renewals, puts) => {}
        _ = join_all(greedy) => unreachable!("they never end"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_through_a_follower_fail_no_other_write_and_do_not_fill_the_leader() {
    let cluster = Cluster::start(&[]);
    let fronts = Fronts::start_with(&cluster, 2, &["etcd.unsent=256MiB"]);
    let [greedy, light] = [(); 2].map(|()| Etcd::of(&fronts, fronts.follower()));
    let leader = fronts.processes[fronts.leader()].id().unwrap();
    for number in 0..40 {
        light
            .put(etcd::key(number), vec![0; 1 << 20])
            .await
            .unwrap();
    }
    let list = Request::RequestRange(RangeRequest {
        key: etcd::ALL,
        range_end: etcd::ALL,
        ..Default::default()
    });
    let lists = (0..100).map(async |_| {
        // Its own requests may time out.
        let _ = greedy
            .txn([etcd::put("greedy".into(), 0), list.clone()])
            .await;
    });
    let puts = async {
        loop {
            light.put("light", "1").await.unwrap();
            let resident = resident_mib(leader).unwrap();
            assert!(resident < 1000.0, "{resident} MiB");
        }
    };
    tokio::select! {
        _ = join_all(lists) => {}
        () = puts => unreachable!("they never end"),
    }
    light.put("light", "2").await.unwrap();
}
