//! Validates messages before raft-rs sees them.
//!
//! raft-rs trusts its peers and panics on, for example, a commit index beyond the log, a vote in
//! term 0, a gap between entries, a ReadIndex without a context, or an unexpected vote response.
//!
//! | message | requirement |
//! |---|---|
//! | any | addressed to this peer by another, not a local type, with numbers below [`NUMBER_MAX`] |
//! | append | contiguous entries with non-decreasing terms, after an index that has a term |
//! | append response | from a member, about entries that this leader has |
//! | heartbeat | commit index within the local log |
//! | heartbeat response | from a member |
//! | vote response | from a member, while the whole log is durable as it was for the request |
//! | timeout now | from the leader of the current term |
//! | read index | from a member to a leader, with one context, and within the pending limit |
//!
//! `tests/invalid_messages.rs` checks that no accepted message causes a panic. A rejected one is
//! counted and treated as lost. Only [`StepError::LostLog`] indicates a local fault.

use crate::error::StepError;
use crate::message;
use crate::read_index::{CONTEXT_BYTES, FOLLOWER_READS_MAX};
use crate::ready::Role;
use raft::eraftpb::MessageType;
use yadkv_proto::id::{Index, PeerId, Term};
use yadkv_proto::yadkvpb::RaftMessage;

/// No valid term, index or id is near this, and larger ones could overflow in raft-rs.
pub(crate) const NUMBER_MAX: u64 = 1 << 62;

/// The replica state that validation needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    pub(crate) peer: PeerId,
    pub(crate) role: Role,
    pub(crate) term: Term,
    pub(crate) leader: PeerId,
    /// The last index, durable or not.
    pub(crate) last: Index,
    /// The last durable index.
    pub(crate) persisted: Index,
    /// The number of pending ReadIndex requests from followers.
    pub(crate) follower_reads: usize,
}

/// Accepts a message that a correct peer could have sent and that can have an effect, and returns
/// its type.
///
/// `is_member` is called only when needed. A follower has no other use for its peer map, which
/// would miss the CPU cache.
pub(crate) fn check(
    message: &RaftMessage,
    view: &View,
    is_member: impl Fn(PeerId) -> bool,
) -> Result<MessageType, StepError> {
    if message.to != view.peer.0 {
        return Err(StepError::NotForUs(PeerId(message.to)));
    }
    if message.from == 0 || message.from == view.peer.0 {
        return Err(StepError::Malformed("sender"));
    }
    let kind = message::kind(message)?;
    check_numbers(message)?;
    check_term(kind, message)?;
    if needs_member(kind) && !is_member(PeerId(message.from)) {
        return Err(StepError::NotMember(PeerId(message.from)));
    }
    match kind {
        MessageType::MsgAppend => check_append(message)?,
        MessageType::MsgAppendResponse => check_append_response(message, view)?,
        MessageType::MsgHeartbeat => check_heartbeat(message, view)?,
        MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestPreVote => {}
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
            log_durable(view)?;
        }
        MessageType::MsgTimeoutNow => check_timeout_now(message, view)?,
        MessageType::MsgReadIndex => check_read_index(message, view)?,
        MessageType::MsgReadIndexResp => check_context(message)?,
        _ => return Err(StepError::Kind(message.kind)),
    }
    let carries_entries = matches!(
        kind,
        MessageType::MsgAppend | MessageType::MsgReadIndex | MessageType::MsgReadIndexResp
    );
    if !carries_entries && !message.entries.is_empty() {
        return Err(StepError::Malformed(
            "entries in a message type that has none",
        ));
    }
    Ok(kind)
}

fn check_numbers(message: &RaftMessage) -> Result<(), StepError> {
    let numbers = [
        message.from,
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    if numbers.into_iter().any(|number| number >= NUMBER_MAX) {
        return Err(StepError::Malformed("number out of range"));
    }
    if message.request_snapshot != 0 {
        return Err(StepError::Malformed("request for a snapshot"));
    }
    Ok(())
}

/// Only a ReadIndex request has term 0. raft-rs would treat any other such message as local.
fn check_term(kind: MessageType, message: &RaftMessage) -> Result<(), StepError> {
    if (kind == MessageType::MsgReadIndex) == (message.term == 0) {
        Ok(())
    } else {
        Err(StepError::Malformed("term"))
    }
}

fn check_append(message: &RaftMessage) -> Result<(), StepError> {
    if (message.index == 0) != (message.log_term == 0) {
        return Err(StepError::Malformed("append after an index without a term"));
    }
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in &message.entries {
        if entry.index != index + 1 {
            return Err(StepError::Malformed("gap between entries"));
        }
        if entry.term == 0 || entry.term < term || entry.term > message.term {
            return Err(StepError::Malformed("entry terms are out of order"));
        }
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn check_append_response(message: &RaftMessage, view: &View) -> Result<(), StepError> {
    if view.role != Role::Leader || message.term != view.term.0 {
        return Ok(());
    }
    if message.index > view.last.0 || message.reject_hint > view.last.0 {
        return Err(StepError::Malformed("response to entries never sent"));
    }
    Ok(())
}

fn check_heartbeat(message: &RaftMessage, view: &View) -> Result<(), StepError> {
    if message.term >= view.term.0 && message.commit > view.last.0 {
        return Err(StepError::LostLog {
            commit: Index(message.commit),
            last: view.last,
        });
    }
    Ok(())
}

fn check_timeout_now(message: &RaftMessage, view: &View) -> Result<(), StepError> {
    if message.term != view.term.0 || message.from != view.leader.0 {
        return Err(StepError::Stale("TimeoutNow from another leader"));
    }
    log_durable(view)
}

fn check_read_index(message: &RaftMessage, view: &View) -> Result<(), StepError> {
    check_context(message)?;
    if view.role != Role::Leader {
        return Err(StepError::Stale(
            "read sent to a replica that does not lead",
        ));
    }
    if view.follower_reads >= FOLLOWER_READS_MAX {
        return Err(StepError::Busy);
    }
    Ok(())
}

fn check_context(message: &RaftMessage) -> Result<(), StepError> {
    match message.entries.as_slice() {
        [entry] if entry.data.len() == CONTEXT_BYTES => Ok(()),
        _ => Err(StepError::Malformed("read without a context")),
    }
}

/// Leaders and candidates are exempt, because this replica may not know yet that they are members.
fn needs_member(kind: MessageType) -> bool {
    matches!(
        kind,
        MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgReadIndex
    )
}

/// A campaign starts only with a durable log, which raft-rs asserts when the last vote arrives.
fn log_durable(view: &View) -> Result<(), StepError> {
    if view.persisted == view.last {
        Ok(())
    } else {
        Err(StepError::Stale("campaign while the log is not durable"))
    }
}

#[cfg(test)]
mod tests;
