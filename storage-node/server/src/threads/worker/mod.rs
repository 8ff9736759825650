//! The event loop of a thread that runs some of the store's Raft workers. The [`pool`] decides which.
//!
//! Each iteration waits for input or a tick, drains the inboxes and runs a round of each worker that has work. It sends
//! the messages that need no persistence, does one log write and fsync for all regions, and then sends the others. On a
//! slow disk, further rounds overlap the fsync ([`super::log_sync`]).
//!
//! An engine error stops the node.

mod effects;
mod hosted;
mod pool;

pub use effects::EffectChannels;
pub use hosted::HostedWorker;
pub use pool::WorkerPool;

use super::{Failure, STOP_POLL};
use crate::clock;
use crate::metrics::Metrics;
use crate::threads::log_sync::{LogSync, SyncDone};
use crate::transport::raft::RaftClient;
use crossbeam::channel::Select;
use hosted::append;
use std::sync::Arc;
use std::time::{Duration, Instant};
use yadkv_engine::{Durability, LogEngine, WriteBatch};
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::raftstore::worker::SYNC_STALL_TIMEOUT;
use yadkv_storage_core::region::records::StoreError;

/// The time over which a thread measures its load for the pool.
const BALANCE_INTERVAL: Duration = Duration::from_millis(250);

pub struct WorkerThread {
    /// The thread's number in the pool.
    pub number: usize,
    pub pool: Arc<WorkerPool<HostedWorker>>,
    pub workers: Vec<HostedWorker>,
    /// The log engine.
    pub raft: Arc<dyn LogEngine>,
    /// Holds the disk stall detector.
    pub dispatcher: Arc<Dispatcher>,
    pub outgoing: RaftClient,
    pub metrics: Metrics,
    pub failure: Failure,
    /// The time since which the log has kept this thread from its inboxes.
    pub blocked_since: Option<Moment>,
}

/// The start of a measurement of the calling thread's load.
struct LoadMeter {
    began: Instant,
    cpu_time: Duration,
}

impl LoadMeter {
    fn start(now: Instant) -> Self {
        Self {
            began: now,
            cpu_time: clock::thread_cpu_time(),
        }
    }

    /// Returns the share of a core once the interval is over. Waits do not count, because more threads would shorten
    /// neither those for the disk nor those for a free core.
    fn take(&mut self, now: Instant) -> Option<f64> {
        if now - self.began < BALANCE_INTERVAL {
            return None;
        }
        let before = std::mem::replace(self, Self::start(now));
        Some((self.cpu_time - before.cpu_time).div_duration_f64(now - before.began))
    }
}

impl WorkerThread {
    /// Runs until the node stops.
    pub fn run(mut self) {
        let seconds = &self.metrics.raft.sync_seconds;
        let sync = LogSync::start(&self.raft, seconds, &self.failure);
        let ended = match sync {
            Ok(sync) => self.run_until_stopped(sync),
            Err(error) => return self.failure.report("store worker", &error),
        };
        if let Err(error) = ended {
            self.failure.report("store worker", &error);
        }
    }

    fn run_until_stopped(&mut self, mut sync: LogSync) -> Result<(), StoreError> {
        let mut last_round = Instant::now();
        let busy = self.metrics.raft.busy(self.number as u64);
        let mut since = Instant::now();
        let mut load = LoadMeter::start(since);
        while !self.failure.stop.is_cancelled() {
            let began = Instant::now();
            self.pace_rounds(&mut sync, last_round);
            let arrived = self.wait(&mut sync);
            let waited = began.elapsed();
            let arrivals = self.pool.arrivals(self.number).try_iter();
            for mut hosted in arrived.into_iter().chain(arrivals) {
                hosted.worker.change_driver(sync.in_flight());
                self.workers.push(hosted);
                // The time before the arrival says nothing about the new load.
                load = LoadMeter::start(Instant::now());
            }
            let blocked_since = self.blocked_since.take();
            for hosted in &mut self.workers {
                hosted.take_inputs(blocked_since)?;
            }
            let now = Instant::now();
            busy.inc_by((now - since).saturating_sub(waited).as_secs_f64());
            since = now;
            for hosted in &mut self.workers {
                hosted.tick_if_due(now, &self.dispatcher.disk_stalls)?;
            }
            last_round = now;
            self.round(&mut sync)?;
            if let Some(load) = load.take(now) {
                self.pool.balance(self.number, load, &mut self.workers);
            }
        }
        Ok(())
    }

    /// Spaces out the rounds during a sync. If the disk stalls, waits for it, so that other stores
    /// elect new leaders.
    fn pace_rounds(&mut self, sync: &mut LogSync, last_round: Instant) {
        let Some(since) = sync.since() else { return };
        self.blocked_since.get_or_insert_with(clock::moment);
        let mut ended = sync.wait_until(last_round + sync.round_interval());
        while ended.is_none() && since.elapsed() > SYNC_STALL_TIMEOUT {
            if self.failure.stop.is_cancelled() {
                return;
            }
            ended = sync.wait_until(Instant::now() + STOP_POLL);
        }
        if let Some(end) = ended {
            self.finish_sync(sync, &end);
        }
    }

