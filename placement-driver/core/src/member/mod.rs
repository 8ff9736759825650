//! One member of the placement driver.

mod apply;
mod call;
mod configure;
mod cut;
mod gc;
mod heartbeat;
mod install;
mod keyspaces;
mod leadership;
mod lives;
mod members;
mod order;
mod part;
mod read;
mod receiving;
mod regular;
mod rules;
mod scatter;
mod schedule;
mod sending;
mod serve;
mod split;
mod stamp;
mod store_life;
mod truncate;
mod unled;
mod write;

pub use call::{ConfigureReply, Input, OverviewReply, Refusal, RegionsReply, Reply, WhyReply};
pub use leadership::Leadership;
pub use lives::Standing;
pub use order::{Order, OrderReply, StoreOrder};
pub use sending::Transfers;

use crate::clock::ClusterClock;
use crate::cluster::Cluster;
use crate::cluster::record::LoadError;
use crate::config::{Config, ConfigError, HOLD_MAX, MemberAddress};
use crate::replica::membership::Roster;
use call::Call;
use lives::Lives;
use read::Reading;
use receiving::{Arrival, Receiving, TransferId};
use sending::Sendings;
use std::collections::VecDeque;
use std::sync::Arc;
use truncate::Truncation;
use yadkv_consensus::{FIRST_INDEX, FIRST_TERM, LogStore, Node, Ready, Role, Start};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{ClusterId, Index, PeerId, RegionId, Term};
use yadkv_proto::metapb::Peer;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{Envelope, Greeting, RaftMessage, StateMessage};

/// The id of PD's own Raft group.
pub const GROUP: RegionId = RegionId(0);
/// The capacity of each of three queues: parked calls, TSO requests and ReadIndex reads. A full
/// queue rejects requests immediately.
pub const PARKED_MAX: usize = 16_384;

/// A failure to start a member, which needs an operator's attention.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    State(#[from] LoadError),
    #[error(transparent)]
    Log(#[from] yadkv_consensus::OpenError),
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
    #[error(
        "the cluster was formed by members {formed:?}, the configuration lists {listed:?}: \
         correct the list"
    )]
    OtherMembers { formed: Vec<u64>, listed: Vec<u64> },
    #[error(
        "member {0} was removed from the cluster: to add it again, start it with an empty \
         directory and --join"
    )]
    Removed(u64),
}

/// An error after which the member must stop, or it would diverge or acknowledge data that is not
/// durable.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    #[error("the placement driver's engine failed: {0}")]
    Engine(#[from] yadkv_engine::Error),
    #[error("the placement driver's Raft log is corrupt: {0}")]
    Log(String),
    /// This release cannot apply a committed entry.
    #[error("cannot apply entry {index}: {reason}")]
    Entry { index: Index, reason: String },
}

/// The writes and messages of one Raft Ready iteration.
#[derive(Debug)]
pub struct Round {
    /// The writes for the Raft engine, possibly none.
    pub batch: WriteBatch,
    /// True if the batch must be synced before [`crate::Member::persisted`].
    pub must_sync: bool,
    /// The messages to send before writing the batch.
    pub send_now: Vec<Envelope>,
    work: Work,
}

impl Round {
    /// Returns whether a snapshot has replaced the state, so that the batch resets the log.
    pub fn installs(&self) -> bool {
        matches!(self.work, Work::Install(_))
    }
}

/// The work that remains after a round has been persisted.
#[derive(Debug)]
enum Work {
    Raft(Box<Ready>),
    /// The round only truncates the log or sends messages.
    Nothing,
    Install(Box<Arrival>),
}

pub struct Member {
    config: Config,
    kv: Arc<dyn Engine>,
    log: LogStore,
    node: Node,
    cluster: Cluster,
    leadership: Leadership,
    clock: ClusterClock,
    parked: VecDeque<(Call, Moment)>,
    retry: bool,
    retry_in_round: bool,
    ticked_commit: Index,
    reading: Reading,
    truncation: Truncation,
    lives: Lives,
    roster: Roster,
    steps: Vec<members::Step>,
    sendings: Sendings,
    receiving: Option<Receiving>,
    arrival: Option<Box<Arrival>>,
    taken: Option<TransferId>,
    transfers: Transfers,
    outbox: Vec<Envelope>,
    dropped: u64,
}

