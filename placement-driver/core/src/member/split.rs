//! `AskBatchSplit` and `ReportBatchSplit`, which a store sends before and after a split.
//!
//! The first allocates ids for the new regions and peers; unused ids are never reissued. The second
//! offers all resulting regions to the map at once. PD responds after applying the change, so the
//! store knows that clients can find the new boundaries.
//!
//! A report is idempotent, and heartbeats later carry the same information. It is parked while
//! another change to the same regions is in flight. See also "Safety hazards" in the manual.

use super::call::{Call, Reply};
use super::write::Caller;
use super::{Leadership, Member};
use crate::cluster::pending_regions::Offer;
use crate::cluster::region_map::{epoch_of, is_complete};
use crate::service::query::{error, header};
use std::collections::BTreeSet;
use yadkv_proto::api::{CUTS_MAX, PdRequest, PdResponse};
use yadkv_proto::epoch;
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{self, ErrorType, SplitId, SplitReason};
use yadkv_proto::time::{Moment, Now};

/// The limit on regions from unfinished manual splits. Beyond it, the oldest lose their merge
/// protection.
const BY_HAND_MAX: usize = 16 * CUTS_MAX;

/// The header error of a request that had no effect.
type Refused = (ErrorType, String);

impl Member {
    /// Handles `AskBatchSplit`.
    pub(super) fn ask_split(
        &mut self,
        request: pdpb::AskBatchSplitRequest,
        reply: Reply,
        deadline: Moment,
        now: Now,
    ) {
        let cluster_id = self.cluster_id_on_wire();
        if let Err((kind, message)) = self.check_split(&request) {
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
        let keeps = match request.reason() {
            SplitReason::Admin if self.all_heard() && self.nobody_lags() => {
                self.config.schedule.keep_borders.as_millis() as u64
            }
            _ => 0,
        };
        let Some(office) = self.office() else { return };
        let Some(mut ids) = office.ids.take(count) else {
            office.raise_ids(count);
            return self.park(Call::Pd(PdRequest::AskBatchSplit(request), reply), deadline);
        };
        let cut = |_| SplitId {
            new_region_id: ids.next().unwrap_or_default(),
            new_peer_ids: ids.by_ref().take(peers).collect(),
        };
        let ids: Vec<_> = (0..request.split_count).map(cut).collect();
        if keeps > 0 {
            let until_ms = now.wall_ms.saturating_add(keeps);
            let new = ids.iter().map(|id| (RegionId(id.new_region_id), until_ms));
            office.by_hand.extend(new);
            while office.by_hand.len() > BY_HAND_MAX {
                office.by_hand.pop_first();
            }
        }
        reply(Ok(PdResponse::AskBatchSplit(pdpb::AskBatchSplitResponse {
            header: header(cluster_id),
            ids,
        })));
    }

    fn check_split(&mut self, request: &pdpb::AskBatchSplitRequest) -> Result<(), Refused> {
        let invalid = |message: String| Err((ErrorType::InvalidValue, message));
        let count = request.split_count as usize;
        if !(1..=CUTS_MAX).contains(&count) {
            return invalid(format!("invalid split count {count}: use 1 to {CUTS_MAX}"));
        }
        let Some(region) = request.region.as_ref().filter(|region| is_complete(region)) else {
            return invalid("the region's descriptor is missing or incomplete".to_owned());
        };
        let id = RegionId(region.id);
        let Leadership::Leader(office) = &self.leadership else {
            return Ok(());
        };
        match self.cluster.regions().by_id(id) {
            Some(known) if epoch::is_stale(&epoch_of(region), &epoch_of(known)) => {
                invalid(format!(
                    "region {} has a newer epoch: retry with the current one",
                    id.0
                ))
            }
            Some(_) => Ok(()),
            // A region from a split that is not in the map yet may split again.
            None if office.pending.waits(id) => Ok(()),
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
    pub(super) fn report_split(
        &mut self,
        request: pdpb::ReportBatchSplitRequest,
        reply: Reply,
        deadline: Moment,
    ) {
        if let Err(refused) = check_report(&request.regions) {
            return self.answer_report(reply, Err(refused));
        }
        if request.regions.iter().any(|part| self.is_replacing(part)) {
            let call = Call::Pd(PdRequest::ReportBatchSplit(request), reply);
            return self.park(call, deadline);
        }
        let Leadership::Leader(office) = &mut self.leadership else {
            return;
        };
        let map = self.cluster.regions();
        let mut fits = None;
        for region in &request.regions {
            match office.pending.offer(map, region) {
                Offer::Known | Offer::Waiting => {}
                Offer::Fits(replacement) => fits = Some(replacement),
                Offer::Refused(reason) => {
                    let message = format!("region {}: {reason}", region.id);
                    return self.answer_report(reply, Err((ErrorType::InvalidValue, message)));
                }
            }
        }
        match fits {
            Some(replacement) => self.queue_replacement(replacement, Some(Caller::Split(reply))),
            None => self.answer_report(reply, Ok(())),
        }
    }

    /// Returns whether a map change is in flight for this region or one that it overlaps.
    pub(super) fn is_replacing(&self, region: &Region) -> bool {
        let Leadership::Leader(office) = &self.leadership else {
            return false;
        };
        if office.replacing.is_empty() {
            return false;
        }
        let range = KeyRange::of(region);
        let touched = self.cluster.regions().overlapping(&range);
        let touched = touched.map(|other| other.id).chain([region.id]);
        touched
            .map(RegionId)
            .any(|id| office.replacing.contains(&id))
    }

    pub(super) fn answer_report(&self, reply: Reply, result: Result<(), Refused>) {
        let cluster_id = self.cluster_id_on_wire();
        let header = match result {
            Ok(()) => header(cluster_id),
            Err((kind, message)) => error(cluster_id, kind, message),
        };
        reply(Ok(PdResponse::ReportBatchSplit(
            pdpb::ReportBatchSplitResponse { header },
        )));
    }
}

/// Checks that the regions are contiguous and share one epoch.
fn check_report(regions: &[Region]) -> Result<(), Refused> {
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
