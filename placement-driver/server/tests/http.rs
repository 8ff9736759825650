//! Tests of the HTTP API at the leader and at followers, including invalid input.

use crate::support::{Cluster, header, http, http_as, http_with, until};
use serde_json::{Value, json};
use std::net::SocketAddr;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::*;

const OPERATORS: &str = "/pd/api/v1/operators";

/// Three members and three stores. The first store leads every region, and scheduling is off.
struct Fixture {
    cluster: Cluster,
    regions: Vec<Region>,
    stores: Vec<u64>,
    /// Keeps the heartbeat stream open.
    reports: mpsc::Sender<RegionHeartbeatRequest>,
    id: u64,
}

impl Fixture {
    async fn begin() -> Self {
        let quiet = |config: &mut yadkv_placement_driver::Config| {
            config.schedule.balance_leaders = false;
            config.schedule.check_replicas = false;
            config.bootstrap.borders = vec!["m".into()];
        };
        let cluster = Cluster::start(3, quiet).await;
        let (id, leader) = cluster.leader().await;
        let mut pd = cluster.servers[leader].pd().await;
        let stores = cluster.join(&mut pd, id, 3).await;
        let regions = until("bootstrap", || async {
            let mut pd = cluster.servers[leader].pd().await;
            let scan = ScanRegionsRequest {
                header: header(id),
                ..Default::default()
            };
            let regions = pd.scan_regions(scan).await.ok()?.into_inner().region_metas;
            (!regions.is_empty()).then_some(regions)
        });
        let regions = regions.await;
        let (reports, receiver) = mpsc::channel(64);
        let responses = pd.region_heartbeat(ReceiverStream::new(receiver)).await;
        let mut responses = responses.unwrap().into_inner();
        tokio::spawn(async move { while let Ok(Some(_)) = responses.message().await {} });
        let fixture = Self {
            cluster,
            regions,
            stores,
            reports,
            id,
        };
        for region in &fixture.regions {
            fixture.report(region, |_| {}).await;
        }
        until("all regions have reported", || async {
            let all = fixture.json("/pd/api/v1/regions").await["regions"].take();
            let all = all.as_array()?.clone();
            all.iter().all(|region| region["term"] == 6).then_some(())
        })
        .await;
        fixture
    }

    async fn report(&self, region: &Region, more: impl Fn(&mut RegionHeartbeatRequest)) {
        let on_first = |peer: &&yadkv_proto::metapb::Peer| peer.store_id == self.stores[0];
        let mut report = RegionHeartbeatRequest {
            header: header(self.id),
            leader: region.peers.iter().find(on_first).copied(),
            region: Some(region.clone()),
            term: 6,
            ..Default::default()
        };
        more(&mut report);
        self.reports.send(report).await.unwrap();
    }

    fn members(&self) -> Vec<SocketAddr> {
        let servers = self.cluster.servers.iter();
        servers.map(|server| server.address).collect()
    }

