//! The event loop of a Raft worker thread.
//!
//! Each iteration waits for input or a tick, drains the inbox and runs a round. It sends the
//! messages that need no persistence, does one log write and fsync for all regions, and then sends
//! the others. On a slow disk, further rounds overlap the fsync ([`super::log_sync`]).
//!
//! Missed ticks count once, so a stall cannot trigger a burst of elections. An engine error stops
//! the node.

use super::Failure;
use super::flush::FlushRequests;
use super::heartbeat_buffer::HeartbeatBuffer;
use crate::clock;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::metrics::raft::WORKER_IS_BEHIND;
use crate::router::{Mailbox, Message, Router};
use crate::service::read_pool::{ReadJob, ReadPool};
use crate::threads::apply::ApplyQueues;
use crate::threads::log_sync::{LogSync, SyncDone};
use crate::transport::raft::RaftClient;
use crate::transport::snapshot::send::OutgoingSnapshots;
use crossbeam::channel::{Receiver, Select, Sender};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};
use yadkv_engine::{Durability, LogEngine, WriteBatch};
use yadkv_metrics::gauge_value;
use yadkv_proto::time::{Moment, Now};
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::raftstore::apply::queue::Barrier;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::inspect::PendingRequests;
use yadkv_storage_core::raftstore::message::{
    AdminInput, Effects, Input, LifecycleInput, SizeCheckTask, StoreInput,
};
use yadkv_storage_core::raftstore::read::ConfirmedRead;
use yadkv_storage_core::raftstore::worker::{SYNC_STALL_TIMEOUT, Worker};
use yadkv_storage_core::region::records::StoreError;
use yadkv_storage_core::request::stage::Stage;
use yadkv_storage_node_pd::splits::Job;

/// Maximum inputs per round.
const DRAIN_MAX: usize = 4096;
const INPUTS_PER_CLOCK_READ: usize = 16;

