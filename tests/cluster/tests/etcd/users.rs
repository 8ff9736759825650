//! Users and roles across several fronts. etcd's own tests, in `tests/ecosystem`, check each call on one member.

use super::CLUSTER;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tonic::Code;
use yadkv_etcd_core::proto::frontpb::reply::Body;
use yadkv_etcd_core::proto::frontpb::{
    AuthChange, Command, ForwardRequest, ForwardResponse, Identity, auth_change, command, identity,
};
use yadkv_test_kit::etcd::{Etcd, assert_refused};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::TIMEOUT;
use yadkv_test_kit::{assert_has, eventually};

const DENIED: &str = "etcdserver: permission denied";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
/// The keys `a`, `b` and `c` in base64.
const A: &str = "YQ==";
const B: &str = "Yg==";
const C: &str = "Yw==";

/// Adds root, and the user `app`, who may read and write `a`, and only write `b`.
fn add_users(fronts: &Fronts) {
    let permit = |kind, key| json!({"name": "app", "perm": {"permType": kind, "key": key}});
    for (method, request) in [
        (
            "user/add",
            json!({"name": "root", "password": "root's secret"}),
        ),
        ("user/grant", json!({"user": "root", "role": "root"})),
        (
            "user/add",
            json!({"name": "app", "password": "app's secret"}),
        ),
        ("role/add", json!({"name": "app"})),
        ("role/grant", permit("READWRITE", A)),
        ("role/grant", permit("WRITE", B)),
        ("user/grant", json!({"user": "app", "role": "app"})),
        ("enable", json!({})),
    ] {
        fronts.call(0, &format!("auth/{method}"), &request).unwrap();
    }
}

fn log_in(fronts: &Fronts, name: &str) -> String {
    let login = json!({"name": name, "password": format!("{name}'s secret")});
    let response = fronts.call(0, "auth/authenticate", &login).unwrap();
    response["token"].as_str().unwrap().to_owned()
}

#[test]
fn a_permission_applies_to_every_way_of_seeing_a_key_on_every_front() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 2);
    fronts
        .call(0, "lease/grant", &json!({"ID": 7, "TTL": 600}))
        .unwrap();
    fronts
        .call(0, "kv/put", &json!({"key": C, "lease": 7}))
        .unwrap();
    add_users(&fronts);
    let token = log_in(&fronts, "app");
    let read = json!({"request_range": {"key": B}});
    let write = json!({"request_put": {"key": A}});
    let refused = [
        ("kv/range", json!({"key": B})),
        (
            "kv/range",
            json!({"key": B, "serializable": true, "count_only": true}),
        ),
        ("kv/range", json!({"key": A, "range_end": B})),
        ("kv/put", json!({"key": C})),
        ("kv/put", json!({"key": B, "prev_kv": true})),
        ("kv/put", json!({"key": A, "lease": 7})),
        ("kv/deleterange", json!({"key": B, "prev_kv": true})),
        ("kv/deleterange", json!({"key": A, "range_end": "AA=="})),
        ("kv/txn", json!({"compare": [{"key": B}]})),
        (
            "kv/txn",
            json!({"compare": [{"key": B}], "success": [write]}),
        ),
        ("kv/txn", json!({"failure": [read]})),
        (
            "kv/txn",
            json!({"failure": [{"request_txn": {"success": [read]}}]}),
        ),
        ("kv/compaction", json!({"revision": 1})),
        ("lease/timetolive", json!({"ID": 7, "keys": true})),
        ("lease/keepalive", json!({"ID": 7})),
        ("lease/revoke", json!({"ID": 7})),
        ("lease/leases", json!({})),
        ("lock/lock", json!({"name": C})),
        ("election/leader", json!({"name": C})),
        ("election/observe", json!({"name": C})),
        ("auth/user/get", json!({"name": "root"})),
        (
            "auth/user/changepw",
            json!({"name": "root", "password": "mine"}),
        ),
        ("auth/disable", json!({})),
    ];
    for front in 0..2 {
        let call = |method: &str, request: &Value| fronts.call_as(&token, front, method, request);
        for (method, request) in &refused {
            assert_has(&call(method, request).expect_err(method), &[DENIED]);
            let anonymous = fronts.call(front, method, request).expect_err(method);
            assert_has(&anonymous, &["user name is empty"]);
        }
        call("kv/put", &json!({"key": B})).unwrap();
        call("kv/put", &json!({"key": A, "prev_kv": true})).unwrap();
        assert_eq!(call("kv/range", &json!({"key": A})).unwrap()["count"], "1");
        let forged = fronts.call_as(&token[2..], front, "kv/range", &json!({"key": A}));
        assert_has(&forged.unwrap_err(), &[INVALID_TOKEN]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_watch_ends_with_its_permission() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 2);
    let follower = Etcd::of(&fronts, fronts.follower());
    let mut anonymous = follower.watch(0).await;
    add_users(&fronts);
    // Go's client logs in again and resumes only after this code.
    assert_refused(anonymous.next().await, Code::Unavailable, "watch again");
    assert_has(&follower.refused_watch().await, &["user name is empty"]);

    let root = log_in(&fronts, "root");
    let as_root = |method, request| fronts.call_as(&root, 0, method, &request).unwrap();
    let app = follower.with_token(&log_in(&fronts, "app"));
    assert_has(&app.refused_watch().await, &[DENIED]);
    let all = json!({"permType": "READ", "key": "AA==", "range_end": "AA=="});
    as_root("auth/role/grant", json!({"name": "app", "perm": all}));
    let mut watch = app.watch(0).await;
    as_root("kv/put", json!({"key": C}));
    assert_eq!(watch.next().await.unwrap().events.len(), 1);
    as_root(
        "auth/role/revoke",
        json!({"role": "app", "key": "AA==", "range_end": "AA=="}),
    );
    as_root("kv/put", json!({"key": C}));
    assert_refused(watch.next().await, Code::Unavailable, "watch again");
    assert_has(&app.refused_watch().await, &[DENIED]);
}

