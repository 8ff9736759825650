//! Transactions on real processes: through the CLI, while stores are killed, and with clients that
//! die during a commit.

use futures::TryStreamExt;
use rustix::process::Signal;
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::transport::Channel;
use yadkv_client::{Client, Error, Options, ScanOptions, TransactionClient, TransactionError};
use yadkv_proto::kvrpcpb::{
    ApiVersion, CommitRequest, Context, Mutation, Op, PessimisticLockRequest, PrewriteRequest,
};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_proto::ts::Ts;
use yadkv_test_kit::backup::txn_pairs;
use yadkv_test_kit::bank::{self, Tellers};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::random::Random;
use yadkv_test_kit::{Cluster, regions, seed, txn_split_key};
use yadkv_verify::bank::Layout;

const WAIT: Duration = Duration::from_secs(60);

async fn connect(cluster: &Cluster) -> TransactionClient {
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    client.await.unwrap().transactions()
}

/// Starts a cluster with the accounts spread over four regions.
fn cluster() -> Cluster {
    let cluster = Cluster::start(&[]);
    for number in [15, 30, 45] {
        let boundary = txn_split_key(&account(number));
        cluster.run(&["ctl", "--pd", &cluster.pd(), "region", "split", &boundary]);
    }
    cluster
}

fn account(number: u64) -> String {
    format!("account/{number:02}")
}

#[tokio::test(flavor = "multi_thread")]
async fn bank_total_is_preserved_while_a_store_dies() {
    let mut cluster = Cluster::start(&[]);
    let client = regions::connect(&cluster).await;
    let layout = Layout {
        accounts: 60,
        tellers: 8,
        ..Layout::default()
    };
    let accounts = bank::open(&client, layout).await;
    let mut tellers = Tellers::start(&accounts, bank::Options::default());
    let goes_on = async |when: &str| {
        let target = tellers.workers.progress() + 200;
        let deadline = Instant::now() + Duration::from_secs(40);
        while tellers.workers.progress() < target {
            assert!(Instant::now() < deadline, "transactions stall {when}");
            assert_eq!(
                accounts.check_total(&txn_pairs(&client).await),
                Ok(()),
                "{when}"
            );
        }
    };
    goes_on("at first").await;
    cluster.stores[1].kill();
    goes_on("without a store").await;
    cluster.stores[1].start();
    goes_on("after the restart").await;
    tellers.stop().await;
    assert_eq!(tellers.ledger().error, None);
    bank::assert_total(&accounts, &txn_pairs(&client).await);
    cluster.assert_no_crashes();
}

/// Each transaction writes its number to three keys in different regions, and is cancelled at a
/// random point of the commit.
#[tokio::test(flavor = "multi_thread")]
async fn interrupted_commit_is_atomic() {
    let cluster = cluster();
    let seed = seed();
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let keys = ["account/01", "account/20", "account/50"];
    let (mine, others) = (connect(&cluster).await, connect(&cluster).await);
    let mut slowest = Duration::ZERO;
    for round in 0..40_u64 {
        let transaction = mine.begin().await.unwrap();
        for key in keys {
            transaction.put(key, round.to_string()).unwrap();
        }
        let life = random.micros(0, 9000);
        // Cancelling also prevents the background commit of the secondaries, unless it has already
        // started.
        let _ = timeout(life, transaction.commit()).await;
        let started = Instant::now();
        let found = others.begin().await.unwrap().batch_get(keys).await.unwrap();
        slowest = slowest.max(started.elapsed());
        assert!(
            found.iter().all(|value| *value == found[0]),
            "round {round}: {found:?}"
        );
    }
    // The lock TTL is 3 s.
    assert!(
        slowest < Duration::from_secs(10),
        "others waited for {slowest:?}"
    );
    cluster.assert_no_crashes();
}

