//! PD's own Raft replica, which replicates the [`Cluster`] state and knows nothing of the services.
//!
//! | module | responsibility |
//! |---|---|
//! | [`group`] | the Raft node, its log, and apply |
//! | [`ready`] | one iteration of the Ready loop |
//! | [`mod@write`], [`read`] | the leader's queues of proposals and of linearizable reads |
//! | [`log_compaction`], [`snapshot`] | truncating the log, and catching up members behind it |
//! | [`membership`], [`incarnation`] | the members, and protection against lost data directories |
//! | [`confirmation`] | protection against a PD that was rebuilt or rolled back |

pub(crate) mod confirmation;
pub(crate) mod group;
pub(crate) mod incarnation;
mod log_compaction;
pub mod membership;
mod message;
pub(crate) mod read;
pub(crate) mod ready;
pub(crate) mod snapshot;
pub(crate) mod write;

use crate::clock::ClusterClock;
use crate::cluster::Cluster;
use crate::cluster::record::{self, FORMAT};
use crate::config::{Config, ConfigError, MemberAddress, OnlineConfig};
use crate::error::OpenError;
use crate::planted::{self, Planted};
use confirmation::Confirmation;
use group::{GROUP, Group};
use incarnation::{Incarnations, MemberStatus, Rollback};
use log_compaction::LogCompaction;
use membership::Membership;
use message::{Payload, new_envelope, open_envelope};
use snapshot::receive::{SnapshotReceiver, TransferId};
use snapshot::send::SnapshotSender;
use snapshot::{SnapshotStats, install};
use std::sync::Arc;
use yadkv_consensus::{
    LogStore, Node, Proposal, ProposeError, ReadError, ReadToken, Role, Start, StepError,
};
use yadkv_engine::{Durability, Engine, WriteBatch};
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::pdpb::RequestHeader;
use yadkv_proto::placementpb::{AdmitMember, Command, MembersEntry};
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{Envelope, Greeting, StateMessage};

pub(crate) struct Replica {
    group: Group,
    clock: ClusterClock,
    incarnations: Incarnations,
    confirmation: Confirmation,
    compaction: LogCompaction,
    sender: SnapshotSender,
    receiver: SnapshotReceiver,
    /// The commit index at the last tick.
    ticked_commit: Index,
    /// Snapshot and header-only messages for the next round, at most one per member and input.
    outbox: Vec<Envelope>,
    /// The number of malformed or misaddressed envelopes.
    dropped: u64,
}

impl Replica {
    pub(crate) fn open(
        config: Config,
        incarnation: u64,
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
        let mut group = Group::open(config, kv, log, start, now)?;
        let compaction =
            LogCompaction::load(&group.config.log, &group.log, group.cluster.applied().0)?;
        let mut incarnations = Incarnations::open(
            incarnation,
            &group.cluster,
            &group.log,
            group.node.last_index(),
        )?;
        if let Some(marker) = group.kv.get(record::META, record::ROLLBACK_KEY)? {
            incarnations.on_rollback(Rollback::of_marker(&marker));
        }
        if group.membership.learners().contains(&group.config.member) {
            incarnations.on_joined();
        }
        if incarnations.should_tick(&group) && group.has_always_been_alone()? {
            group.node.campaign_alone(now.moment);
        }
        Ok(Self {
            group,
            clock: ClusterClock::new(now),
            incarnations,
            confirmation: Confirmation::new(now.moment),
            compaction,
            sender: SnapshotSender::default(),
            receiver: SnapshotReceiver::default(),
            ticked_commit: Index(0),
            outbox: Vec::new(),
            dropped: 0,
        })
    }

    pub(crate) fn tick(&mut self, now: Now) {
        if !self.receiver.has_complete() && self.incarnations.should_tick(&self.group) {
            let node = &mut self.group.node;
            node.tick(now.moment);
            // A few writes per second suppress heartbeats, which would leave the followers' commit
            // index one entry behind.
            let commit = node.commit();
            if std::mem::replace(&mut self.ticked_commit, commit) < commit {
                node.announce_commit();
            }
        }
        self.sender.tick(&mut self.group, now.moment);
        self.post_chunks();
        self.receiver.tick(now.moment);
    }

