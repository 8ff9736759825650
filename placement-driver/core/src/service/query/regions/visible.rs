//! The region map as one caller may see it.
//!
//! A boundary is a key of somebody's user. Clients also look up the regions next to their own, so a refusal
//! would break them. A tenant therefore sees each run of foreign regions as one **stand-in**:
//!
//! ```text
//! the map         | 4 own | 9 foreign | 7 foreign | 12 foreign | 5 own |
//! a tenant sees   | 4 own | 9 stand-in                         | 5 own |
//! ```
//!
//! The response is the same for all keys of a run. If it named the real region, the tenant could find the
//! boundaries by bisection. The stand-in has the id and the peers of the run's first region, so a client that
//! sends a request there reaches a store, which says why it refuses.

use crate::cluster::Cluster;
use crate::cluster::region_map::RegionMap;
use std::iter::successors;
use std::sync::Arc;
use yadkv_access::Rights;
use yadkv_planted::{self as planted, Planted};
use yadkv_proto::id::RegionId;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Region, RegionEpoch};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::tenant;

pub(crate) struct VisibleMap<'a> {
    map: &'a RegionMap,
    /// Absent unless the caller is a tenant.
    rights: Option<&'a Rights>,
}

impl<'a> VisibleMap<'a> {
    pub(crate) fn of(cluster: &'a Cluster, header: Option<&RequestHeader>) -> Self {
        Self {
            map: cluster.regions(),
            rights: tenant::of_request(header).map(|name| cluster.rights(name)),
        }
    }

    pub(crate) fn by_key(&self, key: &[u8]) -> Option<Arc<Region>> {
        self.shown(self.map.by_key(key)?)
    }

    pub(super) fn below(&self, key: &[u8]) -> Option<Arc<Region>> {
        self.shown(self.map.below(key)?)
    }

    /// A foreign region keeps its id here, because clients check that, but has the range of its run.
    pub(super) fn by_id(&self, id: RegionId) -> Option<Arc<Region>> {
        let region = self.map.by_id(id)?;
        match self.hidden_run(region) {
            Some(run) => Some(stand_in(region, run)),
            None => Some(region.clone()),
        }
    }

    /// Returns the regions that overlap `range`, in key order.
    pub(super) fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = Arc<Region>> {
        let next = |region: &Arc<Region>| {
            if region.end_key.is_empty() {
                return None;
            }
            self.by_key(&region.end_key)
        };
        successors(self.by_key(&range.start), next)
            .take_while(|region| range.end.is_empty() || region.start_key < range.end)
    }

    fn shown(&self, region: &Arc<Region>) -> Option<Arc<Region>> {
        match self.hidden_run(region) {
            None => Some(region.clone()),
            Some(run) if planted::is(Planted::ForeignRegionNamed) => Some(stand_in(region, run)),
            Some(run) => Some(stand_in(self.map.by_key(&run.start)?, run)),
        }
    }

    /// Returns the range of the run that a foreign region belongs to. Its ends are boundaries of visible regions.
    fn hidden_run(&self, region: &Region) -> Option<KeyRange> {
        let rights = self
            .rights
            .filter(|rights| !rights.sees_region(&KeyRange::of(region)))?;
        let granted = rights.visible().ranges();
        let (before, behind) =
            granted.split_at(granted.partition_point(|one| one.start < region.start_key));
        let previous = before.last().and_then(|own| self.map.below(&own.end));
        let next = behind.first().and_then(|own| self.map.by_key(&own.start));
        Some(KeyRange::new(
            previous
                .map(|region| region.end_key.clone())
                .unwrap_or_default(),
            next.map(|region| region.start_key.clone())
                .unwrap_or_default(),
        ))
    }
}

/// The epoch is the lowest, so that a client's cache prefers any real region after a new grant.
fn stand_in(region: &Region, run: KeyRange) -> Arc<Region> {
    Arc::new(Region {
        start_key: run.start,
        end_key: run.end,
        region_epoch: Some(RegionEpoch::default()),
        ..region.clone()
    })
}
