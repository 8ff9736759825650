//! A PD member: a Raft replica, plus the services that run while it is the leader.
//!
//! [`Member`] follows the Raft role and routes events. It has no logic of any service.
//!
//! ```text
//! Follower ──elected──▶ Elected ──entry of its term applied──▶ Leader
//!     ▲                    │                                     │
//!     └────────────────────┴──────── term or role changed ◀──────┘
//! ```
//!
//! For a **write**, [`Member::handle`] dispatches the request to a service, which queues a command.
//! [`Member::round`] proposes it, and a later round applies it and returns the result to the service.
//!
//! For a **read** or a timestamp, `handle` computes the response and holds it. `round` sends it if
//! the lease covers its later clock reading. Otherwise a read falls back to ReadIndex, and a
//! timestamp request waits for a lease.
//!
//! # Invariants
//!
//! - A leader serves nothing from its state until it has applied an entry of its own term.
//! - Every call gets exactly one response. A parked call waits for at most [`HOLD_MAX`].
//! - No input arrives between `round` and `persisted`, which the Raft node asserts.
//!
//! A failed write, a corrupt log or an entry from a newer release is [`Fatal`].
//! `tests/scenarios/failover` shows a leader change.

mod dispatch;
mod evidence;
mod input;
mod leader;
mod read;
mod write;

pub use input::{ConfigureReply, Input};
pub use leader::{LeaderState, Leadership};

use crate::clock::ClusterClock;
use crate::cluster::Cluster;
use crate::config::{Config, ConfigError, HOLD_MAX, MemberAddress, OnlineConfig};
use crate::error::{Fatal, OpenError, RequestError};
use crate::planted::{self, Planted};
use crate::replica::Replica;
use crate::replica::incarnation::MemberStatus;
use crate::replica::membership::Membership;
use crate::replica::ready::Round;
use crate::replica::snapshot::SnapshotStats;
use crate::replica::write::Callback;
use crate::service::call::Call;
use crate::service::parked::ParkedCalls;
use leader::Leader;
use std::sync::Arc;
use yadkv_consensus::{LogStore, Role, Start};
use yadkv_engine::Engine;
use yadkv_proto::id::{ClusterId, Index, PeerId, StoreId, Term};
use yadkv_proto::pause::TSO_BOUND_LEAD_MS;
use yadkv_proto::pdpb::RegionHeartbeatResponse;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::Envelope;

/// One member of the placement driver.
pub struct Member {
    replica: Replica,
    leadership: Leadership,
    parked: ParkedCalls,
}

impl Member {
    /// Opens a member on its state engine `kv`, opened with [`crate::FAMILIES`], and its log.
    ///
    /// `start` says whether the data directory is new; an existing log always means a restart. The
    /// incarnation is the directory's random nonzero id.
    pub fn open(
        config: Config,
        incarnation: u64,
        kv: Arc<dyn Engine>,
        log: LogStore,
        start: Start,
        now: Now,
    ) -> Result<Self, OpenError> {
        Ok(Self {
            replica: Replica::open(config, incarnation, kv, log, start, now)?,
            leadership: Leadership::Follower,
            parked: ParkedCalls::default(),
        })
    }

    /// Handles one input. The caller reads `now` before the call.
    pub fn handle(&mut self, input: Input, now: Now) {
        let now = self.read_clock(now);
        self.replica.observe_time(now);
        match input {
            Input::Tick => self.tick(now),
            Input::ContinueScheduling => self.if_leader(now, |leader| leader.schedule()),
            // `after_event` allocates them.
            Input::ContinueTimestamps => {}
            Input::Raft(envelope) => self.replica.step(envelope, now),
            Input::Request(request, reply) => self.serve(Call::Pd(request, reply), now),
            Input::Overview(reply) => self.serve(Call::Overview(reply), now),
            Input::Regions(from, reply) => self.serve(Call::Regions(from, reply), now),
            Input::Explain(region, reply) => self.serve(Call::Explain(region, reply), now),
            Input::DryRun(run, reply) => self.serve(Call::DryRun(run, reply), now),
            Input::Admin(command, reply) => self.serve(Call::Admin(command, reply), now),
            Input::Tune(tune, reply) => self.serve(Call::Tune(tune, reply), now),
            Input::Unreachable(member) => self.replica.report_unreachable(member),
            Input::Durable(index) => self.replica.on_flushed(index),
            Input::Resign => self.if_leader(now, |leader| leader.replica.resign(now)),
            Input::Removed => self.replica.on_removed(),
            Input::Announced(member, incarnation, address) => {
                self.replica.on_announced(member, incarnation, address)
            }
            Input::Ping(pong) => pong(),
            Input::Configure(config, reply) => reply(self.configure(*config, now)),
        }
        self.after_event(now);
    }

