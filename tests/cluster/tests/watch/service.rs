//! The fields and status codes of the public gRPC service.

use crate::watch::fixture::{commit, commit_delete, shared};
use tonic::{Code, Status, Streaming};
use yadkv_proto::watchpb::event::Kind;
use yadkv_proto::watchpb::watch_client::WatchClient;
use yadkv_proto::watchpb::{WatchRequest, WatchResponse};
use yadkv_test_kit::Process;
use yadkv_test_kit::poll::wait_for;

pub(crate) async fn call(
    store: &Process,
    fill: impl FnOnce(&mut WatchRequest),
) -> Result<Streaming<WatchResponse>, Status> {
    let mut request = WatchRequest {
        prefix: "service/".into(),
        ..WatchRequest::default()
    };
    fill(&mut request);
    let mut client = WatchClient::connect(format!("http://{}", store.address()))
        .await
        .unwrap();
    Ok(client.watch(request).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn another_store_resumes_with_responses_that_fit_grpcs_default_limit() {
    let (cluster, client) = shared().await;
    let mut first = call(&cluster.stores[0], |request| request.transactional = true)
        .await
        .unwrap();
    let cursor = first.message().await.unwrap().unwrap().cursor;
    for byte in 0..12 {
        commit(&client, "service/k", vec![byte; 500_000]).await;
    }
    commit_delete(&client, "service/k").await;
    let mut responses = call(&cluster.stores[1], |request| {
        (request.transactional, request.ordered, request.previous) = (true, true, true);
        request.cursor = cursor;
    })
    .await
    .unwrap();
    let mut events = Vec::new();
    wait_for("the delete arrives", async || {
        events.extend(responses.message().await.unwrap()?.events);
        (events.last()?.kind() == Kind::Delete).then_some(())
    })
    .await;
    assert_eq!((events.len(), events[0].previous_timestamp), (13, 0));
    for pair in events.windows(2) {
        assert!(
            (&pair[0].value, pair[0].timestamp)
                == (&pair[1].previous_value, pair[1].previous_timestamp)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_have_their_documented_codes() {
    let (cluster, _) = shared().await;
    let store = &cluster.stores[2];
    let code = async |fill: fn(&mut WatchRequest)| call(store, fill).await.unwrap_err().code();
    assert_eq!(
        code(|request| request.cursor = "1-2".into()).await,
        Code::InvalidArgument
    );
    assert_eq!(
        code(|request| request.start = "a".into()).await,
        Code::InvalidArgument
    );
    assert_eq!(
        code(|request| request.previous = true).await,
        Code::InvalidArgument
    );
    assert_eq!(
        code(|request| request.buffer_bytes = u32::MAX).await,
        Code::InvalidArgument
    );
    assert_eq!(
        code(|request| request.keyspace = "missing".into()).await,
        Code::NotFound
    );
    assert_eq!(
        code(|request| request.cursor = format!("1-{0:016}-{0:016}", 1)).await,
        Code::OutOfRange
    );
    let large =
        |request: &mut WatchRequest| (request.ordered, request.buffer_bytes) = (true, 64 << 20);
    let first = call(store, large).await.unwrap();
    assert_eq!(code(large).await, Code::ResourceExhausted);
    drop(first);
    wait_for("cancelling frees the memory", async || {
        call(store, large).await.ok()
    })
    .await;
}
