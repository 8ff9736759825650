//! One replica of one Raft group.
//!
//! *Place*: a storage node's region peers and the placement driver's members drive it; it drives raft-rs over
//! [`crate::storage`]. It has no clock, thread, disk or socket of its own.
//!
//! *Types to know*: [`Node`]; [`Ready`](crate::Ready) is its output.
//! Inputs and state are here, `tick`, `rest` (without ticks), `round` (the output), `gather`, `thrift`, `held`, `members`,
//! `transfer` and `catch_up` in files of their own.
//!
//! *Life of a proposal*:
//! 1. [`Node::propose`] appends it to the leader's unwritten log and notes the moment for the lease.
//! 2. [`Node::ready`] puts the entry into the caller's batch; the appends to the followers may leave at once.
//! 3. The caller writes the batch, [`Node::persisted`] counts the leader's own disk.
//! 4. Followers do the same and acknowledge after their write; [`Node::step`] counts them.
//! 5. The entry comes out in `committed` of some later round, on every replica, once it is durable there.
//! 6. The caller applies it and says so with [`Node::applied`].
//!
//! ```text
//! tick step propose read_index … ─▶ raft-rs ─▶ ready ─▶ (write) ─▶ persisted ─▶ send
//!            ▲ sanitise, election                         │
//!            └──────────── lease, reads ◀─────────────────┘
//! ```
//!
//! *Invariants*: between `ready` and `persisted` or `written` no input is given (asserted). Election timeouts are set after
//! every input, so raft-rs's own random ones never take effect. Reads and lease never outlive a role or a term.
//!
//! *Limits and failure*: everything from the network passes [`crate::sanitise`]. If the log turns out to be
//! damaged while it is read, the node goes into quarantine ([`Node::damage`]): it says nothing more to anyone.
//!
//! *Source*: Raft paper; raft-rs, `RawNode`.
//!
//! *Scenario*: `common/consensus/tests/scripts/replication`.
//!
//! *Next stop*: [`crate::log_store`].

use crate::config::Config;
use crate::election::{Election, Start};
use crate::error::{OpenError, ProposeError, ReadError, StepError};
use crate::layout::HardState;
use crate::lease::Lease;
use crate::log_store::LogStore;
use crate::members::Members;
use crate::message;
use crate::planted::{self, Planted};
use crate::reads::{ReadToken, Reads};
use crate::ready::{Role, RoleChange};
use crate::sanitise::{self, View};
use crate::storage::GroupLog;
use bytes::Bytes;
use raft::RawNode;
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::{BTreeMap, VecDeque};
use std::hint::black_box;
use yadkv_engine::prefetch;
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

mod catch_up;
mod gather;
mod held;
mod members;
mod rest;
mod round;
mod thrift;
mod tick;
mod transfer;

pub use catch_up::{FOLLOWS_ENTRIES_MAX, Follower, Replication};
pub use members::MEMBERS_ENTRY;

/// Where a proposal will be in the log, if it gets there: compare both when it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Proposal {
    /// Term in which it was proposed.
    pub term: Term,
    /// Position it was given.
    pub index: Index,
}

/// One replica of one Raft group.
pub struct Node {
    config: Config,
    raw: RawNode<GroupLog>,
    election: Election,
    lease: Lease,
    reads: Reads,
    /// Role and term when reads and lease were last adjusted.
    seen: (Role, Term),
    /// What the last [`crate::Ready`] said.
    reported: RoleChange,
    /// Between `ready` and what follows it.
    writing: bool,
    /// Rounds that are not on the disk yet, oldest first; the last one may not even be in the log.
    unsynced: VecDeque<round::Unsynced>,
    /// What was written last, durable or not.
    hard_state: HardState,
    /// Of all nodes that this process has opened.
    life: u64,
    /// Ticks since a follower's reads were last sent again.
    ticks_since_retry: u32,
    /// Ticks since the log last grew.
    quiet_ticks: u32,
    /// Where the log ended at the last tick.
    ticked_at: Index,
    /// For how many more ticks appends stand in for a heartbeat.
    spared_ticks: u32,
    /// One that was due has been put off.
    owes_heartbeat: bool,
    /// So has the order to take over.
    owes_order: bool,
    /// Peers whose snapshot has arrived and that have not answered from its position yet.
    arrived: BTreeMap<PeerId, catch_up::Arrived>,
    /// Committed entries from the first one on that waits for the commit position.
    held: Vec<LogEntry>,
    gathered: gather::Gathered,
    thrift: thrift::Thrift,
}