    /// Handles a message from another member.
    pub(crate) fn step(&mut self, envelope: Envelope, now: Now) {
        let header = envelope.greeting;
        let Some((from, payload)) = open_envelope(&self.group.config, envelope) else {
            self.dropped += 1;
            return;
        };
        let Some(header) = self.incarnations.check_release(&self.group, from, header) else {
            return;
        };
        let accepted = self
            .incarnations
            .accept(&self.group, from, header, &payload, now);
        match payload {
            // Responding to a header with another header would loop forever.
            Payload::HeaderOnly => return,
            _ if !accepted => {
                // Inform the sender of this incarnation, and of the one expected for its own id.
                self.outbox.push(self.envelope(from));
                return;
            }
            // The log that the message refers to is about to be replaced.
            Payload::Raft(_) if self.receiver.has_complete() => {}
            Payload::Raft(message) => {
                let has_commands = message.entries.iter().any(|entry| !entry.data.is_empty());
                if let Err(error) = self.group.node.step(message, now.moment) {
                    if matches!(error, StepError::LostLog { .. }) && !self.group.is_empty() {
                        self.record_rollback(Rollback::Member);
                    }
                    tracing::trace!(reason = error.reason(), "raft message dropped");
                } else if has_commands {
                    self.incarnations.on_commands_appended(&self.group);
                }
            }
            Payload::Snapshot(message) => self.on_snapshot_message(from, *message, now),
        }
        self.observe_clocks(from, header);
        if self.group.node.leader() == Some(from) {
            self.confirmation
                .follow_leader(!header.unconfirmed, now.moment);
            // This member has the leader's log, and so lacks the same entries.
            if header.rolled_back {
                self.on_rolled_back();
            }
        }
    }

    /// Notices a pause or an isolation. Call this before each input.
    pub(crate) fn observe_time(&mut self, now: Now) {
        let has_leader = self.group.node.leader().is_some();
        self.confirmation.observe_time(has_leader, now.moment);
    }

    /// Advances a serving leader's wait for the stores.
    pub(crate) fn advance_confirmation(&mut self, heard: Option<StoreId>, now: Now) {
        self.confirmation
            .advance(&self.group.cluster, heard, now.moment);
    }

    /// Stops serving for good, because a store has seen a state that all members lack.
    pub(crate) fn on_rolled_back(&mut self) {
        self.record_rollback(Rollback::AllMembers);
    }

    /// The marker is in the directory because the evidence may be gone after a restart, when the log has grown or the
    /// leader has changed. It also keeps the member from mixing its log with that of a newer directory.
    fn record_rollback(&mut self, rollback: Rollback) {
        self.incarnations.on_rollback(rollback);
        let mut batch = WriteBatch::new();
        batch.put(record::META, record::ROLLBACK_KEY, rollback.marker());
        if let Err(error) = self.group.kv.write(batch, Durability::Synced) {
            tracing::error!(%error, "cannot mark the data directory as rolled back");
        }
    }

    /// Records the clocks that another member has sent with a message.
    fn observe_clocks(&mut self, from: PeerId, header: Greeting) {
        self.clock.observe_wall(from, header.wall_ms);
        if self.group.node.leader() == Some(from) {
            self.clock.follow_leader(header.cluster_ms);
        }
    }

    fn on_snapshot_message(&mut self, from: PeerId, message: StateMessage, now: Now) {
        let Some(What::Chunk(chunk)) = message.what else {
            self.sender.on_response(&mut self.group, from, message, now);
            return self.post_chunks();
        };
        let id = TransferId {
            from,
            term: message.term,
            number: message.transfer,
        };
        let response = self
            .receiver
            .on_chunk(&self.group, &self.incarnations, id, chunk, now);
        if let Some(response) = response {
            self.respond_to_snapshot(id, response);
        }
    }

