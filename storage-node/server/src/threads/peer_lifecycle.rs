//! The thread that installs snapshots, destroys peers and discards corrupt SST files.
//!
//! Tasks arrive through apply, after their region's earlier entries. A failed task stops the node
//! and resumes on restart. Each step creates small SST files, so it first waits for compaction to
//! avoid a write stall.

use super::Failure;
use crate::metrics::Metrics;
use crate::router::Router;
use crossbeam::channel::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use yadkv_engine::CorruptFile;
use yadkv_storage_core::health::corruption;
use yadkv_storage_core::raftstore::snapshot::install::{
    Engines, LifecycleJob, LifecycleTask, advance,
};
use yadkv_storage_core::region::records::StoreError;

/// Maximum queued tasks. Apply blocks while the queue is full.
pub const QUEUE: usize = 4096;
/// The interval between checks for discardable corrupt files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait for compaction is limited, because corruption pauses it.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(10);
const COMPACTION_POLL: Duration = Duration::from_millis(50);
/// Maximum tasks that advance together.
const BATCH_MAX: usize = 64;

pub struct LifecycleThread {
    pub tasks: Receiver<LifecycleTask>,
    pub engines: Engines,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
}

impl LifecycleThread {
    /// Runs until apply is gone or the node stops.
    pub fn run(self) {
        let mut jobs = Vec::new();
        let mut kept = Vec::new();
        loop {
            match self.tasks.recv_timeout(POLL_INTERVAL) {
                Ok(task) => self.begin(task, &mut jobs),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            while !jobs.is_empty() {
                self.wait_for_compaction();
                if self.failure.stop.is_cancelled() {
                    return;
                }
                let capacity = BATCH_MAX - jobs.len();
                for task in self.tasks.try_iter().take(capacity) {
                    self.begin(task, &mut jobs);
                }
                match advance(&mut jobs, &self.engines) {
                    Ok(done) => done
                        .into_iter()
                        .for_each(|one| self.router.lifecycle_done(one)),
                    Err(error) => return self.failure.report("installation of a replica", &error),
                }
            }
            if let Err(error) = self.discard_corrupt_files(&mut kept) {
                return self.failure.report("removal of corrupt data", &error);
            }
        }
    }

    fn wait_for_compaction(&self) {
        let begun = Instant::now();
        let waits = || begun.elapsed() < COMPACTION_WAIT_MAX && !self.failure.stop.is_cancelled();
        while self.engines.kv.has_compaction_backlog() && waits() {
            std::thread::sleep(COMPACTION_POLL);
        }
    }

    /// Discards corrupt files. No task may be running.
    fn discard_corrupt_files(&self, kept: &mut Vec<CorruptFile>) -> Result<(), StoreError> {
        let found = corruption::discard_files(&*self.engines.kv, kept)?;
        for file in found.iter().filter(|file| !kept.contains(file)) {
            tracing::error!(
                file = file.name,
                "this corrupt file is no longer needed, but cannot be discarded: remove this store \
                 (`yadkv ctl store remove`), and wait until `yadkv ctl store` shows it as Tombstone. \
                 Only then empty its directory and start it again"
            );
        }
        *kept = found;
        Ok(())
    }

    fn begin(&self, task: LifecycleTask, jobs: &mut Vec<LifecycleJob>) {
        let kind = match task {
            LifecycleTask::Install(_) => "install",
            LifecycleTask::Destroy(_) => "destroy",
        };
        self.metrics
            .regions
            .replicas
            .with_label_values(&[kind])
            .inc();
        jobs.push(task.begin());
    }
}
