//! Membership changes while a client requests timestamps. Uses real sockets and disks.

use crate::support::{Cluster, Server, bind, config, header, http, http_with, until};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use yadkv_placement_driver::NodeError;
use yadkv_proto::pdpb::*;

const ANY: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// Starts a new server that joins through the given servers.
async fn joining_server(cluster: &Cluster, join: &[usize]) -> Server {
    let listener = bind(ANY).await;
    let address = listener.local_addr().unwrap().to_string();
    let mut config = config(&address, &[], cluster.directory.path());
    let of = join.iter().map(|member| cluster.servers[*member].url());
    config.pd.join = of.collect();
    Server::start(config, listener)
}

/// Returns the voter and learner ids as one member sees them.
async fn members(address: SocketAddr) -> (Vec<u64>, Vec<u64>) {
    let (code, body) = http(address, "/pd/api/v1/members").await;
    assert_eq!(code, 200, "{body}");
    let response: serde_json::Value = serde_json::from_str(&body).unwrap();
    let members = response["members"].as_array().unwrap().iter();
    let (learn, vote): (Vec<_>, Vec<_>) = members.partition(|one| one["is_learner"] == true);
    let ids = |list: Vec<&serde_json::Value>| {
        let ids = list.iter().map(|one| one["member_id"].as_u64().unwrap());
        ids.collect()
    };
    (ids(vote), ids(learn))
}

/// Retries an admin command until it is accepted, since a learner must catch up first.
async fn order(address: SocketAddr, method: &str, path: &str) {
    until(path, || async {
        let (code, body) = http_with(address, method, path, b"").await;
        assert!([200, 400, 503].contains(&code), "{code} {body}");
        (code == 200).then_some(())
    })
    .await;
}

async fn votes(address: SocketAddr, expected: &[u64]) {
    until("other members", || async {
        (members(address).await == (expected.to_vec(), Vec::new())).then_some(())
    })
    .await;
}

