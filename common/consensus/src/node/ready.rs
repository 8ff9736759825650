//! Builds each [`Ready`] and tracks it until it is durable.
//!
//! [`Node::ready`] starts a ReadIndex if reads are waiting, adds entries and hard state to the
//! caller's batch, and withholds the messages that depend on them. [`Node::persisted`] releases
//! those. With pipelining ([`Node::written`], then [`Node::synced`]) they are released in round
//! order. Entries that a write commits appear in the next Ready.
//!
//! A new term or vote is always in the batch of the round that produced it. An append carries at
//! most [`crate::Config::message_bytes_max`] or a single entry.
//!
//! See `Ready` and `LightReady` in raft-rs, §10.2.1 of the Raft thesis, and
//! `tests/scripts/replication`.

use super::Node;
use crate::layout::HardState;
use crate::message::{self, entries_out};
use crate::planted::{self, Planted};
use crate::read_index::ReadReady;
use crate::ready::{Ready, ReadyNumber, Role, RoleChange};
use raft::eraftpb::{Entry, Message, MessageType};
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{LogEntry, RaftMessage};

/// The advance after which the commit index is written along with entries. Writing it every time is
/// costly when many regions write little. After a restart, the entries beyond the stored index are
/// applied only once a leader confirms them.
const COMMIT_STEP: u64 = 64;

/// A round that is not durable yet.
pub(super) struct Unsynced {
    number: ReadyNumber,
    hard_state: Option<HardState>,
    send: Vec<RaftMessage>,
}

impl Node {
    /// Returns whether [`Self::ready`] has output.
    pub fn has_ready(&self) -> bool {
        !self.writing
            && !self.is_corrupt()
            && (self.raw.has_ready()
                || self.held_entries_need_round()
                || self.reads.can_start()
                || self.reads.has_lost()
                || self.role_change().is_some())
    }

