//! The threads that fsync the Raft log for one worker thread, while that continues.
//!
//! On a fast disk the worker syncs inline instead. On a [`SLOW`] one, up to [`SYNCS_MAX`] syncs
//! overlap, evenly spaced. A sync error stops the node.

use super::Failure;
use crossbeam::channel::{Receiver, Select, bounded};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use yadkv_engine::LogEngine;
use yadkv_engine::journal::{SYNC_GAP, SYNCS_MAX};
use yadkv_metrics::Histogram;

/// The sync time below which a thread handoff costs more than blocking the worker.
const QUICK: Duration = Duration::from_micros(700);
/// The sync time from which overlapping syncs are worth their CPU time.
const SLOW: Duration = Duration::from_millis(4);
/// Target rounds per sync. More mean smaller batches; fewer delay replication.
const ROUNDS: u32 = 3;
/// Bounds on the interval between those rounds.
const ROUND_INTERVAL_MIN: Duration = Duration::from_micros(500);
const ROUND_INTERVAL_MAX: Duration = Duration::from_millis(1);
/// The approximate window of the moving average, in syncs.
const AVERAGE_WINDOW: u32 = 16;

pub struct SyncDone {
    thread: usize,
    took: Duration,
}

/// A worker's handle to its sync threads.
pub struct LogSync {
    /// One for each thread. Crossbeam's receiver would spin before each sleep.
    requests: Vec<SyncSender<()>>,
    threads: Vec<JoinHandle<()>>,
    /// The indexes of the idle threads.
    idle: Vec<usize>,
    pub completions: Receiver<SyncDone>,
    /// The start times of the syncs in flight, oldest first.
    begun: VecDeque<Instant>,
    average: Duration,
}

impl LogSync {
    /// Starts the threads. Dropping the handle joins them, which releases the engine.
    pub fn start(
        engine: &Arc<dyn LogEngine>,
        seconds: &Histogram,
        failure: &Failure,
    ) -> io::Result<Self> {
        let (notify, completions) = bounded(SYNCS_MAX);
        let mut sync = Self {
            requests: Vec::new(),
            threads: Vec::new(),
            idle: (0..SYNCS_MAX).collect(),
            completions,
            begun: VecDeque::new(),
            average: Duration::ZERO,
        };
        for thread in 0..SYNCS_MAX {
            let (requests, requested) = sync_channel::<()>(1);
            let engine = engine.clone();
            let seconds = seconds.clone();
            let notify = notify.clone();
            let failure = failure.clone();
            let builder = std::thread::Builder::new().name("log-sync".into());
            sync.threads.push(builder.spawn(move || {
                for () in requested {
                    let began = Instant::now();
                    if let Err(error) = engine.sync() {
                        return failure.report("log sync", &error);
                    }
                    let took = began.elapsed();
                    seconds.observe(took.as_secs_f64());
                    if notify.send(SyncDone { thread, took }).is_err() {
                        return;
                    }
                }
            })?);
            sync.requests.push(requests);
        }
        Ok(sync)
    }

    /// Returns whether the worker should sync inline.
    pub fn is_quick(&self) -> bool {
        self.average < QUICK
    }

    /// Returns the interval between rounds during a sync.
    pub fn round_interval(&self) -> Duration {
        (self.average / ROUNDS).clamp(ROUND_INTERVAL_MIN, ROUND_INTERVAL_MAX)
    }

    /// Returns the start time of the oldest sync in flight.
    pub fn since(&self) -> Option<Instant> {
        self.begun.front().copied()
    }

    pub fn in_flight(&self) -> usize {
        self.begun.len()
    }

    /// Returns the earliest start of another sync, or `None` if one must finish first.
    pub fn next_at(&self, now: Instant) -> Option<Instant> {
        let Some(last) = self.begun.back() else {
            return Some(now);
        };
        let gap = SYNC_GAP.max(self.average / SYNCS_MAX as u32);
        (self.average >= SLOW && !self.idle.is_empty()).then(|| *last + gap)
    }

    /// Starts a sync of everything written so far, if [`Self::next_at`] allows. Returns whether it
    /// did.
    pub fn begin(&mut self, now: Instant) -> bool {
        let is_due = self.next_at(now).is_some_and(|at| at <= now);
        let Some(thread) = self.idle.pop_if(|_| is_due) else {
            return false;
        };
        self.begun.push_back(now);
        // An error means that the thread has failed, and the node is stopping.
        let _ = self.requests[thread].send(());
        true
    }

    /// Waits for a completion until `due`. Unlike `recv_deadline`, this does not spin first.
    pub fn wait_until(&self, due: Instant) -> Option<SyncDone> {
        let mut select = Select::new();
        select.recv(&self.completions);
        select
            .select_deadline(due)
            .ok()?
            .recv(&self.completions)
            .ok()
    }

    /// Credits a completion to the oldest sync, whose writes any later sync also covers.
    pub fn complete(&mut self, done: &SyncDone) {
        self.begun.pop_front();
        self.idle.push(done.thread);
        self.record_duration(done.took);
    }

    /// Adds a sync duration to the moving average.
    pub fn record_duration(&mut self, time: Duration) {
        self.average = (self.average * (AVERAGE_WINDOW - 1) + time) / AVERAGE_WINDOW;
    }
}

impl Drop for LogSync {
    fn drop(&mut self) {
        self.requests.clear();
        for thread in self.threads.drain(..) {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Metrics, PREFIX};
    use yadkv_engine::memory::Memory;
    use yadkv_metrics::MetricRegistry;

    /// Returns the milliseconds at which syncs start, given their average duration, if none
    /// finishes.
    fn start_times(sync: &mut LogSync, average: u64) -> Vec<u64> {
        sync.average = Duration::from_millis(average);
        let start = Instant::now();
        let begins = |ms: &u64| sync.begin(start + Duration::from_millis(*ms));
        (0..100).filter(begins).collect()
    }

    fn started() -> LogSync {
        let engine: Arc<dyn LogEngine> = Arc::new(Memory::new(1));
        let metrics = Metrics::new(&MetricRegistry::new(PREFIX)).expect("names are fine");
        let seconds = metrics.raft.sync_seconds;
        LogSync::start(&engine, &seconds, &Failure::default()).expect("threads")
    }

    #[test]
    fn syncs_overlap_evenly_only_on_a_slow_disk() {
        let mut sync = started();
        for (average, expected) in [(3, &[0][..]), (4, &[0, 2, 4]), (30, &[0, 10, 20])] {
            assert_eq!(start_times(&mut sync, average), expected);
            for _ in expected {
                assert!(sync.since().is_some());
                let done = sync.completions.recv().expect("each one ends");
                sync.complete(&done);
            }
            assert_eq!(sync.since(), None);
        }
    }
}
