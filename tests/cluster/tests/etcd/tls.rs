//! Fronts with client certificates, on a cluster that enforces access control.

use std::time::Duration;
use tonic::Code;
use yadkv_etcd_core::proto::authpb::UserAddOptions;
use yadkv_etcd_core::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserGrantRoleRequest, MemberListRequest, MemberListResponse,
};
use yadkv_etcd_core::proto::frontpb::{ForwardRequest, ForwardResponse};
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::etcd::{Etcd, assert_refused};
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::{TIMEOUT, wait_for};
use yadkv_test_kit::{Process, assert_has, eventually};

/// Configures two fronts on the keyspace `secured`, whose principal is `front`.
fn fronts_with_tls(cluster: &Secured, more: &[&str]) -> Fronts {
    let [ca, cert, key] = cluster.paths("front");
    let settings = [
        &format!("tls.ca={ca}")[..],
        &format!("tls.cert={cert}"),
        &format!("tls.key={key}"),
        "tls.client_auth=except-probes",
    ];
    let fronts = Fronts::new(cluster, "secured".into(), 2, &[&settings, more].concat());
    // Unlike a client's certificate, this one must name its host.
    let certificates = cluster.certificates.as_ref().unwrap();
    let (host, _) = fronts.processes[0].address().split_once(':').unwrap();
    let pair = certificates
        .authority()
        .issue("front", &[host], Duration::from_secs(3600));
    certificates.write("front", &pair.unwrap());
    fronts
}