    fn respond_to_snapshot(&mut self, id: TransferId, response: What) {
        let message = StateMessage {
            term: id.term,
            transfer: id.number,
            what: Some(response),
        };
        self.post(id.from, message);
    }

    /// Sends a snapshot to every admitted member that is waiting with an empty directory.
    pub(crate) fn send_initial_snapshots(&mut self, now: Now) {
        let mut waiting = self.incarnations.awaiting_snapshot(&self.group, now);
        waiting.retain(|id| !self.sender.is_sending(*id));
        self.send_snapshots(waiting, now);
    }

    fn send_snapshots(&mut self, members: Vec<PeerId>, now: Now) {
        self.sender.start(&self.group, members, now);
        self.post_chunks();
    }

    /// Reports snapshots that failed during a round, once Raft accepts input again.
    pub(crate) fn report_snapshot_failures(&mut self) {
        self.sender.report_failures(&mut self.group);
    }

    fn post_chunks(&mut self) {
        for (to, message) in self.sender.take_outgoing() {
            self.post(to, message);
        }
    }

    fn post(&mut self, to: PeerId, message: StateMessage) {
        let mut envelope = self.envelope(to);
        envelope.state = Some(Box::new(message));
        self.outbox.push(envelope);
    }

    /// Creates an empty envelope with the incarnation header.
    fn envelope(&self, to: PeerId) -> Envelope {
        let mut envelope = new_envelope(self.group.config.member.0, to.0);
        envelope.greeting = Some(Greeting {
            unconfirmed: !self.is_confirmed(),
            ..self.incarnations.header(&self.group, &self.clock, to)
        });
        envelope
    }

    fn propose(&mut self, commands: Vec<Command>, now: Now) -> Result<Proposal, ProposeError> {
        let data = Cluster::encode(commands);
        let proposal = self.group.node.propose(data, now.moment)?;
        self.incarnations.on_commands_appended(&self.group);
        Ok(proposal)
    }

    /// Proposes the membership `next`, with the incarnation of a joining member or 0. Returns
    /// `None` if that is not a single conf change, or if Raft does not accept one now.
    pub(crate) fn propose_membership(
        &mut self,
        next: &Membership,
        incarnation: u64,
        now: Now,
    ) -> Option<Proposal> {
        let change = self.group.membership.conf_change_to(next)?;
        let entry = record::encode(&MembersEntry {
            format: FORMAT,
            members: next.records().to_vec(),
            life: incarnation,
        });
        self.group
            .node
            .propose_conf_change(&change, entry, now.moment)
            .ok()
    }

    fn read_index(&mut self, now: Now) -> Result<ReadToken, ReadError> {
        self.group.node.read_index(now.moment)
    }

    /// Starts a leader transfer if Raft allows one now. Callers retry until leadership has moved.
    pub(crate) fn transfer_leader(&mut self, to: PeerId, now: Now) {
        let _ = self.group.node.transfer_leader(to, now.moment);
    }

    /// Transfers leadership to a voter that is up, if there is one.
    pub(crate) fn resign(&mut self, now: Now) {
        let others = self.group.membership.voters().into_iter();
        let others =
            others.filter(|other| *other != self.group.config.member && self.is_up(*other, now));
        let idle = |other| (other, self.incarnations.since_last_contact(other, now));
        let transferee = self.group.node.choose_transferee(others.map(idle));
        if let Some(transferee) = transferee.filter(|_| self.group.node.role() == Role::Leader) {
            // A transfer that is already in progress continues.
            self.transfer_leader(transferee, now);
        }
    }

    pub(crate) fn report_unreachable(&mut self, member: PeerId) {
        self.group.node.report_unreachable(member);
    }

    pub(crate) fn on_removed(&mut self) {
        self.incarnations.on_removed();
    }

    /// Returns the index below which a store's copy of the metadata may be out of date.
    pub(crate) fn metadata_index(&self) -> Index {
        self.group.metadata_index
    }

