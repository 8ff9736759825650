//! Requests load-based splits, at most one per scheduler pass.
//!
//! The region's leader samples requests to choose the split keys. If the region's version is
//! unchanged after [`SAMPLING_TIME`], no key divides its load, and it is not tried again for
//! [`Timing::split_retry_after`], or until its load changes sharply.

use crate::cluster::region_map::{RegionMap, epoch_of};
use crate::config::Timing;
use crate::schedule::View;
use crate::schedule::balance::hot_split;
use crate::schedule::projected_load::ProjectedLoad;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_proto::time::Moment;
use yadkv_proto::work::is_sharp_change;

/// A generous bound on the time that a leader spends sampling.
const SAMPLING_TIME: Duration = Duration::from_secs(30);

/// A recent split request, with the region's version and load at that time.
#[derive(Debug)]
struct Request {
    at: Moment,
    version: u64,
    load: f64,
}

#[derive(Debug, Default)]
pub(super) struct HotSplits(BTreeMap<RegionId, Request>);

impl HotSplits {
    /// Returns the time since a split was requested, if the leader found no split key.
    pub(super) fn unsplittable_for(
        &self,
        map: &RegionMap,
        id: RegionId,
        now: Moment,
    ) -> Option<Duration> {
        let since = now.since(self.0.get(&id)?.at);
        (!self.may_request(map, id) && since >= SAMPLING_TIME).then_some(since)
    }

    /// Returns whether no split has been requested for the region's current version.
    fn may_request(&self, map: &RegionMap, id: RegionId) -> bool {
        let version = map.by_id(id).map(|region| epoch_of(region).version);
        version != self.0.get(&id).map(|request| request.version)
    }

    /// Forgets expired requests, and those for a load that is gone. Otherwise a burst that ends before it is sampled
    /// would keep a later load from being split.
    pub(super) fn prune(&mut self, projected: &ProjectedLoad, timing: Timing, now: Moment) {
        self.0.retain(|id, request| {
            let region = projected.region(*id);
            now.since(request.at) < timing.split_retry_after
                && region
                    .is_some_and(|region| !is_sharp_change(request.load, region.leader_load as f64))
        });
    }

    /// Selects a region that overloads its store, and records that its split was requested.
    pub(super) fn select(&mut self, view: &View<'_>, now: Moment) -> Option<Arc<Region>> {
        let map = view.inputs.map;
        let id = hot_split::region(view, |id| self.may_request(map, id))?;
        let region = map.by_id(id)?;
        tracing::info!(
            region = id.0,
            "requesting a load-based split of a hot region"
        );
        let request = Request {
            at: now,
            version: epoch_of(region).version,
            load: view.inputs.projected.region(id)?.leader_load as f64,
        };
        self.0.insert(id, request);
        Some(region.clone())
    }
}
