//! The region endpoints. An unknown id gets status 404.

use super::{Http, KeyFormat, parse_id};
use axum::extract::Path;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use yadkv_admin_api::region::{self, DownPeer, Epoch, Region, Regions};
use yadkv_placement_core::service::query::overview::RegionOverview;
use yadkv_proto::metapb::{Peer, PeerRole};
use yadkv_proto::pdpb::PeerStats;

pub(super) async fn list(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let keys = http.keys;
    http.render(&headers, &uri, |overview| {
        let regions = overview.regions.iter();
        let regions: Vec<_> = regions.map(|region| show_region(region, keys)).collect();
        Regions {
            count: regions.len(),
            regions,
        }
    })
    .await
}

pub(super) async fn get(
    http: Http,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let id = match parse_id("region", &region) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    http.render_one(&headers, &uri, |overview| {
        let found = overview.regions.iter().find(|entry| entry.region.id == id);
        found
            .map(|region| show_region(region, http.keys))
            .ok_or(format!(
                "region {id} was not found: list the regions; it may have been merged"
            ))
    })
    .await
}

pub(super) fn show_region(entry: &RegionOverview, keys: KeyFormat) -> Region {
    let region = &entry.region;
    let epoch = region.region_epoch.unwrap_or_default();
    // TiKV reports the traffic since its last heartbeat, a minute earlier.
    let per_minute = |rate: f32| Some((60.0 * rate) as u64);
    Region {
        id: region.id,
        start_key: keys.show(&region.start_key),
        end_key: keys.show(&region.end_key),
        epoch: Epoch {
            conf_ver: epoch.conf_ver,
            version: epoch.version,
        }
        .into(),
        peers: region.peers.iter().map(show_peer).collect(),
        replicas: entry.replicas,
        leader: entry.leader.as_ref().map(show_peer),
        term: entry.reported.map(|(term, _)| term.0),
        reported_seconds_ago: entry.reported.map(|(_, ago)| ago.as_secs_f64()),
        approximate_size: entry.size_bytes.map(|bytes| bytes.div_ceil(1 << 20)),
        approximate_bytes: entry.size_bytes,
        approximate_keys: entry.keys,
        load: entry.load,
        read_load: entry.reads,
        read_bytes: per_minute(entry.flow.read_bytes),
        read_keys: per_minute(entry.flow.read_keys),
        written_bytes: per_minute(entry.flow.written_bytes),
        down_peers: entry.down.iter().map(show_down).collect(),
        pending_peers: entry.pending.iter().map(show_peer).collect(),
    }
}

fn show_peer(peer: &Peer) -> region::Peer {
    region::Peer {
        id: peer.id,
        store_id: peer.store_id,
        role_name: peer.role().as_str_name().into(),
        is_learner: peer.role() == PeerRole::Learner,
    }
}

fn show_down(down: &PeerStats) -> DownPeer {
    DownPeer {
        peer: down.peer.as_ref().map(show_peer),
        down_seconds: down.down_seconds,
    }
}
