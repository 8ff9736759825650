//! Brings key ranges to a timestamp, by dispatching tasks for their changes or for new bases.
//!
//! ```text
//! Divide ──▶ Changes ──too old──▶ Divide by region ──▶ Changes ──too old──▶ Rebase ──▶ Base
//! ```
//!
//! A raw base has the timestamp at which its region was read, which is usually after the wanted one. The
//! caller must then ask for a later timestamp.
//!
//! For example, 16 regions are copied until 100 and must reach 200. One watch covers them all, and fails
//! because a restore has replaced the history of one at 150. Each region then gets a watch of its own.
//! Fifteen reach 200 with their changes, and only the last one is copied whole.

use crate::error::{Error, Result};
use crate::task::TaskDispatcher;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, TryStreamExt};
use std::collections::VecDeque;
use yadkv_client::Client;
use yadkv_client::bulk::RegionPart;
use yadkv_client::watch::Event;
use yadkv_proto::backuppb::task_request::Task;
use yadkv_proto::backuppb::{BackupTask, ChangesTask, Index, Interval, Object, Space};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of regions whose changes one task reads. Most regions have few or none.
const REGIONS_PER_TASK: usize = 16;

/// The store that should run a task, and the watch that it has kept open or 0.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Assignment {
    pub(super) store: u64,
    pub(super) stream: u64,
}

#[derive(Clone)]
struct Work {
    step: Step,
    space: Space,
    range: KeyRange,
    /// The timestamp that the range has reached, or 0 without a base.
    copied_until: Ts,
    /// The timestamp to reach.
    target: Ts,
    assignment: Assignment,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Looks up the regions, and reads their changes in groups of this size.
    Divide {
        regions: usize,
    },
    /// Reads the changes of a group of at most this many regions.
    Changes {
        regions: usize,
    },
    /// Reads the changes, and keeps the watch open for the next interval.
    Follow,
    /// Looks up the regions, and writes a base for each.
    Rebase,
    Base,
}

/// The result of a step.
#[derive(Default)]
struct Outcome {
    index: Index,
    next: Vec<Work>,
    kept: Option<Assignment>,
}

pub(super) struct RangeScheduler<'a> {
    tasks: &'a TaskDispatcher,
    /// The backup's metadata object.
    metadata: Object,
    concurrency: usize,
    /// It has at most one entry per region.
    queue: VecDeque<Work>,
    running: FuturesUnordered<BoxFuture<'a, Result<Outcome>>>,
    /// The watch that has reached the end of the followed interval.
    pub(super) kept: Option<Assignment>,
}

/// Makes the regions of a raw range record their changes, which they then do until GC has passed this moment.
/// Returns a checkpoint above all writes that were acknowledged before the call.
pub(super) async fn record(client: &Client, space: Space, range: KeyRange) -> Result<Ts> {
    match client.space(space).watch(range).await?.try_next().await? {
        Some(Event::Checkpoint(cursor)) => Ok(Ts(cursor.timestamp().version())),
        _ => Err(Error::Unavailable(
            "a watch has begun without a checkpoint".into(),
        )),
    }
}

impl<'a> RangeScheduler<'a> {
    pub(super) fn new(tasks: &'a TaskDispatcher, metadata: Object, concurrency: usize) -> Self {
        Self {
            tasks,
            metadata,
            concurrency,
            queue: VecDeque::new(),
            running: FuturesUnordered::new(),
            kept: None,
        }
    }

    /// Brings a range from `copied_until`, which is zero without a base, to `target`.
    pub(super) fn advance(&mut self, space: Space, range: KeyRange, copied_until: Ts, target: Ts) {
        self.queue.push_back(Work {
            step: if copied_until.is_zero() {
                Step::Rebase
            } else {
                Step::Divide {
                    regions: REGIONS_PER_TASK,
                }
            },
            space,
            range,
            copied_until,
            target,
            assignment: Assignment::default(),
        });
    }

    /// As [`Self::advance`], but with one watch that stays open.
    pub(super) fn follow(
        &mut self,
        space: Space,
        range: KeyRange,
        copied_until: Ts,
        target: Ts,
        assignment: Assignment,
    ) {
        self.queue.push_back(Work {
            step: Step::Follow,
            space,
            range,
            copied_until,
            target,
            assignment,
        });
    }

    /// Returns the number of steps that are known to remain.
    pub(super) fn remaining(&self) -> usize {
        self.queue.len() + self.running.len()
    }

