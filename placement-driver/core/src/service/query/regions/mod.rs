//! Region lookups: `GetRegion`, `GetPrevRegion`, `GetRegionByID`, `ScanRegions`, `BatchScanRegions`
//! and `QueryRegion`.
//!
//! A tenant sees only the regions that have its keys ([`VisibleMap`]).
//!
//! Every client sees the exact boundaries. A key does not reveal the kind of client: a raw V1
//! client continues a scan at the boundary it received, which may look like an encoded key, and a
//! rounded boundary would make it skip records. API V2 clients can decode every boundary they see,
//! because splits inside their keyspaces use encoded keys.
//!
//! A scan limit of 0 or less means no limit. See the headers and key encodings in
//! `proto/README.md`.

mod visible;

pub(crate) use visible::VisibleMap;

use super::QueryContext;
use std::sync::Arc;
use yadkv_proto::api::{GetPrevRegion, GetPrevRegionResponse, GetRegionById, PdRequest};
use yadkv_proto::codec;
use yadkv_proto::extensionpb::WriteIdSupport;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{self, ErrorType, ResponseHeader};

/// The keys, ids or ranges of one request, during which the member handles no Raft message. TiKV's clients send at most 10,000.
const LOOKUPS_MAX: usize = 16_384;

pub fn by_key(ctx: &QueryContext<'_>, request: &pdpb::GetRegionRequest) -> pdpb::GetRegionResponse {
    let map = VisibleMap::of(ctx.cluster, request.header.as_ref());
    one(ctx, map.by_key(&request.region_key))
}

/// Returns the region that holds the keys immediately below a key.
///
/// At a region boundary this is the previous region. For any other key it is the region that contains the key, where TiKV's PD
/// skips to the one before. client-go sends this request only for a key that `GetRegion` has just shown to be a boundary, and
/// does not check the response. If a merge removes the boundary in between, its reverse scan must continue in the merged region.
pub fn previous(ctx: &QueryContext<'_>, request: &GetPrevRegion) -> GetPrevRegionResponse {
    let map = VisibleMap::of(ctx.cluster, request.0.header.as_ref());
    let region = map.below(&request.0.region_key);
    GetPrevRegionResponse(one(ctx, region))
}

pub fn by_id(ctx: &QueryContext<'_>, request: &pdpb::GetRegionByIdRequest) -> GetRegionById {
    let map = VisibleMap::of(ctx.cluster, request.header.as_ref());
    let region = map.by_id(RegionId(request.region_id));
    GetRegionById(one(ctx, region))
}

/// Returns the regions of a range, in key order.
pub fn scan(
    ctx: &QueryContext<'_>,
    request: &pdpb::ScanRegionsRequest,
) -> pdpb::ScanRegionsResponse {
    let range = KeyRange::new(request.start_key.clone(), request.end_key.clone());
    let mut response = pdpb::ScanRegionsResponse {
        header: header(ctx),
        ..Default::default()
    };
    let map = VisibleMap::of(ctx.cluster, request.header.as_ref());
    for region in map.overlapping(&range).take(limit(request.limit)) {
        let entry = to_wire(ctx, &region);
        response.region_metas.extend(entry.region.clone());
        response.leaders.push(entry.leader.unwrap_or_default());
        response.regions.push(entry);
    }
    response
}

/// Returns the regions of several ranges, which must ascend. A region that spans two consecutive
/// ranges appears once.
pub fn batch_scan(
    ctx: &QueryContext<'_>,
    request: &pdpb::BatchScanRegionsRequest,
) -> pdpb::BatchScanRegionsResponse {
    let mut response = pdpb::BatchScanRegionsResponse {
        header: header(ctx),
        ..Default::default()
    };
    if request.ranges.len() > LOOKUPS_MAX {
        response.header = too_many_lookups(ctx);
        return response;
    }
    // Otherwise each range could return every region again.
    if !do_ranges_ascend(&request.ranges) {
        let reason = "invalid key range, ranges overlapped: sort and join them";
        response.header = ctx.error(ErrorType::Unknown, reason);
        return response;
    }
    let limit = limit(request.limit);
    let map = VisibleMap::of(ctx.cluster, request.header.as_ref());
    let mut last = 0;
    for range in &request.ranges {
        let range = KeyRange::new(range.start_key.clone(), range.end_key.clone());
        for region in map.overlapping(&range) {
            if response.regions.len() >= limit {
                return response;
            }
            if region.id != last {
                response.regions.push(to_wire(ctx, &region));
            }
            last = region.id;
        }
    }
    response
}