    /// Stops serving if a request comes from a store of this cluster that knows a later generation.
    pub(crate) fn observe_generation(&mut self, header: &RequestHeader) {
        let cluster = &self.group.cluster;
        if header.generation() > cluster.generation()
            && cluster.id().is_some_and(|id| id.0 == header.cluster_id)
            && !planted::is(Planted::OldGenerationServes)
        {
            self.incarnations.on_superseded();
        }
    }

    /// Adopts the address that a member has announced, unless it comes from a replaced directory.
    pub(crate) fn on_announced(&mut self, member: PeerId, incarnation: u64, address: String) {
        let group = &mut self.group;
        let is_current = group
            .cluster
            .incarnation(member)
            .is_none_or(|known| known.life == incarnation);
        let has_moved = group
            .membership
            .get(member)
            .is_some_and(|known| known.address != address);
        if is_current && has_moved && member != group.config.member {
            group.config.addresses.insert(member, address);
            group.load_membership();
        }
    }

    /// Validates new settings and makes all of them effective, or none.
    pub(crate) fn configure(&mut self, wanted: OnlineConfig) -> Result<(), ConfigError> {
        let config = Config {
            schedule: wanted.schedule,
            log: wanted.log,
            gc: wanted.gc,
            ..self.group.config.clone()
        };
        config.validate_online()?;
        self.group.config = config;
        Ok(())
    }

    pub(crate) fn clock_mut(&mut self) -> &mut ClusterClock {
        &mut self.clock
    }
}

/// Read-only access for the services.
impl Replica {
    pub(crate) fn config(&self) -> &Config {
        &self.group.config
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.group.cluster
    }

    pub(crate) fn membership(&self) -> &Membership {
        &self.group.membership
    }

    pub(crate) fn node(&self) -> &Node {
        &self.group.node
    }

    pub(crate) fn clock(&self) -> &ClusterClock {
        &self.clock
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmation.is_confirmed()
    }

    pub(crate) fn lease_covers(&self, moment: Moment) -> bool {
        self.group.node.lease().is_some_and(|until| moment < until)
    }

    /// Returns the leader, as far as this member knows.
    pub(crate) fn leader(&self) -> Option<&MemberAddress> {
        let leader = self.group.node.leader()?;
        self.group
            .config
            .members
            .iter()
            .find(|member| member.id == leader)
    }

    pub(crate) fn leader_url(&self) -> Option<String> {
        self.leader()
            .filter(|leader| leader.id != self.group.config.member)
            .map(|leader| leader.client_url.clone())
    }

    pub(crate) fn status(&self) -> MemberStatus {
        self.incarnations.status(&self.group)
    }

    /// Returns whether another member is caught up and responsive.
    pub(crate) fn is_up(&self, member: PeerId, now: Now) -> bool {
        self.incarnations.is_up(&self.group, member, now)
    }

    /// Returns whether another member has returned with an empty directory that is not admitted.
    pub(crate) fn is_lost(&self, member: PeerId, now: Now) -> bool {
        self.incarnations.is_lost(&self.group, member, now)
    }

    /// Returns whether every other member has announced support for a command level since this one started. A feature
    /// must depend on [`Cluster::level`] instead, which does not forget a member that is down.
    pub(crate) fn all_members_support(&self, level: u32) -> bool {
        self.incarnations.all_support(&self.group, level)
    }

    /// Returns the commands that admit the first incarnations of members.
    pub(crate) fn pending_admissions(&self) -> Vec<AdmitMember> {
        self.incarnations.pending_admissions(&self.group)
    }

    /// Returns the command that replaces a member's lost incarnation, or why that is not possible.
    pub(crate) fn readmission(&self, member: PeerId, now: Now) -> Result<AdmitMember, String> {
        self.incarnations.readmission(&self.group, member, now)
    }

    pub(crate) fn snapshot_stats(&self) -> SnapshotStats {
        SnapshotStats {
            installed: self.receiver.installed_count(),
            ..self.sender.stats()
        }
    }

    pub(crate) fn log_entries(&self) -> u64 {
        self.compaction.log_entries()
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }
}
