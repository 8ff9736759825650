//! Schedules a peer's size checks and starts a split when one finds split keys.

use super::Peer;
use crate::config::Config;
use crate::message::{Effects, SizeTask};
use crate::size::Size;
use crate::split::look::Found;
use yadkv_proto::time::Moment;

/// Maximum size checks per worker round. After a restart every region needs one, and the checker's
/// queue is bounded. The others retry on the next tick.
const LOOKS_MAX: usize = 32;

impl Peer {
    pub(super) fn look_if_due(&mut self, now: Moment, config: &Config, effects: &mut Effects) {
        self.size.give_up_if_lost(now);
        if self.size.is_looked_at() || effects.looks.len() >= LOOKS_MAX {
            return;
        }
        let due = self.size.due(self.is_leader(), &config.limits(), now);
        if let Some(look) = due {
            self.size.begin(&look, self.view.version(), now);
            effects.looks.push(SizeTask {
                region: self.view.region().clone(),
                look,
            });
        }
    }

    /// Returns whether no size check will become due without further writes.
    pub(super) fn is_size_settled(&self, config: &Config) -> bool {
        let whenever = Moment(u64::MAX);
        self.size.due(true, &config.limits(), whenever).is_none()
    }

    /// Records that a new region is empty and needs no measurement.
    pub fn begins_empty(&mut self) {
        self.size = Size::nothing();
    }

    /// Sets the estimate inherited from a split's parent.
    pub(crate) fn begins_with(&mut self, size: Size) {
        self.size = size;
    }

    pub(crate) fn size(&self) -> &Size {
        &self.size
    }

    pub fn limits_changed(&mut self) {
        self.size.judge_anew();
    }

    /// Handles the result of a check that started at epoch `version`.
    pub fn looked(&mut self, version: u64, found: Found, now: Moment, effects: &mut Effects) {
        // A result from another version may cover a different range.
        let Some(found) = self.size.take(found, version) else {
            return;
        };
        if found.uncuttable {
            tracing::warn!(
                region = self.id().0,
                bytes = found.size.bytes,
                keys = found.size.keys,
                "cannot split oversized region: all its rows belong to one encoded key"
            );
        }
        if !found.borders.is_empty() && version == self.view.version() {
            self.cut_by_itself(found.borders, now, effects);
        }
    }
}
