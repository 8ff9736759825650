//! A simulated Raft worker thread, with the same steps as the real server's. Each is its own event,
//! so a crash, message or read can happen in between.
//!
//! 1. `Loop` handles inputs, apply results and the tick, collects the `Ready`s and sends the
//!    messages that need no sync. Missed ticks count once.
//! 2. `LogWritten` appends the batch. The worker takes no input until then.
//! 3. At random, the worker either blocks until `LogSynced`, or keeps looping while a background
//!    sync runs until `SyncEnded`. It always blocks if the disk is stalled. The remaining messages
//!    are sent after the sync.

use super::{StoreHost, Trap};
use crate::model::event::{Event, Message, StoreEvent};
use crate::model::fault::{Action, Step};
use crate::model::lifecycle::fsync;
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use yadkv_consensus::{grants_vote, is_heartbeat, is_pre_vote};
use yadkv_engine::journal::SYNCS_MAX;
use yadkv_engine::{Durability, LogEngine, WriteBatch};
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Envelope;
use yadkv_storage_core::raftstore::apply::queue::{ApplyTask, Barrier};
use yadkv_storage_core::raftstore::apply::{Progress, SplitPeer};
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::consistency_check::report::Report;
use yadkv_storage_core::raftstore::message::{
    FlushRequest, Input, LifecycleInput, Round, SizeCheckTask,
};
use yadkv_storage_core::raftstore::read::ConfirmedRead;
use yadkv_storage_core::raftstore::route::{PdJob, Sinks};
use yadkv_storage_core::raftstore::shard::Shard;
use yadkv_storage_core::raftstore::snapshot::install::LifecycleDone;
use yadkv_storage_core::raftstore::snapshot::send::SendTask;
use yadkv_storage_core::raftstore::stats::RaftStats;
use yadkv_storage_core::raftstore::worker::{SYNC_STALL_TIMEOUT, Worker};
use yadkv_storage_core::region::records::StoreError;

/// The maximum number of inputs per iteration.
const DRAIN_MAX: usize = 4096;
const TICK: Duration = Duration::from_millis(100);

/// A worker and its inbox.
pub struct WorkerHost {
    pub worker: Worker,
    inbox: VecDeque<Input>,
    mailbox: BTreeMap<RegionId, Progress>,
    /// Finished installations and destructions, which are delivered after earlier apply results.
    moved: Vec<LifecycleDone>,
    phase: Phase,
    next_tick: Moment,
    /// The start times of the background syncs, oldest first.
    syncing: VecDeque<Moment>,
}

enum Phase {
    /// Waiting for an input or a tick.
    Idle,
    /// A loop is scheduled.
    Scheduled,
    /// The batch is being written.
    Writing(Box<(Round, WriteBatch)>),
    /// The batch is being synced.
    Syncing(Box<Round>),
}

impl WorkerHost {
    pub(super) fn new(worker: Worker, now: Moment) -> Self {
        Self {
            worker,
            inbox: VecDeque::new(),
            mailbox: BTreeMap::new(),
            moved: Vec::new(),
            phase: Phase::Idle,
            next_tick: now.after(TICK),
            syncing: VecDeque::new(),
        }
    }
}

impl StoreHost {
    fn worker(&mut self, number: usize) -> Option<&mut WorkerHost> {
        self.running()?.workers.get_mut(number)
    }

    /// Queues an input for the worker that owns a region.
    pub(super) fn input(&mut self, scheduler: &Shared, region: RegionId, input: Input) {
        let number = Shard::owner(region, self.workers) as usize;
        if let Some(worker) = self.worker(number) {
            worker.inbox.push_back(input);
            self.wake(scheduler, number);
        }
    }

    /// Queues an input for every worker.
    pub(super) fn broadcast(&mut self, scheduler: &Shared, input: impl Fn() -> Input) {
        self.deliver_to_each(scheduler, (0..self.workers).map(|_| input()).collect());
    }

    /// Queues the first input for the first worker, and so on.
    pub(super) fn deliver_to_each(&mut self, scheduler: &Shared, inputs: Vec<Input>) {
        for (number, input) in inputs.into_iter().enumerate() {
            if let Some(worker) = self.worker(number) {
                worker.inbox.push_back(input);
                self.wake(scheduler, number);
            }
        }
    }

    /// Delivers apply results to the workers, coalesced by region.
    pub(super) fn applied(&mut self, scheduler: &Shared, results: Vec<Progress>) {
        for progress in results {
            let region = progress.applied.region;
            let number = Shard::owner(region, self.workers) as usize;
            if let Some(worker) = self.worker(number) {
                match worker.mailbox.entry(region) {
                    Entry::Occupied(mut earlier) => earlier.get_mut().absorb(progress),
                    Entry::Vacant(vacant) => drop(vacant.insert(progress)),
                }
                self.wake(scheduler, number);
            }
        }
    }

