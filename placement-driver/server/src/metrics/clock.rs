//! Metrics that compare a member's wall clock with the cluster clock (`yadkv_placement_core::clock`).

use yadkv_metrics::{Error, IntCounter, IntGauge, MetricRegistry, about};
use yadkv_placement_core::clock::ClusterClock;

/// The clock metrics of one member.
#[derive(Clone, Debug)]
pub(super) struct Clock {
    offset: IntGauge,
    jumps: IntCounter,
}

impl Clock {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        Ok(Self {
            offset: meters.gauge(about(
                "clock_offset_seconds",
                "Offset of this member's wall clock from the cluster clock, which timestamps \
                 follow; negative if it is behind.",
                "Is a wall clock wrong, or are timestamps ahead of the real time?",
            ))?,
            jumps: meters.counter(about(
                "clock_jumps_total",
                "Jumps of this member's wall clock by more than a second, in either direction.",
                "Is time synchronisation broken on this machine?",
            ))?,
        })
    }

    /// Updates the metrics. Only the driver thread calls this.
    pub(super) fn update(&self, clock: &ClusterClock) {
        self.offset.set(clock.offset_ms() / 1000);
        let new = clock.wall_jumps().saturating_sub(self.jumps.get());
        self.jumps.inc_by(new);
    }
}
