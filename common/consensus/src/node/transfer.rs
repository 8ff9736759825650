//! Leader transfer (Raft thesis, §3.10).
//!
//! The leader stops accepting proposals. When the target has the whole log and all of it is
//! committed, it sends `MsgTimeoutNow` and gives up its lease. raft-rs alone would not wait for the
//! commit, and the old leader would not learn the outcome of its last proposals.

use super::Node;
use crate::error::TransferError;
use crate::planted::{self, Planted};
use crate::ready::Role;
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::Moment;

impl Node {
    /// Starts a transfer to another voter. Proposals fail until it succeeds or an election timeout
    /// passes. Once `MsgTimeoutNow` is queued, the lease ends for the rest of the term.
    pub fn transfer_leader(&mut self, to: PeerId, now: Moment) -> Result<(), TransferError> {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return Err(TransferError::Corrupt);
        }
        if self.role() != Role::Leader {
            return Err(TransferError::NotLeader {
                leader: self.leader(),
            });
        }
        if to == self.config.peer {
            return Err(TransferError::AlreadyLeader);
        }
        if !self.raw.raft.prs().conf().voters().contains(to.0) {
            return Err(TransferError::NotVoter(to));
        }
        self.raw.transfer_leader(to.0);
        self.after_input(now);
        Ok(())
    }

    /// Chooses a transfer target, given each candidate's time since its last message: the first
    /// that has missed no heartbeat, or else the most recent. Among responsive peers, the most
    /// recent is the slowest.
    pub fn choose_transferee<T>(&self, peers: impl Iterator<Item = (T, Duration)>) -> Option<T> {
        let usual = self.config.tick * (self.config.heartbeat_ticks + 1);
        let best = peers.min_by_key(|(_, elapsed)| usual.max(*elapsed));
        best.map(|(peer, _)| peer)
    }

    /// Defers `MsgTimeoutNow` until all entries are committed, then sends it and revokes the lease.
    pub(super) fn advance_transfer(&mut self) {
        let deferred = std::mem::take(&mut self.timeout_now_deferred);
        let raft = &mut self.raw.raft;
        let Some(target) = raft.lead_transferee else {
            return;
        };
        let last = raft.raft_log.last_index();
        let queued = raft.msgs.iter().any(is_timeout_now);
        if raft.raft_log.committed < last {
            // The message has not left yet, so taking it back starts no election and need not end the lease.
            raft.msgs.retain(|message| !is_timeout_now(message));
            self.timeout_now_deferred = deferred || queued;
            return;
        }
        // The target may have changed in the meantime.
        let is_due = deferred && raft.prs().get(target).is_some_and(|it| it.matched == last);
        if is_due && !queued {
            raft.send_timeout_now(target);
        }
        // The lease ends before a Ready can hand the message out. It does not return if the transfer times out,
        // because the message may still arrive.
        if (is_due || queued) && !planted::is(Planted::LeaseKeptAfterTransfer) {
            self.lease.revoke();
        }
    }
}

fn is_timeout_now(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgTimeoutNow
}