impl Member {
    pub fn open(
        config: Config,
        life: u64,
        kv: Arc<dyn Engine>,
        log: LogStore,
        start: Start,
        now: Now,
    ) -> Result<Self, OpenError> {
        config.validate()?;
        let mut batch = WriteBatch::new();
        let created = log.bootstrap(GROUP, config.member, &mut batch)?;
        if created {
            log.engine().write(batch, Durability::Synced)?;
        }
        let start = if created { start } else { Start::Restart };
        install::resume(&config, &*kv, &log)?;
        let cluster = Cluster::load(&*kv, FIRST_INDEX, FIRST_TERM)?;
        let listed = config.listed();
        let changed = !cluster.members().is_empty();
        if cluster.id().is_some() && !changed && cluster.member_ids() != listed {
            let formed = cluster.member_ids().to_vec();
            return Err(OpenError::OtherMembers { formed, listed });
        }
        let roster = Roster::of(cluster.members(), &config);
        if roster.get(config.member).is_none() {
            return Err(OpenError::Removed(config.member.0));
        }
        let applied = cluster.applied().0;
        let node = install::open_node(&config, &log, &roster, (applied, start), now.moment)?;
        let truncation = Truncation::count(&config.log, &log, applied)?;
        let mut lives = Lives::open(life, &cluster, &log, node.last_index())?;
        if roster.learners().contains(&config.member) {
            lives.joined();
        }
        let mut member = Self {
            config,
            kv,
            log,
            node,
            cluster,
            leadership: Leadership::Follower,
            clock: ClusterClock::new(now),
            parked: VecDeque::new(),
            retry: false,
            retry_in_round: false,
            ticked_commit: Index(0),
            reading: Reading::default(),
            truncation,
            lives,
            roster,
            steps: Vec::new(),
            sendings: Sendings::default(),
            receiving: None,
            arrival: None,
            taken: None,
            transfers: Transfers::default(),
            outbox: Vec::new(),
            dropped: 0,
        };
        if changed {
            member.take_roster();
        }
        if member.may_campaign() && member.has_always_been_alone()? {
            member.node.lead_alone(now.moment);
        }
        Ok(member)
    }

    pub fn handle(&mut self, input: Input, now: Now) {
        let now = self.read_clock(now);
        match input {
            Input::Tick => self.tick(now),
            Input::GoOn => self.schedule(now),
            Input::Raft(envelope) => self.step(envelope, now),
            Input::Request(request, reply) => self.serve(Call::Pd(request, reply), now),
            Input::Overview(reply) => self.serve(Call::Overview(reply), now),
            Input::Regions(from, reply) => self.serve(Call::Regions(from, reply), now),
            Input::Why(region, reply) => self.serve(Call::Why(region, reply), now),
            Input::Order(order, reply) => self.serve(Call::Order(order, reply), now),
            Input::Unreachable(member) => self.node.report_unreachable(member),
            Input::Durable(index) => self.truncation.durable(index),
            Input::Leave => self.hand_over(now),
            Input::Removed => self.removed(),
            Input::Ping(pong) => pong(),
            Input::Configure(wanted, reply) => reply(self.configure(*wanted, now)),
        }
        self.settle(now);
    }

    /// Replaces the wall clock in `now` with the cluster clock. Every entry point that uses the time of day calls this first.
    fn read_clock(&mut self, now: Now) -> Now {
        let is_leader = matches!(self.leadership, Leadership::Leader(_));
        self.clock.read(now, is_leader)
    }

    /// Records the clocks that another member has sent with a message.
    fn observe_clocks(&mut self, from: PeerId, greeting: Greeting) {
        self.clock.observe_wall(from, greeting.wall_ms);
        if self.node.leader() == Some(from) {
            self.clock.follow_leader(greeting.cluster_ms);
        }
    }

    /// Transfers leadership to a voter that is up, if there is one.
    fn hand_over(&mut self, now: Now) {
        let others = self.roster.voters().into_iter();
        let others = others.filter(|other| *other != self.config.member && self.is_up(*other, now));
        let silent = |other| (other, self.silence(other, now));
        let heir = self.node.heir(others.map(silent));
        if let Some(heir) = heir.filter(|_| self.is_leader()) {
            // A transfer that is already in progress continues.
            let _ = self.node.transfer_leader(heir, now.moment);
        }
    }

