//! The stores of a region's replicas, and how well they fit its placement rule and the topology.
//!
//! The replica checker makes any change that lowers a region's [`Misfit`], and no balancer raises it. Neither can
//! therefore undo the other's work.

use super::rules::ResolvedRule;
use super::topology::{Colocation, Topology};
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::{PeerRole, Region};

/// The stores of a region's replicas. A peer that is changing its role counts as a voter.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    pub voters: Vec<StoreId>,
    pub learners: Vec<StoreId>,
}

/// The faults of a layout, worst first. It compares lexicographically, and lower is better.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Misfit {
    /// The number of voters on stores that the rule does not allow.
    pub forbidden_voters: usize,
    /// The number of learners that the rule still needs on the stores that it allows.
    pub missing_learners: usize,
    /// True if the rule prefers none of the voters as leader.
    pub lacks_leader: bool,
    /// The voters come first, because only they decide whether a quorum survives the loss of a zone.
    pub voters: Colocation,
    pub replicas: Colocation,
}

impl Layout {
    pub fn of(region: &Region) -> Self {
        let peers = region.peers.iter();
        peers.fold(Self::default(), |layout, peer| {
            layout.with(StoreId(peer.store_id), peer.role())
        })
    }

    /// Adds a replica, or changes the role of the one on this store.
    #[must_use]
    pub fn with(self, store: StoreId, role: PeerRole) -> Self {
        let mut layout = self.without(store);
        if role == PeerRole::Learner {
            layout.learners.push(store);
        } else {
            layout.voters.push(store);
        }
        layout
    }

    #[must_use]
    pub fn without(mut self, store: StoreId) -> Self {
        self.voters.retain(|other| *other != store);
        self.learners.retain(|other| *other != store);
        self
    }

    pub fn replicas(&self) -> Vec<StoreId> {
        [&self.voters[..], &self.learners].concat()
    }

    pub fn misfit(&self, rule: Option<&ResolvedRule>, topology: &Topology) -> Misfit {
        let mut misfit = Misfit {
            voters: topology.colocation(&self.voters),
            replicas: topology.colocation(&self.replicas()),
            ..Misfit::default()
        };
        if let Some(rule) = rule {
            let voters = self.voters.iter();
            let learners = self
                .learners
                .iter()
                .filter(|store| rule.allows_learner(**store));
            misfit.forbidden_voters = voters
                .clone()
                .filter(|store| !rule.allows_voter(**store))
                .count();
            misfit.missing_learners = (rule.learners as usize).saturating_sub(learners.count());
            misfit.lacks_leader = !voters.copied().any(|store| rule.prefers_leader(store));
        }
        misfit
    }

    /// Names the widest failure domain that two voters share, or else two replicas.
    pub fn shared_domain(&self, topology: &Topology) -> Option<String> {
        let shared = topology.closest(&self.voters);
        Some(
            shared
                .or_else(|| topology.closest(&self.replicas()))?
                .to_string(),
        )
    }
}
