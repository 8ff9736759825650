//! `ctl` and the status port report an unhealthy cluster accurately, and stop doing so once it
//! recovers.

use serde_json::{Value, json};
use std::time::Duration;
use yadkv_test_kit::http::page;
use yadkv_test_kit::{Cluster, eventually, presplit_setting};

const TIMEOUT: Duration = Duration::from_secs(60);
const REGIONS: u32 = 4;

fn one(cluster: &Cluster, args: &[&str]) -> Value {
    let mut rows = cluster.ctl(args);
    assert_eq!(rows.len(), 1, "{args:?}: {rows:?}");
    rows.remove(0)
}

/// Returns the human-readable output of a `ctl` command.
fn text(cluster: &Cluster, args: &[&str]) -> String {
    let pd = cluster.pd();
    cluster.run(&[&["ctl", "--pd", &pd], args].concat())
}

/// Runs a `ctl` command that must fail, and returns its error message.
fn error_of(cluster: &Cluster, args: &[&str]) -> String {
    let pd = cluster.pd();
    let output = cluster.yadkv(&[&["ctl", "--pd", &pd], args].concat());
    assert!(!output.status.success(), "{args:?} must fail");
    String::from_utf8(output.stderr).unwrap()
}

/// Writes one key to each region of keyspace DEFAULT.
fn write_everywhere(cluster: &Cluster) {
    for part in 0..REGIONS {
        let key = format!("\\x{:02x}a", part * 256 / REGIONS + 1);
        cluster.run(&["raw", "--pd", &cluster.pd(), "put", &key, "1"]);
    }
}

/// Returns the `ctl store` row for an index of `cluster.stores`.
fn store(cluster: &Cluster, place: usize) -> Value {
    let address = cluster.stores[place].address();
    let mut stores = cluster.ctl(&["store"]).into_iter();
    stores.find(|store| store["address"] == address).unwrap()
}

fn peers(region: &Value) -> &Vec<Value> {
    region["peers"].as_array().unwrap()
}

fn is_healthy(region: &Value) -> bool {
    let fine = |peer: &Value| {
        let reported = &peer["replica"];
        peer["state"] == "normal" && peer["lag"] == 0 && reported["state"] == "normal"
    };
    peers(region).iter().all(fine)
}

/// Waits until `ctl cluster` matches every field of `expected`.
fn summary(cluster: &Cluster, what: &str, expected: Value) {
    let mut last = Value::Null;
    let fits = |found: &Value| {
        let fields = expected.as_object().unwrap();
        fields.iter().all(|(name, value)| found[name] == *value)
    };
    let deadline = std::time::Instant::now() + TIMEOUT;
    eventually(what, TIMEOUT * 2, || {
        last = cluster.rows(&["cluster"])?.pop()?;
        assert!(
            fits(&last) || std::time::Instant::now() < deadline,
            "{what}: {last}, not {expected}\n{}",
            cluster.logs()
        );
        fits(&last).then_some(())
    });
}

#[test]
fn killed_store_is_reported_until_it_restarts() {
    let parts = presplit_setting(REGIONS);
    let quick = [
        "schedule.store_disconnect_time=3s",
        "store.heartbeat_interval=200ms",
    ];
    // Replicas are queried separately, so they would disagree about the leader during a transfer.
    let steady = "schedule.balance_leaders=false";
    let mut cluster = Cluster::start(&[&parts, quick[0], quick[1], steady]);
    write_everywhere(&cluster);
    let all = cluster.ctl(&["region"]);
    let fine = json!({
        "stores": { "Up": 3 }, "regions": all.len(), "no_leader_regions": 0, "down_regions": 0,
        "pending_regions": 0, "undersized_regions": 0, "pd_unreachable": [],
    });
    summary(&cluster, "a new cluster is healthy", fine.clone());
    for region in &all {
        for field in ["id", "start_key", "end_key", "epoch", "leader"] {
            assert!(!region[field].is_null(), "{field}: {region}");
        }
        for peer in peers(region) {
            assert_eq!(
                (&peer["store_state"], &peer["role"]),
                (&json!("Up"), &json!("Voter"))
            );
            assert!(peer["id"].is_u64() && peer["store_id"].is_u64(), "{peer}");
        }
    }
    check_stores(&cluster);
    check_status_port(&cluster, &all);

    // Pick a region of keyspace DEFAULT, which has received a write.
    let killed = store(&cluster, 0)["id"].clone();
    let has_key = |region: &&Value| {
        let start = region["start_key"].as_str().unwrap();
        start.starts_with("r\\x00\\x00\\x00")
    };
    let region = all.iter().find(has_key).unwrap()["id"].to_string();
    let before = eventually("every replica has caught up", TIMEOUT, || {
        let region = one(&cluster, &["region", &region]);
        is_healthy(&region).then_some(region)
    });
    check_replicas(&before);

    cluster.stores[0].kill();
    write_everywhere(&cluster);
    let (count, silent) = (all.len(), json!({ "Disconnected": 1, "Up": 2 }));
    let expected = json!({
        "stores": silent, "no_leader_regions": 0, "down_regions": count, "undersized_regions": 0,
    });
    summary(&cluster, "the store is reported as down", expected);
    check_down_store(&cluster, &region, &killed, count);

    cluster.stores[0].start();
    summary(&cluster, "the cluster is healthy again", fine);
    eventually("the replica has caught up", TIMEOUT, || {
        is_healthy(&one(&cluster, &["region", &region])).then_some(())
    });
    assert!(cluster.ctl(&["region", "--state", "down"]).is_empty());
    lose_quorum(&mut cluster, count);
}

