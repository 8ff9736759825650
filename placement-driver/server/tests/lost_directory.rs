//! A member that restarts with an empty directory stays out of Raft until it is readmitted. Uses
//! real sockets and disks.

use crate::support::{Cluster, Server, header, http, http_with, until};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use yadkv_proto::pdpb::*;

/// Several election timeouts.
const LEADERLESS_PERIOD: Duration = Duration::from_secs(4);

/// Returns a timestamp if the server is the leader.
async fn stamp(server: &Server, cluster_id: u64) -> Option<(i64, i64)> {
    let (requests, receiver) = mpsc::channel(1);
    let request = TsoRequest {
        header: header(cluster_id),
        count: 1,
        ..TsoRequest::default()
    };
    requests.send(request).await.ok()?;
    let mut pd = server.pd().await;
    let responses = pd.tso(ReceiverStream::new(receiver)).await;
    let timestamp = responses
        .ok()?
        .into_inner()
        .message()
        .await
        .ok()??
        .timestamp?;
    Some((timestamp.physical, timestamp.logical))
}

/// Returns a timestamp and the index of the server that issued it.
async fn next_timestamp(cluster: &Cluster, cluster_id: u64) -> ((i64, i64), usize) {
    until("a timestamp", || async {
        for (member, server) in cluster.servers.iter().enumerate() {
            if !server.is_stopped()
                && let Some(stamp) = stamp(server, cluster_id).await
            {
                return Some((stamp, member));
            }
        }
        None
    })
    .await
}

/// Restarts a member with an empty directory, and returns its advice.
async fn lose(cluster: &mut Cluster, member: usize) -> String {
    let server = &mut cluster.servers[member];
    server.stop().await.unwrap();
    std::fs::remove_dir_all(&server.config.pd.data_dir).unwrap();
    server.restart().await;
    let address = server.address;
    until("a refusal", || async move {
        let (code, message) = http(address, "/ready").await;
        (code == 503 && message.contains("lost its data directory")).then_some(message)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_directory_does_not_vote_until_it_is_replaced() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    let (id, leader) = cluster.leader().await;
    let [lost, third] = [(leader + 1) % 3, (leader + 2) % 3];
    // A member must have been admitted before its loss can be detected.
    for server in &cluster.servers {
        let address = server.address;
        let ready = || async move { (http(address, "/ready").await.0 == 200).then_some(()) };
        until("three members", ready).await;
    }
    let (first, _) = next_timestamp(&cluster, id).await;
    let message = lose(&mut cluster, lost).await;
    let member = message.split(' ').nth(1).unwrap();
    assert!(
        message.contains(&format!("member replace {member}")),
        "{message}"
    );
    let order = format!("/pd/api/v1/members/id/{member}/replace");
    let health = http(cluster.servers[lost].address, "/health").await;
    assert!(
        health.0 == 503 && health.1.contains("\"reason\""),
        "{health:?}"
    );

    // Stop the leader. Two members remain, but only one may vote.
    let (second, leads) = next_timestamp(&cluster, id).await;
    assert!(first < second);
    let stays = if leads == leader { third } else { leader };
    cluster.servers[leads].stop().await.unwrap();
    let gone = cluster.servers[leads].url();
    let begin = Instant::now();
    while begin.elapsed() < LEADERLESS_PERIOD {
        for member in [lost, stays] {
            let mut pd = cluster.servers[member].pd().await;
            let response = pd.get_members(GetMembersRequest::default()).await;
            let seen = response
                .ok()
                .and_then(|response| response.into_inner().leader);
            // The stopped leader may still be reported until the election timeout.
            let another = seen.filter(|seen| seen.client_urls != [gone.clone()]);
            assert_eq!(another, None, "no leader may be elected");
            assert_eq!(stamp(&cluster.servers[member], id).await, None);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    // Timestamps resume when it returns.
    cluster.servers[leads].restart().await;
    let (later, _) = next_timestamp(&cluster, id).await;
    assert!(second < later, "{second:?} then {later:?}");

    // Any member accepts the command, which readmits the empty directory.
    let requested = cluster.servers[stays].address;
    until("the admin command", || async {
        let (code, body) = http_with(requested, "POST", &order, b"").await;
        // The command fails until the member has contacted the new leader.
        assert!([200, 400, 503].contains(&code), "{code} {body}");
        (code == 200).then_some(())
    })
    .await;
    let address = cluster.servers[lost].address;
    let ready = || async move { (http(address, "/ready").await.0 == 200).then_some(()) };
    until("a member again", ready).await;
    let (_, leads) = next_timestamp(&cluster, id).await;
    let goes = if leads == lost { stays } else { leads };
    cluster.servers[goes].stop().await.unwrap();
    let (last, _) = next_timestamp(&cluster, id).await;
    assert!(later < last, "{later:?} then {last:?}");
}
