//! A simulated PD machine. It drives the PD core in the same order as the real server's loop, with
//! one event per step.
//!
//! ```text
//! Handle: inbox, tick → Round (a later clock) → send_now → LogWritten → LogSynced → persisted → Round …
//!                                                            flush wanted → Flushed → inbox
//! ```
//!
//! The thread may pause between `Handle` and `Round`, long enough for its lease to expire. As in
//! the server, a follower forwards a unary call to the leader once, but does not forward streams. A
//! machine that returns as a new member joins the others before it opens its state.
//!
//! Logs are so short ([`KEEP_ENTRIES`]) that a member needs a snapshot after a few seconds of
//! downtime.

use crate::model::calls::{RpcRequest, call};
use crate::model::event::{Event, Message, PdEvent, RpcResult};
use crate::model::fault::{Action, Step};
use crate::model::lifecycle::{self, Disks, fsync};
use crate::model::machine::{Machine, PD_MEMBERS};
use crate::model::observer::Observer;
use crate::model::scheduler::{Scheduler, Shared};
use crate::model::tasks::sleep;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_consensus::{LogStore, Start, is_heartbeat};
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, LogEngine, WriteBatch};
use yadkv_placement_core::rebuild::State;
use yadkv_placement_core::{
    AdminCommand, Config, FAMILIES, Input, Member, MemberAddress, Reply, RequestError, Round,
};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::PeerId;
use yadkv_proto::release;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{Envelope, JoinMemberRequest, JoinMemberResponse, MemberPlace};

const TICK: Duration = Duration::from_millis(100);
const CACHE_BYTES: usize = 1 << 20;
/// The number of entries that log truncation keeps, which covers a few seconds.
pub const KEEP_ENTRIES: u64 = 8;
/// The snapshot chunk size, small enough that a snapshot has several chunks.
const CHUNK_BYTES: u64 = 1 << 10;

/// The timeout of a join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_RETRY: Duration = Duration::from_millis(300);

/// In seeds with automatic merges, this short pause makes every region eligible.
const MERGE_PAUSE: Duration = Duration::from_secs(1);
/// Longer than cluster startup, whose readiness check counts the initial regions.
const KEEP_BORDERS: Duration = Duration::from_secs(10);

/// A PD machine, whose disks outlive its processes.
pub struct PdHost {
    pub number: usize,
    /// State engine.
    pub kv: Memory,
    /// Log engine.
    pub raft: Memory,
    /// The process, if one runs.
    pub process: Option<Process>,
    pub powered: bool,
    /// A crash that is armed for the next snapshot installation.
    pub trap: Option<InstallTrap>,
    /// The member id.
    pub id: PeerId,
    /// The id from before the directory was lost, until the new member has replaced it.
    pub former: Option<PeerId>,
    /// The membership returned by the join request.
    joined_members: Option<Vec<MemberAddress>>,
    /// The number of data directories so far, and whether the current one has been opened.
    directory: (u64, bool),
    split_keys: Vec<bytes::Bytes>,
    /// True if PD merges regions soon after they split.
    merges: bool,
    pub gc_life: Duration,
}

/// A crash that triggers during a snapshot installation.
#[derive(Clone, Copy, Debug)]
pub struct InstallTrap {
    /// True for a power loss, false for a process crash.
    pub power_loss: bool,
    /// The time until the restart.
    pub downtime: Duration,
}

/// A running member.
pub struct Process {
    boot_id: u64,
    pub member: Member,
    inbox: VecDeque<Input>,
    phase: Phase,
    next_tick: Moment,
    /// The number of installed snapshots that have been counted.
    installed: u64,
}

enum Phase {
    Idle,
    Scheduled,
    Writing(Box<(Round, WriteBatch)>),
    Syncing(Box<Round>),
}

