//! Requests load-based splits, at most one per scheduler pass.
//!
//! The region's leader samples requests to choose the split keys. If the region's version is
//! unchanged after [`LOOK_TIME`], no key divides its load, and it is not tried again for
//! [`WHOLE_TIME`].

use super::leadership::Office;
use super::schedule::Round;
use crate::cluster::region_map::{RegionMap, epoch_of};
use crate::schedule::balance::hot_split;
use std::collections::BTreeMap;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Moment;

/// The backoff for a region that could not be split, for example because of a single hot key.
const WHOLE_TIME: Duration = Duration::from_secs(600);
/// A generous bound on the time that a leader spends sampling.
const LOOK_TIME: Duration = Duration::from_secs(30);

/// The region version and time of each recent split request.
#[derive(Debug, Default)]
pub(super) struct Parted(BTreeMap<RegionId, (u64, Moment)>);

impl Parted {
    /// Returns the time since a split was requested, if the leader found no split key.
    pub(super) fn whole(&self, map: &RegionMap, id: RegionId, now: Moment) -> Option<Duration> {
        let since = now.since(self.0.get(&id)?.1);
        (!self.may_part(map, id) && since >= LOOK_TIME).then_some(since)
    }

    /// Returns whether no split has been requested for the region's current version.
    fn may_part(&self, map: &RegionMap, id: RegionId) -> bool {
        let version = map.by_id(id).map(|region| epoch_of(region).version);
        version != self.0.get(&id).map(|(version, _)| *version)
    }
}

impl Office {
    pub(super) fn part(&mut self, round: &Round<'_>) {
        let (map, parted) = (round.cluster.regions(), &mut self.scheduling.parted);
        let is_fresh = |at: Moment| round.now.since(at) < WHOLE_TIME;
        parted
            .0
            .retain(|id, (_, at)| is_fresh(*at) && map.by_id(*id).is_some());
        if !round.config.balance_load {
            return;
        }
        let view = self.view(round);
        let parted = &self.scheduling.parted;
        let found = hot_split::region(&view, |id| parted.may_part(map, id));
        let Some(region) = found.and_then(|id| map.by_id(id)) else {
            return;
        };
        let (id, version) = (RegionId(region.id), epoch_of(region).version);
        tracing::info!(
            region = id.0,
            "a region has too much to do: it is to be cut"
        );
        self.order_cut(region, Vec::new(), round.cluster);
        self.scheduling.parted.0.insert(id, (version, round.now));
    }
}