    /// Completes a sync. The next one starts only after the following round, so that it covers the
    /// inputs now in the inboxes.
    fn finish_sync(&mut self, sync: &mut LogSync, end: &SyncDone) {
        sync.complete(end);
        match sync.since() {
            Some(_) => self.on_disk_wait(),
            None => self.on_disk_done(),
        }
        let now = clock::now();
        let mut send = Vec::new();
        for hosted in &mut self.workers {
            append(&mut send, hosted.worker.sync_finished(now));
        }
        self.outgoing.send(send);
    }

    fn wants_sync(&self) -> bool {
        self.workers.iter().any(|hosted| hosted.worker.wants_sync())
    }

    /// Starts a background sync if one is needed and allowed.
    fn begin_sync(&mut self, sync: &mut LogSync) {
        let is_first = sync.since().is_none();
        if self.wants_sync() && sync.begin(Instant::now()) {
            // Each worker counts every sync of the thread, because each hears of every completion.
            for hosted in &mut self.workers {
                hosted.worker.sync_started();
            }
            if is_first {
                self.on_disk_wait();
            }
        }
    }

    /// Waits for work, and returns the worker whose arrival has ended the wait, if any.
    fn wait(&mut self, sync: &mut LogSync) -> Option<HostedWorker> {
        let now = Instant::now();
        let next_sync = sync.next_at(now).filter(|_| self.wants_sync());
        let stall = sync.since().map(|since| since + SYNC_STALL_TIMEOUT);
        let round = self
            .workers
            .iter()
            .any(HostedWorker::wants_round)
            .then_some(now);
        let ticks = self.workers.iter().map(|hosted| hosted.next_tick);
        let times = [next_sync, stall, round].into_iter().flatten().chain(ticks);
        let until = times.fold(now + STOP_POLL, Instant::min);
        let mut select = Select::new_biased();
        let completion = select.recv(&sync.completions);
        let arrivals = self.pool.arrivals(self.number);
        let arrival = select.recv(arrivals);
        for hosted in &self.workers {
            select.recv(&hosted.inbox);
        }
        // Unlike `ready_deadline`, this does not spin first, but it must be followed by the receive.
        let ready = select.select_deadline(until).ok()?;
        if ready.index() == arrival {
            return ready.recv(arrivals).ok();
        }
        if ready.index() == completion {
            let end = ready.recv(&sync.completions).ok()?;
            self.finish_sync(sync, &end);
        } else {
            let index = ready.index() - arrival - 1;
            self.workers[index].first_message = ready.recv(&self.workers[index].inbox).ok();
        }
        None
    }

    fn round(&mut self, sync: &mut LogSync) -> Result<(), StoreError> {
        let mut send = Vec::new();
        let mut rounds = Vec::new();
        for (index, hosted) in self.workers.iter_mut().enumerate() {
            if hosted.wants_round() {
                rounds.push((index, hosted.round(&mut send)));
            }
        }
        // All workers share one socket write per store.
        self.outgoing.send(send);
        let mut batch = WriteBatch::new();
        for (index, round) in &mut rounds {
            self.workers[*index].execute_effects(round);
            batch.append(std::mem::take(&mut round.batch));
        }
        if !batch.is_empty() {
            self.blocked_since = Some(clock::moment());
            let regions: usize = rounds.iter().map(|(_, round)| round.regions()).sum();
            self.metrics.raft.batch_regions.observe(regions as f64);
            self.write_log(batch, sync)?;
        }
        let syncs_inline = rounds.iter().any(|(_, round)| round.must_sync)
            && sync.is_quick()
            && sync.since().is_none()
            && !self.wants_sync();
        if syncs_inline {
            self.sync_log(sync)?;
        }
        let now = clock::now();
        let mut send = Vec::new();
        for (index, round) in rounds {
            let worker = &mut self.workers[index].worker;
            if worker.is_synced() && (syncs_inline || !round.must_sync) {
                append(&mut send, worker.persisted(round, now));
            } else {
                worker.written(round);
            }
        }
        self.begin_sync(sync);
        self.outgoing.send(send);
        Ok(())
    }

    fn write_log(&self, batch: WriteBatch, sync: &LogSync) -> Result<(), StoreError> {
        let metrics = &self.metrics.raft;
        metrics.written_bytes.inc_by(batch.bytes() as u64);
        // A segment rollover can block on the disk. A sync in flight is already being tracked.
        let is_first = sync.since().is_none();
        if is_first {
            self.on_disk_wait();
        }
        let timer = metrics.write_seconds.start_timer();
        self.raft.write(batch, Durability::Buffered)?;
        timer.observe_duration();
        if is_first {
            self.on_disk_done();
        }
        Ok(())
    }

    fn sync_log(&self, sync: &mut LogSync) -> Result<(), StoreError> {
        self.on_disk_wait();
        let began = Instant::now();
        self.raft.sync()?;
        let took = began.elapsed();
        self.metrics.raft.sync_seconds.observe(took.as_secs_f64());
        sync.record_duration(took);
        self.on_disk_done();
        Ok(())
    }

    fn on_disk_wait(&self) {
        self.dispatcher
            .disk_stalls
            .begin(self.number as u64, clock::moment());
    }

    fn on_disk_done(&self) {
        self.dispatcher.disk_stalls.end(self.number as u64);
    }
}
