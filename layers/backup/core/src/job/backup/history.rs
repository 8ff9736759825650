//! The GC barriers that keep the changes which are not in a backup yet.
//!
//! A region records its raw changes until GC has passed its last watch, so one barrier keeps the history
//! of both kinds of keys. PD drops these barriers when they expire or a store runs short of disk space. The
//! regions that have changed then get new bases, and the time before those is a gap.

use crate::error::{Error, Result};
use crate::job::barrier::Barrier;
use crate::job::claim::Claim;
use prost::Message;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;
use yadkv_proto::backuppb::BackupSpec;
use yadkv_proto::job::{HISTORY_BARRIER, SCHEDULE_BARRIER, STREAM_BARRIER};
use yadkv_proto::ts::Ts;

/// The time for which a continuous backup may fall behind without a gap, unless its job says otherwise.
const LAG_MAX: Duration = Duration::from_secs(24 * 3600);
/// PD counts a barrier's TTL in seconds, and takes 0 for a deletion.
const TTL_MIN: Duration = Duration::from_secs(1);

/// Moves the barrier of the backups that continue each other to the one that the job has completed.
pub(super) async fn keep_for_next(claim: &Claim, spec: &BackupSpec) -> Result<()> {
    let job = claim.job();
    let destination = job.spec.unwrap_or_default().destination;
    let selection = spec.selection.clone().unwrap_or_default().encode_to_vec();
    let series = [destination.as_bytes(), job.schedule.as_bytes(), &selection].join(&0);
    let named = |name| Barrier {
        client: &claim.client,
        name,
    };
    let of_series = named(format!("{HISTORY_BARRIER}{:016x}", xxh3_64(&series)));
    // PD drops a barrier with this name once its schedule is gone, even if the job has set it after that.
    let of_schedule = named(format!("{SCHEDULE_BARRIER}{}", job.schedule));
    let barrier = if job.schedule.is_empty() {
        &of_series
    } else {
        &of_schedule
    };
    if spec.keep_history_ms != 0 {
        let ttl = Duration::from_millis(spec.keep_history_ms).max(TTL_MIN);
        match barrier.set(Ts(job.ts), ttl).await {
            Ok(true) => {}
            Ok(false) => claim.warn(
                "the history is not kept, because GC has passed the backup's timestamp".into(),
            ),
            // The backup is complete, so the job succeeds and would not show this error.
            Err(Error::Refused(reason)) => claim.warn(format!("the history is not kept: {reason}")),
            Err(error) => return Err(error),
        }
    } else if spec.incremental {
        barrier.release().await;
    }
    if spec.incremental && !job.schedule.is_empty() {
        // 0.3 has used this name for schedules too.
        of_series.release().await;
    }
    Ok(())
}

/// Returns the barrier of a continuous backup.
pub(super) fn stream_barrier(claim: &Claim) -> Barrier<'_> {
    Barrier {
        client: &claim.client,
        name: format!("{STREAM_BARRIER}{}", claim.job().id),
    }
}

/// Keeps a continuous backup's barrier at the oldest timestamp up to which a range is committed.
pub(super) struct Retention<'a> {
    barrier: Barrier<'a>,
    lag_max: Duration,
    ts: Ts,
}

impl<'a> Retention<'a> {
    pub(super) fn new(claim: &'a Claim, spec: &BackupSpec, ts: Ts) -> Self {
        Self {
            barrier: stream_barrier(claim),
            lag_max: match spec.keep_history_ms {
                0 => LAG_MAX,
                ms => Duration::from_millis(ms),
            },
            ts,
        }
    }

    /// Moves the barrier up to `oldest`. If that history is lost or too long, it protects the new bases instead.
    pub(super) async fn advance(&mut self, oldest: Ts, now: Ts) -> Result<()> {
        self.ts = self.ts.max(oldest);
        // The TTL shrinks as the lag grows, so the limit also holds if the coordinator dies.
        let left = self.lag_max.saturating_sub(now.since(self.ts));
        if left < TTL_MIN || !self.barrier.set(self.ts, left).await? {
            tracing::warn!(
                self.barrier.name,
                "the continuous backup is too far behind to keep its history"
            );
            self.ts = now;
            self.barrier.set(now, self.lag_max.max(TTL_MIN)).await?;
        }
        Ok(())
    }
}
