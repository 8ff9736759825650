//! The thread that makes applied indexes durable, so that Raft logs can be compacted.
//!
//! It polls each region's durable index, because full memtables flush on their own. After
//! [`FORCE_AFTER`], it flushes all memtables. A failed flush stops the node; a failed poll counts
//! as not durable.

use super::Failure;
use crate::router::Router;
use crossbeam::channel::{Receiver, RecvTimeoutError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_engine::Engine;
use yadkv_proto::id::{Index, RegionId};
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::region::records::durable_index;

/// Maximum queued requests. A worker retries a dropped one.
pub const QUEUE: usize = 1024;
/// The wait before a forced flush. A shorter one creates small SST files and more compaction; a
/// longer one lets logs grow.
const FORCE_AFTER: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between shutdown checks.
const STOP_POLL: Duration = Duration::from_millis(200);

pub struct FlushThread {
    /// The applied indexes to make durable.
    pub requests: Receiver<Vec<(RegionId, Index)>>,
    pub kv: Arc<dyn Engine>,
    pub router: Router,
    pub failure: Failure,
}

/// The requested index and the request time, by region.
type Waiting = BTreeMap<RegionId, (Index, Instant)>;

impl FlushThread {
    /// Runs until the node stops.
    pub fn run(self) {
        let mut next = Instant::now();
        let mut waiting = Waiting::new();
        while !self.failure.stop.is_cancelled() {
            match self.requests.recv_timeout(STOP_POLL) {
                Ok(indexes) => {
                    let now = Instant::now();
                    let indexes = indexes.into_iter();
                    waiting.extend(indexes.map(|(region, index)| (region, (index, now))));
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if waiting.is_empty() || Instant::now() < next {
                continue;
            }
            self.report_durable(&mut waiting);
            let late = |(_, since): &(Index, Instant)| since.elapsed() >= FORCE_AFTER;
            if waiting.values().any(late) {
                if let Err(error) = self.kv.sync() {
                    return self.failure.report("flush", &error);
                }
                self.report_durable(&mut waiting);
                // Anything still missing belongs to a destroyed replica. A live one asks again.
                waiting.clear();
            }
            next = Instant::now() + POLL_INTERVAL;
        }
    }

    /// Removes the durable indexes and reports them to the workers.
    fn report_durable(&self, waiting: &mut Waiting) {
        let mut durable = Vec::new();
        waiting.retain(|region, (index, _)| {
            let found = durable_index(&*self.kv, *region);
            let found = found.ok().flatten().filter(|found| found >= index);
            durable.extend(found.map(|found| (*region, found)));
            found.is_none()
        });
        if !durable.is_empty() {
            self.router.broadcast(|| Input::Durable(durable.clone()));
        }
    }
}
