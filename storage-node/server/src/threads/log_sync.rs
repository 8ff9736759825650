//! The threads that sync the log while their worker goes on.
//!
//! *Place*: each [`super::worker::WorkerThread`] has its own, and leaves them alone while the disk is quick.
//!
//! *Life of a sync*: [`LogSync::begin`] → everything that was written before is on the disk → whoever waits in [`LogSync::ends`] hears of
//! it → [`LogSync::ended`]. On a [`SLOW`] disk the next ones begin meanwhile, evenly spread over its time.
//!
//! *Limits and failure*: [`SYNCS_MAX`] syncs at a time. An engine error stops the node.
//!
//! *Next stop*: `yadkv_engine::journal`.

use super::Failure;
use super::inbox::Wakeup;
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

/// A sync that takes longer is worth another thread. Less: what two threads cost each other to wake is felt; more: the worker stands
/// still while clients wait.
const QUICK: Duration = Duration::from_micros(700);
/// Syncs that take as long overlap. Less: more of them cost more processor time than they spare waiting.
const SLOW: Duration = Duration::from_millis(4);
/// Rounds that a worker makes during a sync. More: rounds of few commands each; fewer: commands wait that could be on their way.
const ROUNDS: u32 = 3;
/// Between the beginnings of two of them, at least and at most.
const PACE_MIN: Duration = Duration::from_micros(500);
const PACE_MAX: Duration = Duration::from_millis(1);
/// Of how many syncs the usual time is taken, about.
const REMEMBERED: u32 = 16;

/// A sync has ended.
pub struct End {
    thread: usize,
    took: Duration,
}

/// A worker's end of them.
pub struct LogSync {
    /// One for each thread. Crossbeam's receiver would spin before each sleep.
    orders: Vec<SyncSender<()>>,
    threads: Vec<JoinHandle<()>>,
    /// Which of them have nothing to do.
    idle: Vec<usize>,
    /// Where they tell.
    pub ends: Receiver<End>,
    /// When the syncs began that the worker waits for, oldest first.
    begun: VecDeque<Instant>,
    usual: Duration,
}

impl LogSync {
    /// Starts the threads, which wake the worker at each end; they have ended when this is dropped, so that nobody holds the engine any more.
    pub fn start(
        engine: &Arc<dyn LogEngine>,
        seconds: &Histogram,
        wakeup: &Wakeup,
        failure: &Failure,
    ) -> io::Result<Self> {
        let (tell, ends) = bounded(SYNCS_MAX);
        let mut sync = Self {
            orders: Vec::new(),
            threads: Vec::new(),
            idle: (0..SYNCS_MAX).collect(),
            ends,
            begun: VecDeque::new(),
            usual: Duration::ZERO,
        };
        for thread in 0..SYNCS_MAX {
            let (orders, ordered) = sync_channel::<()>(1);
            let (engine, seconds) = (engine.clone(), seconds.clone());
            let (tell, wakeup, failure) = (tell.clone(), wakeup.clone(), failure.clone());
            let builder = std::thread::Builder::new().name("log-sync".into());
            sync.threads.push(builder.spawn(move || {
                for () in ordered {
                    let began = Instant::now();
                    if let Err(error) = engine.sync() {
                        return failure.report("log sync", &error);
                    }
                    let took = began.elapsed();
                    seconds.observe(took.as_secs_f64());
                    if tell.send(End { thread, took }).is_err() {
                        return;
                    }
                    wakeup.wake();
                }
            })?);
            sync.orders.push(orders);
        }
        Ok(sync)
    }

    /// Whether the disk is so quick that a worker had better wait for it.
    pub fn is_quick(&self) -> bool {
        self.usual < QUICK
    }

    /// Between the beginnings of two rounds while the disk works.
    pub fn pace(&self) -> Duration {
        (self.usual / ROUNDS).clamp(PACE_MIN, PACE_MAX)
    }

    /// When the oldest sync under way began.
    pub fn since(&self) -> Option<Instant> {
        self.begun.front().copied()
    }

    /// From when on another one may begin; none: not before one has ended.
    pub fn next_at(&self, now: Instant) -> Option<Instant> {
        let Some(last) = self.begun.back() else {
            return Some(now);
        };
        let gap = SYNC_GAP.max(self.usual / SYNCS_MAX as u32);
        (self.usual >= SLOW && !self.idle.is_empty()).then(|| *last + gap)
    }

    /// Has everything synced that is written by now, if [`Self::next_at`] allows it; whether it does.
    pub fn begin(&mut self, now: Instant) -> bool {
        let is_due = self.next_at(now).is_some_and(|at| at <= now);
        let Some(thread) = self.idle.pop_if(|_| is_due) else {
            return false;
        };
        self.begun.push_back(now);
        // An error means that the thread has failed, and the node is stopping.
        let _ = self.orders[thread].send(());
        true
    }

    /// The next end, if it comes in time. Unlike `recv_deadline`, this does not spin before it sleeps.
    pub fn end_by(&self, due: Instant) -> Option<End> {
        let mut select = Select::new();
        select.recv(&self.ends);
        select.select_deadline(due).ok()?.recv(&self.ends).ok()
    }

    /// Whichever sync it was, it has done what the oldest one was for.
    pub fn ended(&mut self, end: &End) {
        self.begun.pop_front();
        self.idle.push(end.thread);
        self.took(end.took);
    }

    /// Takes down how long a sync took.
    pub fn took(&mut self, time: Duration) {
        self.usual = (self.usual * (REMEMBERED - 1) + time) / REMEMBERED;
    }
}

impl Drop for LogSync {
    fn drop(&mut self) {
        self.orders.clear();
        for thread in self.threads.drain(..) {
            // It ends without a result; a panic of it was printed.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Metrics, PREFIX};
    use yadkv_engine::memory::Memory;
    use yadkv_metrics::Meters;

    /// At which of some milliseconds syncs begin, if they usually take `usual` and none ends.
    fn beginnings(sync: &mut LogSync, usual: u64) -> Vec<u64> {
        sync.usual = Duration::from_millis(usual);
        let start = Instant::now();
        let begins = |ms: &u64| sync.begin(start + Duration::from_millis(*ms));
        (0..100).filter(begins).collect()
    }

    fn started(wakeup: &Wakeup) -> LogSync {
        let engine: Arc<dyn LogEngine> = Arc::new(Memory::new(1));
        let metrics = Metrics::new(&Meters::new(PREFIX)).expect("names are fine");
        let seconds = metrics.raft.sync_seconds;
        LogSync::start(&engine, &seconds, wakeup, &Failure::default()).expect("threads")
    }

    #[test]
    fn the_worker_is_woken_when_an_end_is_there() {
        let wakeup = Wakeup::default();
        let (mut sync, woken) = (started(&wakeup), wakeup.listen());
        assert!(sync.begin(Instant::now()));
        assert_eq!(woken.recv_timeout(Duration::from_secs(20)), Ok(()));
        assert_eq!(sync.ends.len(), 1);
    }

    #[test]
    fn syncs_overlap_on_a_slow_disk_alone_and_are_spread_over_their_time() {
        let mut sync = started(&Wakeup::default());
        for (usual, expected) in [(3, &[0][..]), (4, &[0, 2, 4]), (30, &[0, 10, 20])] {
            assert_eq!(beginnings(&mut sync, usual), expected);
            for _ in expected {
                assert!(sync.since().is_some());
                let end = sync.ends.recv().expect("each one ends");
                sync.ended(&end);
            }
            assert_eq!(sync.since(), None);
        }
    }
}