impl Node {
    /// Opens a replica whose state is in `log`. `applied` is what the state machine durably or otherwise holds
    /// now; entries after it are handed out again. `now` starts the vote hold of a restart.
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
            OpenError::Damaged {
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
            life: opened,
            ticks_since_retry: 0,
            quiet_ticks: 0,
            ticked_at: Index(raw.raft.raft_log.last_index()),
            spared_ticks: 0,
            owes_heartbeat: false,
            owes_order: false,
            arrived: BTreeMap::new(),
            held: Vec::new(),
            gathered: gather::Gathered::default(),
            thrift: thrift::Thrift::new(&members),
            config,
            raw,
        };
        node.adjust(now);
        Ok(node)
    }

    // Inputs.

    /// A message of another peer. `now` must have been read after the message arrived: it is what this replica
    /// promises not to vote from. An error says why the message was dropped.
    pub fn step(&mut self, mut message: RaftMessage, now: Moment) -> Result<(), StepError> {
        self.assert_accepts_input();
        if self.is_damaged() {
            return Err(StepError::Damaged);
        }
        let (from, term) = (message.from, message.term);
        let is_member = |peer: PeerId| self.raw.raft.prs().get(peer.0).is_some();
        let kind = sanitise::check(&message, &self.view(), is_member)?;
        self.election.admit(kind, &message, self.term(), now)?;
        if kind == MessageType::MsgAppend {
            self.gather(&mut message, now);
        }
        let acknowledges = message::acknowledges(&message);
        let stepped = self.step_message(message::message_in(message)?, acknowledges);
        let from_leader = matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat)
            && term == self.raw.raft.term
            && from == self.raw.raft.leader_id;
        if from_leader {
            self.election.heard_leader(now);
        }
        if kind == MessageType::MsgHeartbeatResponse && term == self.raw.raft.term {
            self.stream_if_complete(PeerId(from));
        }
        self.adjust(now);
        if self.is_damaged() {
            return Err(StepError::Damaged);
        }
        stepped.map_err(|_| StepError::Stale("dropped by the Raft core"))
    }

    /// Campaigns at once, unless a promise forbids it. For the first leader of a new group only.
    pub fn campaign(&mut self, now: Moment) {
        self.assert_accepts_input();
        if self.is_damaged() || self.election.must_wait(now) || !self.log_is_durable() {
            return;
        }
        self.election.campaigned();
        let _ = self.raw.campaign();
        self.adjust(now);
    }

    /// Campaigns at once in a group that has never had another member: nobody was promised anything.
    pub fn lead_alone(&mut self, now: Moment) {
        self.election.release();
        self.campaign(now);
    }

    /// Appends `data` to the log, if this replica leads.
    pub fn propose(&mut self, data: Bytes, now: Moment) -> Result<Proposal, ProposeError> {
        self.propose_without(None, data, now)
    }

    // ANCHOR: propose
    /// Appends `data` to the log, if this replica leads. A follower that is named may be sent it as late as the next heartbeat.
    pub fn propose_without(
        &mut self,
        follower: Option<PeerId>,
        data: Bytes,
        now: Moment,
    ) -> Result<Proposal, ProposeError> {
        self.assert_accepts_input();
        if self.is_damaged() {
            return Err(ProposeError::Damaged);
        }
        if self.role() != Role::Leader {
            return Err(ProposeError::NotLeader {
                leader: self.leader(),
            });
        }
        let (bytes, max) = (data.len() as u64, self.config.entry_bytes_max);
        if bytes > max {
            return Err(ProposeError::TooLarge { bytes, max });
        }
        if self.raw.raft.lead_transferee.is_some() {
            return Err(ProposeError::Transferring);
        }
        let mut message = carrying(MessageType::MsgPropose, data);
        message.from = self.config.peer.0;
        let stepped = self.step_proposal(message, follower);
        stepped.map_err(|_| ProposeError::Busy)?;
        let proposal = Proposal {
            term: self.term(),
            index: self.last_index(),
        };
        self.lease.proposed(proposal.index, now);
        self.adjust(now);
        Ok(proposal)
    }
    // ANCHOR_END: propose

    /// Starts a linearizable read. Its token comes out of a later [`crate::Ready`], in `reads` or in `lost_reads`. All
    /// reads requested before the next `ready` share one round of messages.
    pub fn read_index(&mut self, _now: Moment) -> Result<ReadToken, ReadError> {
        self.assert_accepts_input();
        if self.is_damaged() {
            return Err(ReadError::Damaged);
        }
        if self.leader().is_none() {
            return Err(ReadError::NoLeader);
        }
        if self.role() == Role::Leader && !self.lease.confirmed() {
            return Err(ReadError::NotReady);
        }
        self.reads.request().ok_or(ReadError::Busy)
    }

    /// Tells the others at once how far the log is committed, if this replica leads; else they learn it with
    /// later entries or the next heartbeat.
    pub fn announce_commit(&mut self) {
        self.assert_accepts_input();
        if self.role() == Role::Leader {
            self.raw.ping();
        }
    }

    /// A message to `peer` was lost: the leader probes instead of sending ahead.
    pub fn report_unreachable(&mut self, peer: PeerId) {
        self.assert_accepts_input();
        if !self.is_damaged() {
            self.raw.report_unreachable(peer.0);
        }
    }

    /// Everything up to `index` is applied; earlier positions are ignored. Allowed at any time, between `ready`
    /// and `persisted` too.
    pub fn applied(&mut self, index: Index) {
        if !self.is_damaged() && index > self.applied_index() {
            assert!(index <= self.commit(), "only what was committed is applied");
            self.raw.advance_apply_to(index.0);
            self.raw.mut_store().applied(index);
            // A leader may have to send them again: its tick decides.
            if self.role() != Role::Leader {
                self.raw.mut_store().release(index);
            }
        }
    }

    // State.

    /// What this replica is now. A damaged one follows.
    pub fn role(&self) -> Role {
        if self.is_damaged() {
            return Role::Follower;
        }
        self.raw.raft.state.into()
    }

    /// Term now; not necessarily durable yet.
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// Whom this replica takes for the leader; itself if it leads.
    pub fn leader(&self) -> Option<PeerId> {
        let leader = self.raw.raft.leader_id;
        (leader != raft::INVALID_ID && !self.is_damaged()).then_some(PeerId(leader))
    }

    /// The first moment at which this replica may no longer serve reads without asking; it may be in the past.
    /// `None` unless it leads, has committed in its term and has not ordered a transfer in it.
    pub fn lease(&self) -> Option<Moment> {
        let suspended =
            planted::is(Planted::LeaseKeptAfterTransfer) && self.raw.raft.lead_transferee.is_some();
        if self.role() != Role::Leader || suspended {
            return None;
        }
        self.lease.until()
    }

    /// Whether this replica leads and an entry of its term is committed.
    pub fn committed_own_term(&self) -> bool {
        self.role() == Role::Leader && self.lease.confirmed()
    }

    /// Last position of the log, durable or not.
    pub fn last_index(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Last position known to be committed; entries are handed out once they are durable here too.
    pub fn commit(&self) -> Index {
        Index(self.raw.raft.raft_log.committed)
    }

    /// Entries up to here will be handed out whatever becomes of other replicas and of the disk.
    pub fn durable_commit(&self) -> Index {
        self.commit().min(Index(self.raw.raft.raft_log.persisted))
    }

    /// What [`Self::applied`] was told last.
    pub fn applied_index(&self) -> Index {
        Index(self.raw.raft.raft_log.applied)
    }

    /// The term of a position of the log; `None` outside of it.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let log = &self.raw.raft.raft_log;
        if index.0 >= log.unstable.offset {
            return log.unstable.maybe_term(index.0).map(Term);
        }
        self.raw.store().term_at(index)
    }

    /// Tells it from all other nodes that this process has opened, also of the same replica.
    pub fn life(&self) -> u64 {
        self.life
    }

    /// The settings it was opened with.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Why this replica is in quarantine: its log cannot be read. It takes and gives nothing more; the caller
    /// reports it and takes the replica away.
    pub fn damage(&self) -> Option<String> {
        self.raw.store().damage()
    }

    /// Has the processor fetch what an append or an acknowledgement needs behind pointers.
    pub fn prefetch(&self) {
        prefetch::behind(&self.raw.raft.raft_log.unstable.entries);
        self.raw.store().prefetch(self.role() == Role::Leader);
        self.prefetch_synced();
    }

    /// As much of that as [`Self::synced`] needs.
    pub fn prefetch_synced(&self) {
        let raft = &self.raw.raft;
        prefetch::ends(&self.unsynced);
        self.lease.prefetch();
        if raft.state == raft::StateRole::Leader {
            // raft-rs does not show where its tables lie: a look into them brings them.
            let peers = raft.prs();
            peers.iter().for_each(|(_, peer)| prefetch::own(peer));
            black_box(peers.conf().voters().contains(raft.id));
        }
    }

    // Helpers.

    fn is_damaged(&self) -> bool {
        self.raw.store().is_damaged()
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
            foreign_reads: raft.pending_read_count(),
        }
    }

    /// Brings everything that depends on role, term, commit or transfer up to date after an input.
    fn adjust(&mut self, now: Moment) {
        let term = self.term();
        let seen = (Role::from(self.raw.raft.state), term);
        if seen != self.seen {
            self.seen = seen;
            self.reads.fail_all();
            self.thrift.forget();
            if seen.0 == Role::Leader {
                // The last entry is the empty one that raft-rs begins every term with.
                self.lease.take_office(term, self.last_index(), now);
            } else {
                self.lease.leave_office();
            }
        }
        self.lease.committed(self.commit());
        self.adjust_transfer();
    }
}

/// A local message with one entry.
fn carrying(kind: MessageType, data: Bytes) -> Message {
    let entry = Entry {
        data,
        ..Entry::default()
    };
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.set_entries(vec![entry].into());
    message
}
