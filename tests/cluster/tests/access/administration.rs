//! Explanations, the safeguards against a lock-out, tokens, and the audit log.

use crate::access::{TIMEOUT, assert_fails};
use serde_json::{Value, json};
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::pdpb::{
    DeleteGcBarrierRequest, GetMembersRequest, RequestHeader, SetGcBarrierRequest,
};
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::eventually;
use yadkv_test_kit::poll::wait_for;

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_learns_why_a_client_is_refused_and_cannot_lock_itself_out() {
    let cluster = Secured::start(
        &[],
        &[
            "access grant ada admin",
            "access grant app read --keyspace DEFAULT --prefix a\\xfd",
        ],
    );
    check_explanations(&cluster);
    check_safeguards(&cluster);
    check_barriers(&cluster).await;
    check_audit_log(&cluster);
}

fn check_explanations(cluster: &Secured) {
    let ada = |command: &str| cluster.run_as("ada", &format!("ctl {command}"));
    assert!(
        ada("access")
            .unwrap()
            .contains("the prefix a\\xfd in keyspace DEFAULT")
    );
    assert_fails(
        cluster.run_as("app", "raw put b private-value"),
        "\"app\" may not call RawPut",
    );
    let [_, certificate, _] = cluster.paths("app");
    let explain =
        format!("access explain --certificate {certificate} --keyspace DEFAULT --key a\\xfd1");
    let explanation = ada(&explain).unwrap();
    for part in [
        "may read the key a\\xfd1",
        "may not write the key",
        "lacks the write role in keyspace DEFAULT for the key \"b\"",
    ] {
        assert!(explanation.contains(part), "{explanation}");
    }
    ada(&format!("access revoke-certificate {certificate}")).unwrap();
    assert!(ada(&explain).unwrap().contains("has been revoked"));
    assert_fails(cluster.run_as("app", "raw get a\\xfd1"), "has been revoked");
    ada(&format!("access revoke-certificate {certificate} --undo")).unwrap();
}

fn check_safeguards(cluster: &Secured) {
    let ada = |command: &str| cluster.run_as("ada", &format!("ctl {command}"));
    assert_fails(
        ada("access revoke ada admin"),
        "would lose its own admin role",
    );
    assert_fails(ada("access revoke app read"), "has no such grant");
    assert_fails(
        ada("access grant app read --keyspace missing"),
        "there is no keyspace",
    );
    ada("access mode audit").unwrap();
    cluster.run_as("app", "raw put b allowed").unwrap();
    assert!(
        cluster
            .admin("access refusals")
            .iter()
            .any(|one| one["action"] == "RawPut" && one["enforced"] == false)
    );
    assert_fails(
        cluster.run_as("app", "ctl access grant app admin"),
        "lacks the admin role",
    );
    ada("access mode enforce --confirm-within 1s").unwrap();
    eventually("enforcement reverts", TIMEOUT, || {
        (cluster.admin("access")[0]["mode"] == "audit").then_some(())
    });
    assert_fails(ada("access confirm"), "is not enforced");
}

/// A barrier belongs to its principal, and lasts at most a day.
async fn check_barriers(cluster: &Secured) {
    let ada = |command: &str| cluster.run_as("ada", &format!("ctl {command}"));
    for command in [
        "access grant app barrier",
        "access grant rival barrier",
        "access mode enforce",
    ] {
        ada(command).unwrap();
    }
    let pd = |principal| PdClient::new(cluster.channel(principal, &cluster.endpoints[1]));
    let cluster_id = pd("app")
        .get_members(GetMembersRequest::default())
        .await
        .unwrap()
        .into_inner()
        .header
        .unwrap()
        .cluster_id;
    let header = Some(RequestHeader {
        cluster_id,
        ..Default::default()
    });
    let barrier_ts = cluster
        .connect("app", "DEFAULT")
        .await
        .timestamp()
        .await
        .unwrap()
        .version();
    let set = |ttl_seconds| SetGcBarrierRequest {
        header: header.clone(),
        barrier_id: "report".into(),
        barrier_ts,
        ttl_seconds,
        ..Default::default()
    };
    assert_fails(
        pd("app").set_gc_barrier(set(25 * 3600)).await,
        "at most 24 hours",
    );
    pd("app").set_gc_barrier(set(3600)).await.unwrap();
    pd("rival")
        .delete_gc_barrier(DeleteGcBarrierRequest {
            header: header.clone(),
            barrier_id: "report".into(),
            ..Default::default()
        })
        .await
        .unwrap();
    assert!(ada("gc").unwrap().contains("report@app"));
}

fn check_audit_log(cluster: &Secured) {
    cluster.run_as("ada", "ctl config set gc.life=17m").unwrap();
    let log = cluster.admin("access log");
    assert!(
        log.iter()
            .any(|one| one["author"] == "ada" && one["action"] == "revoke-certificate")
            && log.iter().any(|one| one["action"] == "revert")
    );
    let lines = cluster.audit_lines();
    let has = |wanted: Value| {
        lines.iter().any(|line| {
            wanted
                .as_object()
                .unwrap()
                .iter()
                .all(|(name, value)| line[name] == *value)
        })
    };
    assert!(
        has(
            json!({ "event": "begin", "principal": "ada", "action": "PUT /config", "arguments": "gc.life" })
        ),
        "{lines:#?}"
    );
    assert!(has(
        json!({ "event": "end", "principal": "ada", "action": "POST /pd/api/v1/access", "result": "400 Bad Request" })
    ));
    assert!(has(
        json!({ "event": "end", "principal": "app", "action": "SetGcBarrier", "result": "ok" })
    ));
    assert!(has(
        json!({ "event": "refused", "principal": "app", "action": "RawPut" })
    ));
    assert!(!format!("{lines:?}").contains("private-value"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_opens_the_console_without_a_certificate_until_it_expires() {
    let cluster = Secured::start(
        &["tls.client_auth=except-probes"],
        &["access grant eve operator"],
    );
    let (anonymous, address) = (cluster.tls(None), &cluster.endpoints[0]);
    let issue = |ttl: &str| {
        cluster.admin(&format!("access token eve --ttl {ttl}"))[0]["token"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let status = async |address: &str, request: &str, token: &str| {
        http(
            &anonymous,
            address,
            request,
            &format!("Authorization: Bearer {token}\r\n"),
        )
        .await
        .0
    };
    let (token, brief) = (issue("1h"), issue("10s"));
    assert_eq!(
        http(&anonymous, address, "GET /pd/api/v1/glance", "")
            .await
            .0,
        401
    );
    for address in &cluster.endpoints {
        assert_eq!(status(address, "GET /pd/api/v1/glance", &token).await, 200);
    }
    assert_eq!(
        status(&cluster.status[0], "GET /watches", &token).await,
        200
    );
    assert_eq!(
        status(address, "POST /pdpb.PD/GetMembers", &token).await,
        401
    );
    wait_for("the token expires", async || {
        (status(address, "GET /pd/api/v1/glance", &brief).await == 401).then_some(())
    })
    .await;

    // A token has no more than its grants, even when certificates are not checked.
    cluster.admin("access mode off");
    assert_eq!(
        status(address, "POST /pd/api/v1/operators", &token).await,
        403
    );
    cluster.admin("access token eve --revoke");
    assert_eq!(status(address, "GET /pd/api/v1/glance", &token).await, 401);
    cluster.assert_never_logged(&token);
}
