//! A tenant tries to learn another's keys, keyspace or barriers.

use super::{BLOG, CALL_TIMEOUT, SHOP, Tenants, key};
use yadkv_client::Client;
use yadkv_proto::codec;
use yadkv_proto::feedpb::{PollRequest, SessionOptions, Subscription};
use yadkv_proto::kvrpcpb as kv;
use yadkv_proto::pdpb::GetGcStateRequest;
use yadkv_proto::pdpb::pd_client::PdClient;
use yadkv_proto::yadkvpb::DataKind;
use yadkv_test_kit::certificates::NODE;
use yadkv_test_kit::poll::wait_for;

/// The encoding of a boundary keeps only the first four bytes of a key together.
const SECRET: &str = "eve@";

async fn start_with_secret_boundary() -> Tenants {
    let tenants = Tenants::start(&[], &[]).await;
    tenants
        .cluster
        .admin("region split --keyspace blog --txn eve@example.org");
    tenants
}

#[tokio::test(flavor = "multi_thread")]
async fn lookups_cannot_tell_foreign_regions_apart() {
    let tenants = start_with_secret_boundary().await;
    let stranger = tenants.cluster.connect("stranger", "DEFAULT").await;
    let around = async |client: &Client| {
        let mut found = Vec::new();
        for name in ["a", "z"] {
            let region = client
                .admin()
                .region_by_key(codec::encode(&key(BLOG, name)))
                .await;
            found.push(region.unwrap().unwrap().region.unwrap());
        }
        found
    };
    let real = around(&tenants.blog).await;
    assert_ne!(real[0].id, real[1].id);
    for client in [&stranger, &tenants.shop] {
        let seen = around(client).await;
        assert_eq!(
            (seen[0].id, &seen[0].start_key),
            (seen[1].id, &seen[1].start_key)
        );
        let listed = client
            .admin()
            .regions(codec::encode(&key(BLOG, "a")), 100)
            .await
            .unwrap();
        assert_eq!(listed.len(), 1, "{listed:?}");
    }

    // A revoked certificate keeps its principal's name, and sees no more than a stranger.
    let [_, certificate, _] = tenants.cluster.paths("blog");
    tenants
        .cluster
        .admin(&format!("access revoke-certificate {certificate}"));
    let seen = around(&tenants.blog).await;
    assert_eq!(seen[0].id, seen[1].id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_that_names_a_foreign_region_does_not_get_its_boundaries() {
    let tenants = start_with_secret_boundary().await;
    let (start, end) = (
        codec::encode(&key(SHOP, "a")),
        codec::encode(&key(SHOP, "b")),
    );
    let mut session = 0;
    let response = wait_for("the subscription ends", async || {
        let (address, foreign) = tenants.route(&key(BLOG, "z")).await;
        session += 1;
        let poll = PollRequest {
            cluster_id: tenants.header.as_ref()?.cluster_id,
            session,
            options: Some(SessionOptions {
                kind: DataKind::TxnV2Data.into(),
                ..Default::default()
            }),
            subscribe: vec![Subscription {
                span: 1,
                region_id: foreign.region_id,
                start: start.clone(),
                end: end.clone(),
                ..Default::default()
            }],
            start: start.clone(),
            end: end.clone(),
            ..Default::default()
        };
        let response = tenants
            .shop
            .runtime()
            .store(&address, poll.into(), CALL_TIMEOUT)
            .await;
        Some(format!("{response:?}")).filter(|response| response.contains("region_error: Some"))
    })
    .await;
    assert!(!response.contains(SECRET), "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_does_not_name_a_foreign_keyspace() {
    let tenants = Tenants::start(&[], &[]).await;
    let (foreign, version) = (key(BLOG, "a"), tenants.ts().await);
    let get = |context| kv::GetRequest {
        context,
        key: foreign.clone(),
        version,
        ..Default::default()
    };
    let response: kv::GetResponse = tenants.send(&tenants.shop, &foreign, get).await;
    let message = response.region_error.unwrap().message;
    assert!(
        message.contains("the keyspace with the id 2") && !message.contains("blog"),
        "{message}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_only_its_own_barriers() {
    let tenants = Tenants::start(&[], &["access grant blog barrier"]).await;
    assert!(tenants.set_barrier(&tenants.blog, "report".into()).await);
    for (principal, count) in [("shop", 0), ("blog", 1), (NODE, 1)] {
        let mut pd = PdClient::new(
            tenants
                .cluster
                .channel(principal, &tenants.cluster.endpoints[0]),
        );
        let request = GetGcStateRequest {
            header: tenants.header.clone(),
            ..Default::default()
        };
        let state = pd.get_gc_state(request).await.unwrap().into_inner();
        assert_eq!(state.gc_state.unwrap().gc_barriers.len(), count);
    }
}
