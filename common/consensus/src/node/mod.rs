//! One replica of one Raft group: a wrapper around raft-rs's `RawNode` with no clock, thread or
//! socket.
//!
//! A proposal takes these steps, as `tests/scripts/replication` shows:
//!
//! 1. [`Node::propose`] appends it to the unstable log and records the time for the lease.
//! 2. [`Node::ready`] adds it to the caller's batch. Appends to followers may be sent immediately.
//! 3. The caller writes the batch, and [`Node::persisted`] counts the leader towards the quorum.
//! 4. Followers acknowledge after their own write, and [`Node::step`] counts them.
//! 5. Each replica returns it in `committed` once it is also durable locally.
//! 6. The caller applies it and calls [`Node::applied`].
//!
//! No input is allowed between `ready` and `persisted` or `written`. Pending reads and the lease
//! end with every change of role or term.
//!
//! [`crate::validate`] validates every incoming message. A node that finds its log corrupt is
//! *quarantined* ([`Node::corruption`]) and sends nothing more.

use crate::config::Config;
use crate::election::{Election, Start};
use crate::error::{OpenError, ProposeError, ReadError, StepError};
use crate::layout::HardState;
use crate::lease::Lease;
use crate::log_store::LogStore;
use crate::membership::Members;
use crate::message;
use crate::planted::{self, Planted};
use crate::read_index::{ReadToken, Reads};
use crate::ready::{Role, RoleChange};
use crate::storage::{GroupLog, is_conf_change};
use crate::validate::{self, View};
use bytes::Bytes;
use raft::RawNode;
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::{BTreeMap, VecDeque};
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

mod conf_change;
mod follower_batching;
mod hibernate;
mod pending_conf_change;
mod ready;
mod snapshot;
mod tick;
mod transfer;

pub use conf_change::CONF_CHANGE_ENTRY;
pub use snapshot::{CAUGHT_UP_LAG_MAX, Follower, Replication};

/// The term and index assigned to a proposal. It succeeded only if the applied entry matches both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Proposal {
    pub term: Term,
    pub index: Index,
}

/// One replica of one Raft group.
pub struct Node {
    config: Config,
    raw: RawNode<GroupLog>,
    election: Election,
    lease: Lease,
    reads: Reads,
    /// The role and term for which reads and lease are valid.
    seen: (Role, Term),
    /// The role in the last [`crate::Ready`].
    reported: RoleChange,
    /// True between `ready` and `written`.
    writing: bool,
    /// The rounds that are not durable yet, oldest first. The last may not be written yet.
    unsynced: VecDeque<ready::Unsynced>,
    /// The last hard state written, which may not be durable.
    hard_state: HardState,
    /// Unique among the nodes of this process.
    instance: u64,
    /// The ticks since a follower last resent its ReadIndex requests.
    ticks_since_retry: u32,
    /// The ticks since the last append.
    idle_ticks: u32,
    /// The last index at the previous tick.
    ticked_at: Index,
    /// The remaining ticks for which appends replace heartbeats.
    skip_heartbeat_ticks: u32,
    /// True if a due heartbeat has been deferred.
    heartbeat_deferred: bool,
    /// True if a `MsgTimeoutNow` has been deferred.
    timeout_now_deferred: bool,
    /// The peers that have received a snapshot but not acknowledged its index yet.
    delivered_snapshots: BTreeMap<PeerId, snapshot::DeliveredSnapshot>,
    /// The committed entries from the first conf change that waits for a durable commit index.
    held: Vec<LogEntry>,
    apply_batch: follower_batching::ApplyBatch,
}

