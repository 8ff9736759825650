//! A slow request names its key, its client and its cause, to those who may see them.

use super::WAIT;
use rustix::process::Signal;
use serde_json::Value;
use std::fs::{self, File};
use std::time::Duration;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;
use tracing::subscriber::NoSubscriber;
use tracing_subscriber::fmt::format::FmtSpan;
use yadkv_client::{Client, Options};
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::stall::Stall;
use yadkv_test_kit::{Cluster, Process, assert_has, eventually, http as plain};

/// The length of a fault. It makes a request slow, and is shorter than an election timeout.
const FAULT: Duration = Duration::from_millis(600);
/// Keeps the leaders where the test has found them.
const STILL: &str = "schedule.balance_leaders=false";

/// Runs a request, and ends a fault after [`FAULT`].
async fn during<T>(request: impl Future<Output = T>, end_fault: impl Future) -> T {
    let fault = async {
        tokio::time::sleep(FAULT).await;
        end_fault.await;
    };
    tokio::join!(request, fault).0
}

/// Returns the store that leads a raw key's region, and the others.
fn replicas<'a>(cluster: &'a Cluster, key: &str) -> (&'a Process, Vec<&'a Process>) {
    let leader = &cluster.ctl(&["region", "--key", key])[0]["leader"]["store_id"];
    let place = (0..3)
        .find(|place| *leader == cluster.store_id(*place))
        .unwrap();
    let mut stores = Vec::from_iter(&cluster.stores);
    (stores.remove(place), stores)
}

async fn with_paused_followers<T>(
    cluster: &Cluster,
    key: &str,
    request: impl Future<Output = T>,
) -> T {
    let (_, followers) = replicas(cluster, key);
    let signal = |signal| followers.iter().for_each(|store| store.signal(signal));
    signal(Signal::STOP);
    during(request, async { signal(Signal::CONT) }).await
}

/// Returns the slowest request for a key.
fn record_of(cluster: &Cluster, key: &str) -> Value {
    eventually(&format!("a slow request for {key} is listed"), WAIT, || {
        let rows = cluster.ctl(&["slow"]).into_iter();
        let own = rows.filter(|row| row["key"]["key"] == key);
        own.max_by_key(|row| (1000.0 * row["seconds"].as_f64().unwrap()) as u64)
    })
}

