//! The discrete-event scheduler: global virtual time, the event queue, and the state that all
//! machines share.
//!
//! Events run in time order, and simultaneous ones in the order in which they were scheduled, so a
//! run depends only on its seed. The events of a paused machine are deferred, and hosts drop those
//! of a process that has exited.
//!
//! A machine's monotonic clock never goes backwards, but its wall clock may jump.

use crate::calls::Calls;
use crate::chronicle::Happening;
use crate::network::Network;
use crate::random::{Places, Random};
use crate::store::companion::MEMBERS;
use crate::tasks::Timer;
use crate::trace::Trace;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::pdpb::RegionHeartbeatResponse;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{Envelope, JoinMemberResponse, SnapshotChunk};
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{ConfChangeTask, MergeTask, SizeCheckTask};
use yadkv_storage_core::raftstore::snapshot::send::SendTask;
use yadkv_storage_core::raftstore::task::AllocatedSplit;
use yadkv_storage_core::request::describe;

/// The true wall clock at the start of a run, in Unix milliseconds.
pub const EPOCH_MS: u64 = 1_700_000_000_000;
/// The maximum error of a store's wall clock.
pub const SKEW_MAX_MS: i64 = 2500;

/// A simulated machine, numbered from 0 within its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Machine {
    Pd(usize),
    Store(usize),
    Client(usize),
}

impl fmt::Display for Machine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pd(number) => write!(formatter, "pd{number}"),
            Self::Store(number) => write!(formatter, "store{number}"),
            Self::Client(number) => write!(formatter, "client{number}"),
        }
    }
}

impl Machine {
    /// Returns the machine's listen address.
    pub fn address(self) -> String {
        match self {
            Self::Pd(_) => format!("{self}:2379"),
            _ => format!("{self}:20160"),
        }
    }

    /// Returns a number that is unique across all kinds of machine.
    pub fn number(self) -> u64 {
        match self {
            Self::Pd(number) => 3 * number as u64,
            Self::Store(number) => 3 * number as u64 + 1,
            Self::Client(number) => 3 * number as u64 + 2,
        }
    }

    /// Parses a listen address, with or without `http://`.
    pub fn at(address: &str) -> Option<Self> {
        let address = address.trim_start_matches("http://");
        let host = address.split(':').next()?;
        if let Some(number) = host.strip_prefix("pd") {
            return number.parse().ok().map(Self::Pd);
        }
        host.strip_prefix("store")?.parse().ok().map(Self::Store)
    }
}

/// A network message.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most are the largest")]
pub enum Message {
    /// A Raft message between stores or between PD members.
    Raft(Envelope),
    /// An RPC to a store, with its id.
    StoreCall(u64, Box<StoreRequest>),
    /// An RPC to PD, with its id and whether another member has forwarded it.
    PdCall(u64, Box<PdRequest>, bool),
    /// All chunks of a snapshot.
    Snapshot(Box<Transit>),
    /// The result of a snapshot that this machine sent.
    SnapshotEnd(Transfer, bool),
    /// Notifies the PD member with this id of its removal.
    Removed(u64),
    /// An operator that the placement driver pushes to a store.
    Operator(Box<RegionHeartbeatResponse>),
}

/// Identifies a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub from: Machine,
    /// The sender's boot id.
    pub life: u64,
    pub region: RegionId,
    /// The receiving peer.
    pub to: PeerId,
    /// A unique number.
    pub id: u64,
}

/// A snapshot in flight.
#[derive(Debug)]
pub struct Transit {
    pub transfer: Transfer,
    pub chunks: Vec<SnapshotChunk>,
}

/// The result of an RPC.
#[derive(Debug)]
pub enum Answer {
    Store(Box<StoreResponse>),
    Pd(Box<PdResponse>),
    Failed(CallError),
}