impl PdHost {
    /// Creates a machine with empty disks. The given boundaries pre-split the key space, and stay
    /// unless `merges` is set.
    pub fn new(
        number: usize,
        split_keys: Vec<bytes::Bytes>,
        merges: bool,
        gc_life: Duration,
    ) -> Self {
        Self {
            number,
            kv: Memory::new(FAMILIES.len()),
            raft: Memory::new(yadkv_consensus::FAMILIES.len()),
            process: None,
            powered: true,
            trap: None,
            id: PeerId(number as u64 + 1),
            former: None,
            joined_members: None,
            directory: (1, false),
            split_keys,
            merges,
            gc_life,
        }
    }

    pub fn machine(&self) -> Machine {
        Machine::Pd(self.number)
    }

    /// Starts a process.
    pub fn boot(&mut self, scheduler: &Shared) {
        self.powered = true;
        let machine = self.machine();
        let boot_id = lifecycle::begin(scheduler, machine, self.disks());
        if self.former.is_some() && self.joined_members.is_none() {
            let request = JoinMemberRequest {
                address: self.own_address(),
                life: self.incarnation(),
                commands: release::COMMANDS,
                ..JoinMemberRequest::default()
            };
            let joining = join(scheduler.clone(), self.number, boot_id, request);
            return scheduler.lock().spawned.push((machine, Box::pin(joining)));
        }
        self.open(scheduler, boot_id);
    }

    /// Returns the listen address, which changes with each new directory.
    fn own_address(&self) -> String {
        format!("{}:{}", self.machine(), 2378 + self.directory.0)
    }

    /// Returns the data directory's incarnation. A real server draws it at random; here it only has
    /// to be unique.
    fn incarnation(&self) -> u64 {
        (self.number as u64 + 1) << 32 | self.directory.0
    }

    /// Opens the member after its join request has succeeded.
    fn joined(&mut self, scheduler: &Shared, boot_id: u64, joined: &JoinMemberResponse) {
        if self.process.is_some() || scheduler.lock().boot_id(self.machine()) != boot_id {
            return;
        }
        self.id = PeerId(joined.member_id);
        let member = |place: &MemberPlace| MemberAddress {
            is_learner: place.id == joined.member_id,
            ..address(PeerId(place.id), &place.address)
        };
        self.joined_members = Some(joined.members.iter().map(member).collect());
        scheduler.lock().members.insert(self.id.0, self.number);
        self.open(scheduler, boot_id);
    }

    fn open(&mut self, scheduler: &Shared, boot_id: u64) {
        let (machine, own, incarnation) = (self.machine(), self.id, self.incarnation());
        let mut scheduler = scheduler.lock();
        let formed = (0..PD_MEMBERS).map(|number| {
            let id = PeerId(number as u64 + 1);
            address(id, &Machine::Pd(number).address())
        });
        let members = self
            .joined_members
            .clone()
            .unwrap_or_else(|| formed.collect());
        let mut config = Config::new(
            own,
            members,
            boot_id,
            scheduler.rngs.machine(machine).draw(),
        );
        config.bootstrap.borders = self.split_keys.clone();
        config.log.keep_entries = KEEP_ENTRIES;
        config.log.chunk_bytes = CHUNK_BYTES;
        config.gc.life = self.gc_life;
        if self.merges {
            config.schedule.merge_pause = MERGE_PAUSE;
            config.schedule.keep_borders = KEEP_BORDERS;
        }
        let log =
            LogStore::open(Arc::new(self.raft.clone()), CACHE_BYTES).expect("the log store opens");
        let used = self.directory.1;
        self.directory.1 = true;
        let start = if used {
            Start::Restart
        } else {
            Start::Bootstrap
        };
        let now = scheduler.clock(machine);
        match Member::open(
            config,
            incarnation,
            Arc::new(self.kv.clone()),
            log,
            start,
            now,
        ) {
            Ok(member) => {
                let next_tick = now.moment.after(TICK);
                self.process = Some(Process {
                    boot_id,
                    member,
                    inbox: VecDeque::new(),
                    phase: Phase::Idle,
                    next_tick,
                    installed: 0,
                });
                scheduler.after(TICK, Event::Pd(self.number, boot_id, PdEvent::Tick));
            }
            Err(error) => scheduler.violated(format!("{machine} cannot open: {error}")),
        }
    }

