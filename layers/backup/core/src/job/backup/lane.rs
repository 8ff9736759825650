//! A **lane**: a key range of a continuous backup that advances independently of the others.
//!
//! All keys of a lane are normally copied until the same timestamp, and one watch on one store
//! follows them. After a takeover or a new base they differ, and the lane first brings them level.

use super::scheduler::{Assignment, RangeScheduler, joined_range};
use crate::error::Result;
use crate::repository::coverage::{Coverage, RangeProgress};
use crate::task::TaskDispatcher;
use yadkv_proto::backuppb::{ClusterMetadata, Index, Object, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of regions from which a space gets another lane, up to one for each store.
const REGIONS_PER_LANE: usize = 8;

/// Returns the timestamp at which a deleted keyspace ends.
pub(super) fn last_ts(metadata: &ClusterMetadata, space: Space) -> Option<Ts> {
    let keyspace = metadata
        .keyspaces
        .iter()
        .find(|one| Some(one.id) == space.keyspace)?;
    (keyspace.last_ts != 0).then_some(Ts(keyspace.last_ts))
}

pub(super) struct Lane<'a> {
    tasks: &'a TaskDispatcher,
    space: Space,
    range: KeyRange,
    /// The store that has last followed the lane.
    store: u64,
    /// The work towards the next timestamp.
    scheduler: Option<RangeScheduler<'a>>,
    /// The watch that has reached the end of the lane's last interval.
    kept: Option<Assignment>,
}

impl<'a> Lane<'a> {
    /// Divides a space into lanes with about the same number of regions.
    pub(super) async fn divide(tasks: &'a TaskDispatcher, space: Space) -> Result<Vec<Self>> {
        let regions = tasks
            .worker
            .client
            .space(space)
            .regions(&KeyRange::default())
            .await?;
        let count = regions
            .len()
            .div_ceil(REGIONS_PER_LANE)
            .min(tasks.store_count());
        let groups = regions.chunks(regions.len().div_ceil(count));
        let lanes = groups.map(|group| Self {
            tasks,
            space,
            range: joined_range(group),
            store: group[0].leader_store,
            scheduler: None,
            kept: None,
        });
        Ok(lanes.collect())
    }

    /// Returns whether the lane's keyspace is deleted, and the lane has reached its last timestamp.
    pub(super) fn has_ended(&self, coverage: &Coverage, metadata: &ClusterMetadata) -> bool {
        let Some(last_ts) = last_ts(metadata, self.space) else {
            return false;
        };
        let progress = coverage.progress(self.space, &self.range);
        progress.iter().all(|part| part.copied_until >= last_ts)
    }

    /// Returns the lane's next result, which is empty at the end of an interval or after a failure.
    /// `coverage` must include all its earlier results.
    pub(super) fn step(
        mut self,
        coverage: &Coverage,
        metadata: Object,
    ) -> impl Future<Output = (Self, Result<Index>)> + use<'a> {
        let progress = self
            .scheduler
            .is_none()
            .then(|| coverage.progress(self.space, &self.range));
        async move {
            let result = self.next(progress, metadata).await;
            // The coordinator restarts the lane at once, so the backoff is here.
            if result.is_err() {
                let worker = &self.tasks.worker;
                worker
                    .client
                    .runtime()
                    .sleep(worker.limits.stream_interval / 5)
                    .await;
            }
            (self, result)
        }
    }

    async fn next(
        &mut self,
        progress: Option<Vec<RangeProgress>>,
        metadata: Object,
    ) -> Result<Index> {
        let mut scheduler = match self.scheduler.take() {
            Some(scheduler) => scheduler,
            None => self.plan(progress.unwrap_or_default(), metadata).await?,
        };
        let index = scheduler.next().await?;
        match scheduler.remaining() {
            0 => self.kept = scheduler.kept,
            _ => self.scheduler = Some(scheduler),
        }
        Ok(index.unwrap_or_default())
    }

    async fn plan(
        &mut self,
        progress: Vec<RangeProgress>,
        metadata: Object,
    ) -> Result<RangeScheduler<'a>> {
        let worker = &self.tasks.worker;
        // A watch is continued at most once. After a failure it may have passed changes whose files
        // no index names.
        let kept = self.kept.take();
        let now = Ts(worker.client.timestamp().await?.version());
        let newest = progress
            .iter()
            .map(|part| part.copied_until)
            .fold(now, Ts::max);
        let mut scheduler = RangeScheduler::new(self.tasks, metadata, self.tasks.tasks_per_store());
        match progress[..] {
            [RangeProgress { copied_until, .. }] if !copied_until.is_zero() => {
                // All lanes aim at the same timestamps, so that one commit takes their results.
                let interval = Ts::ZERO.after(worker.limits.stream_interval).0;
                let target = Ts((newest.0 / interval + 1).saturating_mul(interval));
                let assignment = kept.unwrap_or(Assignment {
                    store: self.store,
                    stream: 0,
                });
                self.store = assignment.store;
                scheduler.follow(
                    self.space,
                    self.range.clone(),
                    copied_until,
                    target,
                    assignment,
                );
            }
            _ => {
                for part in progress
                    .into_iter()
                    .filter(|part| part.copied_until < newest)
                {
                    scheduler.advance(self.space, part.range, part.copied_until, newest);
                }
            }
        }
        Ok(scheduler)
    }
}
