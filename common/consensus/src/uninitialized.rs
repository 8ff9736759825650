//! Responses on behalf of a peer that its region lists but this store has not created yet.
//!
//! | sender | response |
//! |---|---|
//! | a leader | an empty log, which triggers a snapshot and acknowledges no entry or read |
//! | a candidate with only the group's initial log | a vote, persisted for the future replica |
//! | a candidate that already had this peer's vote | a vote in its next term |
//! | any other | none |
//!
//! A store that skips a split by installing a later snapshot never creates the new regions' peers.
//! If only one store has created its peer, the region needs such a vote to elect a leader, which
//! then sends snapshots.
//!
//! # Correctness
//!
//! [`LogStore::bootstrap`] and [`LogStore::reset`] keep the vote, so the peer votes once per term
//! across creation and restarts. An empty log is behind every other, so any replica in the initial
//! state would vote the same way (Raft paper, §5.2 and §5.4.1). The vote breaks no lease:
//! candidates other than the parent region's leader have waited an election timeout since the split
//! committed.
//!
//! If the peer is never created, its vote leaks 43 bytes in the log engine.

use crate::error::OpenError;
use crate::layout::{self, HardState};
use crate::log_store::{FIRST_INDEX, FIRST_TERM, LogStore};
use crate::validate::NUMBER_MAX;
use protobuf::ProtobufEnum as _;
use raft::eraftpb::MessageType;
use yadkv_engine::WriteBatch;
use yadkv_proto::id::{PeerId, RegionId, Term};
use yadkv_proto::yadkvpb::RaftMessage;

/// Builds an uninitialized peer's response to a leader. It shows that the peer is reachable and
/// needs a snapshot, and acknowledges no entry or read.
pub fn uninitialized_response(message: &RaftMessage) -> Option<RaftMessage> {
    let kind = i32::try_from(message.kind).ok();
    let response = RaftMessage {
        to: message.from,
        from: message.to,
        term: message.term,
        ..RaftMessage::default()
    };
    match kind.and_then(MessageType::from_i32)? {
        MessageType::MsgAppend => Some(RaftMessage {
            kind: MessageType::MsgAppendResponse as u32,
            index: message.index,
            reject: true,
            ..response
        }),
        // Omit the context, so that the response confirms no read.
        MessageType::MsgHeartbeat => Some(RaftMessage {
            kind: MessageType::MsgHeartbeatResponse as u32,
            ..response
        }),
        _ => None,
    }
}

impl LogStore {
    /// Returns an uninitialized peer's response to a vote request, if any. `batch` must be durable
    /// before it is sent. The caller ensures that the peer has never existed here and may still be
    /// created.
    pub fn vote_uninitialized(
        &self,
        group: RegionId,
        request: &RaftMessage,
        batch: &mut WriteBatch,
    ) -> Result<Option<RaftMessage>, OpenError> {
        let kind = i32::try_from(request.kind).ok();
        let (is_pre_vote, response) = match kind.and_then(MessageType::from_i32) {
            Some(MessageType::MsgRequestVote) => (false, MessageType::MsgRequestVoteResponse),
            Some(MessageType::MsgRequestPreVote) => (true, MessageType::MsgRequestPreVoteResponse),
            _ => return Ok(None),
        };
        let voter = PeerId(request.to);
        let candidate = PeerId(request.from);
        let term = Term(request.term);
        let sane = voter != candidate && candidate != PeerId::NONE && term.0 < NUMBER_MAX;
        if !sane || term <= FIRST_TERM || self.owner(group)?.is_some() {
            return Ok(None);
        }
        let mut state = HardState {
            peer: voter,
            ..HardState::default()
        };
        match self.hard_state(group)? {
            Some(known) if known.peer > voter => return Ok(None),
            Some(known) if known.peer == voter => state = known,
            _ => {}
        }
        let first = (request.index, request.log_term) == (FIRST_INDEX.0, FIRST_TERM.0);
        if !first && state.vote != candidate {
            return Ok(None);
        }
        let respond = |term: Term, reject| RaftMessage {
            kind: response as u32,
            to: candidate.0,
            from: voter.0,
            term: term.0,
            reject,
            ..RaftMessage::default()
        };
        let free = term > state.term || [PeerId::NONE, candidate].contains(&state.vote);
        if term < state.term || !free {
            return Ok(Some(respond(state.term, true)));
        }
        if !is_pre_vote {
            state.term = term;
            state.vote = candidate;
            let key = layout::hard_state_key(group);
            batch.put(layout::STATE, key, layout::encode_hard_state(&state));
        }
        Ok(Some(respond(term, false)))
    }
}