#[test]
fn statements_of_a_shell_are_one_transaction() {
    let cluster = Cluster::start(&[]);
    let pd = cluster.pd();
    let txn = |args: &[&str]| cluster.yadkv(&[&["txn", "--pd", &pd], args].concat());
    let stdout_of = |args: &[&str]| String::from_utf8(txn(args).stdout).unwrap();
    assert!(txn(&["put", "a", "one two"]).status.success());
    assert_eq!(stdout_of(&["get", "a"]), "one two\n");
    assert_eq!(txn(&["get", "nothing"]).status.code(), Some(1));
    let shell = |statements: &str| {
        let mut command = std::process::Command::new(yadkv_test_kit::binary());
        let command = command
            .args(["txn", "--pd", &pd, "shell"])
            .stdin(Stdio::piped());
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        child
            .stdin
            .take()
            .unwrap()
            .write_all(statements.as_bytes())
            .unwrap();
        let output = child.wait_with_output().unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stdout).unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let (fine, out, _) =
        shell("begin\nput b 2  spaces \ndelete a\nscan\nget a\ncommit\nscan a c 5\n");
    assert!(fine);
    let lines: Vec<_> = out.lines().collect();
    assert_eq!((lines[0], lines[1]), ("b\t2  spaces ", "a: not found"));
    assert!(
        lines[2].starts_with("committed at ") && lines[3] == "b\t2  spaces ",
        "{out}"
    );
    let (fine, _, errors) = shell("begin\nput c 3\n");
    assert!(!fine && errors.contains("ended before commit"), "{errors}");
    let (fine, _, errors) = shell("begin\nfetch c\ncommit\n");
    assert!(!fine && errors.contains("not a statement"), "{errors}");
    assert_eq!(stdout_of(&["scan", "--keys-only"]), "b\n");
}

/// A lock's TTL counts from `start_ts`. Readers must not roll back a transaction just because it
/// was open for longer than the default TTL.
#[tokio::test(flavor = "multi_thread")]
async fn long_running_transaction_commits_despite_readers() {
    const OLD: Duration = Duration::from_secs(4);
    let cluster = cluster();
    let bank = connect(&cluster).await;
    let (started, mut open) = (Instant::now(), Vec::new());
    for _ in 0..300 {
        let transaction = bank.begin().await.unwrap();
        transaction.start().await.unwrap();
        open.push(transaction);
    }
    let now = Arc::new(AtomicU64::new(0));
    let keys = |number: u64| {
        [
            format!("account/01/{number}"),
            format!("account/50/{number}"),
        ]
    };
    let readers = (0..8).map(|_| {
        let (bank, now) = (bank.clone(), now.clone());
        tokio::spawn(async move {
            loop {
                let reader = bank.begin().await.unwrap();
                let both = keys(now.load(Ordering::Relaxed));
                let found = reader.batch_get(both).await.unwrap();
                assert_eq!(found[0], found[1], "the commit is atomic");
            }
        })
    });
    let readers: Vec<_> = readers.collect();
    tokio::time::sleep(OLD.saturating_sub(started.elapsed())).await;
    for (number, transaction) in (0_u64..).zip(open) {
        now.store(number, Ordering::Relaxed);
        for key in keys(number) {
            transaction.put(key, "1").unwrap();
        }
        transaction.commit().await.unwrap();
    }
    assert!(readers.iter().all(|reader| !reader.is_finished()));
    readers.iter().for_each(tokio::task::JoinHandle::abort);
}

/// Returns a gRPC client for the leader of a key's region, and the request context.
async fn connect_to_leader(
    client: &Client,
    key: &[u8],
) -> (TikvClient<Channel>, Option<Box<Context>>) {
    let admin = client.admin();
    let found = timeout(WAIT, async {
        loop {
            let found = admin.region_by_key(yadkv_proto::codec::encode(key)).await;
            if let Some(known) = found.unwrap().and_then(|one| one.region.zip(one.leader)) {
                break known;
            }
        }
    });
    let (region, leader) = found.await.expect("the region has a leader");
    let (store, _) = admin.store(leader.store_id).await.unwrap().unwrap();
    let mut context = Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(leader),
        ..Default::default()
    };
    context.set_api_version(ApiVersion::V2);
    let context = Some(Box::new(context));
    let address = format!("http://{}", store.address);
    (TikvClient::connect(address).await.unwrap(), context)
}

/// Each blind write is older than the one before, so the store needs timestamps from PD for all but the first.
#[tokio::test(flavor = "multi_thread")]
async fn blind_writes_that_arrive_in_reverse_commit_in_turn() {
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = regions::connect(&cluster).await;
    let key = b"x\0\0\0k";
    let (mut tikv, context) = connect_to_leader(&client, key).await;
    let mut write_in_reverse = async || {
        let mut starts = Vec::new();
        for _ in 0..4 {
            starts.push(client.timestamp().await.unwrap().version());
        }
        let mut commits = Vec::new();
        for start_version in starts.into_iter().rev() {
            let request = PrewriteRequest {
                context: context.clone(),
                mutations: vec![Mutation {
                    key: key.to_vec().into(),
                    ..Default::default()
                }],
                primary_lock: key.to_vec().into(),
                start_version,
                try_one_pc: true,
                max_commit_ts: u64::MAX,
                overwrites_until: u64::MAX,
                ..Default::default()
            };
            let response = tikv.kv_prewrite(request).await.unwrap().into_inner();
            commits.push(response.one_pc_commit_ts);
        }
        // A slow response of PD gives a conflict, and no timestamp.
        (!commits.contains(&0)).then_some(commits)
    };
    let commits = wait_for("all blind writes commit", &mut write_in_reverse).await;
    assert!(
        commits.is_sorted_by(|earlier, later| earlier < later),
        "{commits:?}"
    );
    cluster.assert_no_crashes();
}

