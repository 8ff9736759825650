//! Tests of region lookups in a map with both encoded and raw boundaries.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::cluster::Cluster;
use crate::cluster::reports::Reports;
use bytes::Bytes;
use yadkv_engine::WriteBatch;
use yadkv_proto::codec::encode;
use yadkv_proto::metapb::{Peer, RegionEpoch};
use yadkv_proto::placementpb::{Bootstrap, Command, LeaderHint, NoteLeaders, command::Operation};
use yadkv_proto::time::Moment;

fn peer_on(store_id: u64, region: u64) -> Peer {
    Peer {
        id: region + 10 * store_id,
        store_id,
        ..Peer::default()
    }
}

/// Builds five regions, split at `enc(b)`, two raw keys and `enc(d)`, with a leader hint for
/// region 2.
fn cluster() -> Cluster {
    let raw = |more: &[u8]| Bytes::from([b"c0000000", more].concat());
    let boundaries = [
        Bytes::new(),
        encode(b"b"),
        raw(b"\x01"),
        raw(b"\x02"),
        encode(b"d"),
        Bytes::new(),
    ];
    let mut regions = Vec::new();
    for (at, pair) in boundaries.windows(2).enumerate() {
        let id = at as u64 + 1;
        regions.push(Region {
            id,
            start_key: pair[0].clone(),
            end_key: pair[1].clone(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 1,
                version: 1,
            }),
            peers: [1, 2].map(|store| peer_on(store, id)).into(),
            ..Region::default()
        });
    }
    let leaders = vec![LeaderHint {
        region_id: 2,
        peer: Some(regions[1].peers[0]),
        term: 6,
    }];
    let mut cluster = Cluster::default();
    for operation in [
        Operation::Bootstrap(Bootstrap {
            regions,
            now_ms: 1,
            ..Default::default()
        }),
        Operation::NoteLeaders(NoteLeaders {
            leaders,
            sequences: Vec::new(),
        }),
    ] {
        let operation = Some(operation);
        cluster
            .apply(Command { operation }, &mut WriteBatch::new())
            .unwrap();
    }
    cluster
}

