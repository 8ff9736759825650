//! Fronts with client certificates, on a cluster that enforces access control.

use super::client::{Etcd, assert_refused};
use std::time::Duration;
use tonic::Code;
use yadkv_etcd_core::proto::authpb::UserAddOptions;
use yadkv_etcd_core::proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserGrantRoleRequest, MemberListRequest, MemberListResponse,
};
use yadkv_etcd_core::proto::frontpb::{ForwardRequest, ForwardResponse};
use yadkv_test_kit::access::{Secured, http};
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::fronts::Fronts;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::{Process, assert_has};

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
    let [ca, cert, key] = cluster.paths("front");
    let settings = [
        &format!("tls.ca={ca}")[..],
        &format!("tls.cert={cert}"),
        &format!("tls.key={key}"),
        "tls.client_auth=except-probes",
        &format!(r#"tls.node_names=["{NODE}", "front"]"#),
        r#"etcd.client_names=["app-*"]"#,
    ];
    let mut fronts = Fronts::new(&cluster, "secured".into(), 2, &settings);
    // Unlike a client's certificate, this one must name its host.
    let certificates = cluster.certificates.as_ref().unwrap();
    let (host, _) = fronts.processes[0].address().split_once(':').unwrap();
    let pair = certificates
        .authority()
        .issue("front", &[host], Duration::from_secs(3600));
    certificates.write("front", &pair.unwrap());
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
