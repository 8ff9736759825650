//! PD refuses a call that has waited too long for its turn.

use crate::support::{Cluster, header, until};
use futures::future::join_all;
use std::time::Duration;
use tonic::{Code, Request};
use yadkv_proto::pdpb::{BatchScanRegionsRequest, KeyRange};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_beyond_the_share_of_their_connection_are_refused_before_their_timeout() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    let (id, leader) = cluster.leader().await;
    // Without a quorum the member holds each request that it has admitted, and one lookup of so many ranges uses up a share.
    for follower in (0..3).filter(|place| *place != leader) {
        cluster.servers[follower].stop().await.unwrap();
    }
    let pd = cluster.servers[leader].pd().await;
    let scan = async |_| {
        let mut request = Request::new(BatchScanRegionsRequest {
            header: header(id),
            ranges: vec![KeyRange::default(); 16_384],
            ..Default::default()
        });
        request.set_timeout(Duration::from_secs(1));
        pd.clone().batch_scan_regions(request).await.err()
    };
    let refusal = until("a call is refused", || async {
        let mut errors = join_all((0..8).map(&scan)).await.into_iter().flatten();
        errors.find(|error| error.message().contains("PD is overloaded"))
    });
    assert_eq!(refusal.await.code(), Code::Unavailable);
}