    pub fn round(&mut self, now: Now) -> Result<Option<Round>, Fatal> {
        let now = self.read_clock(now);
        self.release(now);
        if std::mem::take(&mut self.retry_in_round) {
            self.retry = true;
            self.settle(now);
        }
        if let Some(arrival) = self.arrival.take() {
            return self.install(arrival).map(Some);
        }
        self.propose(now);
        if let Some(damage) = self.node.damage() {
            return Err(Fatal::Log(damage));
        }
        let mut batch = WriteBatch::new();
        self.truncate(&mut batch);
        let Some(mut ready) = self.node.ready(&mut batch, now.moment) else {
            let nothing = batch.is_empty() && self.outbox.is_empty();
            return Ok((!nothing).then(|| Round {
                batch,
                must_sync: false,
                send_now: std::mem::take(&mut self.outbox),
                work: Work::Nothing,
            }));
        };
        let committed = std::mem::take(&mut ready.committed);
        self.apply(committed, now)?;
        let reads = std::mem::take(&mut ready.reads);
        let lost = std::mem::take(&mut ready.lost_reads);
        self.answer_reads(reads, &lost, now);
        self.send_state(std::mem::take(&mut ready.snapshots), now);
        let mut send_now = self.envelopes(std::mem::take(&mut ready.send_now));
        send_now.append(&mut self.outbox);
        Ok(Some(Round {
            batch,
            must_sync: ready.must_sync,
            send_now,
            work: Work::Raft(Box::new(ready)),
        }))
    }

    pub fn persisted(&mut self, round: Round, now: Now) -> Result<Vec<Envelope>, Fatal> {
        let now = self.read_clock(now);
        let mut send = Vec::new();
        match round.work {
            Work::Raft(ready) => {
                let messages = self.node.persisted(*ready, now.moment);
                for (change, members) in std::mem::take(&mut self.steps) {
                    self.node.change_members(&change, &members, now.moment);
                    self.node.announce_commit();
                }
                self.node.applied(self.cluster.applied().0);
                send = self.envelopes(messages);
            }
            Work::Nothing => {}
            Work::Install(arrival) => self.installed(*arrival, now)?,
        }
        self.settle(now);
        send.append(&mut self.outbox);
        Ok(send)
    }

    pub fn pending(&self) -> bool {
        let queued =
            matches!(&self.leadership, Leadership::Leader(office) if office.writing.has_queued());
        let states = self.arrival.is_some() || !self.outbox.is_empty();
        self.node.has_ready()
            || queued
            || self.reading.has_held()
            || self.retry_in_round
            || states
            || self.prefix().is_some()
    }

    fn tick(&mut self, now: Now) {
        if self.arrival.is_none() && self.may_campaign() {
            self.node.tick(now.moment);
            let commit = self.node.commit();
            if std::mem::replace(&mut self.ticked_commit, commit) < commit {
                self.node.announce_commit();
            }
        }
        self.tick_sending(now.moment);
        self.expire_receiving(now.moment);
        self.follow_role(now);
        self.expire(now);
        self.retry = true;
        if let Leadership::Leader(_) = &self.leadership {
            self.keep_office(now);
        }
    }

    fn step(&mut self, envelope: Envelope, now: Now) {
        let greeting = envelope.greeting;
        let Some((from, said)) = self.admit(envelope) else {
            self.dropped += 1;
            return;
        };
        if !self.greeted(from, greeting, &said, now) {
            return;
        }
        match said {
            Admitted::Raft(_) if self.arrival.is_some() => {}
            Admitted::Raft(message) => {
                let commands = message.entries.iter().any(|entry| !entry.data.is_empty());
                if let Err(error) = self.node.step(message, now.moment) {
                    tracing::trace!(reason = error.reason(), "raft message dropped");
                } else if commands {
                    self.begun();
                }
            }
            Admitted::State(message) => self.state_message(from, *message, now),
            Admitted::Nothing => {}
        }
        self.observe_clocks(from, greeting.unwrap_or_default());
    }

    fn state_message(&mut self, from: PeerId, message: StateMessage, now: Now) {
        let id = TransferId {
            from,
            term: message.term,
            number: message.transfer,
        };
        match message.what {
            Some(What::Chunk(chunk)) => self.state_chunk(id, chunk, now),
            _ => self.state_answered(from, message, now),
        }
    }

