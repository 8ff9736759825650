//! Monitors disk space, rejects writes before the disk fills up, and reclaims Raft log space.
//!
//! The first check precedes the first request, and none depends on PD. A file system that cannot be
//! queried counts as full. If a write fails anyway, the node stops and restarts after
//! [`wait_for_space`].
//!
//! - Log compaction is forced when the logs, excluding recycled segments, reach half of their [allowance](log_allowance),
//!   or when their index exceeds its memory budget.
//! - A store whose level 0 is full while corruption pauses compaction counts as having a full disk.
//! - Large logs are rewritten in the background if a sixteenth of them is dead, or if that unblocks
//!   writes. This is skipped once most of the reserve is used.
//! - Recycled segments are deleted only if that unblocks writes. Otherwise they are the log's own
//!   reserve.

use crate::config::Config;
use crate::router::Router;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use yadkv_consensus::LogStore;
use yadkv_engine::Statistics;
use yadkv_engine::rocks::Rocks;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::health::disk_space::DiskSpace;
use yadkv_storage_core::raftstore::message::{Input, StoreInput};

/// Client writes are rejected below this much free space. Hard states, apply and flushes use the
/// reserve.
pub(crate) const RESERVE_BYTES: u64 = 256 << 20;
/// Appends from other stores are dropped, and the prewrites that make room are rejected too, below this much free space.
const CRITICAL_BYTES: u64 = RESERVE_BYTES / 2;
/// A rewrite is worthwhile once `1 / RECLAIM_DIVISOR` of the used log space is dead.
const RECLAIM_DIVISOR: u64 = 16;
/// Logs that must shrink may together keep their present size divided by this for lagging peers, whatever their number.
const KEPT_DIVISOR: u64 = 4;
/// The allowance of the logs is at least this many segments, because compaction cannot free the last few.
const ALLOWED_SEGMENTS_MIN: u64 = 6;
/// At 200 MB/s the reserve lasts longer than this.
const INTERVAL: Duration = Duration::from_secs(1);
/// Minimum downtime after a full disk, because the exhausted resource may be one that is not
/// measured.
const WAIT_MIN: Duration = Duration::from_secs(2);

pub struct DiskWatch {
    pub dispatcher: Arc<Dispatcher>,
    pub router: Router,
    pub log: LogStore,
    pub data_dir: PathBuf,
    /// Notified when writes are blocked or unblocked.
    pub changed: Arc<Notify>,
    pub settings: watch::Receiver<Config>,
    rocks: Arc<Rocks>,
    /// The free bytes at the last check.
    free: u64,
    reclaiming: Option<JoinHandle<()>>,
}

impl DiskWatch {
    pub fn new(
        dispatcher: Arc<Dispatcher>,
        router: Router,
        (log, rocks): (LogStore, Arc<Rocks>),
        settings: watch::Receiver<Config>,
        changed: Arc<Notify>,
    ) -> Self {
        let data_dir = settings.borrow().store.data_dir.clone();
        Self {
            data_dir,
            rocks,
            settings,
            dispatcher,
            router,
            log,
            changed,
            free: 0,
            reclaiming: None,
        }
    }

    /// Checks immediately, and then periodically until it is dropped.
    pub async fn run(mut self) {
        let mut interval = tokio::time::interval(INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            self.check();
            self.reclaim();
        }
    }

    /// Starts log compaction and space reclamation if they are due.
    fn reclaim(&mut self) {
        let log = self.log.engine().recent_statistics();
        let bytes_max = log_allowance(&self.settings.borrow(), &log, self.free);
        if must_compact_logs(&self.settings.borrow(), &log, self.free) {
            let regions = self.dispatcher.store_state.regions.count().max(1) as u64;
            let share = used_bytes(&log) / KEPT_DIVISOR / regions;
            self.router
                .offer(|| Input::Store(StoreInput::CompactLogs { share }));
        }
        let runs = self
            .reclaiming
            .as_ref()
            .is_some_and(|job| !job.is_finished());
        let Some(space) = Reclaim::due(&log, bytes_max, self.free).filter(|_| !runs) else {
            return;
        };
        let engine = self.log.engine().clone();
        self.reclaiming = Some(tokio::task::spawn_blocking(move || {
            let done = match space {
                Reclaim::Recycled => engine.release_spare_files(),
                Reclaim::All => engine.reclaim(),
            };
            if let Err(error) = done {
                tracing::error!(%error, "cannot reclaim Raft log space");
            }
        }));
    }