/// Checks the sizes and addresses that the stores report.
fn check_stores(cluster: &Cluster) {
    for (place, status) in cluster.status.iter().enumerate() {
        let found = eventually("the store has sent a heartbeat", TIMEOUT, || {
            let found = store(cluster, place);
            found["bytes_written"].is_u64().then_some(found)
        });
        assert_eq!(found["status_address"], *status);
        let [capacity, free, used] =
            ["capacity", "available", "used_size"].map(|field| found[field].as_u64().unwrap());
        assert!(capacity > free && free > 0 && used > 0, "{found}");
        assert_eq!(
            (&found["is_busy"], &found["is_apply_busy"]),
            (&json!(false), &json!(false))
        );
        assert_eq!(found["sending_snap_count"], 0, "{found}");
        assert!(
            found["start_time"].as_u64().unwrap() > 1_600_000_000,
            "{found}"
        );
        let id = found["id"].to_string();
        let shown = text(cluster, &["store", &id]);
        assert!(shown.contains(status) && shown.contains("iB"), "{shown}");
    }
    let table = text(cluster, &["store"]);
    assert_eq!(table.lines().count(), 4, "{table}");
}

/// Checks that `/regions` paginates over all replicas and rejects invalid parameters.
fn check_status_port(cluster: &Cluster, all: &[Value]) {
    let address = &cluster.status[0];
    let (mut seen, mut from) = (Vec::new(), json!(0));
    while !from.is_null() {
        let (code, body) = page(address, &format!("/regions?limit=2&from={from}")).unwrap();
        assert_eq!(code, 200, "{body}");
        let mut response: Value = serde_json::from_str(&body).unwrap();
        from = response["next"].take();
        let regions = response["regions"].as_array().unwrap();
        assert!(regions.len() <= 2, "{body}");
        seen.extend(
            regions
                .iter()
                .map(|region| region["region_id"].as_u64().unwrap()),
        );
    }
    let mut known: Vec<u64> = all
        .iter()
        .map(|region| region["id"].as_u64().unwrap())
        .collect();
    known.sort_unstable();
    assert_eq!(seen, known, "each once, in order");
    for (path, code, sign) in [
        ("/regions/99999", 404, "no replica"),
        ("/regions/x", 400, "not a region id"),
        ("/regions/-1", 400, "not a region id"),
        ("/regions?limit=0", 400, "up to 256"),
        ("/regions?limit=257", 400, "up to 256"),
        ("/regions?limit=all", 400, "up to 256"),
        ("/regions?form=1", 400, "up to 256"),
        ("/regions?from=18446744073709551615", 200, "\"count\":0"),
    ] {
        let (answered, reported) = page(address, path).unwrap();
        assert!(
            answered == code && reported.contains(sign),
            "{path}: {answered} {reported}"
        );
    }
}

#[test]
fn log_filter_can_be_read_and_changed() {
    let cluster = Cluster::start(&[&presplit_setting(1)]);
    for (server, process) in [
        (&*cluster.status[0], &cluster.stores[0]),
        (cluster.pds[0].address(), &cluster.pds[0]),
    ] {
        let filter = |row: Value| row["filter"].as_str().unwrap().to_owned();
        assert!(filter(one(&cluster, &["log", server])).contains("info"));
        let set = one(&cluster, &["log", server, "warn,yadkv=info"]);
        assert!(filter(set).contains("yadkv=info"));
        assert!(process.log().contains("log filter changed"));
        let reported = error_of(&cluster, &["log", server, "info,=x="]);
        assert!(reported.contains("for example"), "{reported}");
        assert!(filter(one(&cluster, &["log", server])).contains("warn"));
    }
}