/// Serves a batch of lookups by key, by following key and by id.
pub fn query(
    ctx: &QueryContext<'_>,
    request: &pdpb::QueryRegionRequest,
) -> pdpb::QueryRegionResponse {
    let map = VisibleMap::of(ctx.cluster, request.header.as_ref());
    let mut response = pdpb::QueryRegionResponse {
        header: header(ctx),
        ..Default::default()
    };
    if request.keys.len() + request.prev_keys.len() + request.ids.len() > LOOKUPS_MAX {
        response.header = too_many_lookups(ctx);
        return response;
    }
    let mut found: Vec<Arc<Region>> = Vec::new();
    for key in &request.keys {
        let region = map.by_key(key);
        response
            .key_id_map
            .push(region.as_ref().map_or(0, |region| region.id));
        found.extend(region);
    }
    for key in &request.prev_keys {
        let region = map.below(key);
        response
            .prev_key_id_map
            .push(region.as_ref().map_or(0, |region| region.id));
        found.extend(region);
    }
    found.extend(request.ids.iter().filter_map(|id| map.by_id(RegionId(*id))));
    for region in &found {
        let result = pdpb::RegionResponse {
            region: Some(codec::shown(Region::clone(region))),
            leader: ctx.leader(region),
            down_peers: ctx.down(region),
            pending_peers: ctx.pending(region),
            ..Default::default()
        };
        response.regions_by_id.insert(region.id, result);
    }
    response
}

fn do_ranges_ascend(ranges: &[pdpb::KeyRange]) -> bool {
    ranges.windows(2).all(|two| {
        let end = &two[0].end_key;
        !end.is_empty() && two[0].start_key <= *end && *end <= two[1].start_key
    })
}

fn too_many_lookups(ctx: &QueryContext<'_>) -> Option<ResponseHeader> {
    let reason = format!("a request may look up {LOOKUPS_MAX} keys, ids or ranges: send several");
    ctx.error(ErrorType::Unknown, reason)
}

/// Returns the most regions that a lookup of several can visit, and 0 for any other request.
pub fn regions_visited(request: &PdRequest, region_count: usize) -> usize {
    match request {
        PdRequest::ScanRegions(scan) => limit(scan.limit).min(region_count),
        PdRequest::BatchScanRegions(scan) => {
            limit(scan.limit).min(region_count).max(scan.ranges.len())
        }
        PdRequest::QueryRegion(query) => query.keys.len() + query.prev_keys.len() + query.ids.len(),
        _ => 0,
    }
}

fn limit(limit: i32) -> usize {
    usize::try_from(limit)
        .ok()
        .filter(|limit| *limit > 0)
        .unwrap_or(usize::MAX)
}

fn to_wire(ctx: &QueryContext<'_>, region: &Region) -> pdpb::Region {
    pdpb::Region {
        region: Some(codec::shown(Region::clone(region))),
        leader: ctx.leader(region),
        down_peers: ctx.down(region),
        pending_peers: ctx.pending(region),
        ..pdpb::Region::default()
    }
}

fn one(ctx: &QueryContext<'_>, region: Option<Arc<Region>>) -> pdpb::GetRegionResponse {
    let mut response = pdpb::GetRegionResponse {
        header: header(ctx),
        write_ids: Some(WriteIdSupport {
            now_ms: ctx.wall_ms,
        }),
        ..Default::default()
    };
    if let Some(region) = &region {
        response.region = Some(codec::shown(Region::clone(region)));
        response.leader = ctx.leader(region);
        response.down_peers = ctx.down(region);
        response.pending_peers = ctx.pending(region);
    }
    response
}

fn header(ctx: &QueryContext<'_>) -> Option<ResponseHeader> {
    if ctx.cluster.is_bootstrapped() {
        return ctx.header();
    }
    ctx.error(
        ErrorType::NotBootstrapped,
        "the cluster is not bootstrapped: too few stores have registered",
    )
}

#[cfg(test)]
mod tests;
