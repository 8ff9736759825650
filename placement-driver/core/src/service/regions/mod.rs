//! Keeps the region map up to date from region heartbeats.
//!
//! 1. A heartbeat is parked while another change to its key range is in flight.
//! 2. Its descriptor is compared with the map. It may be known, stale, buffered until others
//!    report, or complete a replacement.
//! 3. A replacement is proposed, and the heartbeat resumes when it has been applied.
//! 4. The leader and its statistics are recorded, unless its term is stale.
//! 5. The response carries the next step of the region's operator. Region id 0 means none.
//!
//! The map changes only through the log, and a rejected heartbeat changes nothing. See also "Safety
//! hazards" in the manual.

pub(crate) mod leaders;

use super::call::{Call, Reply};
use super::completion::{Caller, Completion, MapChange};
use super::context::Context;
use super::query::{error, header};
use super::scheduler::Scheduler;
use super::stores::check_registered;
use crate::cluster::pending_regions::{Offer, PendingRegions, Replacement};
use crate::cluster::region_map::epoch_of;
use crate::cluster::{ApplyResult, CommandError};
use leaders::LeaderTracker;
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::api::{CUTS_MAX, PdRequest, PdResponse};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{self, ErrorType, RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_proto::placementpb::ReplaceRegions;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::time::Moment;

/// The limit on regions from unfinished manual splits. Beyond it, the oldest lose their merge
/// protection.
const MANUAL_SPLITS_MAX: usize = 16 * CUTS_MAX;

/// The header error of a request that had no effect.
pub(crate) type HeaderError = (ErrorType, String);

pub(crate) struct RegionService {
    pending: PendingRegions,
    /// The regions of the map changes in flight.
    replacing: BTreeSet<RegionId>,
    /// The new regions of manual splits, and until when their start keys will be protected.
    manual_splits: BTreeMap<RegionId, u64>,
    leaders: LeaderTracker,
}

impl RegionService {
    pub(crate) fn new(now: Moment) -> Self {
        Self {
            pending: PendingRegions::default(),
            replacing: BTreeSet::new(),
            manual_splits: BTreeMap::new(),
            leaders: LeaderTracker::new(now),
        }
    }

    /// Handles `RegionHeartbeat`.
    pub(crate) fn heartbeat(
        &mut self,
        ctx: &mut Context<'_>,
        scheduler: &mut Scheduler,
        heartbeat: RegionHeartbeatRequest,
        reply: Reply,
        deadline: Moment,
    ) {
        let store = StoreId(heartbeat.leader.map_or(0, |leader| leader.store_id));
        if let Err((kind, message)) = check_registered(ctx, store) {
            return reject_heartbeat(ctx, reply, kind, message);
        }
        let Some(region) = &heartbeat.region else {
            return reject_heartbeat(
                ctx,
                reply,
                ErrorType::InvalidValue,
                "the heartbeat has no region".to_owned(),
            );
        };
        if self.is_replacing(ctx, region) {
            // The leader reports a change only once, so the heartbeat must not be dropped.
            let call = Call::Pd(PdRequest::RegionHeartbeat(heartbeat), reply);
            return ctx.parked.park(call, deadline);
        }
        let id = RegionId(region.id);
        // A deposed leader can still report. It must neither become the known leader nor get an operator's step.
        let stale = ctx
            .reports
            .region(id)
            .is_some_and(|report| heartbeat.term < report.term.0);
        if stale {
            return reject_heartbeat(
                ctx,
                reply,
                ErrorType::InvalidValue,
                "the term is stale".to_owned(),
            );
        }
        match self.pending.offer(ctx.cluster.regions(), region) {
            Offer::Rejected(reason) => {
                let epoch = epoch_of(region);
                let message = format!(
                    "region {} at epoch ({}, {}): {reason}",
                    id.0, epoch.conf_ver, epoch.version
                );
                reject_heartbeat(ctx, reply, ErrorType::InvalidValue, message);
            }
            Offer::Known | Offer::Buffered => {
                self.finish_heartbeat(ctx, scheduler, heartbeat, reply)
            }
            Offer::Complete(replacement) => self.propose_replacement(
                ctx,
                replacement,
                Some(Caller::Heartbeat(heartbeat, reply)),
            ),
        }
    }

    /// Records a heartbeat whose descriptor is in the map or buffered, and responds to it.
    fn finish_heartbeat(
        &mut self,
        ctx: &mut Context<'_>,
        scheduler: &mut Scheduler,
        heartbeat: RegionHeartbeatRequest,
        reply: Reply,
    ) {
        let Some(region) = &heartbeat.region else {
            return;
        };
        let id = RegionId(region.id);
        if ctx.cluster.regions().by_id(id).is_none() {
            // This region comes from a split whose other regions have not all reported.
            self.leaders.buffer_heartbeat(id, heartbeat);
            return respond_to_heartbeat(ctx, reply, RegionHeartbeatResponse::default());
        }
        match ctx.reports.record_region(&heartbeat, ctx.now.moment) {
            Err(reason) => {
                let message = format!("region {}: {reason}", id.0);
                return reject_heartbeat(ctx, reply, ErrorType::InvalidValue, message);
            }
            Ok(true) => self.leaders.on_new_leader(ctx, id),
            Ok(false) => {}
        }
        let response = scheduler.on_heartbeat(ctx, region, heartbeat.leader.unwrap_or_default());
        respond_to_heartbeat(ctx, reply, response.unwrap_or_default());
    }

    /// Offers all regions of a validated split report to the map.
    pub(crate) fn offer_split(&mut self, ctx: &mut Context<'_>, regions: &[Region], reply: Reply) {
        let map = ctx.cluster.regions();
        let mut fits = None;
        for region in regions {
            match self.pending.offer(map, region) {
                Offer::Known | Offer::Buffered => {}
                Offer::Complete(replacement) => fits = Some(replacement),
                Offer::Rejected(reason) => {
                    let message = format!("region {}: {reason}", region.id);
                    return respond_to_split(ctx, reply, Err((ErrorType::InvalidValue, message)));
                }
            }
        }
        match fits {
            Some(replacement) => {
                self.propose_replacement(ctx, replacement, Some(Caller::Split(reply)))
            }
            None => respond_to_split(ctx, reply, Ok(())),
        }
    }

    /// Proposes a change to the map. If it overlaps one in flight, it is dropped, and later
    /// heartbeats repeat it.
    fn propose_replacement(
        &mut self,
        ctx: &mut Context<'_>,
        replacement: Replacement,
        caller: Option<Caller>,
    ) {
        let added = replacement.added.iter().map(|region| RegionId(region.id));
        let regions: BTreeSet<_> = replacement.removed.iter().copied().chain(added).collect();
        if regions.iter().any(|region| self.replacing.contains(region)) {
            return match caller {
                Some(Caller::Heartbeat(_, reply)) => {
                    respond_to_heartbeat(ctx, reply, RegionHeartbeatResponse::default());
                }
                Some(Caller::Split(reply)) => respond_to_split(ctx, reply, Ok(())),
                None => {}
            };
        }
        self.replacing.extend(&regions);
        let manual = regions
            .iter()
            .filter_map(|id| self.manual_splits.remove(id));
        let kept_until_ms = manual.max().unwrap_or(0);
        let change = MapChange {
            regions: regions.into_iter().collect(),
            caller,
        };
        let replace = ReplaceRegions {
            removed: replacement.removed.iter().map(|id| id.0).collect(),
            added: replacement.added,
            kept_until_ms,
        };
        ctx.propose(
            Operation::ReplaceRegions(replace),
            Completion::Map(Box::new(change)),
        );
    }

    /// Updates the volatile state after a map change was applied or rejected.
    pub(crate) fn on_change_applied(
        &mut self,
        ctx: &mut Context<'_>,
        scheduler: &mut Scheduler,
        change: &MapChange,
        result: &ApplyResult,
    ) {
        if let Err(error) = result {
            tracing::info!(%error, "region map change rejected");
        }
        scheduler.on_map_changed(ctx, &change.regions);
        let map = ctx.cluster.regions();
        for id in &change.regions {
            self.replacing.remove(id);
            match map.by_id(*id) {
                Some(region) => {
                    self.pending.prune(map, &KeyRange::of(region));
                    self.leaders.on_region_added(ctx, *id);
                }
                None => {
                    ctx.reports.remove_region(*id);
                    self.leaders.on_region_removed(*id);
                }
            }
        }
        if let Some(replacement) = self.pending.recheck(map) {
            self.propose_replacement(ctx, replacement, None);
        }
    }

    /// Resumes the request that waited for a map change.
    pub(crate) fn resume(
        &mut self,
        ctx: &mut Context<'_>,
        scheduler: &mut Scheduler,
        caller: Caller,
        result: ApplyResult,
    ) {
        match caller {
            Caller::Heartbeat(heartbeat, reply) => {
                self.finish_heartbeat(ctx, scheduler, heartbeat, reply)
            }
            Caller::Split(reply) => {
                let invalid = |error: CommandError| (ErrorType::InvalidValue, error.to_string());
                respond_to_split(ctx, reply, result.map_err(invalid));
            }
        }
    }

    /// Releases the regions of a change that did not enter the log.
    pub(crate) fn on_change_dropped(&mut self, change: &MapChange) {
        for region in &change.regions {
            self.replacing.remove(region);
        }
    }

    /// Protects the start keys of future regions from merges until `until_ms`.
    pub(crate) fn protect(&mut self, regions: impl Iterator<Item = RegionId>, until_ms: u64) {
        self.manual_splits.extend(regions.map(|id| (id, until_ms)));
        while self.manual_splits.len() > MANUAL_SPLITS_MAX {
            self.manual_splits.pop_first();
        }
    }

    /// Returns whether a map change is in flight for this region or one that it overlaps.
    pub(crate) fn is_replacing(&self, ctx: &Context<'_>, region: &Region) -> bool {
        if self.replacing.is_empty() {
            return false;
        }
        let range = KeyRange::of(region);
        let touched = ctx.cluster.regions().overlapping(&range);
        let touched = touched.map(|other| other.id).chain([region.id]);
        touched.map(RegionId).any(|id| self.replacing.contains(&id))
    }

    pub(crate) fn has_changes_in_flight(&self) -> bool {
        !self.replacing.is_empty()
    }

    pub(crate) fn pending(&self) -> &PendingRegions {
        &self.pending
    }

    pub(crate) fn leaders(&mut self) -> &mut LeaderTracker {
        &mut self.leaders
    }
}

fn respond_to_heartbeat(ctx: &Context<'_>, reply: Reply, mut response: RegionHeartbeatResponse) {
    response.header = header(ctx.cluster_id());
    reply(Ok(PdResponse::RegionHeartbeat(response)));
}

fn reject_heartbeat(ctx: &Context<'_>, reply: Reply, kind: ErrorType, message: String) {
    let response = RegionHeartbeatResponse {
        header: error(ctx.cluster_id(), kind, message),
        ..RegionHeartbeatResponse::default()
    };
    reply(Ok(PdResponse::RegionHeartbeat(response)));
}

pub(crate) fn respond_to_split(ctx: &Context<'_>, reply: Reply, result: Result<(), HeaderError>) {
    let cluster_id = ctx.cluster_id();
    let header = match result {
        Ok(()) => header(cluster_id),
        Err((kind, message)) => error(cluster_id, kind, message),
    };
    reply(Ok(PdResponse::ReportBatchSplit(
        pdpb::ReportBatchSplitResponse { header },
    )));
}