    /// Returns the pending work, and adds any entries and hard state to `batch`.
    pub fn ready(&mut self, batch: &mut WriteBatch, now: Moment) -> Option<Ready> {
        if self.writing || self.is_corrupt() {
            return None;
        }
        if let Some(context) = self.reads.start_round(now) {
            self.raw.read_index(context.to_vec());
        }
        if !self.has_ready() {
            return None;
        }
        let mut raft = self.raw.ready();
        let committed = self.deliver_committed(raft.take_committed_entries());
        // Reading the committed entries may have found the log corrupt. Nothing of this round may then be applied,
        // written or sent.
        if self.is_corrupt() {
            return None;
        }
        let committed = self.hold(committed);
        let reads = self.complete_reads(raft.take_read_states());
        let entries = raft.take_entries();
        let hard_state = self.hard_state_to_write(raft.hs().is_some(), &entries);
        let writes = hard_state.is_some() || !entries.is_empty();
        self.write(entries, hard_state, batch);
        let mut messages = raft.take_messages();
        join(&mut messages, raft.take_persisted_messages());
        let durable = self.raw.store().hard_state();
        let term_and_vote = (self.raw.raft.term, self.raw.raft.vote);
        let term_durable = (durable.term.0, durable.vote.0) == term_and_vote;
        let snapshots = snapshots_wanted(&messages);
        let early = term_durable && !self.has_held_entries();
        let (mut send_now, mut send) = self.split_messages(messages, early);
        if planted::is(Planted::RoundOvertakes) && !writes {
            send_now.append(&mut send);
        }
        let role = self.role_change();
        self.reported = role.unwrap_or(self.reported);
        // raft-rs asks for no sync when only the commit index has changed, but a held conf change waits for one.
        let must_sync = raft.must_sync() || self.must_write_commit();
        self.hard_state = hard_state.unwrap_or(self.hard_state);
        let number = ReadyNumber(raft.number());
        // A round that writes nothing queues its messages too. They may acknowledge entries or repeat a vote that
        // an earlier round has not synced yet.
        let is_pending = writes || !send.is_empty();
        if is_pending {
            self.unsynced.push_back(Unsynced {
                number,
                hard_state,
                send,
            });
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
            raft,
            is_pending,
        })
    }

    /// Returns whether `ready` needs a sync or must wait behind an earlier round's. If not, it can
    /// go straight to [`Self::persisted`].
    pub fn waits_for_disk(&self, ready: &Ready) -> bool {
        ready.must_sync || (ready.is_pending && self.unsynced.len() > 1)
    }

    /// Records that the batch of `ready` is written, and accepts input again before it is durable.
    /// The result is later passed to [`Self::synced`].
    pub fn written(&mut self, ready: Ready) -> ReadyNumber {
        assert!(self.writing, "a write follows ready");
        self.writing = false;
        let number = ready.raft.number();
        // From here on, raft-rs expects to find the entries in the storage.
        self.raw.advance_append_async(ready.raft);
        // raft-rs takes this to cover all earlier rounds, so otherwise a later round reports it.
        if self.unsynced.is_empty() {
            self.raw.on_persist_ready(number);
        }
        ReadyNumber(number)
    }

    /// Records that all rounds up to `number` are durable, and returns their withheld messages.
    pub fn synced(&mut self, number: ReadyNumber, now: Moment) -> Vec<RaftMessage> {
        self.assert_accepts_input();
        let mut send = Vec::new();
        while let Some(round) = self.unsynced.pop_front_if(|round| round.number <= number) {
            // The storage's copy changes only now, because `ready` and `hold` take it for the durable state.
            if let Some(state) = round.hard_state {
                self.raw.mut_store().hard_state_written(state);
            }
            join(&mut send, round.send);
        }
        self.raw.on_persist_ready(number.0);
        self.after_input(now);
        if self.is_corrupt() { Vec::new() } else { send }
    }

    /// Combines [`Self::written`] and [`Self::synced`]. This batch and all earlier ones must
    /// already be written, and synced if required.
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
            self.idle_ticks = 0;
        }
        let log = self.raw.mut_store();
        log.append(entries, batch);
        if let Some(state) = &hard_state {
            log.put_hard_state(state, batch);
        }
    }

    /// Converts committed entries for apply. If the cache is nearly full, a follower evicts them
    /// now to make space for the next append. Otherwise they stay until applied, because a campaign
    /// reads them.
    fn deliver_committed(&mut self, committed: Vec<Entry>) -> Vec<LogEntry> {
        if let Some(last) = committed.last()
            && self.role() != Role::Leader
            && self.raw.store().is_cache_nearly_full()
        {
            self.raw.mut_store().release(Index(last.index));
        }
        entries_out(committed)
    }

    fn complete_reads(&mut self, states: Vec<raft::ReadState>) -> Vec<ReadReady> {
        let mut ready = Vec::new();
        for state in states {
            // An unknown context is a duplicate, or precedes a restart or a change of role or term. Its index may
            // be too old for the reads that wait now.
            let Some(round) = self.reads.take_confirmed(&state.request_ctx) else {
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

    /// Returns the hard state if it must be written. The leader can restore a lost commit index, so
    /// that is written only for a held conf change, or with entries after a large advance.
    fn hard_state_to_write(&self, changed: bool, entries: &[Entry]) -> Option<HardState> {
        let raft = &self.raw.raft;
        let state = HardState {
            peer: self.config.peer,
            term: Term(raft.term),
            vote: PeerId(raft.vote),
            commit: Index(raft.raft_log.committed),
        };
        let old = self.hard_state;
        let term_and_vote = (old.term, old.vote) != (state.term, state.vote);
        assert!(
            changed || !term_and_vote,
            "raft-rs reports a new term or vote"
        );
        let far = state.commit.0 >= old.commit.0 + COMMIT_STEP;
        (term_and_vote || self.must_write_commit() || (far && !entries.is_empty())).then_some(state)
    }

    /// Separates the messages that may precede the write from those that must follow it. A leader's
    /// may go first unless its term is not durable (a sole voter wins without a round trip) or a
    /// conf change is held.
    fn split_messages(
        &self,
        messages: Vec<Message>,
        early: bool,
    ) -> (Vec<RaftMessage>, Vec<RaftMessage>) {
        let leads = self.raw.raft.state == raft::StateRole::Leader && early;
        let vote_early = planted::is(Planted::VoteBeforeHardState);
        let mut now = Vec::new();
        let mut later = Vec::new();
        for message in messages.into_iter().filter(uses_raft_transport) {
            // A leader counts itself towards a quorum only after its own sync, so these messages claim nothing
            // about its disk. A vote or an acknowledgement does, and a crash before the sync would take it back.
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
        // raft-rs iterates over its peers in hash map order.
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

/// Appends `more`, without copying in the usual case that `list` is empty.
fn join<T>(list: &mut Vec<T>, more: Vec<T>) {
    if list.is_empty() {
        *list = more;
    } else {
        list.extend(more)
    }
}

/// Returns the peers for which raft-rs has requested a snapshot.
fn snapshots_wanted(messages: &[Message]) -> Vec<PeerId> {
    let wanted = messages
        .iter()
        .filter(|message| !uses_raft_transport(message));
    wanted.map(|message| PeerId(message.to)).collect()
}

/// Returns whether a message uses the Raft transport, which snapshots do not.
fn uses_raft_transport(message: &Message) -> bool {
    message.get_msg_type() != MessageType::MsgSnapshot
}