    fn log_bytes_max(&self) -> u64 {
        self.settings.borrow().store.log_size.as_u64()
    }

    fn log_bytes(&self) -> u64 {
        self.log.engine().recent_statistics().disk_bytes
    }

    /// Measures the free space, and blocks or unblocks writes.
    pub fn check(&mut self) {
        let log_bytes = self.log_bytes();
        let available = fs4::available_space(&self.data_dir);
        let free = *available.as_ref().unwrap_or(&0);
        let is_stuck = self.rocks.is_level0_stuck();
        let level = match free {
            _ if is_stuck => DiskSpace::Full,
            RESERVE_BYTES.. => DiskSpace::Normal,
            CRITICAL_BYTES.. => DiskSpace::AlmostFull,
            _ => DiskSpace::Full,
        };
        self.free = free;
        // Repeat this on every check, because a full inbox drops it.
        self.router
            .offer(|| Input::Store(StoreInput::DiskSpace(level)));
        let full = log_bytes > self.log_bytes_max() || level != DiskSpace::Normal;
        let is_far_above = log_bytes.saturating_sub(self.log_bytes_max()) > CRITICAL_BYTES;
        self.dispatcher
            .reserve_full
            .store(is_far_above || level == DiskSpace::Full, Ordering::Relaxed);
        let was = self.dispatcher.log_full.swap(full, Ordering::Relaxed);
        if full != was {
            self.changed.notify_one();
        }
        let data_dir = self.data_dir.display();
        if is_stuck && !was {
            tracing::warn!(%data_dir, "writes are refused until the corrupt SST files are gone, because level 0 is full");
        } else if full && !was {
            let advice = if level == DiskSpace::Normal {
                "the Raft logs have reached store.log_size"
            } else {
                "free space on this disk"
            };
            tracing::warn!(
                %data_dir,
                ?available,
                needed = RESERVE_BYTES,
                log_bytes,
                log_bytes_max = self.log_bytes_max(),
                "writes are refused: {advice}"
            );
        } else if was && !full {
            tracing::info!(%data_dir, ?available, log_bytes, "writes are accepted again");
        }
    }
}

/// Returns the size that the Raft logs may have: `store.log_size`, but at most half of what the disk could give them.
fn log_allowance(config: &Config, log: &Statistics, free: u64) -> u64 {
    let room = log.disk_bytes.saturating_add(free);
    let of_disk = room.saturating_sub(RESERVE_BYTES) / 2;
    let least = ALLOWED_SEGMENTS_MIN * config.log_segment_bytes();
    of_disk.max(least).min(config.store.log_size.as_u64())
}

/// Returns whether the Raft logs use half of their allowance, or their index all its memory.
pub(crate) fn must_compact_logs(config: &Config, log: &Statistics, free: u64) -> bool {
    is_large(log, log_allowance(config, log, free))
        || log.memory_bytes > config.log_index_bytes() as u64
}

/// Returns the log size without the recycled segments.
fn used_bytes(log: &Statistics) -> u64 {
    log.disk_bytes.saturating_sub(log.spare_bytes)
}

fn is_large(log: &Statistics, bytes_max: u64) -> bool {
    used_bytes(log) > bytes_max / 2
}

/// The log space to reclaim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reclaim {
    /// The recycled segments.
    Recycled,
    /// Dead entries as well, by rewriting the live ones segment by segment.
    All,
}

