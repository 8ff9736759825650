//! Regions whose leader is not known yet, as the parts of a split are at first.
//!
//! *Why look-ups wait*: the Rust client gives a raw scan up at a region without leader, and older ones, Python's among them, keep
//! such a region in their cache for good.
//!
//! *Why early reports are kept*: a part's leader may report before the map has the part, and then says nothing for a minute.
//!
//! *Limits*: a region is waited for during [`WAIT_MAX`]; then look-ups are told at once that no leader is known, or a caller with less
//! patience would never get to ask the replicas. [`PENDING_MAX`] reports are kept, and as many regions waited for.
//!
//! *Next stop*: [`super::heartbeat`].

use super::leadership::Office;
use super::{Leadership, Member, PARKED_MAX};
use crate::answer::Known;
use crate::config::HOLD_MAX;
use crate::pending::PENDING_MAX;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::{Moment, Now};

/// About an election, for a region whose first campaign fails; less than callers wait for an answer.
const WAIT_MAX: Duration = Duration::from_millis(1200);

impl Member {
    /// Whether the look-up of a key, which has to be answered by `deadline`, waits for the leader of its region.
    pub(super) fn awaits_leader(&mut self, key: &[u8], deadline: Moment, now: Now) -> bool {
        let Leadership::Leader(office) = &mut self.leadership else {
            return false;
        };
        // Calls that cannot do without waiting keep their room.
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
    /// Keeps the report of a region that is not in the map yet.
    pub(super) fn keep_early(&mut self, id: RegionId, report: RegionHeartbeatRequest) {
        let kept = self.early.get(&id);
        if kept.is_none_or(|kept| kept.term <= report.term) {
            self.early.insert(id, report);
        }
        if self.early.len() > PENDING_MAX {
            self.early.pop_first();
        }
    }

    /// The region is in the map now.
    pub(super) fn hear_early(&mut self, id: RegionId, now: Moment) {
        if let Some(report) = self.early.remove(&id)
            && self.reports.region(&report, now) == Ok(true)
        {
            self.to_note.insert(id);
        }
    }
}