fn with_context(test: impl FnOnce(&QueryContext<'_>)) {
    let (cluster, reports) = (cluster(), Reports::new(Moment(0)));
    test(&QueryContext {
        cluster: &cluster,
        reports: &reports,
        now: Moment(0),
        wall_ms: 0,
        metadata_index: 0,
    });
}

fn scan_ids(ctx: &QueryContext<'_>, start: Bytes, end: Bytes, limit: i32) -> Vec<u64> {
    let request = pdpb::ScanRegionsRequest {
        start_key: start,
        end_key: end,
        limit,
        header: None,
    };
    let response = scan(ctx, &request);
    assert_eq!(response.regions.len(), response.region_metas.len());
    assert_eq!(response.regions.len(), response.leaders.len());
    response
        .region_metas
        .iter()
        .map(|region| region.id)
        .collect()
}

/// A raw client looks up the previous region's end key, whatever its form, and must not skip any
/// key.
#[test]
fn walking_the_boundaries_skips_no_region() {
    with_context(|ctx| {
        let mut walked = Vec::new();
        let mut key = Bytes::new();
        loop {
            let request = pdpb::GetRegionRequest {
                region_key: key.clone(),
                ..Default::default()
            };
            let region = by_key(ctx, &request).region.unwrap();
            assert_eq!(region.start_key, key);
            let by_id = pdpb::GetRegionByIdRequest {
                region_id: region.id,
                ..Default::default()
            };
            assert_eq!(super::by_id(ctx, &by_id).0.region.as_ref(), Some(&region));
            walked.push(region.id);
            key = region.end_key;
            if key.is_empty() {
                break;
            }
        }
        assert_eq!(walked, [1, 2, 3, 4, 5]);
        for start in [Bytes::new(), encode(b"")] {
            assert_eq!(scan_ids(ctx, start, Bytes::new(), 0), walked);
        }
        assert_eq!(scan_ids(ctx, encode(b"b"), Bytes::new(), 2), [2, 3]);
        let request = pdpb::GetRegionRequest {
            region_key: encode(b"d"),
            ..Default::default()
        };
        let before = previous(ctx, &GetPrevRegion(request)).0.region.unwrap();
        assert_eq!((before.id, before.end_key), (4, encode(b"d")));
    });
}

/// client-go continues a reverse scan in whichever region `GetPrevRegion` returns, and a merge may just have removed the boundary.
#[test]
fn the_previous_region_of_a_key_that_is_no_boundary_contains_it() {
    with_context(|ctx| {
        let previous_id = |region_key: Bytes| {
            let request = pdpb::GetRegionRequest {
                region_key,
                ..Default::default()
            };
            let response = previous(ctx, &GetPrevRegion(request)).0;
            response.region.map(|region| region.id)
        };
        assert_eq!(previous_id(encode(b"e")), Some(5));
        assert_eq!(previous_id(encode(b"d")), Some(4));
        assert_eq!(previous_id(encode(b"a")), Some(1));
        assert_eq!(previous_id(Bytes::new()), None);
    });
}

#[test]
fn batch_lookups_keep_request_order() {
    with_context(|ctx| {
        let range = |start: &str, end: &str| pdpb::KeyRange {
            start_key: encode(start.as_bytes()),
            end_key: encode(end.as_bytes()),
        };
        let request = pdpb::BatchScanRegionsRequest {
            ranges: vec![range("a", "bb"), range("bc", "bd"), range("e", "f")],
            limit: 9,
            ..Default::default()
        };
        let ids: Vec<_> = batch_scan(ctx, &request)
            .regions
            .iter()
            .map(|found| found.region.as_ref().unwrap().id)
            .collect();
        assert_eq!(ids, [1, 2, 5]);
        let request = pdpb::QueryRegionRequest {
            keys: vec![encode(b"a"), encode(b"e")],
            prev_keys: vec![Bytes::new(), encode(b"b"), encode(b"c0000000")],
            ids: vec![2, 99],
            ..Default::default()
        };
        let response = query(ctx, &request);
        assert_eq!(response.key_id_map, [1, 5]);
        assert_eq!(response.prev_key_id_map, [0, 1, 4]);
        let mut ids: Vec<_> = response.regions_by_id.keys().copied().collect();
        ids.sort_unstable();
        assert_eq!(ids, [1, 2, 4, 5]);
    });
}

#[test]
fn one_request_looks_up_no_region_without_bound() {
    with_context(|ctx| {
        let refusal = |header: Option<ResponseHeader>| header.unwrap().error.unwrap().message;
        let request = pdpb::BatchScanRegionsRequest {
            ranges: vec![pdpb::KeyRange::default(); 2],
            ..Default::default()
        };
        assert!(refusal(batch_scan(ctx, &request).header).contains("ranges overlapped"));
        let request = pdpb::QueryRegionRequest {
            ids: vec![1; LOOKUPS_MAX + 1],
            ..Default::default()
        };
        assert!(refusal(query(ctx, &request).header).contains("send several"));
    });
}

#[test]
fn lookups_fail_before_bootstrap() {
    let (cluster, reports) = (Cluster::default(), Reports::new(Moment(0)));
    let ctx = QueryContext {
        cluster: &cluster,
        reports: &reports,
        now: Moment(0),
        wall_ms: 0,
        metadata_index: 0,
    };
    let response = by_key(&ctx, &pdpb::GetRegionRequest::default());
    let error = response.header.unwrap().error.unwrap();
    assert_eq!(error.r#type, ErrorType::NotBootstrapped as i32);
    assert!(response.region.is_none());
}

#[test]
fn lookups_include_pending_and_down_peers() {
    let cluster = cluster();
    let mut reports = Reports::new(Moment(0));
    let region = (**cluster.regions().by_id(RegionId(2)).unwrap()).clone();
    let (leader, other) = (peer_on(1, 2), peer_on(2, 2));
    let stranger = peer_on(3, 2);
    let down = |peer| pdpb::PeerStats {
        peer: Some(peer),
        down_seconds: 5,
    };
    let report = pdpb::RegionHeartbeatRequest {
        leader: Some(leader),
        term: 6,
        down_peers: vec![down(other), down(stranger)],
        pending_peers: vec![other, stranger],
        region: Some(region.clone()),
        ..Default::default()
    };
    let start = Moment(0);
    reports.record_region(&report, start).unwrap();
    let ctx = QueryContext {
        cluster: &cluster,
        reports: &reports,
        now: start.after(std::time::Duration::from_secs(30)),
        wall_ms: 0,
        metadata_index: 0,
    };
    let unresponsive = vec![pdpb::PeerStats {
        peer: Some(other),
        down_seconds: 35,
    }];
    let expected = (unresponsive, vec![other]);
    let request = pdpb::GetRegionRequest {
        region_key: region.start_key.clone(),
        ..Default::default()
    };
    let found = by_key(&ctx, &request);
    assert_eq!((found.down_peers, found.pending_peers), expected);
    let request = pdpb::GetRegionByIdRequest {
        region_id: 2,
        ..Default::default()
    };
    let found = by_id(&ctx, &request).0;
    assert_eq!((found.down_peers, found.pending_peers), expected);
    let found = scan(&ctx, &Default::default()).regions.swap_remove(1);
    assert_eq!((found.down_peers, found.pending_peers), expected);
    let request = pdpb::QueryRegionRequest {
        ids: vec![2],
        ..Default::default()
    };
    let found = query(&ctx, &request).regions_by_id.remove(&2).unwrap();
    assert_eq!((found.down_peers, found.pending_peers), expected);
}