/// Makes a key's region elect its leader and wakes it, so that a later request waits only for the fault.
async fn warm(client: &Client, key: &str) {
    client.raw().put(format!("{key} before"), "").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_disk_a_held_lock_and_paused_followers_are_named_as_causes() {
    let cluster = Cluster::start(&[STILL]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    let (raw, transactions) = (client.raw(), client.transactions());

    let holder = transactions.begin().await.unwrap();
    holder.get_for_update("held").await.unwrap();
    let waiter = transactions.begin().await.unwrap();
    during(waiter.get_for_update("held"), holder.commit())
        .await
        .unwrap();
    let record = record_of(&cluster, "held");
    assert_eq!(record["cause"], "lock", "{record}");
    assert_eq!(record["key"]["txn"], true);

    warm(&client, "paused").await;
    with_paused_followers(&cluster, "paused", raw.put("paused", "1"))
        .await
        .unwrap();
    let record = record_of(&cluster, "paused");
    assert_eq!(record["cause"], "replication", "{record}");
    assert_eq!(record["call"], "RawPut");
    assert_eq!(record["key"]["keyspace"], "DEFAULT");
    assert_has(record["client"].as_str().unwrap(), &["127.0.0.1:"]);
    assert_eq!(record["trace_id"], Value::Null);
    let stages = record["stages"].as_object().unwrap().values();
    let sum: f64 = stages.map(|seconds| seconds.as_f64().unwrap()).sum();
    assert!(
        (sum - record["seconds"].as_f64().unwrap()).abs() < 1e-6,
        "{record}"
    );

    warm(&client, "disk").await;
    let (leader, _) = replicas(&cluster, "disk");
    let stalls = ["worker", "log-sync"].map(|threads| Stall::start(leader, threads));
    during(raw.put("disk", "1"), async { drop(stalls) })
        .await
        .unwrap();
    let record = record_of(&cluster, "disk");
    assert_eq!(record["cause"], "fsync", "{record}");
    assert_has(
        &cluster.command("ctl slow").unwrap(),
        &["RawPut", "fsync ", "raw DEFAULT: disk"],
    );
    eventually("the store logs a slow request", WAIT, || {
        let log = leader.log();
        let is_it = |line: &str| {
            line.contains("slow request")
                && line.contains("cause=")
                && line.contains("raw DEFAULT: ")
        };
        log.lines().any(is_it).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn spans_name_each_attempt_and_link_a_call_to_its_record() {
    let cluster = Cluster::start(&[STILL]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap();
    let path = cluster.folder.path().join("spans.txt");
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter("yadkv_client=debug")
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(File::create(&path).unwrap());
    // With a single subscriber, `tracing` lets a thread of another test, which has none, disable a span for all.
    let _second = Dispatch::new(NoSubscriber::new());
    let subscriber = Dispatch::new(subscriber.finish());
    let raw = client.raw();

    // The split makes the client's route stale.
    warm(&client, "traced").await;
    cluster.command("ctl region split traced").unwrap();
    raw.get("traced")
        .with_subscriber(subscriber.clone())
        .await
        .unwrap();
    let region = &cluster.ctl(&["region", "--key", "traced"])[0]["id"];
    assert_has(
        &fs::read_to_string(&path).unwrap(),
        &[
            "call{",
            "retry reason=",
            " error=",
            &format!("attempt{{region={region} store="),
        ],
    );

    warm(&client, "traced").await;
    let put = raw.put("traced", "1").with_subscriber(subscriber);
    with_paused_followers(&cluster, "traced", put)
        .await
        .unwrap();
    let spans = fs::read_to_string(&path).unwrap();
    let id = &spans.rsplit_once("trace_id=").unwrap().1[..16];
    let records = eventually("the id is listed", WAIT, || {
        Some(cluster.ctl(&["slow", "--trace-id", id])).filter(|rows| !rows.is_empty())
    });
    assert_eq!(records[0]["key"]["key"], "traced");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_admin_sees_the_keys_of_slow_and_frequent_requests() {
    const SECRET: &str = "zebra";
    let grants = [
        "access grant app write --keyspace DEFAULT",
        "access grant watcher operator",
    ];
    let cluster = Secured::start(&[STILL], &grants);
    let raw = cluster.connect("app", "DEFAULT").await.raw();
    for _ in 0..50 {
        raw.put(SECRET, "1").await.unwrap();
    }
    with_paused_followers(&cluster, SECRET, raw.put(SECRET, "1"))
        .await
        .unwrap();
    assert_has(
        record_of(&cluster, SECRET)["client"].as_str().unwrap(),
        &["(app)"],
    );

    let hidden = cluster.run_as("watcher", "ctl slow").unwrap();
    assert!(
        hidden.contains("raw DEFAULT (key hidden)") && !hidden.contains(SECRET),
        "{hidden}"
    );
    assert_has(
        &cluster.run_as("app", "ctl slow").unwrap_err(),
        &["lacks the operator role"],
    );
    let get = async |principal, address, path: &str| {
        http(
            &cluster.tls(Some(principal)),
            address,
            &format!("GET {path}"),
            "",
        )
        .await
    };
    let members = cluster
        .endpoints
        .iter()
        .map(|address| (address, "/pd/api/v1/activity"));
    let stores = cluster.status.iter().map(|address| (address, "/activity"));
    for (address, path) in members.chain(stores) {
        // The admin's request fills PD's cache.
        get(NODE, address, path).await;
        let (code, page) = get("watcher", address, path).await;
        assert!(code == 200 && !page.contains(SECRET), "{page}");
    }
    let find = "/pd/api/v1/find?keyspace=DEFAULT&key=a";
    for address in &cluster.endpoints {
        assert_eq!(get(NODE, address, find).await.0, 200);
        assert_eq!(get("watcher", address, find).await.0, 403);
    }
    eventually("a store logs the request", WAIT, || {
        cluster
            .stores
            .iter()
            .find(|store| store.log().contains("(key hidden)"))
            .map(drop)
    });
    cluster.assert_never_logged(SECRET);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_server_shows_keys_while_pd_redacts() {
    const SECRET: &str = "zebra";
    let mut cluster = Cluster::start(&[STILL]);
    let raw = Client::connect(cluster.endpoints.clone(), Options::default())
        .await
        .unwrap()
        .raw();
    raw.put(SECRET, "1").await.unwrap();
    with_paused_followers(&cluster, SECRET, raw.put(SECRET, "1"))
        .await
        .unwrap();
    record_of(&cluster, SECRET);
    let _watch = raw.watch_prefix(SECRET).await.unwrap();
    cluster
        .command(&format!("ctl region split {SECRET}"))
        .unwrap();
    let shows_key = |address: &String, path: &str| {
        let (_, page) = plain::page(address, path)
            .ok()
            .filter(|(code, _)| *code == 200)?;
        // The last two are "zebr" in hexadecimal.
        Some(
            ["zebr", "7a656272", "7A656272"]
                .iter()
                .any(|form| page.contains(form)),
        )
    };
    eventually("a store shows the watch", WAIT, || {
        cluster
            .status
            .iter()
            .find(|address| shows_key(address, "/watches") == Some(true))
            .map(drop)
    });

    // The first member redacts before its leader does.
    for place in 0..3 {
        let member = &mut cluster.pds[place];
        member.kill();
        member.set("pd.redact=true");
        member.start();
        for route in ["activity", "regions", "map", "glance"] {
            let shows = || shows_key(&cluster.endpoints[place], &format!("/pd/api/v1/{route}"));
            assert!(!eventually("the member responds", WAIT, shows), "{route}");
        }
    }
    let listed = eventually("PD lists the request", WAIT, || {
        cluster
            .command("ctl slow")
            .ok()
            .filter(|listed| listed.contains("RawPut"))
    });
    assert!(!listed.contains(SECRET), "{listed}");
    for address in &cluster.status {
        for path in ["/activity", "/watches"] {
            eventually("the store hides the key", WAIT, || {
                shows_key(address, path).filter(|shows| !shows)
            });
        }
    }
}