/// A Raft worker with the channels for its effects.
pub struct WorkerThread {
    pub worker: Worker,
    pub inbox: Receiver<Message>,
    pub mailbox: Arc<Mailbox>,
    /// The log engine.
    pub raft: Arc<dyn LogEngine>,
    /// The worker's shard number.
    pub number: u64,
    /// Holds the disk stall detector.
    pub dispatcher: Arc<Dispatcher>,
    pub outgoing: RaftClient,
    pub apply: ApplyQueues,
    pub snapshots: OutgoingSnapshots,
    pub reads: ReadPool,
    /// Size checks. The worker retries a dropped one.
    pub sizes: Sender<SizeCheckTask>,
    /// Consistency check tasks. If one is dropped, the check reports this replica as unresponsive.
    pub digests: Sender<DigestTask>,
    pub flush: FlushRequests,
    pub splits: mpsc::Sender<Job>,
    pub router: Router,
    pub heartbeats: HeartbeatBuffer,
    pub tick: Duration,
    pub settings: watch::Receiver<Config>,
    pub metrics: Metrics,
    pub failure: Failure,
    /// The time since which the log has kept this thread from its inbox.
    pub blocked_since: Option<Moment>,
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
        let mut next_tick = Instant::now() + self.tick;
        let mut reported = Reported::default();
        let busy = self.metrics.raft.busy(self.number);
        let mut since = Instant::now();
        while !self.failure.stop.is_cancelled() {
            let began = Instant::now();
            self.pace_rounds(&mut sync, last_round);
            let first = self.wait(&mut sync, next_tick);
            let waited = began.elapsed();
            self.drain(first)?;
            self.take_mail()?;
            let now = Instant::now();
            busy.inc_by((now - since).saturating_sub(waited).as_secs_f64());
            since = now;
            if now >= next_tick {
                self.tick()?;
                next_tick = now + self.tick;
                self.update_metrics(&mut reported);
            }
            last_round = now;
            self.round(&mut sync)?;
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
            ended = sync.wait_until(Instant::now() + self.tick);
        }
        if let Some(end) = ended {
            self.finish_sync(sync, &end);
        }
    }

    /// Completes a sync. The next one starts only after the following round, so that it covers the
    /// inputs now in the inbox.
    fn finish_sync(&mut self, sync: &mut LogSync, end: &SyncDone) {
        sync.complete(end);
        match sync.since() {
            Some(_) => self
                .dispatcher
                .disk_stalls
                .begin(self.number, clock::moment()),
            None => self.dispatcher.disk_stalls.end(self.number),
        }
        self.outgoing.send(self.worker.sync_finished(clock::now()));
    }

    /// Starts a background sync if one is needed and allowed.
    fn begin_sync(&mut self, sync: &mut LogSync) {
        let is_first = sync.since().is_none();
        if self.worker.wants_sync() && sync.begin(Instant::now()) {
            self.worker.sync_started();
            if is_first {
                self.dispatcher
                    .disk_stalls
                    .begin(self.number, clock::moment());
            }
        }
    }

    fn tick(&mut self) -> Result<(), StoreError> {
        let now = clock::now();
        // An error means that the node is stopping.
        if self.settings.has_changed().unwrap_or(false) {
            let wanted = self.settings.borrow_and_update().core();
            self.worker
                .handle(Input::Store(StoreInput::Configure(Box::new(wanted))), now)?;
        }
        let stall = self.dispatcher.disk_stalls.is_stalled(now.moment);
        self.worker
            .handle(Input::Store(StoreInput::DiskStalled(stall)), now)?;
        self.worker.handle(Input::Tick, now)
    }

    fn take_mail(&mut self) -> Result<(), StoreError> {
        let mail = self.mailbox.take();
        if !mail.applied.is_empty() {
            let applied = mail.applied.into_values().collect();
            self.worker.handle(Input::Applied(applied), clock::now())?;
        }
        // Lifecycle results must follow the apply results that preceded them.
        if !mail.lifecycle_done.is_empty() {
            self.worker.handle(
                Input::Lifecycle(LifecycleInput::Done(mail.lifecycle_done)),
                clock::now(),
            )?;
        }
        if !mail.split_peers.is_empty() {
            self.worker.handle(
                Input::Lifecycle(LifecycleInput::StartSplitPeers(mail.split_peers)),
                clock::now(),
            )?;
        }
        Ok(())
    }

    /// Waits for work, and returns the message that ended the wait, if any.
    fn wait(&mut self, sync: &mut LogSync, next_tick: Instant) -> Option<Message> {
        let now = Instant::now();
        let next_sync = sync.next_at(now).filter(|_| self.worker.wants_sync());
        let stall = sync.since().map(|since| since + SYNC_STALL_TIMEOUT);
        let round = self.worker.wants_round().then_some(now);
        let times = [next_sync, stall, round].into_iter().flatten();
        let until = times.fold(next_tick, Instant::min);
        let mut select = Select::new_biased();
        let completion = select.recv(&sync.completions);
        select.recv(&self.inbox);
        let ready = select.select_deadline(until).ok()?;
        if ready.index() != completion {
            return ready.recv(&self.inbox).ok();
        }
        let end = ready.recv(&sync.completions).ok()?;
        self.finish_sync(sync, &end);
        None
    }

    fn drain(&mut self, first: Option<Message>) -> Result<(), StoreError> {
        let messages = first
            .into_iter()
            .chain(self.inbox.try_iter())
            .take(DRAIN_MAX);
        let mut inputs = messages.filter_map(Message::input);
        let mut taken = Vec::with_capacity(INPUTS_PER_CLOCK_READ);
        let blocked_since = self.blocked_since.take();
        while let Some(now) = take_some(&mut inputs, &mut taken) {
            for input in taken.drain(..) {
                if let Some((since, responder)) = blocked_since.zip(input.responder()) {
                    responder.enter_at(Stage::Fsync, since);
                    responder.enter_at(Stage::Queue, now.moment);
                }
                self.mailbox.taken(&input);
                self.worker.handle(*input, now)?;
            }
        }
        Ok(())
    }

    fn round(&mut self, sync: &mut LogSync) -> Result<(), StoreError> {
        let mut round = self.worker.round(clock::now());
        let mut effects = std::mem::take(&mut round.effects);
        // Combine both into one socket write per store.
        round.send_now.append(&mut effects.send);
        self.outgoing.send(std::mem::take(&mut round.send_now));
        self.execute(effects);
        let batch = std::mem::take(&mut round.batch);
        if !batch.is_empty() {
            self.blocked_since = Some(clock::moment());
            let regions = &self.metrics.raft.batch_regions;
            regions.observe(round.regions() as f64);
            self.write_log(batch, sync)?;
        }
        if !self.worker.is_synced() || (round.must_sync && !sync.is_quick()) {
            self.worker.written(round);
            self.begin_sync(sync);
            return Ok(());
        }
        if round.must_sync {
            self.sync_log(sync)?;
        }
        self.outgoing
            .send(self.worker.persisted(round, clock::now()));
        Ok(())
    }

    fn write_log(&self, batch: WriteBatch, sync: &LogSync) -> Result<(), StoreError> {
        let metrics = &self.metrics.raft;
        metrics.written_bytes.inc_by(batch.bytes() as u64);
        // A segment rollover can block on the disk. A sync in flight is already being tracked.
        let is_first = sync.since().is_none();
        if is_first {
            self.dispatcher
                .disk_stalls
                .begin(self.number, clock::moment());
        }
        let timer = metrics.write_seconds.start_timer();
        self.raft.write(batch, Durability::Buffered)?;
        timer.observe_duration();
        if is_first {
            self.dispatcher.disk_stalls.end(self.number);
        }
        Ok(())
    }

    fn sync_log(&self, sync: &mut LogSync) -> Result<(), StoreError> {
        self.dispatcher
            .disk_stalls
            .begin(self.number, clock::moment());
        let began = Instant::now();
        self.raft.sync()?;
        let took = began.elapsed();
        self.metrics.raft.sync_seconds.observe(took.as_secs_f64());
        sync.record_duration(took);
        self.dispatcher.disk_stalls.end(self.number);
        Ok(())
    }

    fn execute(&mut self, effects: Effects) {
        let Effects {
            send,
            apply,
            reads,
            ids,
            split_reports,
            flush,
            size_checks,
            digests,
            checks,
            split_peers,
            snapshots,
            lifecycle_tasks,
            merges,
            releases,
            forget,
            lifecycle_acks,
            lookups,
            heartbeats: reports,
            stats,
        } = effects;
        self.outgoing.send(send);
        self.metrics.raft.record(&stats);
        let lifecycle_acks = lifecycle_acks.into_iter().map(Barrier::Resume);
        let lifecycle_tasks = lifecycle_tasks.into_iter().map(Barrier::Lifecycle);
        let forgotten = forget.into_iter().map(Barrier::Forget);
        let barriers = lifecycle_acks.chain(lifecycle_tasks).chain(forgotten);
        self.apply.add(apply, barriers);
        for request in merges {
            self.router.offer_to(
                request.target,
                Input::Admin(request.target, AdminInput::CommitMerge(Box::new(request))),
            );
        }
        for (region, replaced) in releases {
            self.router.offer_to(
                region,
                Input::Lifecycle(LifecycleInput::ReleaseSource { region, replaced }),
            );
        }
        for task in snapshots {
            self.snapshots.send(task);
        }
        for read in reads {
            self.queue_read(read);
        }
        if !split_peers.is_empty() {
            self.router.start_split_peers(split_peers);
        }
        self.flush.add(flush);
        for check in size_checks {
            let _ = self.sizes.try_send(check);
        }
        for task in digests {
            let _ = self.digests.try_send(task);
        }
        for report in &checks {
            self.metrics.regions.record_check(report);
        }
        self.metrics.regions.splits.inc_by(stats.splits);
        let ids = ids.into_iter().map(Job::Ids);
        let splits = split_reports.into_iter().map(Job::Report);
        let lookups = lookups.into_iter();
        let lookups = lookups.map(Job::Locate);
        for job in ids.chain(splits).chain(lookups) {
            if let Err(mpsc::error::TrySendError::Full(job)) = self.splits.try_send(job) {
                job.reject();
            }
        }
        self.heartbeats.send(reports);
    }

    fn queue_read(&self, read: ConfirmedRead) {
        self.metrics.requests.index_reads.inc();
        self.reads.submit(ReadJob::Confirmed(read));
    }

    fn update_metrics(&self, reported: &mut Reported) {
        let (tasks, evicted, bytes) = self.apply.waiting();
        let metrics = &self.metrics.apply;
        metrics.queue.set(gauge_value(tasks));
        metrics.queue_evicted.set(gauge_value(evicted));
        metrics.queue_bytes.set(gauge_value(bytes));
        let waiting = self.worker.pending_requests();
        let before = std::mem::replace(&mut reported.waiting, waiting);
        self.metrics.raft.update_pending(waiting, before);
        let hibernating = self.worker.hibernating();
        let before = std::mem::replace(&mut reported.hibernating, hibernating);
        self.metrics.raft.update_hibernating(hibernating, before);
        let unread = self.mailbox.dropped();
        if unread > 0 {
            let counter = &self.metrics.raft.dropped_messages;
            counter
                .with_label_values(&[WORKER_IS_BEHIND])
                .inc_by(unread);
        }
        for (reason, total) in self.worker.dropped() {
            let before = reported.dropped.insert(reason, *total).unwrap_or(0);
            self.metrics
                .raft
                .dropped_messages
                .with_label_values(&[reason])
                .inc_by(total - before);
        }
    }
}

/// Takes the next few inputs and only then reads the clock. A follower refuses votes for a period
/// from that time. If it were earlier than the leader's send time, the period could end before the
/// leader's lease.
fn take_some<T>(inputs: impl Iterator<Item = T>, taken: &mut Vec<T>) -> Option<Now> {
    taken.extend(inputs.take(INPUTS_PER_CLOCK_READ));
    (!taken.is_empty()).then(clock::now)
}

/// The values that this worker last added to the metrics.
#[derive(Default)]
struct Reported {
    dropped: BTreeMap<&'static str, u64>,
    waiting: PendingRequests,
    hibernating: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_input_is_handled_at_a_time_before_it_came() {
        let mut arrivals =
            std::iter::repeat_with(clock::moment).take(3 * INPUTS_PER_CLOCK_READ + 1);
        let (mut taken, mut handled) = (Vec::new(), 0);
        while let Some(now) = take_some(&mut arrivals, &mut taken) {
            handled += taken.len();
            assert!(taken.drain(..).all(|arrived| arrived <= now.moment));
        }
        assert_eq!(handled, 3 * INPUTS_PER_CLOCK_READ + 1);
    }
}
