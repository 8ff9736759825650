//! Schedules a peer's size checks and starts a split when one finds split keys.

use super::Peer;
use crate::config::Config;
use crate::raftstore::message::{Effects, SizeCheckTask};
use crate::raftstore::split::measure::Limits;
use crate::raftstore::split::size_check::SizeCheckResult;
use crate::raftstore::split::size_tracker::SizeTracker;
use yadkv_proto::time::Moment;

/// Maximum size checks per worker round. After a restart every region needs one, and the checker's
/// queue is bounded. The others retry on the next tick.
const CHECKS_PER_ROUND_MAX: usize = 32;

impl Peer {
    pub(super) fn check_size_if_due(
        &mut self,
        now: Moment,
        config: &Config,
        effects: &mut Effects,
    ) {
        self.size.expire_check(now);
        if self.size.is_checking() || effects.size_checks.len() >= CHECKS_PER_ROUND_MAX {
            return;
        }
        let due = self.size.due(self.is_leader(), &Limits::of(config), now);
        if let Some(check) = due {
            self.size.begin(&check, self.view.version(), now);
            effects.size_checks.push(SizeCheckTask {
                region: self.view.region().clone(),
                // Expiry is reported by the view's clock, which apply advances before the peer's.
                clock_ms: self.view.clock_ms(),
                check,
            });
        }
    }

    /// Returns whether no size check will become due without further writes.
    pub(super) fn is_size_current(&self, config: &Config) -> bool {
        let whenever = Moment(u64::MAX);
        self.size.due(true, &Limits::of(config), whenever).is_none()
    }

    /// Records that a new region is empty and needs no measurement.
    pub fn init_empty_size(&mut self) {
        self.size = SizeTracker::empty();
    }

    /// Sets the estimate inherited from a split's parent.
    pub(crate) fn init_size(&mut self, size: SizeTracker) {
        self.size = size;
    }

    pub(crate) fn size(&self) -> &SizeTracker {
        &self.size
    }

    /// Records that much of the region has expired, which a leader answers with a size check.
    pub fn values_expired(&mut self) {
        self.size.on_values_expired();
    }

    pub fn limits_changed(&mut self) {
        self.size.on_limits_changed();
    }

    /// Handles the result of a check that started at epoch `version`.
    pub fn on_size_checked(
        &mut self,
        version: u64,
        found: SizeCheckResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        // A result from another version may cover a different range.
        let Some(found) = self.size.finish(found, version) else {
            return;
        };
        if found.unsplittable {
            tracing::warn!(
                region = self.id().0,
                bytes = found.size.bytes,
                keys = found.size.keys,
                "cannot split oversized region: all its rows belong to one encoded key"
            );
        }
        if !found.split_keys.is_empty() && version == self.view.version() {
            self.request_auto_split(found.split_keys, now, effects);
        }
    }
}
