//! The discrete-event scheduler: global virtual time, the event queue, and the state that all
//! machines share.
//!
//! Events run in time order, and simultaneous ones in the order in which they were scheduled, so a
//! run depends only on its seed. The events of a paused machine are deferred, and hosts drop those
//! of a process that has exited.
//!
//! A machine's monotonic clock never goes backwards, but its wall clock may jump.

use crate::model::event::{Event, Message, RpcResult};
use crate::model::event_log::LoggedEvent;
use crate::model::machine::{Clock, EPOCH_MS, Machine, PD_MEMBERS};
use crate::model::network::Network;
use crate::model::probes::Probes;
use crate::model::random::{Generators, Random};
use crate::model::trace::Trace;
use crate::model::waiters::{Calls, Timer};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::{Moment, Now};
use yadkv_storage_core::request::describe;

/// State that machines, tasks and replies share.
pub struct Scheduler {
    /// The true time since the start of the run, in nanoseconds.
    pub now: u64,
    sequence: u64,
    queue: BTreeMap<(u64, u64), Event>,
    /// The RNG for setting up the cluster and its clients.
    pub random: Random,
    /// The RNGs for delays, message loss and disk behaviour.
    pub rngs: Generators,
    /// The RNG of the current fault or action.
    pub fault_rng: Random,
    pub network: Network,
    /// A machine without an entry has exact clocks.
    pub clocks: BTreeMap<Machine, Clock>,
    /// Paused machines and the times at which they resume.
    pub paused: BTreeMap<Machine, u64>,
    /// Machines whose syncs take longer.
    pub slow_disks: BTreeMap<Machine, Duration>,
    /// Machines whose data engine stalls at random, for reads and apply.
    pub slow_data: BTreeSet<Machine>,
    /// Disables long pauses of read threads and of PD's thread, for tests that measure time.
    pub steady: bool,
    /// Makes scans pause for as long as several writes take, including those that ReadIndex has confirmed.
    pub slow_scans: bool,
    /// Gives the stores a capacity. Without one, any number of requests run side by side.
    pub capacity: Option<Capacity>,
    /// The number of requests that stores have served although their callers had gone.
    pub served_in_vain: u64,
    /// The time until which each machine's apply thread is stalled.
    pub stalled_apply: BTreeMap<Machine, u64>,
    /// The time until which each machine delays evaluated commands.
    pub delayed_commands: BTreeMap<Machine, u64>,
    /// The time until which each machine has commands waiting for evaluation. One of them may be a
    /// woken lock waiter.
    pub evaluating_until: BTreeMap<Machine, u64>,
    /// Each machine's boot id. Responses from earlier ones are dropped.
    pub boot_ids: BTreeMap<Machine, u64>,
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
    /// Snapshots that placement drivers installed.
    pub pd_snapshots: u64,
    /// RPCs in flight.
    pub calls: Calls,
    /// Sleeping tasks.
    pub timers: BTreeMap<u64, Timer>,
    next_id: u64,
    pub trace: Trace,
    /// The events for the failure report, with times in nanoseconds.
    pub event_log: Vec<(u64, LoggedEvent)>,
    /// Tasks to start.
    pub spawned: Vec<(Machine, futures::future::BoxFuture<'static, ()>)>,
    /// The first invariant violation.
    pub violation: Option<String>,
    pub probes: Probes,
}

/// What a store can do at once.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    pub scan_threads: usize,
    /// The time for which a scan occupies its thread.
    pub scan_time: Duration,
    pub applied_bytes_per_second: u64,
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
            rngs: Generators::new(seed, 0),
            fault_rng: Random::new(seed),
            network: Network::default(),
            clocks: BTreeMap::new(),
            paused: BTreeMap::new(),
            slow_disks: BTreeMap::new(),
            slow_data: BTreeSet::new(),
            steady: false,
            slow_scans: false,
            capacity: None,
            served_in_vain: 0,
            stalled_apply: BTreeMap::new(),
            delayed_commands: BTreeMap::new(),
            evaluating_until: BTreeMap::new(),
            boot_ids: BTreeMap::new(),
            terms: BTreeMap::new(),
            stores: BTreeMap::new(),
            members: (0..PD_MEMBERS)
                .map(|number| (number as u64 + 1, number))
                .collect(),
            lost_stores: BTreeSet::new(),
            merged: BTreeSet::new(),
            rolled_back: BTreeSet::new(),
            compared: 0,
            missed_leaders: 0,
            unanswered: BTreeMap::new(),
            pd_snapshots: 0,
            calls: Calls::default(),
            timers: BTreeMap::new(),
            next_id: 0,
            trace: Trace::default(),
            event_log: Vec::new(),
            spawned: Vec::new(),
            violation: None,
            probes: Probes::NONE,
        }
    }

    /// Schedules an event.
    pub fn after(&mut self, delay: Duration, event: Event) {
        let at = self
            .now
            .saturating_add(u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX));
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

    /// Returns the time of the next event.
    pub fn next_event_at(&self) -> Option<u64> {
        self.queue.first_key_value().map(|((at, _), _)| *at)
    }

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
    pub fn boot_id(&self, machine: Machine) -> u64 {
        self.boot_ids.get(&machine).copied().unwrap_or(0)
    }

    /// Sends a message; the network decides when, whether and how often it arrives.
    pub fn send(&mut self, from: Machine, to: Machine, message: Message) {
        match message {
            Message::Raft(envelope) => {
                let transfers = envelope
                    .message
                    .as_ref()
                    .is_some_and(|m| m.kind == crate::model::network::TIMEOUT_NOW);
                let delays = self
                    .network
                    .raft(self.rngs.link(from, to), from, to, transfers);
                if delays.is_empty() {
                    crate::note!(
                        self,
                        "{from} -> {to} lost {}",
                        crate::model::trace::raft(&envelope)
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
                let link = self.rngs.link(from, to);
                let Some(mut delay) = self.network.call(link, from, to) else {
                    return;
                };
                if let Message::StoreCall(_, _, request) = &other
                    && describe(request).is_some_and(|(kind, context)| {
                        kind.is_txn_command() || context.write_id.is_some()
                    })
                {
                    delay += self.network.late(link);
                }
                self.after(delay, Event::Arrive(to, Box::new(other)));
            }
        }
    }

    /// Sends an RPC response to the caller.
    pub fn respond(&mut self, from: Machine, call: u64, answer: RpcResult) {
        let Some(caller) = self.calls.caller(call) else {
            return;
        };
        if let Some(delay) = self
            .network
            .call(self.rngs.link(from, caller), from, caller)
        {
            self.after(delay, Event::Response(call, answer));
        }
    }

    /// Appends an entry to the event log.
    pub fn log_event(&mut self, what: LoggedEvent) {
        self.event_log.push((self.now, what));
    }

    /// Records an invariant violation. Only the first is kept.
    pub fn violated(&mut self, violation: String) {
        crate::note!(self, "VIOLATION {violation}");
        self.violation.get_or_insert(violation);
    }
}
