//! Proposes and applies conf changes, as described in [`crate::membership`].
//!
//! A change is proposed only if the previous one is applied and it matches the joint state, so
//! raft-rs never replaces it with an empty entry. If a committed change leaves raft-rs (`Changer`)
//! and the caller with different members, the node is quarantined. See `tests/scripts/conf_change`.

use super::{Node, Proposal};
use crate::error::ProposeError;
use crate::membership::{ConfChange, Members};
use crate::ready::Role;
use bytes::Bytes;
use yadkv_proto::id::{Index, PeerId};
use yadkv_proto::time::Moment;

/// The kind of a [`yadkv_proto::yadkvpb::LogEntry`] that is a conf change. Its context is the
/// proposer's description.
pub const CONF_CHANGE_ENTRY: u32 = 2;

impl Node {
    /// Proposes a conf change. Every replica receives `context` with the committed entry.
    pub fn propose_conf_change(
        &mut self,
        change: &ConfChange,
        context: Bytes,
        now: Moment,
    ) -> Result<Proposal, ProposeError> {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return Err(ProposeError::Corrupt);
        }
        if self.role() != Role::Leader {
            return Err(ProposeError::NotLeader {
                leader: self.leader(),
            });
        }
        if self.raw.raft.lead_transferee.is_some() {
            return Err(ProposeError::Transferring);
        }
        if self.is_joint() != matches!(change, ConfChange::Leave) {
            return Err(ProposeError::Joint);
        }
        if self.raw.raft.has_pending_conf() {
            return Err(ProposeError::ConfChangePending);
        }
        self.raw
            .propose_conf_change(context.to_vec(), change.raft())
            .map_err(|_| ProposeError::Busy)?;
        let proposal = Proposal {
            term: self.term(),
            index: self.last_index(),
        };
        self.lease.proposed(proposal.index, now);
        self.after_input(now);
        Ok(proposal)
    }

    /// Applies a committed conf change, which must result in `members`. Call [`Self::applied`]
    /// afterwards.
    pub fn apply_conf_change(&mut self, change: &ConfChange, members: &Members, now: Moment) {
        self.assert_accepts_input();
        if self.is_corrupt() {
            return;
        }
        let problem = match self.raw.apply_conf_change(&change.raft()) {
            Err(error) => Some(error.to_string()),
            Ok(state) => (!same(&state, &members.conf_state()))
                .then(|| format!("Raft has {state:?}, the region {members:?}")),
        };
        if let Some(reason) = problem {
            return self
                .raw
                .store()
                .record_corruption(format!("cannot apply conf change {change:?}: {reason}"));
        }
        self.raw.mut_store().set_members(members);
        self.after_input(now);
    }

    /// Returns whether the group is in joint consensus.
    pub fn is_joint(&self) -> bool {
        !self
            .raw
            .raft
            .prs()
            .conf()
            .to_conf_state()
            .voters_outgoing
            .is_empty()
    }

    /// Returns whether the log may hold an unapplied conf change.
    pub fn has_pending_conf_change(&self) -> bool {
        self.raw.raft.has_pending_conf()
    }

    /// Returns whether a peer has acknowledged nothing to this leader, so that it may not exist
    /// yet.
    pub fn is_progress_unknown(&self, peer: PeerId) -> bool {
        self.matched(peer) == Some(Index(0))
    }

    /// Returns a member's match index, or `None` if this replica is not the leader.
    pub fn matched(&self, peer: PeerId) -> Option<Index> {
        if self.role() != Role::Leader {
            return None;
        }
        let progress = self.raw.raft.prs().get(peer.0)?;
        Some(Index(progress.matched))
    }
}

fn same(one: &raft::eraftpb::ConfState, other: &raft::eraftpb::ConfState) -> bool {
    let sorted = |list: &[u64]| {
        let mut list = list.to_vec();
        list.sort_unstable();
        list
    };
    let lists = |state: &raft::eraftpb::ConfState| {
        [
            sorted(&state.voters),
            sorted(&state.learners),
            sorted(&state.voters_outgoing),
            sorted(&state.learners_next),
        ]
    };
    lists(one) == lists(other)
}