    /// Releases held responses, proposes queued commands, and returns what to write and send.
    ///
    /// The caller must read `now` after the last input. An older reading could fall within a lease
    /// that had expired by the time a response was computed.
    pub fn round(&mut self, now: Now) -> Result<Option<Round>, Fatal> {
        let now = self.read_clock(now);
        self.if_leader(now, |leader| leader.release());
        if self.parked.take_round_wakeup() {
            self.parked.wake();
            self.after_event(now);
        }
        if let Some(round) = self.replica.install_snapshot()? {
            return Ok(Some(round));
        }
        self.if_leader(now, write::propose);
        let Some(mut round) = self.replica.ready(now)? else {
            return Ok(None);
        };
        let applied = self.replica.apply(&mut round)?;
        if !applied.is_empty() {
            self.parked.wake();
            self.if_leader(now, |leader| write::on_applied(leader, applied));
            self.follow_role(now);
        }
        if let Some((ready, lost)) = round.take_reads() {
            self.if_leader(now, |leader| read::on_read_index(leader, ready, &lost));
        }
        self.replica.collect_messages(&mut round, now);
        Ok(Some(round))
    }

    /// Completes a round whose batch is written, and synced if required. Returns messages to send.
    pub fn persisted(&mut self, round: Round, now: Now) -> Result<Vec<Envelope>, Fatal> {
        let now = self.read_clock(now);
        if round.installs_snapshot() {
            self.parked.wake();
        }
        let mut messages = self.replica.persisted(round, now)?;
        self.after_event(now);
        messages.extend(self.replica.take_outbox());
        Ok(messages)
    }

    /// Returns whether [`Member::round`] has work to do.
    pub fn pending(&self) -> bool {
        self.replica.has_ready()
            || self.parked.needs_round()
            || self.leader_state().is_some_and(LeaderState::needs_round)
    }

    /// Returns the index up to which the state engine should be made durable, if that is due. The
    /// driver calls `Engine::sync` on any thread and then delivers [`Input::Durable`].
    pub fn flush(&mut self, now: Now) -> Option<Index> {
        self.replica.flush(now)
    }

    /// Takes the new instructions for region leaders, with their stores. The driver sends them on
    /// open heartbeat streams; an operator's step also reaches the next heartbeat response.
    pub fn take_pushes(&mut self) -> Vec<(StoreId, RegionHeartbeatResponse)> {
        match &mut self.leadership {
            Leadership::Leader(state) => state.services.scheduler.controller().take_pushes(),
            _ => Vec::new(),
        }
    }

    /// Returns whether the scheduler wants [`Input::ContinueScheduling`] as soon as no request is
    /// waiting. Without that input it continues at the next tick.
    pub fn has_scheduling_work(&self) -> bool {
        self.leader_state()
            .is_some_and(|state| state.services.scheduler.has_work())
    }

    /// Replaces the wall clock in `now` with the cluster clock. Every entry point that uses the time of day calls this first.
    fn read_clock(&mut self, now: Now) -> Now {
        let is_leader = matches!(self.leadership, Leadership::Leader(_));
        self.replica.clock_mut().read(now, is_leader)
    }

    fn tick(&mut self, now: Now) {
        self.replica.tick(now);
        self.follow_role(now);
        let timeout = match self.leadership {
            Leadership::Follower => self.not_leader(),
            Leadership::Leader(_) if !self.replica.is_confirmed() => evidence::UNCONFIRMED,
            _ => RequestError::Unavailable("the leader could not serve in time"),
        };
        self.parked.expire(now, &timeout);
        self.parked.wake();
        // A PD that has been rolled back must not schedule, or advance GC.
        if self.status() != MemberStatus::RolledBack {
            self.if_leader(now, |leader| leader.tick());
        }
    }

