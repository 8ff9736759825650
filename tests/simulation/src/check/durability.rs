//! Checks that a vote or an append acknowledgement is durable before it is sent.
//!
//! Sending one early loses data only if the power fails at that moment, which happens in few seeds.
//! Checking every message finds the bug in every seed that sends one.
//!
//! An acknowledged index counts as durable even if the entry there has been replaced since.

use crate::planted::{self, Planted};
use std::sync::Arc;
use yadkv_consensus::{LogStore, grants_vote, is_append_ack};
use yadkv_engine::memory::Memory;
use yadkv_proto::id::{Index, RegionId};
use yadkv_proto::yadkvpb::Envelope;

/// Injected bugs that this check ignores, to prove that simulated power losses expose such bugs by
/// their consequences.
const UNWATCHED: [Planted; 2] = [Planted::FsyncSkipped, Planted::VoteBeforeHardState];

/// Returns the violation, if any, of sending `envelope` from a machine whose Raft logs are on
/// `disk`.
pub fn check_message(disk: &Memory, envelope: &Envelope) -> Option<String> {
    let message = envelope.message.as_ref()?;
    let votes = grants_vote(message);
    if !(votes || is_append_ack(message)) || UNWATCHED.into_iter().any(planted::is) {
        return None;
    }
    let sound = "the simulated log is valid";
    let log = LogStore::open(Arc::new(disk.durable()), 0).expect(sound);
    let (region, index) = (RegionId(envelope.region_id), Index(message.index));
    let (term, vote) = log.vote(region).expect(sound).unwrap_or_default();
    let is_there = if votes {
        vote.0 == message.to
    } else {
        log.truncated_index(region).expect(sound) >= Some(index)
            || log.entries(region, index, index).is_ok()
    };
    // A later term has its own vote, and its leader may have truncated the entry.
    if term.0 > message.term || (term.0 == message.term && is_there) {
        return None;
    }
    let promise = if votes {
        format!("votes for {}", message.to)
    } else {
        format!("acknowledges index {}", message.index)
    };
    Some(format!(
        "peer {} of region {region} {promise} in term {} before it is durable",
        message.from, message.term
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use yadkv_consensus::{FAMILIES, FIRST_INDEX, FIRST_TERM};
    use yadkv_engine::{Durability, LogEngine, WriteBatch};
    use yadkv_proto::yadkvpb::RaftMessage;

    /// raft-rs's `MsgRequestVote`.
    const REQUEST_VOTE: u32 = 5;

    #[test]
    fn vote_is_sent_only_after_sync_and_to_its_candidate() {
        let disk = Memory::new(FAMILIES.len());
        let log = LogStore::open(Arc::new(disk.clone()), 0).unwrap();
        let request = RaftMessage {
            kind: REQUEST_VOTE,
            from: 2,
            to: 1,
            term: FIRST_TERM.0 + 1,
            log_term: FIRST_TERM.0,
            index: FIRST_INDEX.0,
            ..RaftMessage::default()
        };
        let mut batch = WriteBatch::new();
        let vote = log.vote_uninitialized(RegionId(7), &request, &mut batch);
        let mut envelope = Envelope {
            region_id: 7,
            message: vote.unwrap(),
            ..Envelope::default()
        };
        disk.write(batch, Durability::Buffered).unwrap();
        let violation = "peer 1 of region r7 votes for 2 in term 6 before it is durable";
        assert_eq!(check_message(&disk, &envelope).unwrap(), violation);
        disk.sync().unwrap();
        assert_eq!(check_message(&disk, &envelope), None);
        envelope.message.as_mut().unwrap().to = 3;
        assert!(check_message(&disk, &envelope).is_some());
    }
}