    /// Notifies a worker of a finished installation or destruction.
    pub(super) fn moved(&mut self, scheduler: &Shared, moved: LifecycleDone) {
        let number = Shard::owner(moved.region, self.workers) as usize;
        if let Some(worker) = self.worker(number) {
            worker.moved.push(moved);
            self.wake(scheduler, number);
        }
    }

    fn wake(&mut self, scheduler: &Shared, number: usize) {
        let Some(worker) = self.worker(number) else {
            return;
        };
        if matches!(worker.phase, Phase::Idle) {
            worker.phase = Phase::Scheduled;
            let mut scheduler = scheduler.lock();
            let delay = scheduler.rngs.machine(self.machine()).micros(5, 60);
            self.later(&mut scheduler, delay, StoreEvent::Loop(number));
        }
    }

    pub(super) fn tick(&mut self, scheduler: &Shared, number: usize) {
        {
            let mut scheduler = scheduler.lock();
            self.later(&mut scheduler, TICK, StoreEvent::Tick(number));
        }
        self.wake(scheduler, number);
    }

    pub(super) fn make_round(&mut self, scheduler: &Shared, number: usize) {
        let now = scheduler.lock().clock(self.machine());
        let Some(host) = self.worker(number) else {
            return;
        };
        let hangs = |began: &Moment| now.moment.since(*began) > SYNC_STALL_TIMEOUT;
        if host.syncing.front().is_some_and(hangs) {
            host.phase = Phase::Idle;
            return;
        }
        let failed = "no engine error is injected";
        let handled = host
            .inbox
            .drain(..host.inbox.len().min(DRAIN_MAX))
            .try_for_each(|input| host.worker.handle(input, now));
        match handled {
            Err(StoreError::DeclaredLost) => return self.exit(scheduler),
            handled => handled.expect(failed),
        }
        let applied: Vec<_> = std::mem::take(&mut host.mailbox).into_values().collect();
        if !applied.is_empty() {
            host.worker
                .handle(Input::Applied(applied), now)
                .expect(failed);
        }
        let moved = std::mem::take(&mut host.moved);
        if !moved.is_empty() {
            host.worker
                .handle(Input::Lifecycle(LifecycleInput::Done(moved)), now)
                .expect(failed);
        }
        if now.moment >= host.next_tick {
            host.worker.handle(Input::Tick, now).expect(failed);
            host.next_tick = now.moment.after(TICK);
        }
        let mut round = host.worker.round(now);
        let send_now = std::mem::take(&mut round.send_now);
        let effects = std::mem::take(&mut round.effects);
        let batch = std::mem::take(&mut round.batch);
        let wait = !batch.is_empty();
        host.phase = Phase::Writing(Box::new((round, batch)));
        self.spring_trap(scheduler, &send_now);
        self.send(scheduler, send_now);
        effects.route(&mut StoreSinks {
            host: self,
            scheduler,
        });
        if !wait {
            return self.write_log(scheduler, number);
        }
        let mut scheduler = scheduler.lock();
        let delay = scheduler.rngs.machine(self.machine()).micros(10, 60);
        self.later(&mut scheduler, delay, StoreEvent::LogWritten(number));
    }

    pub(super) fn write_log(&mut self, scheduler: &Shared, number: usize) {
        let Some(host) = self.worker(number) else {
            return;
        };
        let Phase::Writing(writing) = std::mem::replace(&mut host.phase, Phase::Idle) else {
            return;
        };
        let (round, batch) = *writing;
        // The first condition implies the second, except with an injected bug.
        let is_synced = host.worker.is_synced() && host.syncing.is_empty();
        let sync = round.must_sync;
        let votes = has_vote(&batch);
        if !batch.is_empty() {
            let written = self.raft.write(batch, Durability::Buffered);
            written.expect("no engine error is injected");
        }
        let waits = is_synced && (!sync || self.waits_for_disk(scheduler));
        if !waits {
            let Some(host) = self.worker(number) else {
                return;
            };
            host.worker.written(round);
            self.begin_sync(scheduler, number, votes);
            return self.wake_if_busy(scheduler, number);
        }
        if let Some(host) = self.worker(number) {
            host.phase = Phase::Syncing(Box::new(round));
        }
        if !sync {
            return self.log_synced(scheduler, number);
        }
        let delay = self.sync_time(scheduler, votes);
        self.later(&mut scheduler.lock(), delay, StoreEvent::LogSynced(number));
    }

    fn waits_for_disk(&self, scheduler: &Shared) -> bool {
        let mut scheduler = scheduler.lock();
        scheduler.rngs.machine(self.machine()).below(2) == 0
    }