    fn configure(&mut self, config: OnlineConfig, now: Now) -> Result<(), ConfigError> {
        self.replica.configure(config)?;
        if let Leadership::Leader(state) = &mut self.leadership {
            state.services.scheduler.run_soon(now.moment);
        }
        Ok(())
    }

    fn serve(&mut self, call: Call, now: Now) {
        self.serve_until(call, now.moment.after(HOLD_MAX), now);
    }

    /// Serves a call locally, redirects it to the leader, parks it, or dispatches it.
    fn serve_until(&mut self, call: Call, deadline: Moment, now: Now) {
        if let Call::Pd(request, _) = &call
            && let Some(header) = request.header()
        {
            self.replica.observe_generation(header);
        }
        if self.status() == MemberStatus::Superseded {
            let reason = "this PD has been replaced by one that was rebuilt from the stores";
            return call.reject(RequestError::Unavailable(reason));
        }
        let call = match call {
            Call::Pd(request, reply) => match dispatch::serve_locally(&self.replica, &request) {
                Some(response) => return reply(response),
                None => Call::Pd(request, reply),
            },
            call => call,
        };
        if self.status() == MemberStatus::RolledBack {
            return call.reject(evidence::ROLLED_BACK);
        }
        if matches!(
            self.status(),
            MemberStatus::Lost | MemberStatus::Replaced | MemberStatus::Outdated
        ) {
            let reason = "this member is inactive (see its log): try another member";
            return call.reject(RequestError::Unavailable(reason));
        }
        match &self.leadership {
            Leadership::Follower => match self.replica.leader_url() {
                Some(url) => call.reject(RequestError::NotLeader { leader: Some(url) }),
                None => self.parked.park(call, deadline),
            },
            Leadership::Elected { .. } => self.parked.park(call, deadline),
            Leadership::Leader(_) if self.cluster().id().is_none() => {
                self.parked.park(call, deadline)
            }
            Leadership::Leader(_) => {
                self.if_leader(now, |leader| dispatch::dispatch(leader, call, deadline))
            }
        }
    }

    /// Follows role changes, retries parked calls and allocates timestamps.
    fn after_event(&mut self, now: Now) {
        self.follow_role(now);
        self.replica.report_snapshot_failures();
        if self.parked.take_wakeup() {
            for _ in 0..self.parked.len() {
                let Some((call, deadline)) = self.parked.pop() else {
                    break;
                };
                self.serve_until(call, deadline, now);
            }
        }
        self.if_leader(now, |leader| {
            let (services, ctx) = &mut leader.services();
            services.tso.allocate(ctx);
        });
    }

    /// Updates the leadership from the Raft role. A new term always passes through `Follower`.
    fn follow_role(&mut self, now: Now) {
        let leads = self.replica.node().role() == Role::Leader;
        let term = self.replica.node().term();
        let held = match &self.leadership {
            Leadership::Follower => None,
            Leadership::Elected { term, .. } => Some(*term),
            Leadership::Leader(state) => Some(state.term),
        };
        // Another leader may have served between two terms of this member, so its ids and timestamp bound are void.
        if held.is_some() && (!leads || held != Some(term)) {
            self.step_down();
        }
        match &self.leadership {
            Leadership::Follower if leads => {
                let tso_bound_ms = self.cluster().tso_bound_ms();
                self.leadership = Leadership::Elected { term, tso_bound_ms };
                self.parked.wake();
            }
            Leadership::Follower
                if !self.parked.is_empty() && self.replica.node().leader().is_some() =>
            {
                self.parked.wake()
            }
            _ => {}
        }
        // Only an applied entry of its own term proves that the leader has applied all earlier commits. A sole
        // member may apply it before the role change is observed.
        if matches!(self.leadership, Leadership::Elected { .. })
            && self.cluster().applied().1 == term
        {
            self.start_serving(now);
        }
    }