/// Checks that the replicas agree on leader and term, and that their log indexes are consistent.
fn check_replicas(region: &Value) {
    let leader = &region["leader"];
    for peer in peers(region) {
        let reported = &peer["replica"];
        let role = if peer["id"] == leader["id"] {
            "Leader"
        } else {
            "Follower"
        };
        assert_eq!(
            (&reported["role"], &reported["peer_id"]),
            (&json!(role), &peer["id"]),
            "{region}"
        );
        assert_eq!(
            (&reported["term"], &reported["leader_peer_id"]),
            (&leader["term"], &leader["id"])
        );
        let place = |field: &str| reported[field].as_u64().unwrap();
        let rising = ["first_index", "last_index"].map(place);
        assert!(
            rising.is_sorted() && place("applied_index") <= place("commit_index"),
            "{reported}"
        );
        assert_eq!(
            (&peer["unreachable"], &peer["error"]),
            (&Value::Null, &Value::Null)
        );
        assert!(peer["store_address"].is_string(), "{peer}");
    }
}

fn check_down_store(cluster: &Cluster, region: &str, killed: &Value, count: usize) {
    let found = eventually("the others keep up", TIMEOUT, || {
        let found = one(cluster, &["region", region]);
        let others = peers(&found)
            .iter()
            .filter(|peer| peer["store_id"] != *killed);
        let mut others = others.map(|peer| (&peer["state"], &peer["lag"]));
        let fine = others.all(|peer| peer == (&json!("normal"), &json!(0)));
        fine.then_some(found)
    });
    let mut gone = peers(&found).iter();
    let gone = gone.find(|peer| peer["store_id"] == *killed).unwrap();
    assert_eq!(
        (&gone["state"], &gone["store_state"]),
        (&json!("down"), &json!("Disconnected"))
    );
    assert!(gone["down_seconds"].as_u64().unwrap() >= 5, "{gone}");
    assert!(
        gone["lag"].as_u64().unwrap() > 0,
        "it misses a write: {found}"
    );
    assert!(gone["silence_seconds"].as_f64().unwrap() >= 5.0, "{gone}");
    assert!(
        gone["unreachable"].is_string() && gone["replica"].is_null(),
        "{gone}"
    );
    let shown = text(cluster, &["region", region]);
    assert!(
        shown.contains("down for") && shown.contains("is unreachable"),
        "{shown}"
    );
    let shown = text(cluster, &["status"]);
    assert!(
        shown.contains("1 Disconnected") && shown.contains("with down peers"),
        "{shown}"
    );
    let list = |args: &[&str]| cluster.ctl(&[&["region"], args].concat()).len();
    assert_eq!(list(&["--state", "down"]), count);
    assert_eq!(
        list(&["--state", "down", "--store", &killed.to_string()]),
        count
    );
    assert_eq!(list(&["--state", "no-leader"]), 0);
    assert_eq!(list(&["--state", "undersized"]), 0);
    let id = killed.to_string();
    let store = one(cluster, &["store", &id]);
    assert_eq!(
        (&store["state"], &store["leader_count"]),
        (&json!("Disconnected"), &json!(0))
    );
    assert!(store["silence_seconds"].as_f64().unwrap() > 3.0, "{store}");
    for (args, sign) in [
        (&["region", "99999"][..], "was not found"),
        (&["store", "99999"], "was not found"),
        (&["region", "--store", "99999"], "was not found"),
        (&["region", "--state", "ill"], "no-leader"),
        (
            &[
                "region",
                "split",
                "--api",
                "v1",
                "--region",
                region,
                "\\x00\\x00",
            ],
            "is in region",
        ),
    ] {
        let reported = error_of(cluster, args);
        assert!(reported.contains(sign), "{args:?}: {reported}");
    }
}