    fn settle(&mut self, now: Now) {
        self.follow_role(now);
        self.keep_sending();
        if std::mem::take(&mut self.retry) {
            for _ in 0..self.parked.len() {
                let Some((call, deadline)) = self.parked.pop_front() else {
                    break;
                };
                self.serve_until(call, deadline, now);
            }
            self.retry = false;
        }
        self.give_stamps(now);
    }

    /// Returns the sender and payload of a well-formed message from another member to this one.
    fn admit(&self, envelope: Envelope) -> Option<(PeerId, Admitted)> {
        let (from, to) = (envelope.from?.id, envelope.to?.id);
        let known = self.config.members.iter().any(|member| member.id.0 == from);
        let fits = to == self.config.member.0 && from != to;
        if envelope.region_id != GROUP.0 || !known || !fits {
            return None;
        }
        let said = match (envelope.message, envelope.state) {
            (Some(message), None) if message.from == from && message.to == to => {
                Admitted::Raft(message)
            }
            (None, Some(state)) => Admitted::State(state),
            (None, None) if envelope.greeting.is_some() => Admitted::Nothing,
            _ => return None,
        };
        Some((PeerId(from), said))
    }

    fn envelopes(&self, messages: Vec<RaftMessage>) -> Vec<Envelope> {
        let wrap = |message: RaftMessage| {
            let mut envelope = address(message.from, message.to);
            envelope.greeting = self.greeting(PeerId(message.to));
            envelope.message = Some(message);
            envelope
        };
        messages.into_iter().map(wrap).collect()
    }

    /// Queues a snapshot message for the next round.
    fn post(&mut self, to: PeerId, message: StateMessage) {
        let mut envelope = address(self.config.member.0, to.0);
        envelope.greeting = self.greeting(to);
        envelope.state = Some(Box::new(message));
        self.outbox.push(envelope);
    }

    fn park(&mut self, call: Call, deadline: Moment) {
        if self.parked.len() >= PARKED_MAX {
            call.refuse(Refusal::Unavailable("too many calls wait for a leader"));
            return;
        }
        self.parked.push_back((call, deadline));
    }

    fn expire(&mut self, now: Now) {
        let (overdue, waiting) = std::mem::take(&mut self.parked)
            .into_iter()
            .partition::<VecDeque<_>, _>(|(_, deadline)| now.moment >= *deadline);
        self.parked = waiting;
        let leader = self.leader_url();
        for (call, _) in overdue {
            call.refuse(match &self.leadership {
                Leadership::Follower => Refusal::NotLeader {
                    leader: leader.clone(),
                },
                _ => Refusal::Unavailable("the leader could not serve in time"),
            });
        }
        self.expire_reading(now);
    }

    fn deadline(now: Now) -> Moment {
        now.moment.after(HOLD_MAX)
    }

    /// Returns whether this member is the leader and ready to serve.
    pub fn is_leader(&self) -> bool {
        matches!(self.leadership, Leadership::Leader(_)) && self.node.role() == Role::Leader
    }

    /// Returns the leader, as far as this member knows.
    pub fn leader(&self) -> Option<&MemberAddress> {
        let leader = self.node.leader()?;
        self.config
            .members
            .iter()
            .find(|member| member.id == leader)
    }

    fn leader_url(&self) -> Option<String> {
        self.leader()
            .filter(|leader| leader.id != self.config.member)
            .map(|leader| leader.client_url.clone())
    }

    pub fn term(&self) -> Term {
        self.node.term()
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.id()
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Returns this member's copy of the cluster clock.
    pub fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn waiting(&self) -> usize {
        self.parked.len() + self.reading.len()
    }

    pub fn dropped(&self) -> u64 {
        self.dropped
    }
}

/// The contents of an envelope.
enum Admitted {
    Raft(RaftMessage),
    State(Box<StateMessage>),
    /// The envelope has only an incarnation header.
    Nothing,
}

fn address(from: u64, to: u64) -> Envelope {
    let peer = |id| {
        Some(Peer {
            id,
            store_id: id,
            ..Peer::default()
        })
    };
    Envelope {
        region_id: GROUP.0,
        from: peer(from),
        to: peer(to),
        ..Envelope::default()
    }
}
