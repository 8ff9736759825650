//! One round of output: what to write, what to send before and after, what to apply.
//!
//! *Place*: part of [`Node`]; the caller's loop in [`crate`] carries a round out.
//!
//! *Life of a round*: [`Node::ready`] starts a round of heartbeats if reads wait, takes raft-rs's own ready apart and gives it
//! back, adds entries and hard state to the caller's batch, and keeps what has to wait for them → the caller writes the batch →
//! [`Node::persisted`] tells raft-rs and gives out what was kept → what the write has committed comes out of the next round.
//!
//! *Rounds in a row*: a caller that does not wait for its disk says [`Node::written`] instead, goes on, and later [`Node::synced`].
//! What has to wait then leaves in the order of the rounds.
//!
//! *Invariants*: what depends on the write leaves only after it. A term or vote is written in the very batch
//! of the round that made it. Appends carry at most [`crate::Config::message_bytes_max`] of entries each
//! (raft-rs joins all appends of a round into one message per peer), or a single entry.
//!
//! *Source*: raft-rs, `Ready` and `LightReady`; Raft thesis §10.2.1.
//!
//! *Scenario*: `common/consensus/tests/scripts/replication`.
//!
//! *Next stop*: [`crate::storage`].

use super::Node;
use crate::layout::HardState;
use crate::message::{self, entries_out};
use crate::planted::{self, Planted};
use crate::reads::ReadReady;
use crate::ready::{Ready, Role, RoleChange, RoundNumber};
use raft::eraftpb::{Entry, Message, MessageType};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

/// Entries after which the commit position is worth a record beside the next ones. After a restart about so many, and what
/// was committed since the last entries were written, are applied only once a leader tells that they are committed. With
/// each batch of entries, the record took a fourteenth of all puts where many regions write little each.
const COMMIT_STEP: u64 = 64;

/// A round that is not on the disk yet.
pub(super) struct Unsynced {
    number: RoundNumber,
    hard_state: Option<HardState>,
    send: Vec<RaftMessage>,
}

impl Node {
    /// Whether [`Self::ready`] has something to say.
    pub fn has_ready(&self) -> bool {
        !self.writing
            && !self.is_damaged()
            && (self.raw.has_ready()
                || self.held_can_go_on()
                || self.reads.can_start()
                || self.reads.has_lost()
                || self.role_change().is_some())
    }

    /// Collects what is to be done and adds entries and hard state to `batch`, which may stay as it was.
    pub fn ready(&mut self, batch: &mut WriteBatch, now: Moment) -> Option<Ready> {
        if self.writing || self.is_damaged() {
            return None;
        }
        if let Some(context) = self.reads.start_round(now) {
            self.raw.read_index(context.to_vec());
        }
        if !self.has_ready() {
            return None;
        }
        let mut raft = self.raw.ready();
        let committed = self.hand_out(raft.take_committed_entries());
        if self.is_damaged() {
            return None;
        }
        let committed = self.hold(committed);
        let reads = self.answer_reads(raft.take_read_states());
        let entries = raft.take_entries();
        let hard_state = self.hard_state_to_write(raft.hs().is_some(), &entries);
        let writes = hard_state.is_some() || !entries.is_empty();
        self.write(entries, hard_state, batch);
        let mut messages = raft.take_messages();
        join(&mut messages, raft.take_persisted_messages());
        let durable = self.raw.store().hard_state();
        let office = (self.raw.raft.term, self.raw.raft.vote);
        let office_durable = (durable.term.0, durable.vote.0) == office;
        let snapshots = snapshots_wanted(&messages);
        let early = office_durable && !self.holds_back();
        let (mut send_now, mut send) = self.split_messages(messages, early);
        if planted::is(Planted::RoundOvertakes) && !writes {
            send_now.append(&mut send);
        }
        let role = self.role_change();
        self.reported = role.unwrap_or(self.reported);
        let must_sync = raft.must_sync() || self.must_write_commit();
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        let number = RoundNumber(raft.number());
        // Here and not after the write, when the replica has left the processor's nearest cache.
        self.raw.advance_append_async(raft);
        let is_pending = writes || !send.is_empty();
        if is_pending {
            self.unsynced.push_back(Unsynced {
                number,
                hard_state,
                send,
            });
        } else if self.unsynced.is_empty() {
            // Else a later round tells raft-rs: it takes this for all rounds up to the one that is named.
            self.raw.on_persist_ready(number.0);
        }
        self.writing = true;
        Some(Ready {
            send_now,
            committed,
            reads,
            lost_reads: self.reads.take_lost(),
            snapshots,
            role,
            must_sync,
            number,
            is_pending,
        })
    }

    /// Whether `ready` has something for the disk, or something to say after a round that has. If not, it is [`Self::persisted`] as
    /// it is.
    pub fn waits_for_disk(&self, ready: &Ready) -> bool {
        ready.must_sync || (ready.is_pending && self.unsynced.len() > 1)
    }

    /// The batch of `ready` is in the log before the next input, and will be durable later: [`Self::synced`] with this number. Until
    /// then further rounds may be made.
    pub fn written(&mut self, ready: Ready) -> RoundNumber {
        assert!(self.writing, "a write follows ready");
        self.writing = false;
        ready.number
    }

