//! The thread that reports durable applied indexes, so that Raft logs can be compacted.
//!
//! Full memtables flush on their own, and an earlier flush would create small SST files and more
//! compaction. The thread therefore forces one only when the Raft logs are too large. A failed
//! flush stops the node; a failed poll counts as not durable.

use super::Failure;
use crate::config::Config;
use crate::disk;
use crate::metrics::Metrics;
use crate::router::Router;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use yadkv_engine::LogEngine;
use yadkv_engine::rocks::Rocks;
use yadkv_proto::id::RegionId;
use yadkv_storage_core::raftstore::message::{FlushRequest, Input, TaskResult};
use yadkv_storage_core::region::records::durable_index;
use yadkv_storage_core::region::store_state::StoreState;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest time between forced flushes. Logs that a lagging store keeps large would otherwise
/// cause one for every truncation.
const FORCED_INTERVAL_MIN: Duration = Duration::from_secs(5);

type Requests = BTreeMap<RegionId, FlushRequest>;

/// The latest request of each region that the thread has not seen yet. Cheap to clone.
#[derive(Clone, Default)]
pub struct FlushRequests(Arc<Mutex<Requests>>);

impl FlushRequests {
    pub fn add(&self, requests: Vec<FlushRequest>) {
        for request in requests {
            self.0.lock().insert(request.region, request);
        }
    }
}

pub struct FlushThread {
    pub requests: FlushRequests,
    pub rocks: Arc<Rocks>,
    pub log: Arc<dyn LogEngine>,
    pub store_state: Arc<StoreState>,
    pub settings: watch::Receiver<Config>,
    pub metrics: Metrics,
    pub router: Router,
    pub failure: Failure,
}

impl FlushThread {
    /// Runs until the node stops.
    pub fn run(self) {
        let mut waiting = Requests::new();
        let mut files = 0;
        let mut forced = Instant::now();
        let mut logged_at_flush = 0;
        while self.failure.sleep(POLL_INTERVAL) {
            let mut unchecked = std::mem::take(&mut *self.requests.0.lock());
            if std::mem::replace(&mut files, self.rocks.file_set_version()) != files {
                waiting.append(&mut unchecked);
                unchecked = std::mem::take(&mut waiting);
            }
            let logged = self.metrics.raft.written_bytes.get();
            if self.report_durable(&mut unchecked) || waiting.len() + unchecked.len() == 0 {
                logged_at_flush = logged;
            }
            waiting.extend(unchecked);
            if forced.elapsed() >= FORCED_INTERVAL_MIN
                && self.must_flush(&waiting, logged - logged_at_flush)
            {
                if let Err(error) = self.rocks.flush() {
                    return self.failure.report("flush", &error);
                }
                forced = Instant::now();
            }
        }
    }

    fn must_flush(&self, waiting: &Requests, logged_bytes: u64) -> bool {
        if waiting.is_empty() {
            return false;
        }
        let config = self.settings.borrow().clone();
        // A file system that cannot be queried counts as full.
        let free = fs4::available_space(&config.store.data_dir).unwrap_or(0);
        // A flush that fills the disk would stop the node.
        if free < self.rocks.statistics().memory_bytes {
            return false;
        }
        let log = self.log.recent_statistics();
        let is_large = disk::must_compact_logs(&config, &log, free)
            || logged_bytes > config.data_memtable_bytes() as u64;
        is_large || waiting.values().any(|request| request.is_urgent)
    }

    /// Removes the requests that are fulfilled or whose replica is gone. Returns whether it has
    /// reported any to the workers.
    fn report_durable(&self, requests: &mut Requests) -> bool {
        let mut durable = Vec::new();
        requests.retain(|region, request| {
            let found = durable_index(&*self.rocks, *region);
            let found = found.ok().flatten().filter(|found| *found >= request.index);
            durable.extend(found.map(|found| (*region, found)));
            found.is_none() && self.store_state.regions.get(*region).is_some()
        });
        if !durable.is_empty() {
            self.router
                .broadcast(|| Input::Task(TaskResult::Durable(durable.clone())));
        }
        !durable.is_empty()
    }
}
