//! The thread that runs region size checks. The worker retries a check that is dropped or fails.

use super::STOP_POLL;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, RecvTimeoutError};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::message::{Input, SizeCheckTask, TaskResult};
use yadkv_storage_core::raftstore::split::size_check::SizeCheckResult;

/// Maximum queued checks.
pub const QUEUE: usize = 256;

pub struct SizeCheckThread {
    pub tasks: Receiver<SizeCheckTask>,
    pub kv: Arc<dyn Engine>,
    pub metrics: Metrics,
    pub router: Router,
    pub stop: CancellationToken,
}

impl SizeCheckThread {
    /// Runs until the node stops.
    pub fn run(self) {
        while !self.stop.is_cancelled() {
            match self.tasks.recv_timeout(STOP_POLL) {
                Ok(task) => self.check(&task),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn check(&self, task: &SizeCheckTask) {
        let region = RegionId(task.region.id);
        match task.run(&self.kv) {
            Ok(found) => {
                if let Input::Task(TaskResult::SizeChecked(.., SizeCheckResult::Exact(found))) =
                    &found
                {
                    let unsplittable = &self.metrics.regions.unsplittable;
                    unsplittable.inc_by(found.unsplittable.into());
                }
                self.router.send(region, found);
            }
            Err(error) => tracing::error!(region = region.0, %error, "region size check failed"),
        }
    }
}