impl Reclaim {
    /// Returns the cheapest worthwhile reclamation.
    fn due(log: &Statistics, bytes_max: u64, free: u64) -> Option<Self> {
        let is_over = |gone: u64| log.disk_bytes.saturating_sub(gone) > bytes_max;
        let is_full = |more: u64| free.saturating_add(more) < RESERVE_BYTES;
        let kept = log.spare_bytes;
        if is_over(0) && !is_over(kept) || is_full(0) && !is_full(kept) {
            return Some(Self::Recycled);
        }
        let much = log.dead_bytes >= used_bytes(log) / RECLAIM_DIVISOR;
        let unblocks = is_over(0) && !is_over(kept.saturating_add(log.dead_bytes));
        // A rewrite needs a segment or two before it frees the first one.
        let fits = free >= CRITICAL_BYTES;
        (fits && is_large(log, bytes_max) && (much || unblocks)).then_some(Self::All)
    }
}

/// Returns whether an error is `ENOSPC`.
pub(crate) fn is_full(error: &dyn std::fmt::Display) -> bool {
    error.to_string().contains("No space left on device")
}

/// Waits for at least [`WAIT_MIN`], and until the directory's disk has the reserve free.
pub async fn wait_for_space(data_dir: &Path) {
    let mut interval = tokio::time::interval_at(Instant::now() + WAIT_MIN, INTERVAL);
    loop {
        interval.tick().await;
        if fs4::available_space(data_dir).is_ok_and(|free| free >= RESERVE_BYTES) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the action for a log of 1,600 used bytes.
    fn due(kept_bytes: u64, dead_bytes: u64, bytes_max: u64, free: u64) -> Option<Reclaim> {
        let log = Statistics {
            disk_bytes: 1600 + kept_bytes,
            spare_bytes: kept_bytes,
            dead_bytes,
            memory_bytes: 0,
        };
        Reclaim::due(&log, bytes_max, free)
    }

    #[test]
    fn the_logs_give_way_long_before_they_fill_a_small_disk() {
        let mut config = Config::default();
        config.store.memory = bytesize::ByteSize::mib(256);
        let must_compact = |log_mib: u64, disk_mib: u64| {
            let log = Statistics {
                disk_bytes: log_mib << 20,
                ..Statistics::default()
            };
            must_compact_logs(&config, &log, (disk_mib - log_mib) << 20)
        };
        assert!(!must_compact(190, 1024));
        assert!(must_compact(200, 1024));
        assert!(!must_compact(200, 100 << 10));
        assert!(!must_compact(16, 100), "the last segments stay");
    }

    #[test]
    fn rewrites_if_a_sixteenth_is_dead_or_writes_are_unblocked() {
        let (no, all) = (None, Some(Reclaim::All));
        let with = |bytes_max| [0, 50, 99, 100].map(|dead| due(0, dead, bytes_max, RESERVE_BYTES));
        assert_eq!(with(3200), [no; 4], "it is not large");
        assert_eq!(with(1600), [no, no, no, all]);
        assert_eq!(with(1550), [no, all, all, all], "it lets writes in");
        assert_eq!(with(1000), [no, no, no, all]);
    }

    #[test]
    fn recycled_segments_go_first_and_only_to_unblock_writes() {
        let (no, kept, all) = (None, Some(Reclaim::Recycled), Some(Reclaim::All));
        let with = |dead| {
            let bounds = [3200, 1700, 1600, 1599];
            bounds.map(|bytes_max| due(100, dead, bytes_max, RESERVE_BYTES))
        };
        assert_eq!(with(0), [no, no, kept, no]);
        assert_eq!(with(99), [no, no, kept, all]);
        assert_eq!(with(100), [no, all, kept, all]);

        let with = |free| [3200, 1700].map(|bytes_max| due(100, 100, bytes_max, free));
        assert_eq!(with(RESERVE_BYTES - 1), [kept, kept]);
        assert_eq!(with(RESERVE_BYTES - 100), [kept, kept]);
        assert_eq!(with(RESERVE_BYTES - 101), [no, all], "it lets nothing in");
        assert_eq!(with(CRITICAL_BYTES), [no, all]);
        assert_eq!(with(CRITICAL_BYTES - 1), [no, no], "it might not fit");
    }
}
