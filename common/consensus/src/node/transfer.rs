//! A leader hands its office to another voter.
//!
//! *Place*: part of [`Node`].
//!
//! *Life of a transfer*: [`Node::transfer_leader`] ends proposals → the target has the whole log, and all of it is committed → it is
//! ordered to campaign (`MsgTimeoutNow`), and the lease is over.
//!
//! *Invariants*: who hands over knows what became of all that it proposed. raft-rs alone would give the order as soon as the target
//! has the log, which need not be a majority.
//!
//! *Source*: Raft thesis §3.10.
//!
//! *Next stop*: [`crate::election`].

use super::Node;
use crate::error::TransferError;
use crate::planted::{self, Planted};
use crate::ready::Role;
use raft::eraftpb::{Message, MessageType};
use std::time::Duration;
use yadkv_proto::id::PeerId;
use yadkv_proto::time::Moment;

impl Node {
    /// Hands leadership to another voter: proposals are refused until it took over or an election timeout
    /// has passed, and there is no lease for the rest of the term.
    pub fn transfer_leader(&mut self, to: PeerId, now: Moment) -> Result<(), TransferError> {
        self.assert_accepts_input();
        if self.is_damaged() {
            return Err(TransferError::Damaged);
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
        self.adjust(now);
        Ok(())
    }

    /// Whom to hand over to, of peers that could take over, each with how long it has been silent: the first that has missed no
    /// heartbeat, or else the least silent. Among those that answer, the one that was heard of last is the slowest.
    pub fn heir<T>(&self, peers: impl Iterator<Item = (T, Duration)>) -> Option<T> {
        let usual = self.config.tick * (self.config.heartbeat_ticks + 1);
        let heir = peers.min_by_key(|(_, silence)| usual.max(*silence));
        heir.map(|(peer, _)| peer)
    }

    /// Puts the order off while entries are not committed, gives it when they are, and ends the lease with it.
    pub(super) fn adjust_transfer(&mut self) {
        let owed = std::mem::take(&mut self.owes_order);
        let raft = &mut self.raw.raft;
        let Some(target) = raft.lead_transferee else {
            return;
        };
        let last = raft.raft_log.last_index();
        let ordered = raft.msgs.iter().any(is_order);
        if raft.raft_log.committed < last {
            raft.msgs.retain(|message| !is_order(message));
            self.owes_order = owed || ordered;
            return;
        }
        // The target may be another one by now.
        let is_due = owed && raft.prs().get(target).is_some_and(|it| it.matched == last);
        if is_due && !ordered {
            raft.send_timeout_now(target);
        }
        if (is_due || ordered) && !planted::is(Planted::LeaseKeptAfterTransfer) {
            self.lease.revoke();
        }
    }
}

fn is_order(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgTimeoutNow
}