    /// Wipes the directory of a stopped machine, which restarts under its old id or as a new
    /// member.
    pub fn lose_disks(&mut self, as_new: bool) {
        self.kv = Memory::new(FAMILIES.len());
        self.raft = Memory::new(yadkv_consensus::FAMILIES.len());
        self.directory = (self.directory.0 + 1, false);
        if as_new {
            self.former = Some(self.id);
            self.joined_members = None;
        }
    }

    /// Gives a stopped machine a new directory with a rebuilt PD's first member.
    pub fn rebuild(&mut self, scheduler: &Shared, state: State) -> Result<(), String> {
        self.lose_disks(false);
        self.id = state.member();
        let members = vec![address(self.id, &self.machine().address())];
        self.joined_members = Some(members.clone());
        scheduler.lock().members.insert(self.id.0, self.number);
        let log =
            LogStore::open(Arc::new(self.raft.clone()), CACHE_BYTES).expect("the log store opens");
        state
            .install(&Config::new(self.id, members, 0, 0), &self.kv, &log)
            .map_err(|error| error.to_string())
    }

    fn disks(&self) -> Disks<'_> {
        Disks {
            kv: &self.kv,
            raft: &self.raft,
        }
    }

    /// Kills the process, losing a random suffix of its unsynced writes.
    pub fn kill(&mut self, scheduler: &Shared, power_loss: bool) {
        lifecycle::end(scheduler, self.machine(), self.disks(), power_loss);
        self.powered = !power_loss;
        drop(self.process.take());
    }

    /// Handles one event.
    pub fn step(
        &mut self,
        scheduler: &Shared,
        boot_id: u64,
        event: PdEvent,
        observer: &mut dyn Observer,
    ) {
        if let PdEvent::Joined(joined) = &event {
            return self.joined(scheduler, boot_id, joined);
        }
        if self
            .process
            .as_ref()
            .is_none_or(|process| process.boot_id != boot_id)
        {
            return;
        }
        let is_tick = matches!(event, PdEvent::Tick);
        match event {
            PdEvent::Tick => {
                scheduler
                    .lock()
                    .after(TICK, Event::Pd(self.number, boot_id, PdEvent::Tick));
                self.wake(scheduler);
            }
            PdEvent::Handle => self.handle(scheduler),
            PdEvent::Round => self.make_round(scheduler),
            PdEvent::LogWritten => self.write_log(scheduler),
            PdEvent::LogSynced => {
                self.log_synced(scheduler);
                self.count_snapshots(scheduler);
            }
            PdEvent::Flushed(index) => {
                self.kv.sync().expect("no engine error is injected");
                self.input(scheduler, Input::Durable(index));
            }
            // Handled above.
            PdEvent::Joined(_) => {}
        }
        if let Some(process) = &self.process {
            let term = process.member.term().0;
            scheduler.lock().terms.insert(self.machine(), term);
            observer.after_pd(scheduler, self.number, &process.member, &self.kv);
        }
        if is_tick {
            self.recount(scheduler);
        }
    }

    /// Checks the schedulers' incremental counts against a recount.
    fn recount(&self, scheduler: &Shared) {
        let process = self.process.as_ref();
        if let Some(wrong) = process.and_then(|process| process.member.projection_mismatch()) {
            let violation = format!("{} has wrong scheduler counts: {wrong}", self.machine());
            scheduler.lock().violated(violation);
        }
    }

    fn count_snapshots(&mut self, scheduler: &Shared) {
        let Some(process) = &mut self.process else {
            return;
        };
        let installed = process.member.snapshot_stats().installed;
        let new = installed - std::mem::replace(&mut process.installed, installed);
        if new > 0 {
            let mut scheduler = scheduler.lock();
            scheduler.pd_snapshots += new;
            let index = process.member.cluster().applied().0;
            crate::note!(
                scheduler,
                "pd{} installed a snapshot at {index}",
                self.number
            );
        }
    }

    /// Handles a message from the network.
    pub fn receive(&mut self, scheduler: &Shared, message: Message) {
        let machine = self.machine();
        if !self.powered {
            return;
        }
        match message {
            Message::Raft(envelope) => {
                let from = envelope.from.map_or(0, |peer| peer.id);
                let process = self.process.as_ref();
                if process.is_some_and(|process| process.member.has_removed(PeerId(from))) {
                    let mut scheduler = scheduler.lock();
                    let sender = Machine::Pd(scheduler.members.get(&from).copied().unwrap_or(0));
                    return scheduler.send(machine, sender, Message::Removed(from));
                }
                self.input(scheduler, Input::Raft(envelope));
            }
            Message::Removed(member) if member == self.id.0 => {
                self.input(scheduler, Input::Removed);
            }
            Message::PdCall(call, request, passed_on) => {
                let Some(process) = &self.process else {
                    let refused =
                        RpcResult::Failed(CallError::NotSent("connection refused".into()));
                    return scheduler.lock().respond(machine, call, refused);
                };
                let reply = reply(
                    scheduler.clone(),
                    machine,
                    process.boot_id,
                    call,
                    request.clone(),
                    passed_on,
                );
                self.input(scheduler, Input::Request(*request, reply));
            }
            _ => {}
        }
    }

    /// Submits an admin command. Its result is only traced.
    pub fn order(&mut self, scheduler: &Shared, order: AdminCommand) {
        let (machine, shared) = (self.machine(), scheduler.clone());
        let reply = Box::new(move |answer: Result<(), RequestError>| {
            let mut scheduler = shared.lock();
            crate::note!(scheduler, "{machine}: {order:?}: {answer:?}");
        });
        self.input(scheduler, Input::Admin(order, reply));
    }

    /// Submits a request. Its response is only traced.
    pub fn ask(&mut self, scheduler: &Shared, request: impl FnOnce(u64) -> PdRequest) {
        let process = self.process.as_ref();
        let Some(cluster) = process.and_then(|process| process.member.cluster_id()) else {
            return;
        };
        let (machine, shared) = (self.machine(), scheduler.clone());
        let reply = Box::new(move |answer: Result<PdResponse, RequestError>| {
            let mut scheduler = shared.lock();
            crate::note!(scheduler, "{machine}: {answer:?}");
        });
        self.input(scheduler, Input::Request(request(cluster.0), reply));
    }

    fn input(&mut self, scheduler: &Shared, input: Input) {
        if let Some(process) = &mut self.process {
            process.inbox.push_back(input);
            self.wake(scheduler);
        }
    }

    fn wake(&mut self, scheduler: &Shared) {
        let Some(process) = &mut self.process else {
            return;
        };
        if matches!(process.phase, Phase::Idle) {
            process.phase = Phase::Scheduled;
            let mut scheduler = scheduler.lock();
            let delay = scheduler
                .rngs
                .machine(Machine::Pd(self.number))
                .micros(5, 40);
            scheduler.after(
                delay,
                Event::Pd(self.number, process.boot_id, PdEvent::Handle),
            );
        }
    }

    fn later(&self, scheduler: &mut Scheduler, delay: Duration, event: PdEvent) {
        let boot_id = self.process.as_ref().map_or(0, |process| process.boot_id);
        scheduler.after(delay, Event::Pd(self.number, boot_id, event));
    }

    fn handle(&mut self, scheduler: &Shared) {
        let now = scheduler.lock().clock(self.machine());
        let Some(process) = &mut self.process else {
            return;
        };
        for input in std::mem::take(&mut process.inbox) {
            process.member.handle(input, now);
        }
        if now.moment >= process.next_tick {
            process.member.handle(Input::Tick, now);
            process.next_tick = now.moment.after(TICK);
        }
        let mut scheduler = scheduler.lock();
        // The thread may be descheduled here for longer than its lease.
        let may_pause = !scheduler.steady;
        let random = scheduler.rngs.machine(Machine::Pd(self.number));
        let delay = if random.chance(2) && may_pause {
            random.millis(50, 900)
        } else {
            random.micros(2, 20)
        };
        self.later(&mut scheduler, delay, PdEvent::Round);
    }

    fn make_round(&mut self, scheduler: &Shared) {
        let now = scheduler.lock().clock(self.machine());
        let Some(process) = &mut self.process else {
            return;
        };
        while process.member.pending() {
            let round = match process.member.round(now) {
                Ok(Some(round)) => Some(round),
                Ok(None) => continue,
                Err(error) => {
                    return scheduler
                        .lock()
                        .violated(format!("pd{}: {error}", self.number));
                }
            };
            if let Some(mut round) = round {
                if round.installs_snapshot()
                    && let Some(trap) = self.trap.take()
                {
                    spring(scheduler, Machine::Pd(self.number), trap);
                }
                let batch = std::mem::take(&mut round.batch);
                let send_now = std::mem::take(&mut round.send_now);
                process.phase = Phase::Writing(Box::new((round, batch)));
                self.send(scheduler, send_now);
                let mut scheduler = scheduler.lock();
                let delay = scheduler
                    .rngs
                    .machine(Machine::Pd(self.number))
                    .micros(10, 60);
                return self.later(&mut scheduler, delay, PdEvent::LogWritten);
            }
        }
        self.finish_turn(scheduler);
    }

    fn write_log(&mut self, scheduler: &Shared) {
        let machine = self.machine();
        let Some(process) = &mut self.process else {
            return;
        };
        let Phase::Writing(writing) = std::mem::replace(&mut process.phase, Phase::Idle) else {
            return;
        };
        let (round, batch) = *writing;
        let sync = round.must_sync;
        process.phase = Phase::Syncing(Box::new(round));
        if !batch.is_empty() {
            self.raft
                .write(batch, Durability::Buffered)
                .expect("no engine error is injected");
        }
        if !sync {
            return self.log_synced(scheduler);
        }
        let delay = fsync(scheduler, machine);
        self.later(&mut scheduler.lock(), delay, PdEvent::LogSynced);
    }

    fn log_synced(&mut self, scheduler: &Shared) {
        let now = scheduler.lock().clock(self.machine());
        let Some(process) = &mut self.process else {
            return;
        };
        let Phase::Syncing(round) = std::mem::replace(&mut process.phase, Phase::Scheduled) else {
            return;
        };
        if round.must_sync {
            self.raft.sync().expect("no engine error is injected");
        }
        match process.member.persisted(*round, now) {
            Ok(messages) => self.send(scheduler, messages),
            Err(error) => {
                return scheduler
                    .lock()
                    .violated(format!("pd{}: {error}", self.number));
            }
        }
        self.later(
            &mut scheduler.lock(),
            Duration::from_micros(3),
            PdEvent::Round,
        );
    }

    /// Pushes operators, starts a requested flush, and schedules the next iteration if there is
    /// more input.
    fn finish_turn(&mut self, scheduler: &Shared) {
        let machine = self.machine();
        let clock = scheduler.lock().clock(machine);
        let now = clock.moment;
        let Some(process) = &mut self.process else {
            return;
        };
        process.phase = Phase::Idle;
        let pushes = process.member.take_pushes();
        if let Some(index) = process.member.flush(clock) {
            let flushed = Event::Pd(self.number, process.boot_id, PdEvent::Flushed(index));
            let delay = fsync(scheduler, machine);
            scheduler.lock().after(delay, flushed);
        }
        let more = !process.inbox.is_empty() || now >= process.next_tick;
        {
            let mut scheduler = scheduler.lock();
            for (store, operator) in pushes {
                if let Some(number) = scheduler.stores.get(&store.0).copied() {
                    scheduler.send(
                        machine,
                        Machine::Store(number),
                        Message::Operator(Box::new(operator)),
                    );
                }
            }
        }
        if more {
            self.wake(scheduler);
        }
    }

    fn send(&self, scheduler: &Shared, envelopes: Vec<Envelope>) {
        let machine = self.machine();
        let mut scheduler = scheduler.lock();
        for envelope in envelopes {
            if let Some(violation) = (scheduler.probes.message)(&self.raft, &envelope) {
                scheduler.violated(violation);
            }
            let to = envelope.to.map_or(0, |peer| peer.id);
            let Some(to) = scheduler.members.get(&to).copied().map(Machine::Pd) else {
                continue;
            };
            let quiet = envelope.message.as_ref().is_some_and(is_heartbeat);
            if !quiet {
                crate::note!(
                    scheduler,
                    "{machine} -> {to} {}",
                    crate::model::trace::raft(&envelope)
                );
            }
            scheduler.send(machine, to, Message::Raft(envelope));
        }
    }
}