/// Requests timestamps from any leader forever, counting them and checking that they increase.
async fn stamps(servers: Vec<String>, cluster_id: u64, taken: Arc<AtomicU64>) {
    let mut last = (0, 0);
    loop {
        for url in &servers {
            let Ok(mut pd) = pd_client::PdClient::connect(url.clone()).await else {
                continue;
            };
            let (requests, receiver) = mpsc::channel(1);
            let request = TsoRequest {
                header: header(cluster_id),
                count: 1,
                ..TsoRequest::default()
            };
            let Ok(responses) = pd.tso(ReceiverStream::new(receiver)).await else {
                continue;
            };
            let mut responses = responses.into_inner();
            while requests.send(request.clone()).await.is_ok() {
                let Ok(Some(response)) = responses.message().await else {
                    break;
                };
                let timestamp = response.timestamp.unwrap();
                let timestamp = (timestamp.physical, timestamp.logical);
                assert!(last < timestamp, "{last:?} then {timestamp:?}");
                last = timestamp;
                taken.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_replaces_a_dead_one() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    let (id, leader) = cluster.leader().await;
    let requested = cluster.servers[leader].address;
    let lost = (leader + 1) % 3;
    let mut new = joining_server(&cluster, &[lost, leader]).await;
    let urls = cluster.servers.iter().map(Server::url).chain([new.url()]);
    let taken = Arc::new(AtomicU64::new(0));
    let taking = tokio::spawn(stamps(urls.collect(), id, taken.clone()));

    // The new member starts as a learner.
    until("a learner", || async {
        (members(requested).await == (vec![1, 2, 3], vec![4])).then_some(())
    })
    .await;
    let address = new.address;
    let ready = || async move { (http(address, "/ready").await.0 == 200).then_some(()) };
    until("a learner that is ready", ready).await;

    // Replace a dead member, sending the command to a follower.
    let gone = cluster.servers[lost].url();
    cluster.servers[lost].stop().await.unwrap();
    let other = cluster.servers[(leader + 2) % 3].address;
    let listed = http(other, "/pd/api/v1/members").await.1;
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    let all = listed["members"].as_array().unwrap();
    let gone = all
        .iter()
        .find(|one| one["client_urls"][0] == gone.as_str());
    let gone = gone.unwrap()["member_id"].as_u64().unwrap();
    let place = format!("/pd/api/v1/members/id/{gone}/replace");
    order(other, "POST", &place).await;
    let mut left: Vec<u64> = vec![1, 2, 3, 4];
    left.retain(|id| *id != gone);
    votes(address, &left).await;

    // The new member can lead, and keeps its identity across a restart with other settings.
    order(other, "POST", "/pd/api/v1/leader/transfer/pd-4").await;
    until("a new leader", || async {
        let (_, body) = http(other, "/pd/api/v1/leader").await;
        body.contains("\"pd-4\"").then_some(())
    })
    .await;
    new.stop().await.unwrap();
    new.config.pd.join = vec!["127.0.0.1:1".into()];
    new.restart().await;
    until("a member again", ready).await;
    votes(address, &left).await;

    // The original members now ignore `pd.members` too.
    let first = (leader + 2) % 3;
    cluster.servers[first].stop().await.unwrap();
    cluster.servers[first].config.pd.members = vec!["10.0.0.1:2379".into()];
    cluster.servers[first].restart().await;
    let again = cluster.servers[first].address;
    let ready = || async move { (http(again, "/ready").await.0 == 200).then_some(()) };
    until("the first one again", ready).await;

    // The replaced member returns and learns of its removal.
    cluster.servers[lost].restart().await;
    let back = cluster.servers[lost].address;
    until("a refusal", || async {
        let (code, message) = http(back, "/ready").await;
        (code == 503 && message.contains("was removed")).then_some(())
    })
    .await;

    let before = taken.load(Ordering::Relaxed);
    until("timestamps go on", || async {
        assert!(!taking.is_finished(), "a timestamp was not later");
        (taken.load(Ordering::Relaxed) > before).then_some(())
    })
    .await;
    taking.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scale_out_and_remove_the_leader() {
    let mut cluster = Cluster::start(1, |_| {}).await;
    let (_, leader) = cluster.leader().await;
    let requested = cluster.servers[leader].address;
    let new = [
        joining_server(&cluster, &[0]).await,
        joining_server(&cluster, &[0]).await,
    ];
    until("two learners", || async {
        (members(requested).await.1.len() == 2).then_some(())
    })
    .await;
    for id in [2, 3] {
        order(
            requested,
            "POST",
            &format!("/pd/api/v1/members/id/{id}/add"),
        )
        .await;
    }
    votes(new[0].address, &[1, 2, 3]).await;
    // The leader transfers leadership, and its successor removes it.
    order(new[1].address, "DELETE", "/pd/api/v1/members/id/1").await;
    votes(new[0].address, &[2, 3]).await;
    let (code, body) = http_with(new[0].address, "DELETE", "/pd/api/v1/members/id/7", b"").await;
    assert!(code == 400 && body.contains("no member 7"), "{code} {body}");
    cluster.servers[0].stop().await.unwrap();
    until("a leader", || async {
        (http(new[0].address, "/health").await.0 == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_join_reports_the_reason() {
    let cluster = Cluster::start(1, |_| {}).await;
    cluster.leader().await;
    // A new directory tries to join with a voter's address.
    let listener = bind(ANY).await;
    let mut config = config("127.0.0.1:0", &[], cluster.directory.path());
    config.pd.join = vec![cluster.servers[0].url()];
    config.pd.advertise_addr = cluster.servers[0].address.to_string();
    let refused = Server::start(config, listener).wait_for_exit().await;
    let refused = refused.unwrap_err();
    assert!(matches!(refused, NodeError::Join(_)), "{refused}");
    assert!(refused.to_string().contains("voting member"), "{refused}");
}