#[test]
fn a_token_lasts_while_it_is_used_on_any_front_and_across_restarts() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start_with(&cluster, 2, &["etcd.token_ttl=5s"]);
    add_users(&fronts);
    let [idle, used] = ["root", "app"].map(|name| log_in(&fronts, name));
    let read = json!({"key": A});
    let began = Instant::now();
    let mut calls = 0;
    eventually("the TTL has passed twice", TIMEOUT, || {
        fronts.call_as(&used, 0, "kv/range", &read).unwrap();
        calls += 1;
        (began.elapsed() > Duration::from_secs(10)).then_some(())
    });
    assert_has(
        &fronts.call_as(&idle, 1, "kv/range", &read).unwrap_err(),
        &[INVALID_TOKEN],
    );
    fronts.call_as(&used, 1, "kv/range", &read).unwrap();
    fronts.processes[0].kill();
    fronts.processes[0].start();
    eventually("the restarted front knows the token", TIMEOUT, || {
        // This keeps it in use, however long the start takes.
        let _ = fronts.call_as(&used, 1, "kv/range", &read);
        fronts.call_as(&used, 0, "kv/range", &read).ok()
    });
    let rows = cluster.command(&format!(
        "txn scan --keyspace {} --keys-only",
        fronts.keyspace
    ));
    let rows = rows.unwrap().lines().count();
    assert!(rows < 20 && calls > 40, "{rows} rows after {calls} calls");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_outlive_the_fronts_and_tokens_end_with_a_password_or_their_time() {
    let cluster = CLUSTER.get();
    let mut fronts = Fronts::start(&cluster, 1);
    add_users(&fronts);
    let root = log_in(&fronts, "root");
    let app = Etcd::of(&fronts, 0).with_token(&log_in(&fronts, "app"));
    fronts.processes[0].kill();
    fronts.processes[0].set("etcd.token_ttl=1s");
    fronts.processes[0].start();
    fronts.wait_until_healthy();
    app.put("a", "1").await.unwrap();
    assert_refused(app.put("c", "1").await, Code::PermissionDenied, DENIED);

    let brief = log_in(&fronts, "app");
    let issued = Instant::now();
    let expired = eventually("the token expires", TIMEOUT, || {
        // An earlier call would extend it.
        let is_old = issued.elapsed() > Duration::from_secs(5);
        is_old.then(|| fronts.call_as(&brief, 0, "kv/range", &json!({"key": A})))
    });
    assert_has(&expired.unwrap_err(), &[INVALID_TOKEN]);
    let change = json!({"name": "app", "password": "another"});
    fronts
        .call_as(&root, 0, "auth/user/changepw", &change)
        .unwrap();
    assert_refused(
        app.put("a", "2").await,
        Code::Unauthenticated,
        INVALID_TOKEN,
    );
    let old = json!({"name": "app", "password": "app's secret"});
    let refused = fronts.call(0, "auth/authenticate", &old).unwrap_err();
    assert_has(&refused, &["authentication failed"]);

    // The log has hashes of the current passwords only.
    let rows = cluster.command(&format!("txn scan --keyspace {}", fronts.keyspace));
    let rows = rows.unwrap();
    assert_eq!(rows.matches("$argon2id$").count(), 2, "{rows}");
    assert!(
        !rows.contains("secret") && !rows.contains("another"),
        "{rows}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_cannot_pose_as_a_front() {
    let cluster = CLUSTER.get();
    let fronts = Fronts::start(&cluster, 1);
    add_users(&fronts);
    let status = fronts.call(0, "auth/status", &json!({})).unwrap();
    let disable = Command {
        kind: Some(command::Kind::Auth(AuthChange {
            kind: Some(auth_change::Kind::IsEnabled(false)),
        })),
        identity: Some(Identity {
            kind: Some(identity::Kind::Front(true)),
            ..Identity::default()
        }),
    };
    let request = ForwardRequest {
        term: status["header"]["raft_term"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap(),
        commands: vec![disable],
        rows_after: Some(1),
        proof: vec![0; 32].into(),
    };
    let etcd = Etcd::of(&fronts, 0);
    let response = etcd.call::<ForwardResponse>("/yadkv.etcd.Front/Forward", request);
    let response = response.await.unwrap();
    assert_eq!(response.replies[0].body, Some(Body::NotLeader(true)));
    assert_eq!(response.rows, []);
    assert_eq!(
        fronts.call(0, "auth/status", &json!({})).unwrap()["enabled"],
        true
    );
}