fn address(id: PeerId, address: &str) -> MemberAddress {
    MemberAddress {
        id,
        name: format!("pd-{id}"),
        client_url: format!("http://{address}"),
        peer_url: format!("http://{address}"),
        is_learner: false,
    }
}

/// Sends a join request to the other members in turn until one accepts it.
async fn join(scheduler: Shared, number: usize, boot_id: u64, request: JoinMemberRequest) {
    let machine = Machine::Pd(number);
    for other in (0..PD_MEMBERS).cycle().filter(|other| *other != number) {
        let rpc_request = RpcRequest::Pd(request.clone().into());
        let asked = call(
            &scheduler,
            machine,
            Machine::Pd(other),
            rpc_request,
            JOIN_TIMEOUT,
        );
        if let RpcResult::Pd(answer) = asked.await
            && let PdResponse::JoinMember(joined) = *answer
        {
            let joined = Event::Pd(number, boot_id, PdEvent::Joined(Box::new(joined)));
            return scheduler.lock().after(Duration::ZERO, joined);
        }
        sleep(&scheduler, machine, JOIN_RETRY).await;
    }
}

/// Schedules the trap's crash after the state is replaced, at a random point of the log reset.
fn spring(scheduler: &Shared, machine: Machine, trap: InstallTrap) {
    let end = if trap.power_loss {
        Action::PowerLoss(machine, trap.downtime)
    } else {
        Action::Crash(machine, trap.downtime)
    };
    let mut scheduler = scheduler.lock();
    let at = scheduler.rngs.machine(machine).micros(0, 1500);
    scheduler.after(at, Event::Nemesis(Step::Follow(end)));
}