/// A step of a store's process.
#[derive(Debug)]
pub enum StoreEvent {
    /// The store has its id and opens its regions.
    Open,
    /// A worker's tick is due.
    Tick(usize),
    /// A worker drains its inbox and collects its `Ready`s.
    Loop(usize),
    /// A worker's batch reaches the log file.
    LogWritten(usize),
    /// A worker's batch reaches the disk.
    LogSynced(usize),
    /// A worker's background sync has finished, covering this many batches.
    SyncEnded(usize, u64),
    /// The apply thread builds a batch from its queue.
    ApplyPrepare,
    /// The apply batch reaches the data engine.
    ApplyWritten,
    /// The apply thread sends its responses.
    ApplyFinished,
    /// A read or transaction command takes its next step.
    Read(u64),
    /// PD has returned the bootstrap regions.
    Create(Vec<Region>),
    /// All regions send heartbeats to a new PD leader.
    ReportAll,
    /// A leader transfer is requested.
    Transfer(u64, Peer),
    /// A manual split is requested.
    Cut(u64, Bytes),
    /// PD has allocated the ids for a split.
    Split(Box<AllocatedSplit>),
    /// The report of the split that produced this region version has finished or failed.
    SplitReported(RegionId, u64),
    /// A flush has made these applied indexes durable.
    Flushed(Vec<(RegionId, Index)>),
    /// A region's size check runs.
    Look(Box<SizeCheckTask>),
    /// A replica's data is hashed for a consistency check.
    Digest(Box<DigestTask>),
    /// The data engine flushes on its own.
    Flush,
    /// The Raft logs have grown too large.
    ShortenLogs,
    /// A membership change is requested.
    ChangePeers(u64, Box<ConfChangeTask>),
    /// A snapshot is read and sent.
    SendSnapshot(Box<SendTask>),
    /// A snapshot transfer times out.
    SnapshotLate(Transfer),
    /// Snapshot installations and peer destructions take their next step.
    MoveStep,
    /// The store polls for corrupt files.
    LookForDamage,
    /// The store deletes corrupt files that no replica needs.
    Sweep,
    /// PD has returned a region's descriptor.
    Located(Box<Region>, Moment),
    /// PD no longer knows a region, and has returned the one that contains its start key.
    Vanished(RegionId, Box<Region>),
    /// A region is woken so that it acquires a lease.
    Rouse(RegionId),
    /// A merge is requested.
    Merge(RegionId, Box<MergeTask>),
    /// A waiting request gets its timestamp from PD, or 0 on failure.
    Told(Box<PendingLookup>, u64),
}

/// A step of a placement driver's process.
#[derive(Debug)]
pub enum PdEvent {
    /// The tick is due.
    Tick,
    /// The member handles its inbox.
    Handle,
    /// The member collects its next `Ready`.
    Round,
    /// The batch reaches the log file.
    LogWritten,
    /// The batch reaches the disk.
    LogSynced,
    /// The state engine is durable up to this index.
    Flushed(Index),
    /// The join request has succeeded.
    Joined(Box<JoinMemberResponse>),
}

/// An entry of the event queue.
#[derive(Debug)]
pub enum Event {
    /// A step of a store, with its number and boot id.
    Store(usize, u64, StoreEvent),
    /// A step of a PD member, with its number and boot id.
    Pd(usize, u64, PdEvent),
    /// A message arrives.
    Arrive(Machine, Box<Message>),
    /// An RPC response arrives.
    Answered(u64, Answer),
    /// An RPC times out.
    TimedOut(u64),
    /// A sleeping task wakes.
    Wake(Machine, u64),
    /// A step of the nemesis.
    Nemesis(crate::nemesis::Step),
}

impl Event {
    fn machine(&self) -> Option<Machine> {
        match self {
            Self::Store(number, ..) => Some(Machine::Store(*number)),
            Self::Pd(number, ..) => Some(Machine::Pd(*number)),
            Self::Arrive(machine, _) | Self::Wake(machine, _) => Some(*machine),
            _ => None,
        }
    }
}

/// The deviation of a machine's clocks from true time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// The monotonic clock at the start of the run, in nanoseconds.
    pub boot: u64,
    /// The rate error of the monotonic clock.
    pub drift_ppm: i64,
    /// The offset of the wall clock.
    pub skew_ms: i64,
}