    fn start_serving(&mut self, now: Now) {
        let Leadership::Elected { term, tso_bound_ms } = self.leadership else {
            unreachable!("only an elected member starts to serve");
        };
        assert_eq!(
            self.cluster().applied().1,
            term,
            "an own-term entry was applied"
        );
        // The bound at the election may lack the predecessor's last raise, below which timestamps have been issued.
        let early = planted::is(Planted::TsoBoundReadTooEarly);
        let bound = if early {
            tso_bound_ms
        } else {
            self.cluster().tso_bound_ms()
        };
        self.replica
            .clock_mut()
            .lead(bound.saturating_sub(TSO_BOUND_LEAD_MS));
        let state = LeaderState::new(&self.replica, term, bound, now);
        self.leadership = Leadership::Leader(Box::new(state));
        self.if_leader(now, |leader| leader.start());
        self.parked.wake();
    }

    fn step_down(&mut self) {
        let previous = std::mem::replace(&mut self.leadership, Leadership::Follower);
        if let Leadership::Leader(state) = previous {
            state.step_down(&self.not_leader());
        }
        self.parked.wake();
    }

    fn not_leader(&self) -> RequestError {
        RequestError::NotLeader {
            leader: self.replica.leader_url(),
        }
    }

    /// Runs `action` if this member is a serving leader.
    fn if_leader(&mut self, now: Now, action: impl FnOnce(&mut Leader<'_>)) {
        if let Leadership::Leader(state) = &mut self.leadership {
            action(&mut Leader {
                state,
                replica: &mut self.replica,
                parked: &mut self.parked,
                now,
            });
        }
    }

    fn leader_state(&self) -> Option<&LeaderState> {
        match &self.leadership {
            Leadership::Leader(state) => Some(state),
            _ => None,
        }
    }
}

/// Status for drivers, metrics and tests.
impl Member {
    /// Returns whether requests wait for timestamps, which [`Input::ContinueTimestamps`] may find a millisecond later.
    pub fn has_waiting_timestamps(&self) -> bool {
        self.leader_state()
            .is_some_and(|state| state.services.tso.waiting() > 0)
    }

    /// Returns whether the stores have confirmed that this PD is still the cluster's.
    pub fn is_confirmed(&self) -> bool {
        self.replica.is_confirmed()
    }

    /// Returns whether this member is the leader and ready to serve.
    pub fn is_leader(&self) -> bool {
        matches!(self.leadership, Leadership::Leader(_))
            && self.replica.node().role() == Role::Leader
    }

    /// Returns the leader, as far as this member knows.
    pub fn leader(&self) -> Option<&MemberAddress> {
        self.replica.leader()
    }

    pub fn term(&self) -> Term {
        self.replica.node().term()
    }

    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster().id()
    }

    pub fn cluster(&self) -> &Cluster {
        self.replica.cluster()
    }

    /// Returns the log index of the last change of the metadata that stores copy, or a later one.
    pub fn metadata_index(&self) -> Index {
        self.replica.metadata_index()
    }

    pub fn clock(&self) -> &ClusterClock {
        self.replica.clock()
    }

    pub fn config(&self) -> &Config {
        self.replica.config()
    }

    pub fn membership(&self) -> &Membership {
        self.replica.membership()
    }

    pub fn status(&self) -> MemberStatus {
        self.replica.status()
    }

    /// Returns whether a member id has been removed, so that its messages are ignored.
    pub fn has_removed(&self, member: PeerId) -> bool {
        member.0 < self.cluster().member_id_bound() && self.membership().get(member).is_none()
    }

    /// Returns the number of calls that are parked or wait for timestamps or ReadIndex.
    pub fn waiting(&self) -> usize {
        let queued = |state: &LeaderState| state.services.tso.waiting() + state.reads.waiting();
        self.parked.len() + self.leader_state().map_or(0, queued)
    }

    /// Returns the number of envelopes dropped as malformed or misaddressed.
    pub fn dropped(&self) -> u64 {
        self.replica.dropped()
    }

    pub fn snapshot_stats(&self) -> SnapshotStats {
        self.replica.snapshot_stats()
    }

    /// Returns the number of applied entries in the log.
    pub fn log_entries(&self) -> u64 {
        self.replica.log_entries()
    }

    /// Describes how the projected store load differs from a recomputation, for the simulation.
    pub fn projection_mismatch(&self) -> Option<String> {
        let state = self.leader_state()?;
        let scheduler = &state.services.scheduler;
        scheduler.projection_mismatch(self.replica.cluster(), state.reports())
    }
}