    /// All rounds up to this one are durable. What is committed by that comes out of the next [`Self::ready`].
    pub fn synced(&mut self, number: RoundNumber, now: Moment) -> Vec<RaftMessage> {
        self.assert_accepts_input();
        let mut send = Vec::new();
        while let Some(round) = self.unsynced.pop_front_if(|round| round.number <= number) {
            if let Some(state) = round.hard_state {
                self.raw.mut_store().hard_state_written(state);
            }
            join(&mut send, round.send);
        }
        self.raw.on_persist_ready(number.0);
        self.adjust(now);
        match self.is_damaged() {
            true => Vec::new(),
            false => send,
        }
    }

    /// [`Self::written`] and [`Self::synced`] at once: the batch of `ready` was written, and synced if it had to be, as all before it
    /// were. Never call it before.
    pub fn persisted(&mut self, ready: Ready, now: Moment) -> Vec<RaftMessage> {
        let is_pending = ready.is_pending;
        let number = self.written(ready);
        if !is_pending {
            return Vec::new();
        }
        assert_eq!(self.unsynced.len(), 1, "rounds are durable in their order");
        self.synced(number, now)
    }

    fn write(
        &mut self,
        entries: Vec<Entry>,
        hard_state: Option<HardState>,
        batch: &mut WriteBatch,
    ) {
        if !entries.is_empty() {
            self.quiet_ticks = 0;
        }
        let log = self.raw.mut_store();
        log.append(entries, batch);
        if let Some(state) = &hard_state {
            log.put_hard_state(state, batch);
        }
    }

    /// In a crowded cache, what a follower has gathered makes room for the append that ends the gathering, however long apply takes.
    /// Else it stays until it is applied: a campaign reads it.
    fn hand_out(&mut self, committed: Vec<Entry>) -> Vec<LogEntry> {
        if let Some(last) = committed.last()
            && self.role() != Role::Leader
            && self.raw.store().is_cache_crowded()
        {
            self.raw.mut_store().release(Index(last.index));
        }
        entries_out(committed)
    }

    fn answer_reads(&mut self, states: Vec<raft::ReadState>) -> Vec<ReadReady> {
        let mut ready = Vec::new();
        for state in states {
            let Some(round) = self.reads.answered(&state.request_ctx) else {
                continue;
            };
            if self.lease.term() == Some(self.term()) {
                self.lease.acknowledged(round.registered);
            }
            let index = Index(state.index);
            ready.extend(
                round
                    .tokens
                    .into_iter()
                    .map(|token| ReadReady { token, index }),
            );
        }
        ready
    }

    /// A change of the commit position is not worth a write of its own, and beside entries only if it is a large one: it is
    /// learnt again from the leader. If a change of members waits for it, it is always written.
    fn hard_state_to_write(&self, changed: bool, entries: &[Entry]) -> Option<HardState> {
        let raft = &self.raw.raft;
        let state = HardState {
            peer: self.config.peer,
            term: Term(raft.term),
            vote: PeerId(raft.vote),
            commit: Index(raft.raft_log.committed),
        };
        let old = self.hard_state;
        let office = (old.term, old.vote) != (state.term, state.vote);
        assert!(changed || !office, "raft-rs reports a new term or vote");
        let far = state.commit.0 >= old.commit.0 + COMMIT_STEP;
        (office || self.must_write_commit() || (far && !entries.is_empty())).then_some(state)
    }

    /// A leader's appends may leave before its own write: not if the term itself is not durable yet (a single voter wins
    /// its election without asking anyone), nor if they tell of a change of members that waits for the commit position.
    fn split_messages(
        &self,
        messages: Vec<Message>,
        early: bool,
    ) -> (Vec<RaftMessage>, Vec<RaftMessage>) {
        let leads = self.raw.raft.state == raft::StateRole::Leader && early;
        let vote_early = planted::is(Planted::VoteBeforeHardState);
        let (mut now, mut later) = (Vec::new(), Vec::new());
        for message in messages.into_iter().filter(travels) {
            let early = match message.get_msg_type() {
                MessageType::MsgAppend
                | MessageType::MsgHeartbeat
                | MessageType::MsgReadIndexResp => leads,
                MessageType::MsgRequestVoteResponse => vote_early,
                _ => false,
            };
            let list = if early { &mut now } else { &mut later };
            let bytes_max = self.config.message_bytes_max;
            message::split_append(message::message_out(message), bytes_max, list);
        }
        // raft-rs visits its peers in the order of a hash map.
        now.sort_by_key(|message: &RaftMessage| message.to);
        later.sort_by_key(|message: &RaftMessage| message.to);
        (now, later)
    }

    fn role_change(&self) -> Option<RoleChange> {
        let now = RoleChange {
            role: self.role(),
            term: self.term(),
            leader: self.leader(),
        };
        (now != self.reported).then_some(now)
    }
}

/// Adds to a list, which is empty as a rule: then nothing is copied.
fn join<T>(list: &mut Vec<T>, more: Vec<T>) {
    match list.is_empty() {
        true => *list = more,
        false => list.extend(more),
    }
}

/// Whom raft-rs has just begun to send a snapshot.
fn snapshots_wanted(messages: &[Message]) -> Vec<PeerId> {
    let wanted = messages.iter().filter(|message| !travels(message));
    wanted.map(|message| PeerId(message.to)).collect()
}

/// Whether a message goes the way of all messages: snapshots have their own.
fn travels(message: &Message) -> bool {
    message.get_msg_type() != MessageType::MsgSnapshot
}
