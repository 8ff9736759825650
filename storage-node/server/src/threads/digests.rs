//! The thread that hashes regions for consistency checks. A read error is reported to the comparing
//! peer.

use super::STOP_POLL;
use crate::router::Router;
use crossbeam::channel::{Receiver, RecvTimeoutError};
use tokio_util::sync::CancellationToken;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{Input, TaskResult};

/// Maximum queued tasks, each of which pins an engine snapshot. Further ones are dropped, and their
/// checks proceed without this replica.
pub const QUEUE: usize = 4;

pub struct DigestThread {
    pub tasks: Receiver<DigestTask>,
    pub router: Router,
    pub stop: CancellationToken,
}

impl DigestThread {
    /// Runs until the node stops.
    pub fn run(self) {
        while !self.stop.is_cancelled() {
            match self.tasks.recv_timeout(STOP_POLL) {
                Ok(task) => self.digest(task),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn digest(&self, task: DigestTask) {
        let region = RegionId(task.snapshot.region.id);
        let reply = task.snapshot.digest(&task).map_err(|error| {
            tracing::error!(region = region.0, %error, "cannot read replica for a consistency check");
            error.to_string()
        });
        self.router
            .send(region, Input::Task(TaskResult::Digested(task, reply)));
    }
}