#[tokio::test(flavor = "multi_thread")]
async fn under_enforcement_a_front_admits_only_the_etcd_role_and_its_users() {
    let cluster = Secured::start(
        &[],
        &[
            "keyspace create secured",
            "access grant front write --keyspace secured",
        ],
    );
    let mut fronts = fronts_with_tls(&cluster, &[]);
    fronts.processes[0].start();
    assert!(!fronts.processes[0].wait(TIMEOUT));
    assert_has(
        &fronts.processes[0].log(),
        &["would admit nobody", "grant NAME etcd --keyspace secured"],
    );

    cluster.admin("access grant app-1 etcd --keyspace secured");
    cluster.admin("access grant elsewhere etcd --keyspace DEFAULT");
    fronts.processes.iter_mut().for_each(Process::start);
    let client =
        |name, front: usize| Etcd::over(cluster.channel(name, fronts.processes[front].address()));
    let denied = Code::PermissionDenied;
    for front in 0..2 {
        let app = client("app-1", front);
        wait_for("the front serves", async || {
            app.put("key", "value").await.ok()
        })
        .await;
        for name in ["stranger", "elsewhere"] {
            assert_refused(
                client(name, front).all().await,
                denied,
                "lacks the etcd role",
            );
        }
    }
    assert_has(
        &cluster
            .run_as("app-1", "txn scan --keyspace secured")
            .unwrap_err(),
        &["lacks the read role"],
    );
    eventually("the refusal is listed", TIMEOUT, || {
        cluster
            .admin("access refusals")
            .into_iter()
            .find(|one| one["principal"] == "stranger")
    });

    // A user needs no role, but has nothing left once authentication is disabled.
    check_users_by_certificate(&cluster, &fronts).await;
    let root = client("root", 0);
    root.put("key", "as root").await.unwrap();
    let mut watch = root.watch(0).await;
    root.call::<()>("/etcdserverpb.Auth/AuthDisable", ())
        .await
        .unwrap();
    client("app-1", 1).put("key", "secret").await.unwrap();
    assert_refused(watch.next().await, Code::Unavailable, "has ended");
    assert_refused(root.all().await, denied, "lacks the etcd role");

    let app = client("app-1", 0);
    let mut watch = app.watch(0).await;
    cluster.admin("access revoke app-1 etcd --keyspace secured");
    assert_refused(watch.next().await, Code::Unavailable, "policy has changed");
    assert_refused(app.all().await, denied, "lacks the etcd role");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_named_certificates_are_served() {
    let cluster = Secured::start(
        &[],
        &[
            "keyspace create secured",
            "access grant front write --keyspace secured",
            "access grant front barrier",
        ],
    );
    let node_names = format!(r#"tls.node_names=["{NODE}", "front"]"#);
    let mut fronts = fronts_with_tls(&cluster, &[&node_names, r#"etcd.client_names=["app-*"]"#]);
    fronts.processes.iter_mut().for_each(Process::start);
    let anonymous = cluster.tls(None);
    // One of the two fronts forwards.
    for (front, revision) in fronts.processes.iter().zip(2..) {
        let address = front.address();
        let client = |principal| Etcd::over(cluster.channel(principal, address));
        let app = client("app-1");
        wait_for("the front serves", async || app.all().await.ok()).await;
        assert_eq!(app.put("key", "value").await.unwrap(), revision);
        let list = app.call::<MemberListResponse>(
            "/etcdserverpb.Cluster/MemberList",
            MemberListRequest::default(),
        );
        let members = list.await.unwrap().members;
        assert!(
            members
                .iter()
                .any(|member| member.client_ur_ls == [format!("https://{address}")])
        );

        let denied = Code::PermissionDenied;
        assert_refused(client("tenant").all().await, denied, "etcd.client_names");
        let forward =
            app.call::<ForwardResponse>("/yadkv.etcd.Front/Forward", ForwardRequest::default());
        assert_refused(forward.await, denied, "tls.node_names");

        assert_eq!(http(&anonymous, address, "GET /version", "").await.0, 200);
        let (status, _) = http(&anonymous, address, "POST /v3/maintenance/status", "").await;
        assert_eq!(status, 401);
        let app = cluster.tls(Some("app-1"));
        let (status, _) = http(&app, address, "POST /v3/maintenance/status", "").await;
        assert_eq!(status, 200);
        let origin = "Origin: https://page.example\r\n";
        let (status, reason) = http(&app, address, "POST /v3/maintenance/status", origin).await;
        assert_eq!(status, 403);
        assert_has(&reason, &["web pages"]);
    }
    check_revocation(&cluster, &fronts).await;
    check_users_by_certificate(&cluster, &fronts).await;
    fronts.assert_no_crashes();
}

/// Fronts refuse a certificate that the cluster has revoked, also on an open stream.
async fn check_revocation(cluster: &Secured, fronts: &Fronts) {
    let thief = Etcd::over(cluster.channel("app-stolen", fronts.processes[0].address()));
    let mut watch = thief.watch(0).await;
    let [_, cert, _] = cluster.paths("app-stolen");
    cluster.admin(&format!("access revoke-certificate {cert}"));
    assert_refused(watch.next().await, Code::PermissionDenied, "revoked");
    assert_refused(thief.all().await, Code::PermissionDenied, "revoked");
}

/// The name in a certificate is a user, also for a write that a follower forwards.
async fn check_users_by_certificate(cluster: &Secured, fronts: &Fronts) {
    let client = |name, front: &Process| Etcd::over(cluster.channel(name, front.address()));
    let first = client("app-1", &fronts.processes[0]);
    for name in ["root", "app-1"] {
        let user = AuthUserAddRequest {
            name: name.into(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        };
        first
            .call::<()>("/etcdserverpb.Auth/UserAdd", user)
            .await
            .unwrap();
        let grant = AuthUserGrantRoleRequest {
            user: name.into(),
            role: "root".into(),
        };
        first
            .call::<()>("/etcdserverpb.Auth/UserGrantRole", grant)
            .await
            .unwrap();
    }
    first
        .call::<()>("/etcdserverpb.Auth/AuthEnable", ())
        .await
        .unwrap();
    for front in &fronts.processes {
        client("app-1", front).put("key", "1").await.unwrap();
        let refused = client("app-2", front).put("key", "2").await;
        assert_refused(
            refused,
            Code::PermissionDenied,
            "etcdserver: permission denied",
        );
    }
}
