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
use yadkv_engine::DamagedFile;
use yadkv_storage_core::damage;
use yadkv_storage_core::records::StoreError;
use yadkv_storage_core::snapshot::install::{Move, Moving, Places, advance};

/// Maximum queued tasks. Apply blocks while the queue is full.
pub const QUEUE: usize = 4096;
/// The interval between checks for discardable corrupt files.
const PAUSE: Duration = Duration::from_secs(1);
/// The wait for compaction is limited, because corruption pauses it.
const MERGES_MAX: Duration = Duration::from_secs(10);
const MERGES_PAUSE: Duration = Duration::from_millis(50);
/// Maximum tasks that advance together.
const TOGETHER_MAX: usize = 64;

pub struct MoveThread {
    pub moves: Receiver<Move>,
    pub places: Places,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
}

impl MoveThread {
    /// Runs until apply is gone or the node stops.
    pub fn run(self) {
        let (mut moving, mut kept) = (Vec::new(), Vec::new());
        loop {
            match self.moves.recv_timeout(PAUSE) {
                Ok(order) => self.begin(order, &mut moving),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {}
            }
            while !moving.is_empty() {
                self.let_merges_catch_up();
                if self.failure.stop.is_cancelled() {
                    return;
                }
                let room = TOGETHER_MAX - moving.len();
                for order in self.moves.try_iter().take(room) {
                    self.begin(order, &mut moving);
                }
                match advance(&mut moving, &self.places) {
                    Ok(moved) => moved.into_iter().for_each(|one| self.router.moved(one)),
                    Err(error) => return self.failure.report("installation of a replica", &error),
                }
            }
            if let Err(error) = self.sweep(&mut kept) {
                return self.failure.report("removal of corrupt data", &error);
            }
        }
    }

    fn let_merges_catch_up(&self) {
        let begun = Instant::now();
        let waits = || begun.elapsed() < MERGES_MAX && !self.failure.stop.is_cancelled();
        while self.places.kv.is_behind() && waits() {
            std::thread::sleep(MERGES_PAUSE);
        }
    }

    /// Discards corrupt files. No task may be running.
    fn sweep(&self, kept: &mut Vec<DamagedFile>) -> Result<(), StoreError> {
        let found = damage::sweep(&*self.places.kv, kept)?;
        for file in found.iter().filter(|file| !kept.contains(file)) {
            tracing::error!(
                file = file.name,
                "this corrupt file is no longer needed, but cannot be discarded: remove this store \
                 (`yadkv ctl store remove`), empty its directory and start it again"
            );
        }
        *kept = found;
        Ok(())
    }

    fn begin(&self, order: Move, moving: &mut Vec<Moving>) {
        let kind = match order {
            Move::Install(_) => "install",
            Move::Destroy(_) => "destroy",
        };
        self.metrics.moves.replicas.with_label_values(&[kind]).inc();
        moving.push(order.begin());
    }
}
