//! Metrics of the cluster's backups. They are 0 on a member that is not the leader.

use yadkv_metrics::{Error, IntGauge, MetricRegistry, about, gauge_value};
use yadkv_placement_core::Overview;

/// The backup metrics. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    age: IntGauge,
    overdue: IntGauge,
    failing: IntGauge,
    omitted: IntGauge,
    lag: IntGauge,
    lagging: IntGauge,
    gaps: IntGauge,
    stalled: IntGauge,
}

impl Backup {
    pub(super) fn new(meters: &MetricRegistry) -> Result<Self, Error> {
        Ok(Self {
            age: meters.gauge(about(
                "backup_age_seconds",
                "Age of the newest backup, or 0 if none has been taken.",
                "How much would a restore lose?",
            ))?,
            overdue: meters.gauge(about(
                "backup_overdue",
                "1 if a schedule has missed two intervals or, without schedules, the newest backup \
                 is more than two days old.",
                "Have backups stopped?",
            ))?,
            failing: meters.gauge(about(
                "backup_failing_schedules",
                "Schedules whose last backup has failed, or is waiting for its destination.",
                "Do the scheduled backups succeed?",
            ))?,
            omitted: meters.gauge(about(
                "backup_omitted_key_spaces",
                "Fenced key spaces that the newest backup of the cluster or of a schedule leaves out.",
                "Does the newest backup have everything?",
            ))?,
            lag: meters.gauge(about(
                "backup_lag_seconds",
                "Largest age of the newest restorable time among the continuous backups, or 0 without any.",
                "Is the continuous backup keeping up?",
            ))?,
            lagging: meters.gauge(about(
                "backup_lagging",
                "1 if a continuous backup is so far behind that it counts as stalled.",
                "Has the continuous backup stalled?",
            ))?,
            gaps: meters.gauge(about(
                "backup_recent_gaps",
                "Gaps of continuous backups that have ended within the last hour.",
                "Is there a period that cannot be restored?",
            ))?,
            stalled: meters.gauge(about(
                "stalled_fences",
                "Failed or interrupted restores, imports and migrations that still fence a key range, plus 1 if a fence has no job.",
                "Is a key range closed to clients?",
            ))?,
        })
    }

    pub(super) fn update(&self, overview: Option<&Overview>) {
        let backup = overview.map(|overview| overview.backup.clone());
        let backup = backup.unwrap_or_default();
        let age = backup.age.unwrap_or_default().as_secs();
        self.age.set(i64::try_from(age).unwrap_or(i64::MAX));
        self.overdue.set(backup.is_overdue.into());
        self.failing.set(gauge_value(backup.failing.len()));
        self.omitted.set(backup.omitted.into());
        let lag = backup.lag.unwrap_or_default().as_secs();
        self.lag.set(i64::try_from(lag).unwrap_or(i64::MAX));
        self.lagging.set(backup.is_lagging().into());
        self.gaps.set(gauge_value(backup.recent_gaps));
        let orphaned = usize::from(backup.orphaned_fence().is_some());
        self.stalled
            .set(gauge_value(backup.stalled.len() + orphaned));
    }
}
