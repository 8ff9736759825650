//! The thread that merges the files of level 0 on which scans waste their time.
//!
//! A merge takes seconds, and scans are slow until it has ended, so it does not wait for the passes of
//! [`super::reclaim`]. An error is logged, and the next pass continues.

use super::Failure;
use crate::disk::RESERVE_BYTES;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::rocks::Rocks;

const INTERVAL: Duration = Duration::from_secs(1);

pub struct Level0Thread {
    pub data_dir: PathBuf,
    pub rocks: Arc<Rocks>,
    pub failure: Failure,
}

impl Level0Thread {
    /// Runs until the node stops.
    pub fn run(self) {
        while self.failure.sleep(INTERVAL) {
            // A disk that cannot be queried counts as full.
            let free = fs4::available_space(&self.data_dir).unwrap_or(0);
            if let Err(error) = self
                .rocks
                .merge_for_scans(free.saturating_sub(RESERVE_BYTES))
            {
                tracing::warn!(%error, "cannot merge the files that slow scans down");
            }
        }
    }
}