    /// Returns the next result, or `None` at the end. Results must be committed in this order.
    pub(super) async fn next(&mut self) -> Result<Option<Index>> {
        loop {
            while self.running.len() < self.concurrency
                && let Some(work) = self.queue.pop_front()
            {
                self.running
                    .push(work.run(self.tasks, self.metadata).boxed());
            }
            let Some(outcome) = self.running.try_next().await? else {
                return Ok(None);
            };
            self.kept = outcome.kept;
            // A watch that waits to be continued expires, so it goes first.
            match &outcome.next[..] {
                [work] if work.assignment.stream != 0 => self.queue.push_front(work.clone()),
                _ => self.queue.extend(outcome.next),
            }
            if outcome.index != Index::default() {
                return Ok(Some(outcome.index));
            }
        }
    }
}

impl Work {
    async fn run(mut self, tasks: &TaskDispatcher, metadata: Object) -> Result<Outcome> {
        let client = &tasks.worker.client;
        match self.step {
            Step::Divide { regions } => {
                self.divide(client, regions, |regions| Step::Changes { regions })
                    .await
            }
            Step::Changes { .. } | Step::Follow => self.changes(tasks, metadata).await,
            Step::Rebase => {
                self.target = if self.space.txn {
                    // A snapshot is stable only once PD has passed its timestamp.
                    self.target.min(Ts(client.timestamp().await?.version()))
                } else {
                    // Recording begins before the base is read, or the changes that directly follow
                    // the base would be missing.
                    record(client, self.space, self.range.clone()).await?
                };
                self.divide(client, 1, |_| Step::Base).await
            }
            Step::Base => {
                let task = BackupTask {
                    metadata: Some(metadata),
                    space: Some(self.space),
                    range: Some(self.range.into()),
                    ts: self.target.0,
                };
                let mut outcome = Outcome::default();
                outcome.index.pieces = tasks
                    .run(self.assignment.store, Task::Backup(task))
                    .await?
                    .pieces;
                Ok(outcome)
            }
        }
    }

    async fn divide(
        self,
        client: &Client,
        regions: usize,
        step: fn(usize) -> Step,
    ) -> Result<Outcome> {
        let parts = client.space(self.space).regions(&self.range).await?;
        let work = |group: &[RegionPart]| Self {
            step: step(group.len()),
            range: joined_range(group),
            assignment: Assignment {
                store: group[0].leader_store,
                stream: 0,
            },
            ..self.clone()
        };
        Ok(Outcome {
            next: parts.chunks(regions).map(work).collect(),
            ..Outcome::default()
        })
    }

    async fn changes(mut self, tasks: &TaskDispatcher, metadata: Object) -> Result<Outcome> {
        assert!(!self.copied_until.is_zero(), "changes continue a base");
        let mut interval = Interval {
            space: Some(self.space),
            range: Some(self.range.clone().into()),
            from_ts: self.copied_until.0,
            to_ts: self.target.0,
        };
        let task = ChangesTask {
            metadata: Some(metadata),
            interval: Some(interval.clone()),
            follows: self.step == Step::Follow,
            stream: self.assignment.stream,
        };
        let response = tasks
            .run(self.assignment.store, Task::Changes(task))
            .await?;
        let mut outcome = Outcome::default();
        outcome.index.change_files = response.pieces;
        // The task may have stopped early. Its files can have later changes, but are complete only
        // up to its last checkpoint, so the interval promises no more.
        interval.to_ts = response.reached_ts;
        if interval.to_ts > interval.from_ts {
            self.copied_until = Ts(interval.to_ts);
            outcome.index.intervals.push(interval);
        }
        // The task may have run on another store, and only that one has the open watch.
        self.assignment = Assignment {
            store: response.store_id,
            stream: response.stream,
        };
        if response.too_old {
            if self.step == (Step::Changes { regions: 1 }) {
                tracing::info!(space = ?self.space, copied_until = self.copied_until.0, "copying a region whole, because its changes are gone");
                self.step = Step::Rebase;
            } else {
                // One region without its history fails the watch of the whole group. Asking each
                // alone spares the others a new base.
                self.step = Step::Divide { regions: 1 };
            }
        }
        if self.copied_until < self.target {
            outcome.next.push(self)
        } else {
            outcome.kept = (self.step == Step::Follow).then_some(self.assignment);
        }
        Ok(outcome)
    }
}

/// Returns the keys of some consecutive parts, of which there must be at least one.
pub(super) fn joined_range(parts: &[RegionPart]) -> KeyRange {
    KeyRange::new(
        parts[0].range.start.clone(),
        parts[parts.len() - 1].range.end.clone(),
    )
}
