//! A **lane**: a key range of a continuous backup that advances independently of the others.
//!
//! All keys of a lane normally have the same position, and one watch on one store follows them. After a
//! takeover or a new base their positions differ, and the lane first brings them to a common one.

use super::copier::{Copier, Place, span};
use crate::error::Result;
use crate::repository::coverage::Coverage;
use crate::task::Dispatcher;
use yadkv_proto::backuppb::{ClusterMetadata, Index, Object, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::ts_delta;

/// The number of regions from which a space gets another lane, up to one for each store.
const REGIONS_PER_LANE: usize = 8;

/// Returns the timestamp at which a deleted keyspace ends.
pub(super) fn last_ts(metadata: &ClusterMetadata, space: Space) -> Option<u64> {
    let keyspace = metadata
        .keyspaces
        .iter()
        .find(|one| Some(one.id) == space.keyspace)?;
    (keyspace.last_ts != 0).then_some(keyspace.last_ts)
}

pub(super) struct Lane<'a> {
    tasks: &'a Dispatcher,
    space: Space,
    range: KeyRange,
    /// The store that has last followed the lane.
    store: u64,
    /// The work towards the next timestamp.
    copier: Option<Copier<'a>>,
    /// The watch that has reached the lane's position.
    kept: Option<Place>,
}

impl<'a> Lane<'a> {
    /// Divides a space into lanes with about the same number of regions.
    pub(super) async fn divide(tasks: &'a Dispatcher, space: Space) -> Result<Vec<Self>> {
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
            range: span(group),
            store: group[0].leader_store,
            copier: None,
            kept: None,
        });
        Ok(lanes.collect())
    }

    /// Returns whether the lane's keyspace is deleted, and the lane has reached its last timestamp.
    pub(super) fn has_ended(&self, coverage: &Coverage, metadata: &ClusterMetadata) -> bool {
        let Some(last_ts) = last_ts(metadata, self.space) else {
            return false;
        };
        let positions = coverage.positions(self.space, &self.range);
        positions.iter().all(|(_, position)| *position >= last_ts)
    }

    /// Returns the lane's next result, which is empty at the end of an interval or after a failure.
    /// `coverage` must include all its earlier results.
    pub(super) fn step(
        mut self,
        coverage: &Coverage,
        metadata: Object,
    ) -> impl Future<Output = (Self, Result<Index>)> + use<'a> {
        let positions = self
            .copier
            .is_none()
            .then(|| coverage.positions(self.space, &self.range));
        async move {
            let result = self.next(positions, metadata).await;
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
        positions: Option<Vec<(KeyRange, u64)>>,
        metadata: Object,
    ) -> Result<Index> {
        let mut copier = match self.copier.take() {
            Some(copier) => copier,
            None => self.plan(positions.unwrap_or_default(), metadata).await?,
        };
        let index = copier.next().await?;
        match copier.remaining() {
            0 => self.kept = copier.kept,
            _ => self.copier = Some(copier),
        }
        Ok(index.unwrap_or_default())
    }

    async fn plan(
        &mut self,
        positions: Vec<(KeyRange, u64)>,
        metadata: Object,
    ) -> Result<Copier<'a>> {
        let worker = &self.tasks.worker;
        let kept = self.kept.take();
        let now = worker.client.timestamp().await?.version();
        let newest = positions.iter().map(|(_, ts)| *ts).fold(now, u64::max);
        let mut copier = Copier::new(self.tasks, metadata, self.tasks.tasks_per_store());
        match positions[..] {
            [(_, position)] if position != 0 => {
                // All lanes aim at the same timestamps, so that one commit takes their results.
                let interval = ts_delta(worker.limits.stream_interval);
                let times = (position, (newest / interval + 1).saturating_mul(interval));
                let place = kept.unwrap_or(Place {
                    store: self.store,
                    stream: 0,
                });
                self.store = place.store;
                copier.follow(self.space, self.range.clone(), times, place);
            }
            _ => {
                for (range, position) in positions.into_iter().filter(|(_, ts)| *ts < newest) {
                    copier.advance(self.space, range, (position, newest));
                }
            }
        }
        Ok(copier)
    }
}
