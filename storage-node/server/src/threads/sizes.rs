//! The thread that runs region size checks. The worker retries a check that is dropped or fails.

use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, RecvTimeoutError};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::message::{Input, SizeTask};
use yadkv_storage_core::split::look::Found;

/// Maximum queued checks.
pub const QUEUE: usize = 256;
/// The interval between shutdown checks.
const PAUSE: Duration = Duration::from_millis(200);

pub struct SizeThread {
    pub tasks: Receiver<SizeTask>,
    pub kv: Arc<dyn Engine>,
    pub metrics: Metrics,
    pub router: Router,
    pub stop: CancellationToken,
}

impl SizeThread {
    /// Runs until the node stops.
    pub fn run(self) {
        while !self.stop.is_cancelled() {
            match self.tasks.recv_timeout(PAUSE) {
                Ok(task) => self.look(&task),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn look(&self, task: &SizeTask) {
        let region = RegionId(task.region.id);
        match task.carry_out(&self.kv) {
            Ok(found) => {
                if let Input::Looked(.., Found::Exactly(found)) = &found {
                    let uncuttable = &self.metrics.moves.uncuttable;
                    uncuttable.inc_by(found.uncuttable.into());
                }
                self.router.send(region, found);
            }
            Err(error) => tracing::error!(region = region.0, %error, "region size check failed"),
        }
    }
}
