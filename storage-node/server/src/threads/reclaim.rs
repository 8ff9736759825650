//! The thread that gives the space of expired, deleted and overwritten data back.
//!
//! RocksDB compacts only in response to writes, so this thread also works on an idle store. It
//! compacts deleted ranges and regions with many expired values, and keeps the compaction filter's
//! clocks current. While clients write, it rests for most of the time. An error is logged, and the
//! next pass continues.

use super::Failure;
use crate::metrics::Metrics;
use crate::router::Router;
use crate::timing::Timing;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_engine::rocks::{CompactionFilter, FamilyRange, Rocks};
use yadkv_engine::{Engine, LogEngine};
use yadkv_proto::key::KeyRange;
use yadkv_storage_core::raftstore::message::{AdminInput, Input};
use yadkv_storage_core::raw::ttl::{self, ExpiryFilter};
use yadkv_storage_core::region::layout::RAW_FAMILIES;
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::region::store_state::StoreState;

const SNAPSHOT_POLL: Duration = Duration::from_millis(100);
/// The time after which a pass leaves the remaining regions to the next one.
const SCAN_TIME_MAX: Duration = Duration::from_secs(10);
/// Under load, the thread rests for this multiple of the time that a pass has taken.
const REST_FACTOR: u32 = 9;
/// The smallest amount of data that is worth a flush or compaction.
const BYTES_MIN: u64 = 1 << 20;
/// The smallest number of deletions that is worth a flush.
const DELETIONS_MIN: u64 = 64;

pub struct ReclaimThread {
    pub rocks: Arc<Rocks>,
    pub log: Arc<dyn LogEngine>,
    pub store_state: Arc<StoreState>,
    pub router: Router,
    pub metrics: Metrics,
    pub failure: Failure,
    pub timing: Timing,
}

/// The state that the thread keeps between passes.
struct Schedule {
    /// The last time at which the Raft log had grown by [`BYTES_MIN`], and its byte count then.
    busy: (Instant, u64),
    /// The time of the last idle flush.
    flushed: Instant,
    filter_loaded: Instant,
    rests_until: Instant,
    /// The position among all regions at which the next pass starts.
    next_region: usize,
}

impl ReclaimThread {
    /// Runs until the node stops.
    pub fn run(self) {
        let now = Instant::now();
        let mut schedule = Schedule {
            busy: (now, 0),
            flushed: now,
            filter_loaded: now,
            rests_until: now,
            next_region: 0,
        };
        while self.failure.sleep(self.timing.reclaim_interval) {
            if let Err(error) = self.pass(&mut schedule) {
                tracing::warn!(%error, "cannot reclaim disk space");
            }
        }
    }

    fn pass(&self, schedule: &mut Schedule) -> Result<(), StoreError> {
        let began = Instant::now();
        let logged = self.metrics.raft.written_bytes.get();
        if logged - schedule.busy.1 >= BYTES_MIN {
            schedule.busy = (began, logged);
        }
        let idle = began - schedule.busy.0;
        self.rocks
            .adapt_to_files(idle >= self.timing.compact_after)?;
        // A flush lets compaction see the deletions, and the Raft logs be truncated.
        if idle >= self.timing.flush_after
            && began - schedule.flushed >= self.timing.flush_after
            && (schedule.flushed < schedule.busy.0
                || self.rocks.unflushed_deletions() >= DELETIONS_MIN)
        {
            schedule.flushed = began;
            self.rocks.flush()?;
        }
        if idle >= self.timing.compact_after {
            self.shrink_log()?;
        }
        if began - schedule.filter_loaded >= self.timing.filter_interval {
            schedule.filter_loaded = began;
            self.load_filter()?;
        }
        if (idle >= self.timing.flush_after || began >= schedule.rests_until)
            && self.may_compact()?
        {
            let began = Instant::now();
            self.compact(&mut schedule.next_region)?;
            schedule.rests_until = Instant::now() + began.elapsed() * REST_FACTOR;
        }
        Ok(())
    }

    fn may_compact(&self) -> Result<bool, StoreError> {
        Ok(!self.rocks.has_compaction_backlog() && self.rocks.corrupt_files()?.is_empty())
    }

    fn compact(&self, next_region: &mut usize) -> Result<(), StoreError> {
        let mut ranges = self.expired_ranges(next_region)?;
        if !ranges.is_empty() {
            // The filter judges by the durable region clocks.
            self.rocks.flush()?;
            self.load_filter()?;
        }
        ranges.extend(self.deleted_ranges()?);
        FamilyRange::coalesce(&mut ranges);
        for range in &ranges {
            self.rocks.compact_range(range);
        }
        Ok(())
    }

    /// Finds the regions with many expired values, and notifies their peers.
    fn expired_ranges(&self, next_region: &mut usize) -> Result<Vec<FamilyRange>, StoreError> {
        let (kv, views): (Arc<dyn Engine>, _) =
            (self.rocks.clone(), self.store_state.regions.all());
        let mut ranges = Vec::new();
        let mut bytes = 0;
        let began = Instant::now();
        for _ in 0..views.len() {
            if began.elapsed() >= SCAN_TIME_MAX || self.failure.stop.is_cancelled() {
                break;
            }
            *next_region = (*next_region + 1) % views.len();
            let view = &views[*next_region];
            let Some(expired) = ttl::find_expired(&kv, view)? else {
                continue;
            };
            // The report is not repeated, so a full inbox must not drop it.
            self.router
                .send_blocking(view.id(), Input::Admin(view.id(), AdminInput::Expired));
            if expired > 0 {
                let KeyRange { start, end } = view.range();
                ranges.extend(RAW_FAMILIES.map(|family| FamilyRange {
                    family,
                    start: start.clone(),
                    end: end.clone(),
                }));
                bytes += expired;
            }
        }
        Ok(if bytes >= BYTES_MIN {
            ranges
        } else {
            Vec::new()
        })
    }

    fn deleted_ranges(&self) -> Result<Vec<FamilyRange>, StoreError> {
        let mut deleted = self.rocks.take_deleted_ranges();
        let mut large = Vec::new();
        FamilyRange::coalesce(&mut deleted);
        for range in deleted {
            if self
                .rocks
                .approximate_size(range.family, &range.start, &range.end)?
                .bytes
                >= BYTES_MIN
            {
                large.push(range);
            }
        }
        Ok(large)
    }

    fn load_filter(&self) -> Result<(), StoreError> {
        let clocks = ExpiryFilter::load(&*self.rocks, &self.store_state.regions)?;
        let filter: CompactionFilter = Arc::new(move |key, stored| clocks.drops(key, stored));
        self.rocks
            .set_compaction_filter(&filter, || self.failure.sleep(SNAPSHOT_POLL));
        Ok(())
    }

    /// Deletes the recycled segments, and rewrites the others if they are mostly dead.
    fn shrink_log(&self) -> yadkv_engine::Result<()> {
        let log = self.log.recent_statistics();
        if log.dead_bytes > (log.disk_bytes - log.spare_bytes) / 2 {
            self.log.reclaim()
        } else {
            self.log.release_spare_files()
        }
    }
}