impl Node {
    /// Opens a replica. Entries after `applied`, the state machine's current index, are delivered
    /// again. The vote hold of a restart begins at `now`.
    pub fn open(
        config: Config,
        log: LogStore,
        members: Members,
        applied: Index,
        start: Start,
        now: Moment,
    ) -> Result<Self, OpenError> {
        config.validate()?;
        if !members.contains(config.peer) {
            return Err(OpenError::NotMember {
                group: config.group,
                peer: config.peer,
            });
        }
        let opened = log.count_open();
        let storage = GroupLog::open(&config, log, &members, applied)?;
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config.raft(applied), storage, &logger).map_err(|error| {
            OpenError::Corrupt {
                group: config.group,
                reason: error.to_string(),
            }
        })?;
        let term = Term(raw.raft.term);
        let mut node = Self {
            election: Election::new(&config, start, now),
            lease: Lease::new(config.lease),
            reads: Reads::new(config.peer, config.boot_id, opened),
            seen: (Role::Follower, term),
            reported: RoleChange {
                role: Role::Follower,
                term,
                leader: None,
            },
            writing: false,
            unsynced: VecDeque::new(),
            hard_state: raw.store().hard_state(),
            instance: opened,
            ticks_since_retry: 0,
            idle_ticks: 0,
            ticked_at: Index(raw.raft.raft_log.last_index()),
            skip_heartbeat_ticks: 0,
            heartbeat_deferred: false,
            timeout_now_deferred: false,
            delivered_snapshots: BTreeMap::new(),
            held: Vec::new(),
            apply_batch: follower_batching::ApplyBatch::default(),
            config,
            raw,
        };
        node.after_input(now);
        Ok(node)
    }

    // Inputs.

    /// Handles a message from a peer, or returns why it was dropped. `now` must be read after its
    /// arrival, because vote suppression runs from that time.
    pub fn step(&mut self, mut message: RaftMessage, now: Moment) -> Result<(), StepError> {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return Err(StepError::Corrupt);
        }
        let from = message.from;
        let term = message.term;
        let is_member = |peer: PeerId| self.raw.raft.prs().get(peer.0).is_some();
        let kind = validate::check(&message, &self.view(), is_member)?;
        // This must precede the step. raft-rs suppresses votes only by its count of ticks, which is too coarse to
        // protect a lease.
        self.election.admit(kind, &message, self.term(), now)?;
        // raft-rs must not campaign before it has applied a committed conf change. Its own search leaves out the entries
        // that it has not handed to the log, and every other campaign waits for those.
        let unstable = self.raw.raft.raft_log.unstable_entries();
        if kind == MessageType::MsgTimeoutNow && unstable.iter().any(is_conf_change) {
            return Err(StepError::Stale("a conf change is not written yet"));
        }
        if kind == MessageType::MsgAppend {
            self.delay_commit(&mut message, now);
        }
        // `RawNode::step` would only repeat the checks that validation has made.
        let stepped = self.raw.raft.step(message::message_in(message)?);
        // The comparison follows the step, so that the first message of a new leader counts too. The response to it
        // can already give that leader a lease.
        let from_leader = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat)
            && term == self.raw.raft.term
            && from == self.raw.raft.leader_id;
        if from_leader {
            self.election.on_leader_contact(now);
        }
        if kind == MessageType::MsgHeartbeatResponse && term == self.raw.raft.term {
            self.resume_pipelining(PeerId(from));
        }
        self.after_input(now);
        if self.is_corrupt() {
            return Err(StepError::Corrupt);
        }
        stepped.map_err(|_| StepError::Stale("dropped by the Raft core"))
    }

    /// Campaigns immediately, unless votes are suppressed. Meant for the first leader of a new
    /// group.
    pub fn campaign(&mut self, now: Moment) {
        self.assert_accepts_input();
        // A candidate votes for itself, which could break a lease like any other vote. raft-rs also asserts that
        // the log of a new leader is durable.
        if self.is_corrupt() || self.election.must_wait(now) || !self.log_is_durable() {
            return;
        }
        self.election.on_campaign();
        // raft-rs returns no error here, even if it declines to campaign. The election timeout then tries again.
        let _ = self.raw.campaign();
        self.after_input(now);
    }

    /// Campaigns without a vote hold. The group must never have had another member.
    pub fn campaign_alone(&mut self, now: Moment) {
        self.election.end_vote_hold();
        self.campaign(now);
    }

    // ANCHOR: propose
    /// Appends `data` to the log if this replica is the leader.
    pub fn propose(&mut self, data: Bytes, now: Moment) -> Result<Proposal, ProposeError> {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return Err(ProposeError::Corrupt);
        }
        if self.role() != Role::Leader {
            return Err(ProposeError::NotLeader {
                leader: self.leader(),
            });
        }
        let bytes = data.len() as u64;
        let max = self.config.entry_bytes_max;
        if bytes > max {
            return Err(ProposeError::TooLarge { bytes, max });
        }
        if self.raw.raft.lead_transferee.is_some() {
            return Err(ProposeError::Transferring);
        }
        let mut message = local_message(MessageType::MsgPropose, data);
        message.from = self.config.peer.0;
        let stepped = self.raw.raft.step(message);
        stepped.map_err(|_| ProposeError::Busy)?;
        let proposal = Proposal {
            term: self.term(),
            index: self.last_index(),
        };
        self.lease.proposed(proposal.index, now);
        self.after_input(now);
        Ok(proposal)
    }
    // ANCHOR_END: propose

    /// Starts a linearizable read. A later [`crate::Ready`] returns the token in `reads` or
    /// `lost_reads`. All reads before the next `ready` share one round trip.
    pub fn read_index(&mut self, _now: Moment) -> Result<ReadToken, ReadError> {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return Err(ReadError::Corrupt);
        }
        if self.leader().is_none() {
            return Err(ReadError::NoLeader);
        }
        // Until a leader has committed in its term, its commit index may lie below writes that its predecessor has
        // acknowledged. raft-rs would drop the request silently.
        if self.role() == Role::Leader && !self.lease.confirmed() {
            return Err(ReadError::NotReady);
        }
        self.reads.request().ok_or(ReadError::Busy)
    }

    /// Broadcasts the leader's commit index now, instead of with the next append or heartbeat.
    pub fn announce_commit(&mut self) {
        self.assert_accepts_input();
        if self.role() == Role::Leader {
            self.raw.ping();
        }
    }

    /// Reports a lost message, so that the leader probes the peer instead of pipelining.
    pub fn report_unreachable(&mut self, peer: PeerId) {
        self.assert_accepts_input();
        if !self.is_corrupt() {
            self.raw.report_unreachable(peer.0);
        }
    }

    /// Advances the applied index, ignoring older values. It is also allowed between `ready` and
    /// `persisted`.
    pub fn applied(&mut self, index: Index) {
        if !self.is_corrupt() && index > self.applied_index() {
            assert!(index <= self.commit(), "only what was committed is applied");
            self.raw.advance_apply_to(index.0);
            self.raw.mut_store().applied(index);
            // A leader may have to resend the entries, so it evicts them on its tick.
            if self.role() != Role::Leader {
                self.raw.mut_store().release(index);
            }
        }
    }

    // State.

    /// Returns the current role. A quarantined replica is a follower.
    pub fn role(&self) -> Role {
        if self.is_corrupt() {
            return Role::Follower;
        }
        self.raw.raft.state.into()
    }

    /// Returns the current term, which may not be durable yet.
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Returns the known leader, which may be this replica.
    pub fn leader(&self) -> Option<PeerId> {
        let leader = self.raw.raft.leader_id;
        (leader != raft::INVALID_ID && !self.is_corrupt()).then_some(PeerId(leader))
    }

    /// Returns the exclusive end of the lease, which may be in the past. Returns `None` unless this
    /// replica leads, has committed in its term and has sent no `MsgTimeoutNow`.
    pub fn lease(&self) -> Option<Moment> {
        let suspended =
            planted::is(Planted::LeaseKeptAfterTransfer) && self.raw.raft.lead_transferee.is_some();
        if self.role() != Role::Leader || suspended {
            return None;
        }
        self.lease.until()
    }

    /// Returns whether this replica is a leader that has committed an entry of its term.
    pub fn committed_own_term(&self) -> bool {
        self.role() == Role::Leader && self.lease.confirmed()
    }

    /// Returns the last log index, which may not be durable yet.
    pub fn last_index(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Returns the commit index. Entries are delivered only once they are also durable locally.
    pub fn commit(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    /// Returns the last index that is both committed and durable locally, so that its delivery
    /// waits for nothing.
    pub fn durable_commit(&self) -> Index {
        self.commit().min(self.durable())
    }

    /// Returns the last index that is durable locally.
    pub fn durable(&self) -> Index {
        Index(self.raw.raft.raft_log.persisted)
    }

    pub fn applied_index(&self) -> Index {
        Index(self.raw.raft.raft_log.applied)
    }

    /// Returns the term at `index`, or `None` outside the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let log = &self.raw.raft.raft_log;
        if index.0 >= log.unstable.offset {
            return log.unstable.maybe_term(index.0).map(Term);
        }
        self.raw.store().term_at(index)
    }

    /// Returns a number that is unique among the nodes of this process, even for the same replica.
    pub fn instance(&self) -> u64 {
        self.instance
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the corruption that has quarantined this replica. It then handles no input, and the
    /// caller must report and remove it.
    pub fn corruption(&self) -> Option<String> {
        self.raw.store().corruption()
    }

    // Helpers.

    fn is_corrupt(&self) -> bool {
        self.raw.store().is_corrupt()
    }

    fn assert_accepts_input(&self) {
        assert!(!self.writing, "no input before a round is written");
    }

    fn log_is_durable(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index()
    }

    fn view(&self) -> View {
        let raft = &self.raw.raft;
        View {
            peer: self.config.peer,
            role: raft.state.into(),
            term: Term(raft.term),
            leader: PeerId(raft.leader_id),
            last: self.last_index(),
            persisted: Index(raft.raft_log.persisted),
            follower_reads: raft.pending_read_count(),
        }
    }

    /// Updates the state that depends on role, term, commit index or leader transfer.
    fn after_input(&mut self, now: Moment) {
        let term = self.term();
        let seen = (Role::from(self.raw.raft.state), term);
        if seen != self.seen {
            self.seen = seen;
            // raft-rs has dropped its pending reads. Forgetting their rounds also keeps a late response to one from
            // renewing the lease of another term.
            self.reads.fail_all();
            if seen.0 == Role::Leader {
                // The last entry is the empty one with which raft-rs starts every term.
                self.lease.start_term(term, self.last_index(), now);
            } else {
                self.lease.end_term();
            }
        }
        self.lease.committed(self.commit());
        self.advance_transfer();
    }
}

/// Builds a local message with one entry.
fn local_message(kind: MessageType, data: Bytes) -> Message {
    let entry = Entry {
        data,
        ..Entry::default()
    };
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.set_entries(vec![entry].into());
    message
}
