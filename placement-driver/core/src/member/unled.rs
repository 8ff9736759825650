//! Tracks region leaders: delays lookups until one is known, and persists leader hints.
//!
//! The new regions of a split have no known leader at first. The Rust client aborts a raw scan at a
//! leaderless region, and older clients, including Python's, cache such a region forever.
//! `GetRegion` therefore waits for up to [`WAIT_MAX`] per region. After that it responds
//! immediately, or a client with a shorter timeout would never get to ask the replicas.
//!
//! A new region's leader may report before the region is in the map, and then not again for a
//! minute, so such heartbeats are kept. Both they and the awaited regions are limited to
//! [`PENDING_MAX`].

use super::leadership::Office;
use super::{Leadership, Member, PARKED_MAX};
use crate::cluster::pending_regions::PENDING_MAX;
use crate::config::HOLD_MAX;
use crate::service::query::Known;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::{Moment, Now};

/// Long enough for a second election, and shorter than client timeouts.
const WAIT_MAX: Duration = Duration::from_millis(1200);

impl Member {
    /// Returns whether a lookup of `key` should wait for the region's leader.
    pub(super) fn awaits_leader(&mut self, key: &[u8], deadline: Moment, now: Now) -> bool {
        let Leadership::Leader(office) = &mut self.leadership else {
            return false;
        };
        // Leave space for the calls that have to wait.
        let has_room = self.parked.len() < PARKED_MAX / 2;
        let has_time = deadline.since(now.moment) > HOLD_MAX - WAIT_MAX;
        let known = Known {
            cluster: &self.cluster,
            reports: &office.reports,
            now: now.moment,
            wall_ms: now.wall_ms,
        };
        let region = self.cluster.regions().by_key(key);
        let Some(region) = region.filter(|region| known.leader(region).is_none()) else {
            return false;
        };
        if office.awaited.len() >= PENDING_MAX {
            office.awaited.pop_first();
        }
        let since = office
            .awaited
            .entry(RegionId(region.id))
            .or_insert(now.moment);
        has_room && has_time && now.moment.since(*since) < WAIT_MAX
    }
}

impl Office {
    /// Keeps the heartbeat of a region that is not in the map yet.
    pub(super) fn keep_early(&mut self, id: RegionId, report: RegionHeartbeatRequest) {
        let kept = self.early.get(&id);
        if kept.is_none_or(|kept| kept.term <= report.term) {
            self.early.insert(id, report);
        }
        if self.early.len() > PENDING_MAX {
            self.early.pop_first();
        }
    }

    /// Records the kept heartbeat of a region that has entered the map.
    pub(super) fn hear_early(&mut self, id: RegionId, now: Moment) {
        if let Some(report) = self.early.remove(&id)
            && self.reports.region(&report, now) == Ok(true)
        {
            self.to_note.insert(id);
        }
    }
}
