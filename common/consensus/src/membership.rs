//! Group membership and conf changes (Raft thesis, chapter 4; Raft paper, section 6).
//!
//! The caller proposes a change with its own description as the context. Once the commit is
//! durable, it validates the change against its applied state, calls
//! [`crate::Node::apply_conf_change`] unless it rejects it, and then calls [`crate::Node::applied`].
//! Only one change is in flight.
//!
//! A change of several voters uses joint consensus, in which two quorums decide:
//!
//! ```text
//! voters 1 2 3 ──enter──▶ voters 1 2 4, outgoing 1 2 3 ──leave──▶ voters 1 2 4, learner 3
//! ```
//!
//! The caller leaves it explicitly, because raft-rs's automatic exit is lost when the leader fails.

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
};
use yadkv_proto::id::PeerId;

/// A Raft configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<PeerId>,
    pub learners: Vec<PeerId>,
    /// The previous voters, which form the second quorum. Empty outside joint consensus.
    pub outgoing: Vec<PeerId>,
    /// The outgoing voters that become learners when joint consensus ends.
    pub demoted: Vec<PeerId>,
}

impl Members {
    pub fn contains(&self, peer: PeerId) -> bool {
        let lists = [&self.voters, &self.learners, &self.outgoing];
        lists.into_iter().any(|list| list.contains(&peer))
    }

    pub(crate) fn conf_state(&self) -> ConfState {
        let ids = |peers: &[PeerId]| -> Vec<u64> { peers.iter().map(|peer| peer.0).collect() };
        ConfState {
            voters: ids(&self.voters),
            learners: ids(&self.learners),
            voters_outgoing: ids(&self.outgoing),
            learners_next: ids(&self.demoted),
            ..ConfState::default()
        }
    }
}

/// A change to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a voter or promotes a learner.
    Voter(PeerId),
    /// Adds a learner, or demotes a voter in a joint change.
    Learner(PeerId),
    Remove(PeerId),
}

/// A conf change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfChange {
    /// Changes one peer without joint consensus.
    Simple(MemberChange),
    /// Enters joint consensus, for several changes or a demotion.
    Enter(Vec<MemberChange>),
    /// Leaves joint consensus.
    Leave,
}

impl ConfChange {
    pub(crate) fn raft(&self) -> ConfChangeV2 {
        let (transition, changes) = match self {
            Self::Simple(change) => (ConfChangeTransition::Auto, vec![single(*change)]),
            Self::Enter(changes) => {
                let changes = changes.iter().copied().map(single).collect();
                (ConfChangeTransition::Explicit, changes)
            }
            Self::Leave => (ConfChangeTransition::Auto, Vec::new()),
        };
        let mut raft = ConfChangeV2::default();
        raft.set_transition(transition);
        raft.set_changes(changes.into());
        raft
    }
}

fn single(change: MemberChange) -> ConfChangeSingle {
    let (kind, peer) = match change {
        MemberChange::Voter(peer) => (ConfChangeType::AddNode, peer),
        MemberChange::Learner(peer) => (ConfChangeType::AddLearnerNode, peer),
        MemberChange::Remove(peer) => (ConfChangeType::RemoveNode, peer),
    };
    let mut single = ConfChangeSingle::default();
    single.set_change_type(kind);
    single.node_id = peer.0;
    single
}