/// With two stores and one PD member down, `ctl` reports the outage and does not hang.
fn lose_quorum(cluster: &mut Cluster, count: usize) {
    cluster.stores[0].kill();
    cluster.stores[1].kill();
    cluster.pds[2].kill();
    let expected = json!({
        "stores": { "Disconnected": 2, "Up": 1 }, "no_leader_regions": count,
        "pd_members": 3,
    });
    summary(cluster, "no region has a leader", expected);
    let silent = one(cluster, &["cluster"])["pd_unreachable"].take();
    assert_eq!(silent.as_array().map(Vec::len), Some(1), "{silent}");
    let problems = one(cluster, &["cluster"])["problems"].to_string();
    assert!(problems.contains("cannot be asked"), "{problems}");
    assert_eq!(
        cluster.ctl(&["region", "--state", "no-leader"]).len(),
        count
    );
    let region = cluster.ctl(&["region"]).swap_remove(0)["id"].to_string();
    let found = one(cluster, &["region", &region]);
    let silent = peers(&found)
        .iter()
        .filter(|peer| peer["unreachable"].is_string());
    assert_eq!(silent.count(), 2, "{found}");
    cluster.stores[0].start();
    cluster.stores[1].start();
    cluster.pds[2].start();
    let expected = json!({
        "stores": { "Up": 3 }, "no_leader_regions": 0, "down_regions": 0, "pd_unreachable": [],
    });
    summary(cluster, "the cluster is healthy once more", expected);
}

#[test]
fn snapshot_progress_is_reported() {
    let mut cluster = Cluster::start(&[
        "bootstrap.borders=[]",
        "region.log_entries=16",
        "region.lag_entries=16",
        "region.log_size=64KiB",
        "region.lag_size=64KiB",
        "store.snapshot_rate=1MiB",
        "store.heartbeat_interval=100ms",
    ]);
    let region = one(&cluster, &["region", "--key", "\\x72\\x00\\x00\\x00aa"]);
    let followers = peers(&region).iter();
    let mut followers = followers.filter(|peer| peer["id"] != region["leader"]["id"]);
    let lost = followers.next().unwrap();
    let held = lost["replica"]["last_index"].as_u64().unwrap();
    let place = (0..3).find(|place| store(&cluster, *place)["id"] == lost["store_id"]);
    let place = place.unwrap();
    cluster.stores[place].kill();
    let value = "v".repeat(64 << 10);
    let put = |number: u32| {
        let key = format!("a{:04}", number % 160);
        cluster.run(&["raw", "--pd", &cluster.pd(), "put", &key, &value]);
    };
    (0..160).for_each(put);
    let id = region["id"].to_string();
    let own = |region: &Value| {
        let mut peers = peers(region).iter();
        peers.find(|peer| peer["id"] == lost["id"]).unwrap().clone()
    };
    let mut more = 0;
    eventually("the missing entries are truncated", TIMEOUT, || {
        (more..more + 8).for_each(put);
        more += 8;
        let region = one(&cluster, &["region", &id]);
        // Either live store may be the leader when the third restarts, so both must have truncated
        // well beyond its last known index.
        let firsts = peers(&region).iter();
        let firsts = firsts.filter_map(|peer| peer["replica"]["first_index"].as_u64());
        (firsts.filter(|first| *first > held + 20).count() == 2).then_some(())
    });
    cluster.stores[place].start();
    eventually("some of the snapshot is sent", TIMEOUT, || {
        let peer = own(&one(&cluster, &["region", &id]));
        let snapshot = &peer["snapshot"];
        let sent = snapshot["sent_bytes"].as_u64().filter(|sent| *sent > 0)?;
        assert!(
            snapshot["approximate_bytes"].as_u64().unwrap() >= sent,
            "{peer}"
        );
        assert_eq!(peer["replication"], "snapshot");
        assert!(peer["lag"].as_u64().unwrap() > 0, "{peer}");
        (peer["state"] == "pending").then_some(())
    });
    eventually("both stores count it", TIMEOUT, || {
        let stores = cluster.ctl(&["store"]);
        let count = |field: &str| stores.iter().filter(|store| store[field] == 1).count();
        ((count("sending_snap_count"), count("receiving_snap_count")) == (1, 1)).then_some(())
    });
    summary(
        &cluster,
        "only one region is pending",
        json!({ "pending_regions": 1 }),
    );
    eventually("the snapshot is applied", TIMEOUT, || {
        let region = one(&cluster, &["region", &id]);
        (is_healthy(&region) && own(&region)["snapshot"].is_null()).then_some(())
    });
    summary(
        &cluster,
        "the cluster is healthy",
        json!({ "pending_regions": 0, "down_regions": 0 }),
    );
}
