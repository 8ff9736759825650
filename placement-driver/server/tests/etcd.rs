//! etcd's `Range` call, through which Go clients read the GC safe point.

use crate::support::{Cluster, header, until};
use tonic::transport::Channel;
use tonic::{Code, Status};
use yadkv_proto::etcdserverpb::RangeRequest;
use yadkv_proto::etcdserverpb::kv_client::KvClient;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{ReportResolvedRequest, ResolvedRange};

const KEY: &str = "/tidb/store/gcworker/saved_safe_point";
const SAFE_POINT: u64 = 1 << 50;

/// Returns the count and the values of a request for the safe-point key that `change` has modified.
async fn range(
    kv: &KvClient<Channel>,
    change: impl FnOnce(&mut RangeRequest),
) -> Result<(i64, Vec<String>), Status> {
    let mut request = RangeRequest {
        key: KEY.into(),
        ..Default::default()
    };
    change(&mut request);
    let response = kv.clone().range(request).await?.into_inner();
    assert!(response.kvs.iter().all(|pair| pair.key == KEY));
    let values = response.kvs.iter();
    let values = values.map(|pair| String::from_utf8_lossy(&pair.value).into());
    Ok((response.count, values.collect()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_options_are_honoured_or_refused() {
    let mut cluster = Cluster::start(3, |_| ()).await;
    let (id, leader) = cluster.leader().await;
    let url = cluster.servers[leader].url();
    let kv = KvClient::connect(url.clone()).await.unwrap();
    let placement = PlacementClient::connect(url).await.unwrap();
    let report = ReportResolvedRequest {
        header: header(id),
        ranges: vec![ResolvedRange {
            ts: SAFE_POINT,
            ..Default::default()
        }],
        ..Default::default()
    };
    let found = (1, vec![SAFE_POINT.to_string()]);
    until("the safe point advances", || async {
        let reported = placement.clone().report_resolved(report.clone()).await;
        reported.ok()?;
        (range(&kv, |_| ()).await.ok()? == found).then_some(())
    })
    .await;

    for (start, end, is_covered) in [
        ("/tidb/", "/tidb0", true),
        ("\0", "\0", true),
        ("/tidb/", KEY, false),
        ("/tidb/", "", false),
        ("z", "\0", false),
    ] {
        let response = range(&kv, |request| {
            (request.key, request.range_end) = (start.into(), end.into());
        });
        let expected = if is_covered {
            found.clone()
        } else {
            (0, Vec::new())
        };
        assert_eq!(response.await.unwrap(), expected, "{start:?} to {end:?}");
    }
    let keys = range(&kv, |request| request.keys_only = true).await;
    assert_eq!(keys.unwrap(), (1, vec![String::new()]));
    let count = range(&kv, |request| request.count_only = true).await;
    assert_eq!(count.unwrap(), (1, Vec::new()));
    let revisions: [fn(&mut RangeRequest); 2] = [
        |request| request.revision = 5,
        |request| request.min_mod_revision = 5,
    ];
    for change in revisions {
        let error = range(&kv, change).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
    }

    // Without a quorum the key must not appear to be missing, which a client reads as safe point 0.
    for other in [1, 2] {
        cluster.servers[(leader + other) % 3].stop().await.unwrap();
    }
    let failure = until("the lease expires", || async {
        let response = range(&kv, |_| ()).await;
        response.map(|response| assert_eq!(response, found)).err()
    });
    assert_eq!(failure.await.code(), Code::Unavailable);
}
