//! Requests load-based splits, at most one per scheduler pass.
//!
//! The region's leader samples requests to choose the split keys. If the region's version is
//! unchanged after [`SAMPLING_TIME`], no key divides its load, and it is not tried again for
//! [`Timing::split_retry_after`].

use crate::cluster::region_map::{RegionMap, epoch_of};
use crate::config::Timing;
use crate::schedule::View;
use crate::schedule::balance::hot_split;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_proto::time::Moment;

/// A generous bound on the time that a leader spends sampling.
const SAMPLING_TIME: Duration = Duration::from_secs(30);

/// The region version and time of each recent split request.
#[derive(Debug, Default)]
pub(super) struct HotSplits(BTreeMap<RegionId, (u64, Moment)>);

impl HotSplits {
    /// Returns the time since a split was requested, if the leader found no split key.
    pub(super) fn unsplittable_for(
        &self,
        map: &RegionMap,
        id: RegionId,
        now: Moment,
    ) -> Option<Duration> {
        let since = now.since(self.0.get(&id)?.1);
        (!self.may_request(map, id) && since >= SAMPLING_TIME).then_some(since)
    }

    /// Returns whether no split has been requested for the region's current version.
    fn may_request(&self, map: &RegionMap, id: RegionId) -> bool {
        let version = map.by_id(id).map(|region| epoch_of(region).version);
        version != self.0.get(&id).map(|(version, _)| *version)
    }

    /// Forgets expired requests and regions that no longer exist.
    pub(super) fn prune(&mut self, map: &RegionMap, timing: Timing, now: Moment) {
        self.0.retain(|id, (_, at)| {
            now.since(*at) < timing.split_retry_after && map.by_id(*id).is_some()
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
        self.0.insert(id, (epoch_of(region).version, now));
        Some(region.clone())
    }
}