    /// Draws the duration of a sync, and triggers an armed trap if the batch has a vote.
    fn sync_time(&mut self, scheduler: &Shared, votes: bool) -> Duration {
        let delay = fsync(scheduler, self.machine());
        if votes && let Some(trap) = self.trap {
            self.cut_power(scheduler, trap, delay);
        }
        delay
    }

    /// Starts a background sync if one is needed. Syncs overlap at random and may finish in any
    /// order.
    fn begin_sync(&mut self, scheduler: &Shared, number: usize, votes: bool) {
        let now = scheduler.lock().clock(self.machine()).moment;
        let (written, machine) = (self.raft.written(), self.machine());
        let Some(host) = self.worker(number) else {
            return;
        };
        if !host.worker.wants_sync() || host.syncing.len() == SYNCS_MAX {
            return;
        }
        if !host.syncing.is_empty() && scheduler.lock().rngs.machine(machine).below(2) == 0 {
            return;
        }
        host.worker.sync_started();
        host.syncing.push_back(now);
        let delay = self.sync_time(scheduler, votes);
        let ended = StoreEvent::SyncEnded(number, written);
        self.later(&mut scheduler.lock(), delay, ended);
    }

    pub(super) fn sync_ended(&mut self, scheduler: &Shared, number: usize, written: u64) {
        let now = scheduler.lock().clock(self.machine());
        let disk = self.raft.clone();
        let Some(host) = self.worker(number) else {
            return;
        };
        if matches!(host.phase, Phase::Writing(_)) {
            // The worker sees the completion only after its current write.
            let mut scheduler = scheduler.lock();
            let delay = scheduler.rngs.machine(self.machine()).micros(5, 30);
            return self.later(
                &mut scheduler,
                delay,
                StoreEvent::SyncEnded(number, written),
            );
        }
        host.syncing.pop_front();
        let synced = disk.sync_up_to(written);
        synced.expect("no engine error is injected");
        let released = host.worker.sync_finished(now);
        self.send(scheduler, released);
        self.wake_apply(scheduler);
        // An iteration that is in progress reschedules itself.
        self.wake_if_busy(scheduler, number);
    }

    /// Schedules the next loop if there is something to do.
    fn wake_if_busy(&mut self, scheduler: &Shared, number: usize) {
        let now = scheduler.lock().clock(self.machine()).moment;
        let Some(host) = self.worker(number) else {
            return;
        };
        // The next sync starts only after another iteration.
        let more = (host.syncing.is_empty() && host.worker.wants_sync())
            || host.worker.wants_round()
            || !host.inbox.is_empty()
            || !host.mailbox.is_empty()
            || !host.moved.is_empty()
            || now >= host.next_tick;
        if more {
            self.wake(scheduler, number);
        }
    }

    pub(super) fn log_synced(&mut self, scheduler: &Shared, number: usize) {
        let now = scheduler.lock().clock(self.machine());
        let disk = self.raft.clone();
        let Some(host) = self.worker(number) else {
            return;
        };
        let Phase::Syncing(round) = std::mem::replace(&mut host.phase, Phase::Idle) else {
            return;
        };
        if round.must_sync {
            disk.sync().expect("no engine error is injected");
        }
        let released = host.worker.persisted(*round, now);
        self.send(scheduler, released);
        self.wake_apply(scheduler);
        self.wake_if_busy(scheduler, number);
    }

    pub(super) fn send(&mut self, scheduler: &Shared, envelopes: Vec<Envelope>) {
        let machine = self.machine();
        let mut scheduler = scheduler.lock();
        for envelope in envelopes {
            if let Some(violation) = (scheduler.probes.message)(&self.raft, &envelope) {
                scheduler.violated(violation);
            }
            let store = envelope.to.map_or(0, |peer| peer.store_id);
            let Some(to) = scheduler.stores.get(&store).copied().map(Machine::Store) else {
                continue;
            };
            let message = envelope.message.as_ref();
            scheduler.missed_leaders += usize::from(message.is_some_and(is_pre_vote));
            let heartbeat = message.is_some_and(is_heartbeat);
            if !heartbeat && envelope.beat.is_none() && envelope.closing.is_none() {
                crate::note!(
                    scheduler,
                    "{machine} -> {to} {}",
                    crate::model::trace::raft(&envelope)
                );
            }
            scheduler.send(machine, to, Message::Raft(envelope));
        }
    }

    /// If a trap is armed and a vote is sent before its sync, isolates the candidate that receives
    /// it.
    fn spring_trap(&mut self, scheduler: &Shared, leaving: &[Envelope]) {
        let Some(trap) = self.trap else { return };
        let vote = |envelope: &&Envelope| envelope.message.as_ref().is_some_and(grants_vote);
        let Some(candidate) = leaving.iter().find(vote).and_then(|envelope| envelope.to) else {
            return;
        };
        let mut scheduler = scheduler.lock();
        let Some(candidate) = scheduler.stores.get(&candidate.store_id).copied() else {
            return;
        };
        let isolate = Action::Isolate(Machine::Store(candidate), trap.cut);
        let delay = scheduler.rngs.machine(self.machine()).micros(1200, 2500);
        scheduler.after(delay, Event::Nemesis(Step::Follow(isolate)));
    }

