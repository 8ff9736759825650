//! Apply tasks that must wait while other regions proceed.
//!
//! A merge target waits while its source is installing a snapshot or being destroyed, because the
//! source's data is then inconsistent. The entries after a consistency check wait for the current
//! batch, so that the check sees exactly its own index. So does a merge that needs all shards.
//!
//! Parked tasks keep their order and run first in the next batch. If their replica is removed,
//! their clients get an unknown outcome.

use super::queue::ApplyTask;
use std::collections::BTreeMap;
use yadkv_proto::id::RegionId;

#[derive(Default)]
pub(super) struct Parked {
    waiting: BTreeMap<RegionId, Waiting>,
    resumed: Vec<ApplyTask>,
}

struct Waiting {
    until: Until,
    task: ApplyTask,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// The current batch is written.
    Written,
    /// This region's lifecycle task has finished.
    Resumed(RegionId),
}

impl Parked {
    /// Parks a task. A wait for a lifecycle task can be long, so its entries are evicted from
    /// memory.
    pub(super) fn park(&mut self, mut task: ApplyTask, until: Until) {
        if let Until::Resumed(_) = until {
            task.evict_entries();
        }
        self.waiting.insert(task.region, Waiting { until, task });
    }

    /// Appends a task to its region's parked task, or returns it if there is none.
    pub(super) fn join(&mut self, task: ApplyTask) -> Option<ApplyTask> {
        match self.waiting.get_mut(&task.region) {
            Some(waiting) => {
                waiting.task.join(task);
                None
            }
            None => Some(task),
        }
    }

    /// Unparks the tasks that waited for `source`. Returns whether any task is ready.
    pub(super) fn on_resumed(&mut self, source: RegionId) -> bool {
        self.unpark(Until::Resumed(source))
    }

    /// Unparks the tasks that waited for the batch. Returns whether any task is ready.
    pub(super) fn on_written(&mut self) -> bool {
        self.unpark(Until::Written)
    }

    fn unpark(&mut self, until: Until) -> bool {
        let waited = |_: &RegionId, waiting: &mut Waiting| waiting.until == until;
        let ready = self.waiting.extract_if(.., waited);
        self.resumed.extend(ready.map(|(_, waiting)| waiting.task));
        !self.resumed.is_empty()
    }

    /// Takes the ready tasks.
    pub(super) fn take_ready(&mut self) -> Vec<ApplyTask> {
        std::mem::take(&mut self.resumed)
    }

    /// Drops the tasks of a region.
    pub(super) fn forget(&mut self, region: RegionId) {
        self.waiting.remove(&region);
        self.resumed.retain(|task| task.region != region);
    }
}