/// Returns a callback that sends the response or forwards the call to the leader.
fn reply(
    scheduler: Shared,
    machine: Machine,
    boot_id: u64,
    call: u64,
    request: Box<PdRequest>,
    passed_on: bool,
) -> Reply {
    Box::new(move |answer: Result<PdResponse, RequestError>| {
        let mut scheduler = scheduler.lock();
        if scheduler.boot_id(machine) != boot_id {
            return;
        }
        let stream = matches!(
            *request,
            PdRequest::Tso(_) | PdRequest::RegionHeartbeat(_) | PdRequest::QueryRegion(_)
        );
        let answer = match answer {
            Ok(response) => RpcResult::Pd(Box::new(response)),
            Err(RequestError::NotLeader { leader: Some(url) }) if !passed_on && !stream => {
                if let Some(leader) = Machine::at(&url) {
                    return scheduler.send(machine, leader, Message::PdCall(call, request, true));
                }
                RpcResult::Failed(CallError::Lost("the leader's address is unknown".into()))
            }
            Err(refusal @ (RequestError::NotLeader { .. } | RequestError::Unavailable(_))) => {
                RpcResult::Failed(CallError::Lost(refusal.to_string()))
            }
            Err(refusal) => RpcResult::Failed(CallError::Refused(refusal.to_string())),
        };
        scheduler.respond(machine, call, answer);
    })
}