/// Leaves the locks of a transaction whose client has died after it committed the first key.
async fn abandon_after_commit(client: &Client, keys: &[String]) {
    let (mut tikv, context) = connect_to_leader(client, b"x\0\0\0k").await;
    let stored = |key: &String| bytes::Bytes::from(format!("x\0\0\0{key}"));
    let start_version = client.timestamp().await.unwrap().version();
    let locked = tikv.kv_prewrite(PrewriteRequest {
        context: context.clone(),
        mutations: keys
            .iter()
            .map(|key| Mutation {
                key: stored(key),
                value: "dead".into(),
                ..Default::default()
            })
            .collect(),
        primary_lock: stored(&keys[0]),
        start_version,
        lock_ttl: 3000,
        txn_size: keys.len() as u64,
        ..Default::default()
    });
    assert_eq!(locked.await.unwrap().into_inner().errors, []);
    let committed = tikv.kv_commit(CommitRequest {
        context,
        start_version,
        keys: vec![stored(&keys[0])],
        commit_version: client.timestamp().await.unwrap().version(),
        ..Default::default()
    });
    assert_eq!(committed.await.unwrap().into_inner().error, None);
}

fn resolve_calls(cluster: &Cluster) -> f64 {
    let name = "yadkv_store_request_seconds_count{call=\"KvResolveLock\"} ";
    cluster.metric(name).unwrap()
}

