//! `AskBatchSplit` and `ReportBatchSplit`, which a store sends before and after a split.
//!
//! The first allocates ids for the new regions and peers; unused ids are never reissued. The second
//! offers all resulting regions to the map at once. PD responds after applying the change, so the
//! store knows that clients can find the new boundaries.
//!
//! A report is idempotent, and heartbeats later carry the same information. It is parked while
//! another change to the same regions is in flight. See also "Safety hazards" in the manual.

use crate::cluster::region_map::{epoch_of, is_complete};
use crate::service::call::{Call, Reply};
use crate::service::context::Context;
use crate::service::query::{error, header};
use crate::service::regions::{HeaderError, RegionService, respond_to_split};
use std::collections::BTreeSet;
use yadkv_proto::api::{CUTS_MAX, PdRequest, PdResponse};
use yadkv_proto::epoch;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{self, ErrorType, SplitId, SplitReason};
use yadkv_proto::time::Moment;

/// Handles `AskBatchSplit`.
pub(crate) fn ask_split(
    ctx: &mut Context<'_>,
    regions: &mut RegionService,
    request: pdpb::AskBatchSplitRequest,
    reply: Reply,
    deadline: Moment,
) {
    let cluster_id = ctx.cluster_id();
    if let Err((kind, message)) = check_split(ctx, regions, &request) {
        return reply(Ok(PdResponse::AskBatchSplit(pdpb::AskBatchSplitResponse {
            header: error(cluster_id, kind, message),
            ids: Vec::new(),
        })));
    }
    let peers = request
        .region
        .as_ref()
        .map_or(0, |region| region.peers.len());
    let count = u64::from(request.split_count) * (1 + peers as u64);
    let protection_ms = match request.reason() {
        SplitReason::Admin => ctx.config.schedule.keep_borders.as_millis() as u64,
        _ => 0,
    };
    let Some(mut ids) = ctx.ids.allocate(count) else {
        ctx.reserve_ids(count);
        return ctx
            .parked
            .park(Call::Pd(PdRequest::AskBatchSplit(request), reply), deadline);
    };
    let next_ids = |_| SplitId {
        new_region_id: ids.next().unwrap_or_default(),
        new_peer_ids: ids.by_ref().take(peers).collect(),
    };
    let ids: Vec<_> = (0..request.split_count).map(next_ids).collect();
    if protection_ms > 0 {
        let until_ms = ctx.now.wall_ms.saturating_add(protection_ms);
        regions.protect(ids.iter().map(|id| RegionId(id.new_region_id)), until_ms);
    }
    reply(Ok(PdResponse::AskBatchSplit(pdpb::AskBatchSplitResponse {
        header: header(cluster_id),
        ids,
    })));
}

fn check_split(
    ctx: &Context<'_>,
    regions: &RegionService,
    request: &pdpb::AskBatchSplitRequest,
) -> Result<(), HeaderError> {
    let invalid = |message: String| Err((ErrorType::InvalidValue, message));
    let count = request.split_count as usize;
    if !(1..=CUTS_MAX).contains(&count) {
        return invalid(format!("invalid split count {count}: use 1 to {CUTS_MAX}"));
    }
    let Some(region) = request.region.as_ref().filter(|region| is_complete(region)) else {
        return invalid("the region's descriptor is missing or incomplete".to_owned());
    };
    let id = RegionId(region.id);
    match ctx.cluster.regions().by_id(id) {
        Some(known) if epoch::is_stale(&epoch_of(region), &epoch_of(known)) => invalid(format!(
            "region {} has a newer epoch: retry with the current one",
            id.0
        )),
        Some(_) => Ok(()),
        // A region from a split that is not in the map yet may split again.
        None if regions.pending().contains(id) => Ok(()),
        None => Err((
            ErrorType::RegionNotFound,
            format!(
                "region {} is not in the map: report the split that made it first",
                id.0
            ),
        )),
    }
}

/// Handles `ReportBatchSplit`.
pub(crate) fn report_split(
    ctx: &mut Context<'_>,
    regions: &mut RegionService,
    request: pdpb::ReportBatchSplitRequest,
    reply: Reply,
    deadline: Moment,
) {
    if let Err(refused) = check_report(&request.regions) {
        return respond_to_split(ctx, reply, Err(refused));
    }
    if request
        .regions
        .iter()
        .any(|part| regions.is_replacing(ctx, part))
    {
        let call = Call::Pd(PdRequest::ReportBatchSplit(request), reply);
        return ctx.parked.park(call, deadline);
    }
    regions.offer_split(ctx, &request.regions, reply);
}

/// Checks that the regions are contiguous and share one epoch.
fn check_report(regions: &[Region]) -> Result<(), HeaderError> {
    let invalid = |message: String| Err((ErrorType::InvalidValue, message));
    if !(2..=CUTS_MAX + 1).contains(&regions.len()) {
        let parts = regions.len();
        return invalid(format!(
            "{parts} regions reported: a split produces 2 to {}",
            CUTS_MAX + 1
        ));
    }
    if let Some(bad) = regions.iter().find(|region| !is_complete(region)) {
        return invalid(format!("descriptor of region {} is incomplete", bad.id));
    }
    let ids: BTreeSet<u64> = regions.iter().map(|region| region.id).collect();
    let side_by_side = regions.windows(2).all(|pair| {
        !pair[0].end_key.is_empty()
            && pair[0].end_key == pair[1].start_key
            && epoch_of(&pair[0]) == epoch_of(&pair[1])
    });
    if ids.len() != regions.len() || !side_by_side {
        return invalid("the regions of a split must be contiguous and share one epoch".to_owned());
    }
    Ok(())
}