    /// Cuts the power at a random point of the write that contains a vote.
    fn cut_power(&mut self, scheduler: &Shared, trap: Trap, write: Duration) {
        self.trap = None;
        let mut scheduler = scheduler.lock();
        let at = scheduler
            .rngs
            .machine(self.machine())
            .micros(0, write.as_micros() as u64 + 500);
        let cut = Action::PowerLoss(self.machine(), trap.downtime);
        scheduler.after(at, Event::Nemesis(Step::Follow(cut)));
    }
}

/// Turns the effects of a round into events.
struct StoreSinks<'a> {
    host: &'a mut StoreHost,
    scheduler: &'a Shared,
}

impl StoreSinks<'_> {
    /// Schedules the end of a background task that takes up to `max_ms`.
    fn finish_within(&self, max_ms: u64, event: StoreEvent) {
        let mut scheduler = self.scheduler.lock();
        let delay = scheduler
            .rngs
            .machine(self.host.machine())
            .millis(1, max_ms);
        self.host.later(&mut scheduler, delay, event);
    }

    fn check_reported_size(&self, report: &RegionHeartbeatRequest) -> Option<String> {
        let id = RegionId(report.region.as_ref()?.id);
        let mut workers = self.host.runs()?.workers.iter();
        let peer = workers.find_map(|worker| worker.worker.peer(id))?;
        let probe = self.scheduler.lock().probes.reported_size;
        probe(self.host.number, &self.host.kv, peer, report)
    }
}

impl Sinks for StoreSinks<'_> {
    /// A simulated store has no metrics.
    fn record_stats(&mut self, _: &RaftStats) {}

    fn send(&mut self, envelopes: Vec<Envelope>) {
        self.host.send(self.scheduler, envelopes);
    }

    fn apply(&mut self, tasks: Vec<ApplyTask>, barriers: impl Iterator<Item = Barrier>) {
        self.host.submit_to_apply(self.scheduler, tasks, barriers);
    }

    fn offer(&mut self, region: RegionId, input: Input) {
        self.host.input(self.scheduler, region, input);
    }

    fn send_snapshot(&mut self, task: SendTask) {
        self.host.send_later(self.scheduler, task);
    }

    fn serve_read(&mut self, read: ConfirmedRead) {
        self.host.serve_later(self.scheduler, read);
    }

    fn start_split_peers(&mut self, peers: Vec<SplitPeer>) {
        for peer in peers {
            let region = RegionId(peer.region.id);
            let start = LifecycleInput::StartSplitPeers(vec![peer]);
            self.host
                .input(self.scheduler, region, Input::Lifecycle(start));
        }
    }

    fn ask_pd(&mut self, job: PdJob) {
        if let Some(running) = self.host.running()
            && let Err(full) = running.to_pd.splits.try_send(job)
        {
            full.into_inner().reject();
        }
    }

    fn flush(&mut self, requests: Vec<FlushRequest>) {
        if !requests.is_empty() {
            let durable = requests
                .iter()
                .map(|request| (request.region, request.index));
            self.finish_within(400, StoreEvent::Flushed(durable.collect()));
        }
    }

    fn check_size(&mut self, task: SizeCheckTask) {
        self.finish_within(50, StoreEvent::SizeCheck(Box::new(task)));
    }

    fn digest(&mut self, task: DigestTask) {
        self.finish_within(400, StoreEvent::Digest(Box::new(task)));
    }

    fn record_check(&mut self, report: &Report) {
        let mut scheduler = self.scheduler.lock();
        scheduler.compared += usize::from(report.compared.len() > 1);
        if let Some(violation) = (scheduler.probes.consistency_report)(report) {
            scheduler.violated(violation);
        }
    }

    fn report_regions(&mut self, heartbeats: Vec<RegionHeartbeatRequest>) {
        for report in heartbeats {
            if let Some(violation) = self.check_reported_size(&report) {
                self.scheduler.lock().violated(violation);
            }
            if let Some(running) = self.host.running() {
                // If the queue is full, the next heartbeat makes up for this one.
                let _ = running.to_pd.reports.try_send(report);
            }
        }
    }
}

/// Returns whether a log batch contains a hard state.
fn has_vote(batch: &WriteBatch) -> bool {
    batch.operations().iter().any(
        |operation| matches!(operation, yadkv_engine::Operation::Put(family, ..) if family.0 == 1),
    )
}