/// The locks of a large transaction are resolved in bulk instead of one by one.
#[tokio::test(flavor = "multi_thread")]
async fn locks_of_a_large_transaction_are_resolved_in_bulk() {
    let cluster = Cluster::start(&[]);
    let client = regions::connect(&cluster).await;
    let keys: Vec<String> = (0..400).map(|number| format!("k{number:03}")).collect();
    abandon_after_commit(&client, &keys).await;

    let next = client.transactions().begin().await.unwrap();
    for key in keys {
        next.put(key, "alive").unwrap();
    }
    next.commit().await.unwrap();
    let calls = resolve_calls(&cluster);
    // Allow a few calls per prewrite batch.
    assert!((1.0..20.0).contains(&calls), "{calls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_resolves_only_those_locks_of_a_huge_transaction_that_are_in_its_way() {
    const PART: usize = 2000;
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = regions::connect(&cluster).await;
    let transactions = client.transactions();
    let keys = Vec::from_iter((0..5 * PART).map(|number| format!("k{number:05}")));
    // Committed keys lie between the locks that the scan meets.
    let earlier = transactions.begin().await.unwrap();
    for key in &keys[2 * PART..3 * PART] {
        earlier.put(format!("{key}+"), "dead").unwrap();
    }
    earlier.commit().await.unwrap();
    transactions.wait_for_background(WAIT).await.unwrap();
    abandon_after_commit(&client, &keys).await;
    let locks = async || client.admin().locks(usize::MAX).await.unwrap().len();

    let found = transactions.get(&keys[1]).await.unwrap();
    assert_eq!(found.unwrap(), "dead");
    assert_eq!(locks().await, 5 * PART - 2);

    let next = transactions.begin().await.unwrap();
    let values = next.batch_get(&keys[PART..2 * PART]).await.unwrap();
    assert!(values == vec![Some("dead".into()); PART]);
    assert_eq!(locks().await, 4 * PART - 2);

    let pairs = next.scan(&keys[2 * PART], &keys[3 * PART], ScanOptions::default());
    let pairs: Vec<_> = pairs.try_collect().await.unwrap();
    assert_eq!(pairs.len(), 2 * PART);
    assert!(pairs.iter().all(|pair| pair.value == "dead"));
    assert_eq!(locks().await, 3 * PART - 2);

    let writer = transactions.begin().await.unwrap();
    for key in &keys[3 * PART..4 * PART] {
        writer.put(key, "alive").unwrap();
    }
    writer.commit().await.unwrap();
    transactions.wait_for_background(WAIT).await.unwrap();
    assert_eq!(locks().await, 2 * PART - 2);
    let calls = resolve_calls(&cluster);
    assert!(calls < 100.0, "{calls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_passes_the_expired_locks_of_absent_keys_without_a_request_for_each() {
    let cluster = Cluster::start(&["schedule.balance_leaders=false"]);
    let client = regions::connect(&cluster).await;
    let transactions = client.transactions();
    let producer = transactions.begin().await.unwrap();
    producer.put("k/job", "1").unwrap();
    producer.commit().await.unwrap();
    let (mut tikv, context) = connect_to_leader(&client, b"x\0\0\0k").await;
    let start_version = client.timestamp().await.unwrap().version();
    let lock = |number| Mutation {
        op: Op::PessimisticLock as i32,
        key: format!("x\0\0\0k/{number:03}").into(),
        ..Default::default()
    };
    let locked = tikv.kv_pessimistic_lock(PessimisticLockRequest {
        context,
        mutations: (0..500).map(lock).collect(),
        primary_lock: lock(0).key,
        start_version,
        for_update_ts: start_version,
        lock_ttl: 1,
        ..Default::default()
    });
    assert_eq!(locked.await.unwrap().into_inner().errors, []);
    wait_for("the locks have expired", async || {
        let now = Ts(client.timestamp().await.unwrap().version());
        (now.physical_ms() > Ts(start_version).physical_ms() + 1).then_some(())
    })
    .await;

    let consumer = transactions.begin().await.unwrap();
    let jobs = consumer.scan_skip_locked("k/", 1).await.unwrap();
    assert_eq!(jobs[0].key, "k/job");
    let name = "yadkv_store_request_seconds_count{call=\"KvPessimisticLock\"} ";
    let calls = cluster.metric(name).unwrap();
    assert!(calls < 10.0, "{calls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_request_that_times_out_says_how_long_it_has_waited() {
    let cluster = Cluster::start(&[]);
    let options = Options {
        timeout: Duration::from_secs(4),
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options);
    let transactions = client.await.unwrap().transactions();
    regions::connect(&cluster)
        .await
        .transactions()
        .get("k")
        .await
        .unwrap();
    let transaction = transactions.begin().await.unwrap();
    for store in &cluster.stores {
        store.signal(Signal::STOP);
    }
    let error = transaction.get_for_update("k").await.unwrap_err();
    let TransactionError::Client(Error::Unavailable { waited, .. }) = error else {
        panic!("{error}");
    };
    assert!(waited >= Duration::from_secs(2), "{waited:?}");
}

/// Sends handcrafted requests with future timestamps, and checks the output of `ctl locks` and
/// `ctl mvcc`.
#[tokio::test(flavor = "multi_thread")]
async fn future_timestamps_are_rejected_and_locks_are_listed() {
    const HOUR: u64 = 3_600_000 << 18;
    let cluster = Cluster::start(&[]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let bank = client.transactions();
    let first = bank.begin().await.unwrap();
    first.put("k", "v".repeat(300)).unwrap();
    first.commit().await.unwrap();

    let key = b"x\0\0\0k";
    let (mut tikv, context) = connect_to_leader(&client, key).await;
    let now = client.timestamp().await.unwrap().version();
    let prewrite = |start_version| PrewriteRequest {
        context: context.clone(),
        mutations: vec![Mutation {
            key: key.to_vec().into(),
            value: "late".into(),
            ..Default::default()
        }],
        primary_lock: key.to_vec().into(),
        start_version,
        lock_ttl: 600_000,
        ..Default::default()
    };
    let commit = |commit_version| CommitRequest {
        context: context.clone(),
        start_version: now,
        keys: vec![key.to_vec().into()],
        commit_version,
        ..Default::default()
    };
    let ctl = |args: &[&str]| {
        let output = cluster.yadkv(&[&["ctl", "--pd", &cluster.pd()], args].concat());
        String::from_utf8(output.stdout).unwrap()
    };
    let refused = tikv.kv_prewrite(prewrite(now + HOUR)).await.unwrap();
    let refused = refused.into_inner().errors.swap_remove(0).abort;
    assert!(refused.contains("is in the future"), "{refused}");
    assert_eq!(ctl(&["locks"]), "no locks\n");

    let locked = tikv.kv_prewrite(prewrite(now)).await.unwrap();
    assert_eq!(locked.into_inner().errors, []);
    let refused = tikv.kv_commit(commit(now + HOUR)).await.unwrap();
    let refused = refused.into_inner().error.unwrap().abort;
    assert!(refused.contains("is in the future"), "{refused}");
    let locks = cluster.ctl(&["locks"]);
    assert_eq!(locks.len(), 1, "{locks:?}");
    assert_eq!(
        (&locks[0]["key"], &locks[0]["start_ts"], &locks[0]["kind"]),
        (&"k".into(), &now.into(), &"put".into())
    );
    let versions = cluster.ctl(&["mvcc", "k"]);
    assert_eq!(versions.len(), 2, "{versions:?}");
    assert_eq!(
        (&versions[0]["value"], &versions[0]["commit_ts"]),
        (&"late".into(), &serde_json::Value::Null)
    );
    assert_eq!(versions[1]["value"], "v".repeat(300));
    println!("{}\n{}", ctl(&["locks"]), ctl(&["mvcc", "k"]));

    let commit = commit(client.timestamp().await.unwrap().version());
    let committed = tikv.kv_commit(commit).await.unwrap();
    assert_eq!(committed.into_inner().error, None);
    assert!(ctl(&["mvcc", "other"]).contains("no transaction has written it"));
    cluster.assert_no_crashes();
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_lock_wait_releases_held_locks() {
    let cluster = cluster();
    let bank = connect(&cluster).await;
    let (one, two) = (bank.begin().await.unwrap(), bank.begin().await.unwrap());
    one.get_for_update("account/01").await.unwrap();
    two.get_for_update("account/50").await.unwrap();
    let time_limit = Duration::from_millis(100);
    let waited = timeout(time_limit, two.get_for_update("account/01")).await;
    assert!(waited.is_err(), "the key is held");
    // The lock is released well before its TTL expires.
    let free = timeout(Duration::from_secs(2), one.get_for_update("account/50"));
    assert_eq!(free.await.expect("the lock was released").unwrap(), None);
    let ended = two.commit().await.unwrap_err().to_string();
    assert!(ended.contains("has ended"), "{ended}");
    one.put("account/50", "7").unwrap();
    one.commit().await.unwrap();
}

/// Each holds a key that the other needs, and the deadlock detector sees only the pessimistic wait.
#[tokio::test(flavor = "multi_thread")]
async fn an_optimistic_commit_yields_to_a_pessimistic_transaction() {
    let cluster = cluster();
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let pessimistic = client.transactions().begin().await.unwrap();
    pessimistic.get_for_update("account/50").await.unwrap();
    let optimistic = client.transactions().begin().await.unwrap();
    optimistic.put("account/01", "1").unwrap();
    optimistic.put("account/50", "1").unwrap();
    let commit = tokio::spawn(optimistic.commit());
    while client.admin().locks(2).await.unwrap().len() < 2 && !commit.is_finished() {
        tokio::task::yield_now().await;
    }
    let locked = pessimistic.get_for_update("account/01").await;
    let key = "account/50".into();
    assert_eq!(
        commit.await.unwrap(),
        Err(TransactionError::Conflict { key })
    );
    assert_eq!(locked, Ok(None));
    pessimistic.commit().await.unwrap();
}

/// Two commits that each prewrite one key first would otherwise wait for each other.
#[tokio::test(flavor = "multi_thread")]
async fn an_optimistic_commit_yields_to_a_younger_one() {
    let cluster = cluster();
    let client = Client::connect(cluster.endpoints.clone(), Options::default());
    let client = client.await.unwrap();
    let older = client.transactions().begin().await.unwrap();
    older.get("account/01").await.unwrap();
    let key = bytes::Bytes::from("x\0\0\0account/50");
    let mut younger = PrewriteRequest {
        mutations: vec![Mutation {
            key: key.clone(),
            ..Default::default()
        }],
        primary_lock: key.clone(),
        start_version: client.timestamp().await.unwrap().version(),
        lock_ttl: 600_000,
        ..Default::default()
    };
    // The leaders are still moving after the splits.
    let prewritten = timeout(WAIT, async {
        loop {
            let (mut tikv, context) = connect_to_leader(&client, &key).await;
            younger.context = context;
            let response = tikv
                .kv_prewrite(younger.clone())
                .await
                .unwrap()
                .into_inner();
            if response.region_error.is_none() {
                break response.errors;
            }
        }
    });
    assert_eq!(prewritten.await.unwrap(), []);
    older.put("account/01", "1").unwrap();
    older.put("account/50", "1").unwrap();
    let key = "account/50".into();
    assert_eq!(
        older.commit().await,
        Err(TransactionError::Conflict { key })
    );
}