    async fn json(&self, path: &str) -> Value {
        let (code, body) = http(self.members()[0], path).await;
        assert_eq!(code, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }
}

/// Asserts that every member rejects each case with the expected status and message.
async fn refused(fixture: &Fixture, cases: &[(&str, &str, &[u8], u16, &str)]) {
    for (method, path, body, code, sign) in cases {
        for address in fixture.members() {
            let (answered, message) = http_with(address, method, path, body).await;
            let sent = String::from_utf8_lossy(&body[..body.len().min(200)]);
            let case = format!("{method} {path} {sent}: {answered} {message}");
            assert_eq!(answered, *code, "{case}");
            assert!(message.contains(sign) && message.ends_with('\n'), "{case}");
        }
    }
    let operators = fixture.json(OPERATORS).await;
    assert_eq!(operators["count"], 0, "no operator may start: {operators}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_operators_are_rejected() {
    let fixture = Fixture::begin().await;
    let region = fixture.regions[0].id;
    let huge = vec![b' '; 3 << 20];
    let no_text = b"{\"name\": \"\xff\xfe\"}";
    let wrong = [
        ("{\"name\": \"add-peer\"}".to_owned(), "region_id"),
        ("{\"region_id\": 1, \"store_id\": 1}".into(), "name"),
        (
            json!({"name": "fly", "region_id": region}).to_string(),
            "merge-region",
        ),
        (
            json!({"name": 5, "region_id": region}).to_string(),
            "invalid operator",
        ),
        (
            json!({"name": "add-peer", "region_id": "2", "store_id": 1}).to_string(),
            "string",
        ),
        (
            json!({"name": "add-peer", "region_id": -1, "store_id": 1}).to_string(),
            "-1",
        ),
        (
            json!({"name": "add-peer", "region_id": 1.5, "store_id": 1}).to_string(),
            "1.5",
        ),
        (
            json!({"name": "add-peer", "region_id": null, "store_id": 1}).to_string(),
            "null",
        ),
        (
            json!({"name": "add-peer", "region_id": [1], "store_id": 1}).to_string(),
            "sequence",
        ),
        (
            "{\"name\": \"add-peer\", \"region_id\": 1e30, \"store_id\": 1}".into(),
            "invalid operator",
        ),
        (
            json!({"name": "add-peer", "region_id": region, "store_id": 1, "now": true})
                .to_string(),
            "now",
        ),
        (json!(["add-peer", region, 1]).to_string(), "a map"),
        (String::new(), "ids as numbers"),
        ("{".into(), "ids as numbers"),
        ("{}{}".into(), "ids as numbers"),
        ("[".repeat(100_000), "ids as numbers"),
    ];
    let mut cases: Vec<(&str, &str, &[u8], u16, &str)> = Vec::new();
    for (body, sign) in &wrong {
        cases.push(("POST", OPERATORS, body.as_bytes(), 400, sign));
    }
    cases.push(("POST", OPERATORS, no_text, 400, "invalid operator"));
    refused(&fixture, &cases).await;
    // These errors come from the HTTP framework.
    let (code, message) = http_with(fixture.members()[0], "POST", OPERATORS, &huge).await;
    assert_eq!(code, 413, "{message}");
    let (code, message) = http(fixture.members()[0], "/pd/api/v1/region/id/%ff").await;
    assert_eq!(code, 400, "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_operators_are_rejected() {
    let fixture = Fixture::begin().await;
    let (region, distant) = (fixture.regions[0].id, fixture.regions[3].id);
    let stores = &fixture.stores;
    let order = |name: &str, ids: &[(&str, u64)]| {
        let mut order = json!({ "name": name });
        for (field, id) in ids {
            order[field] = json!(id);
        }
        order.to_string()
    };
    let of = |name: &str, region: u64, field: &str, store: u64| {
        order(name, &[("region_id", region), (field, store)])
    };
    let merge = |source, target| {
        order(
            "merge-region",
            &[("source_region_id", source), ("target_region_id", target)],
        )
    };
    let keyspaces = fixture
        .regions
        .windows(2)
        .find(|pair| pair[0].end_key[..] != *b"m");
    let [left, right] = keyspaces.unwrap() else {
        unreachable!("a pair")
    };
    let bodies = [
        (
            of("add-peer", 99_999, "store_id", stores[0]),
            "list the regions",
        ),
        (
            of("add-peer", region, "store_id", 99_999),
            "list the stores",
        ),
        (of("add-peer", region, "store_id", stores[0]), "has a peer"),
        (of("remove-peer", region, "store_id", 99_999), "no peer"),
        (of("remove-peer", 0, "store_id", 0), "list the regions"),
        (
            of("transfer-leader", region, "to_store_id", stores[0]),
            "already the leader",
        ),
        (
            of("transfer-leader", region, "to_store_id", u64::MAX),
            "no peer",
        ),
        (merge(region, region), "not adjacent"),
        (merge(region, distant), "not adjacent"),
        (merge(region, 99_999), "list the regions"),
        (merge(left.id, right.id), "keyspace boundary"),
    ];
    let mut cases: Vec<(&str, &str, &[u8], u16, &str)> = Vec::new();
    for (body, sign) in &bodies {
        cases.push(("POST", OPERATORS, body.as_bytes(), 400, sign));
    }
    refused(&fixture, &cases).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_resources_are_rejected() {
    let fixture = Fixture::begin().await;
    let region = fixture.regions[0].id;
    let cancel = format!("{OPERATORS}/{region}");
    let leave = format!("/pd/api/v1/store/{}", fixture.stores[0]);
    let state = format!("{leave}/state");
    let (down, offline) = (
        format!("{state}?state=Down"),
        format!("{state}?state=Offline"),
    );
    let gone = "/pd/api/v1/store/777";
    let cases: Vec<(&str, &str, &[u8], u16, &str)> = vec![
        ("DELETE", &cancel[..], &b""[..], 400, "has no operator"),
        (
            "DELETE",
            "/pd/api/v1/operators/two",
            b"",
            400,
            "not a region id: use a number",
        ),
        (
            "DELETE",
            "/pd/api/v1/operators/-1",
            b"",
            400,
            "not a region id: use a number",
        ),
        ("DELETE", gone, b"", 400, "list the stores"),
        (
            "DELETE",
            "/pd/api/v1/store/x",
            b"",
            400,
            "not a store id: use a number",
        ),
        ("DELETE", &leave, b"", 400, "add a store first"),
        ("POST", &state, b"", 400, "use ?state=Up, ?state=Offline"),
        ("POST", &down, b"", 400, "use ?state=Up, ?state=Offline"),
        ("POST", &offline, b"", 400, "add a store first"),
        (
            "POST",
            "/pd/api/v1/store/777/state?state=Up",
            b"",
            400,
            "list the stores",
        ),
        ("GET", gone, b"", 404, "list the stores"),
        (
            "GET",
            "/pd/api/v1/store/18446744073709551616",
            b"",
            400,
            "not a store id",
        ),
        (
            "GET",
            "/pd/api/v1/region/id/99999",
            b"",
            404,
            "list the regions",
        ),
        ("PUT", OPERATORS, b"", 405, "does not allow PUT"),
        (
            "POST",
            "/pd/api/v1/regions",
            b"",
            405,
            "does not allow POST",
        ),
        ("GET", "/pd/api/v1/region", b"", 404, "no such endpoint"),
    ];
    refused(&fixture, &cases).await;
}

/// Every member shows the data from region and store heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_statistics_are_shown() {
    let fixture = Fixture::begin().await;
    let region = &fixture.regions[0];
    let [_, second, third] = region.peers[..] else {
        panic!("three peers: {region:?}")
    };
    let unresponsive = |report: &mut RegionHeartbeatRequest| {
        report.down_peers = vec![PeerStats {
            peer: Some(second),
            down_seconds: 7,
        }];
        report.pending_peers = vec![second, third];
        report.approximate_size = (3 << 20) + 1;
        report.approximate_keys = 11;
    };
    fixture.report(region, unresponsive).await;
    let stats = StoreStats {
        store_id: fixture.stores[1],
        capacity: 1000,
        sending_snap_count: 1,
        receiving_snap_count: 2,
        applying_snap_count: 3,
        is_busy: true,
        bytes_written: 4096,
        keys_written: 4,
        interval: Some(TimeInterval {
            start_timestamp: 100,
            end_timestamp: 103,
        }),
        start_time: 50,
        ..Default::default()
    };
    let (_, leader) = fixture.cluster.leader().await;
    let mut pd = fixture.cluster.servers[leader].pd().await;
    let beat = StoreHeartbeatRequest {
        header: header(fixture.id),
        stats: Some(stats),
        ..Default::default()
    };
    pd.store_heartbeat(beat).await.unwrap();
    for address in fixture.members() {
        let get = |path: String| async move {
            let (code, body) = http(address, &path).await;
            assert_eq!(code, 200, "{path}: {body}");
            serde_json::from_str::<Value>(&body).unwrap()
        };
        let shown = until("the report is taken", || async {
            let shown = get(format!("/pd/api/v1/region/id/{}", region.id)).await;
            (shown["approximate_keys"] == 11).then_some(shown)
        });
        let shown = shown.await;
        let down = shown["down_peers"].as_array().unwrap();
        assert_eq!((down.len(), &down[0]["peer"]["id"]), (1, &json!(second.id)));
        let seconds = down[0]["down_seconds"].as_u64().unwrap();
        assert!(
            (7..7 + crate::support::TIMEOUT.as_secs()).contains(&seconds),
            "{shown}"
        );
        let lag: Vec<_> = shown["pending_peers"].as_array().unwrap().iter().collect();
        assert_eq!(
            (&lag[0]["id"], &lag[1]["id"]),
            (&json!(second.id), &json!(third.id))
        );
        assert_eq!(shown["approximate_size"], 4, "MiB, rounded up");
        assert_eq!(shown["approximate_bytes"], (3 << 20) + 1);

        let busy = get(format!("/pd/api/v1/store/{}", fixture.stores[1])).await;
        let status = &busy["status"];
        assert_eq!(status["capacity"], 1000);
        let snapshots = ["sending", "receiving", "applying"];
        let snapshots = snapshots.map(|kind| &status[format!("{kind}_snap_count")]);
        assert_eq!(snapshots, [1, 2, 3]);
        assert_eq!(
            (&status["is_busy"], &status["is_apply_busy"]),
            (&json!(true), &json!(false))
        );
        assert_eq!(
            (&status["bytes_written"], &status["interval_seconds"]),
            (&json!(4096), &json!(3))
        );
        let unreported = get(format!("/pd/api/v1/store/{}", fixture.stores[2])).await;
        assert_eq!(
            unreported["status"]["capacity"],
            Value::Null,
            "unreported values are null"
        );
        let wanted = get("/pd/api/v1/config/replicate".into()).await;
        assert_eq!(wanted["max-replicas"], 3);
    }
}

/// Every member serves these endpoints in the format of TiKV's client library.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tikv_compatible_endpoints() {
    let fixture = Fixture::begin().await;
    let (_, leader) = fixture.cluster.leader().await;
    let mut pd = fixture.cluster.servers[leader].pd().await;
    let stats = StoreStats {
        store_id: fixture.stores[0],
        capacity: 3 << 40,
        available: (3 << 40) / 2,
        start_time: 1_700_000_000,
        ..Default::default()
    };
    let beat = StoreHeartbeatRequest {
        header: header(fixture.id),
        stats: Some(stats),
        ..Default::default()
    };
    pd.store_heartbeat(beat).await.unwrap();
    for address in fixture.members() {
        let get = |path: &'static str| async move {
            let client = "X-Caller-ID: pd-http-client\r\n";
            let (code, body) = http_as(address, ("GET", path), client, b"").await;
            assert_eq!(code, 200, "{path}: {body}");
            serde_json::from_str::<Value>(&body).unwrap()
        };
        let health = until("three healthy members", || async {
            let health = get("/pd/api/v1/health").await;
            let all = health.as_array()?;
            (all.len() == 3 && all.iter().all(|one| one["health"] == true)).then_some(health)
        });
        assert_eq!(health.await[0]["member_id"], 1);
        assert_eq!(get("/pd/api/v1/version").await["version"], "6.1.0");
        assert_eq!(get("/pd/api/v1/config/cluster-version").await, "6.1.0");
        assert!(get("/pd/api/v1/leader").await["client_urls"][0].is_string());
        let cluster = get("/pd/api/v1/cluster").await;
        assert_eq!(cluster, json!({ "id": fixture.id, "max_peer_count": 3 }));
        let config = get("/pd/api/v1/config").await;
        assert_eq!(config["replication"]["max-replicas"], 3);
        assert_eq!(config["schedule"]["max-store-down-time"], "30m0s");

        let stores = get("/pd/api/v1/stores").await;
        assert_eq!(stores["count"], 3);
        let first = &stores["stores"][0];
        assert_eq!(first["store"]["state"], 0);
        assert_eq!(first["status"]["capacity"], "3TiB");
        assert_eq!(first["status"]["available"], "1.5TiB");
        assert_eq!(first["status"]["start_ts"], "2023-11-14T22:13:20Z");
        // Other callers still get sizes in bytes.
        let shown = http(address, "/pd/api/v1/stores").await.1;
        let shown: Value = serde_json::from_str(&shown).unwrap();
        assert_eq!(shown["stores"][0]["status"]["capacity"], 3u64 << 40);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn console_files_and_endpoints() {
    let fixture = Fixture::begin().await;
    for address in fixture.members() {
        for (path, says) in [
            ("/", "<script type=\"module\" src=\"console.js\">"),
            ("/console.js", "pd/api/v1/glance"),
            ("/uplot.LICENSE", "MIT"),
            ("/handbook/store-down", "<h2>Mitigation</h2>"),
        ] {
            let (code, body) = http(address, path).await;
            assert!(code == 200 && body.contains(says), "{path}: {code}");
        }
        // The cached overview may be a second old.
        until("all stores are seen", || async {
            let (code, body) = http(address, "/pd/api/v1/glance").await;
            assert_eq!(code, 200, "{body}");
            let glance: Value = serde_json::from_str(&body).unwrap();
            let stores = glance["stores"].as_array()?.len();
            (stores == 3 && glance["total"]["regions"] == fixture.regions.len()).then_some(())
        })
        .await;
        let map = "/pd/api/v1/map?from=6D&cells=1&history=true";
        let (_, body) = http(address, map).await;
        let map: Value = serde_json::from_str(&body).unwrap();
        assert_eq!(map["cells"][0]["start_key"], "6D");
        assert_eq!(map["cells"][0]["region_count"], map["region_count"]);
        assert!(map["history"]["times"].is_array());
        let region = fixture.regions[0].id;
        let replicas = format!("/pd/api/v1/region/id/{region}/replicas");
        let (_, body) = http(address, &replicas).await;
        let replicas: Value = serde_json::from_str(&body).unwrap();
        // These stores have no status server.
        assert!(replicas["replicas"][2]["error"].is_string(), "{body}");
        for (path, expected) in [
            ("/pd/api/v1/map?from=6", 400),
            ("/pd/api/v1/map?cells=x", 400),
            ("/pd/api/v1/region/id/0/replicas", 404),
            ("/handbook/../../Cargo.toml", 404),
        ] {
            assert_eq!(http(address, path).await.0, expected, "{path}");
        }
    }
}
