//! The thread that syncs the log while its worker goes on.
//!
//! *Place*: each [`super::worker::WorkerThread`] has one, and leaves it alone while the disk is quick.
//!
//! *Life of a sync*: [`LogSync::begin`] → everything that was written before is on the disk → whoever waits in [`LogSync::ended`] hears of
//! it.
//!
//! *Limits and failure*: one sync at a time. An engine error stops the node.
//!
//! *Next stop*: `yadkv_engine::journal`.

use super::Failure;
use crossbeam::channel::{Receiver, Select, bounded};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use yadkv_engine::LogEngine;
use yadkv_metrics::Histogram;

/// A sync that takes longer is worth another thread. Less: what two threads cost each other to wake is felt; more: the worker stands
/// still while clients wait.
const QUICK: Duration = Duration::from_micros(700);
/// Of how many syncs the usual time is taken, about.
const REMEMBERED: u32 = 16;

/// A worker's end of it.
pub struct LogSync {
    /// Crossbeam's receiver would spin before each sleep.
    orders: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
    /// How long the sync took that has ended.
    pub ended: Receiver<Duration>,
    /// When the sync under way began.
    pub since: Option<Instant>,
    usual: Duration,
}

impl LogSync {
    /// Starts the thread; it has ended when this is dropped, so that nobody holds the engine any more.
    pub fn start(
        engine: Arc<dyn LogEngine>,
        seconds: Histogram,
        failure: Failure,
    ) -> io::Result<Self> {
        let (orders, ordered) = sync_channel::<()>(1);
        let (tell, ended) = bounded(1);
        let thread = std::thread::Builder::new().name("log-sync".into());
        let thread = thread.spawn(move || {
            for () in ordered {
                let began = Instant::now();
                if let Err(error) = engine.sync() {
                    return failure.report("log sync", &error);
                }
                seconds.observe(began.elapsed().as_secs_f64());
                if tell.send(began.elapsed()).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self {
            orders: Some(orders),
            thread: Some(thread),
            ended,
            since: None,
            usual: Duration::ZERO,
        })
    }

    /// Whether the disk is so quick that a worker had better wait for it.
    pub fn is_quick(&self) -> bool {
        self.usual < QUICK
    }

    /// How long the sync took, if it ends in time. Unlike `recv_deadline`, this does not spin before it sleeps.
    pub fn ended_by(&self, due: Instant) -> Option<Duration> {
        let mut select = Select::new();
        select.recv(&self.ended);
        select.select_deadline(due).ok()?.recv(&self.ended).ok()
    }

    /// Takes down how long a sync took.
    pub fn took(&mut self, time: Duration) {
        self.usual = (self.usual * (REMEMBERED - 1) + time) / REMEMBERED;
    }

    /// Has everything synced that is written by now.
    pub fn begin(&mut self) {
        self.since = Some(Instant::now());
        // An error means that the thread has failed, and the node is stopping.
        let _ = self.orders.as_ref().map(|orders| orders.send(()));
    }
}

impl Drop for LogSync {
    fn drop(&mut self) {
        self.orders.take();
        if let Some(thread) = self.thread.take() {
            // It ends without a result; a panic of it was printed.
            let _ = thread.join();
        }
    }
}