/// State that machines, tasks and replies share.
pub struct Scheduler {
    /// The true time since the start of the run, in nanoseconds.
    pub now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Event>,
    /// The RNG for setting up the cluster and its clients.
    pub random: Random,
    /// The RNGs for delays, message loss and disk behaviour.
    pub places: Places,
    /// The RNG of the current fault or action.
    pub dice: Random,
    pub network: Network,
    /// A machine without an entry has exact clocks.
    pub clocks: BTreeMap<Machine, Clock>,
    /// Paused machines and the times at which they resume.
    pub paused: BTreeMap<Machine, u64>,
    /// Machines whose syncs take longer.
    pub slow_disks: BTreeMap<Machine, Duration>,
    /// Machines whose data engine stalls at random, for reads and apply.
    pub slow_data: BTreeSet<Machine>,
    /// Disables long pauses of read threads, for tests that measure time.
    pub steady: bool,
    /// The time until which each machine's apply thread is stalled.
    pub stalled_apply: BTreeMap<Machine, u64>,
    /// The time until which each machine delays evaluated commands.
    pub held_verdicts: BTreeMap<Machine, u64>,
    /// The time until which each machine has commands waiting for evaluation. One of them may be a
    /// woken lock waiter.
    pub to_judge: BTreeMap<Machine, u64>,
    /// Each machine's boot id. Responses from earlier ones are dropped.
    pub lives: BTreeMap<Machine, u64>,
    /// Each PD member's current term.
    pub terms: BTreeMap<Machine, u64>,
    /// The machine number of each store id, including stores that lost their disks.
    pub stores: BTreeMap<u64, usize>,
    /// The machine number of each PD member id, including former ids.
    pub members: BTreeMap<u64, usize>,
    /// Ids of stores whose disks were lost.
    pub lost_stores: BTreeSet<u64>,
    /// The id and version of each merged source region.
    pub merged: BTreeSet<(RegionId, u64)>,
    /// The id and version of each region whose merge was rolled back.
    pub rolled_back: BTreeSet<(RegionId, u64)>,
    /// Consistency checks that compared at least two replicas.
    pub compared: usize,
    /// The number of messages that replicas sent because they had lost their leader.
    pub missed_leaders: usize,
    /// Requests that stores have accepted and not answered, in arrival order: the store, its boot
    /// id and the request's name.
    pub unanswered: BTreeMap<u64, (Machine, u64, &'static str)>,
    /// Proposals that thrifty replication deferred for a follower.
    pub put_off: u64,
    /// Snapshots that placement drivers installed.
    pub pd_snapshots: u64,
    /// RPCs in flight.
    pub calls: Calls,
    /// Sleeping tasks.
    pub timers: BTreeMap<u64, Timer>,
    next_id: u64,
    pub trace: Trace,
    /// The events for the failure report, with times in nanoseconds.
    pub chronicle: Vec<(u64, Happening)>,
    /// Tasks to start.
    pub spawned: Vec<(Machine, futures::future::BoxFuture<'static, ()>)>,
    /// The first invariant violation.
    pub violation: Option<String>,
}

/// A shared handle to the scheduler.
pub type Shared = Arc<Mutex<Scheduler>>;

impl Scheduler {
    pub fn new(seed: u64) -> Self {
        Self {
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            random: Random::new(seed),
            places: Places::new(seed, 0),
            dice: Random::new(seed),
            network: Network::default(),
            clocks: BTreeMap::new(),
            paused: BTreeMap::new(),
            slow_disks: BTreeMap::new(),
            slow_data: BTreeSet::new(),
            steady: false,
            stalled_apply: BTreeMap::new(),
            held_verdicts: BTreeMap::new(),
            to_judge: BTreeMap::new(),
            lives: BTreeMap::new(),
            terms: BTreeMap::new(),
            stores: BTreeMap::new(),
            members: (0..MEMBERS)
                .map(|number| (number as u64 + 1, number))
                .collect(),
            lost_stores: BTreeSet::new(),
            merged: BTreeSet::new(),
            rolled_back: BTreeSet::new(),
            compared: 0,
            missed_leaders: 0,
            unanswered: BTreeMap::new(),
            put_off: 0,
            pd_snapshots: 0,
            calls: Calls::default(),
            timers: BTreeMap::new(),
            next_id: 0,
            trace: Trace::default(),
            chronicle: Vec::new(),
            spawned: Vec::new(),
            violation: None,
        }
    }

    /// Schedules an event.
    pub fn after(&mut self, delay: Duration, event: Event) {
        let at = self.now + delay.as_nanos() as u64;
        self.sequence += 1;
        self.queue.insert((at, self.sequence), event);
    }

    // ANCHOR: next-event
    /// Pops the next event and advances time to it. Events of paused machines are rescheduled.
    pub fn next_event(&mut self) -> Option<Event> {
        loop {
            let ((at, _), event) = self.queue.pop_first()?;
            self.now = self.now.max(at);
            let until = event
                .machine()
                .and_then(|machine| self.paused.get(&machine).copied());
            match until {
                Some(until) if until > self.now => {
                    self.sequence += 1;
                    self.queue.insert((until, self.sequence), event);
                }
                _ => return Some(event),
            }
        }
    }
    // ANCHOR_END: next-event

    /// Returns a unique id.
    pub fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Reads a machine's monotonic clock.
    pub fn moment(&self, machine: Machine) -> Moment {
        let clock = self.clocks.get(&machine).copied().unwrap_or_default();
        let drift = (self.now as i64 / 1_000_000).saturating_mul(clock.drift_ppm);
        Moment((clock.boot + self.now).saturating_add_signed(drift))
    }

    /// Reads a machine's monotonic and wall clocks.
    pub fn clock(&self, machine: Machine) -> Now {
        let skew = self.clocks.get(&machine).map_or(0, |clock| clock.skew_ms);
        Now {
            moment: self.moment(machine),
            wall_ms: (EPOCH_MS + self.now / 1_000_000).saturating_add_signed(skew),
        }
    }

    /// Returns a machine's current boot id.
    pub fn life(&self, machine: Machine) -> u64 {
        self.lives.get(&machine).copied().unwrap_or(0)
    }

    /// Sends a message; the network decides when, whether and how often it arrives.
    pub fn send(&mut self, from: Machine, to: Machine, message: Message) {
        match message {
            Message::Raft(envelope) => {
                let transfers = envelope
                    .message
                    .as_ref()
                    .is_some_and(|m| m.kind == crate::network::TIMEOUT_NOW);
                let delays = self
                    .network
                    .raft(self.places.link(from, to), from, to, transfers);
                if delays.is_empty() {
                    crate::note!(
                        self,
                        "{from} -> {to} lost {}",
                        crate::trace::raft(&envelope)
                    );
                }
                for delay in delays {
                    self.after(
                        delay,
                        Event::Arrive(to, Box::new(Message::Raft(envelope.clone()))),
                    );
                }
            }
            other => {
                let link = self.places.link(from, to);
                let Some(mut delay) = self.network.call(link, from, to) else {
                    return;
                };
                if let Message::StoreCall(_, request) = &other
                    && describe(request).is_some_and(|(kind, _)| kind.is_txn_command())
                {
                    delay += self.network.late(link);
                }
                self.after(delay, Event::Arrive(to, Box::new(other)));
            }
        }
    }

    /// Sends an RPC response to the caller.
    pub fn answer(&mut self, from: Machine, call: u64, answer: Answer) {
        let Some(caller) = self.calls.caller(call) else {
            return;
        };
        if let Some(delay) = self
            .network
            .call(self.places.link(from, caller), from, caller)
        {
            self.after(delay, Event::Answered(call, answer));
        }
    }

    /// Appends an entry to the event log.
    pub fn tell(&mut self, what: Happening) {
        self.chronicle.push((self.now, what));
    }

    /// Records an invariant violation. Only the first is kept.
    pub fn violated(&mut self, law: String) {
        crate::note!(self, "VIOLATION {law}");
        self.violation.get_or_insert(law);
    }
}
