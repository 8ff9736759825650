//! Operator steps. Each is sent in heartbeat responses until a heartbeat shows that it is done.
//!
//! ```text
//! move a replica     AddLearner, Exchange (enter joint consensus), LeaveJoint, Remove
//! add a replica      AddLearner, Promote
//! remove a replica   Remove
//! make it a learner  Demote (enter joint consensus), LeaveJoint
//! merge              move the source's replicas to the target's stores, then Merge
//! ```
//!
//! A peer that is lagging or down is neither promoted nor made leader. A leader is never asked to
//! remove itself; it transfers leadership first. See chapter 4 of the Raft thesis. The protocol
//! fixes the form of the responses.

use crate::cluster::region_map::{RegionMap, are_neighbours};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::{PeerId, RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    TransferLeader {
        from: StoreId,
        to: Peer,
    },
    AddLearner(Peer),
    Promote(Peer),
    /// Makes a voter a learner through joint consensus.
    Demote(Peer),
    /// Promotes the learner `add` and demotes the voter `remove` through joint consensus.
    Exchange {
        add: Peer,
        remove: Peer,
    },
    LeaveJoint,
    Remove(Peer),
    /// Merges into this neighbour. The step is done when the source leaves the map.
    Merge(RegionId),
}

/// An instruction for a region's leader.
#[derive(Clone, Debug, PartialEq)]
pub enum Instruction {
    /// Transfer leadership to this peer.
    Transfer(Peer),
    /// Propose a conf change. An empty one leaves joint consensus.
    Change(Vec<ChangePeer>),
    /// Merge into this region.
    Merge(Box<Region>),
}

/// The state of a step.
#[derive(Clone, Debug, PartialEq)]
pub enum Progress {
    Done,
    Send(Instruction),
    Wait,
    Impossible,
}

/// A region as its leader last reported it.
#[derive(Clone, Copy, Debug)]
pub struct Reported<'a> {
    pub region: &'a Region,
    pub leader: Peer,
    /// The peers that are lagging, down or corrupt.
    pub unhealthy: &'a [PeerId],
    /// The corrupt peers, which will never recover.
    pub corrupt: &'a [PeerId],
    /// The down, draining, offline and tombstone stores, which get no new replicas.
    pub lost_stores: &'a [StoreId],
    pub map: &'a RegionMap,
}

impl Reported<'_> {
    fn peer(&self, id: u64) -> Option<&Peer> {
        self.region.peers.iter().find(|peer| peer.id == id)
    }

    fn is_unhealthy(&self, id: u64) -> bool {
        self.unhealthy.contains(&PeerId(id))
    }

    /// Returns whether a peer can never be promoted.
    fn is_unpromotable(&self, peer: &Peer) -> bool {
        self.corrupt.contains(&PeerId(peer.id))
            || self.lost_stores.contains(&StoreId(peer.store_id))
    }

    /// Returns a healthy voter that can take over leadership.
    fn transferee(&self) -> Option<Peer> {
        let fits = |peer: &&Peer| {
            stays_voter(peer) && peer.id != self.leader.id && !self.is_unhealthy(peer.id)
        };
        self.region.peers.iter().find(fits).copied()
    }

    /// Requests `change`, or a leader transfer if the change would remove the leader.
    fn change_or_transfer(&self, gone: u64, change: Vec<ChangePeer>) -> Progress {
        if self.leader.id != gone {
            return Progress::Send(Instruction::Change(change));
        }
        let transferee = self.transferee();
        transferee.map_or(Progress::Wait, |transferee| {
            Progress::Send(Instruction::Transfer(transferee))
        })
    }
}

/// Returns whether a peer is a voter in the incoming configuration.
fn stays_voter(peer: &Peer) -> bool {
    matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter)
}

impl Step {
    /// Evaluates the step against a heartbeat.
    pub fn progress(&self, reported: &Reported<'_>) -> Progress {
        match self {
            Self::TransferLeader { from, to } => {
                if reported.leader.id == to.id {
                    return Progress::Done;
                }
                let votes = reported.peer(to.id).is_some_and(stays_voter);
                let may = votes && !reported.is_unhealthy(to.id);
                // If leadership has moved elsewhere meanwhile, the reason for the transfer is gone.
                if may && reported.leader.store_id == from.0 {
                    Progress::Send(Instruction::Transfer(*to))
                } else {
                    Progress::Impossible
                }
            }
            Self::AddLearner(peer) => {
                let peers = &reported.region.peers;
                match peers.iter().find(|known| known.store_id == peer.store_id) {
                    Some(known) if known.id == peer.id => Progress::Done,
                    // A store has at most one replica of a region.
                    Some(_) => Progress::Impossible,
                    None if reported.is_unpromotable(peer) => Progress::Impossible,
                    None => change(ConfChangeType::AddLearnerNode, *peer),
                }
            }
            Self::Promote(peer) => match reported.peer(peer.id).map(Peer::role) {
                None | Some(PeerRole::DemotingVoter) => Progress::Impossible,
                Some(PeerRole::Voter) => Progress::Done,
                Some(PeerRole::IncomingVoter) => Progress::Wait,
                Some(PeerRole::Learner) if reported.is_unpromotable(peer) => Progress::Impossible,
                // A lagging voter would count towards the quorum's size without helping to reach
                // it.
                Some(PeerRole::Learner) if reported.is_unhealthy(peer.id) => Progress::Wait,
                Some(PeerRole::Learner) => change(ConfChangeType::AddNode, *peer),
            },
            Self::Demote(peer) => match reported.peer(peer.id).map(Peer::role) {
                None | Some(PeerRole::IncomingVoter) => Progress::Impossible,
                Some(PeerRole::DemotingVoter | PeerRole::Learner) => Progress::Done,
                Some(PeerRole::Voter) => {
                    let demotion = change_peer(ConfChangeType::AddLearnerNode, *peer);
                    reported.change_or_transfer(peer.id, vec![demotion])
                }
            },
            Self::Exchange { add, remove } => exchange(reported, *add, *remove),
            Self::LeaveJoint => {
                let peers = reported.region.peers.iter();
                let joint = |peer: &Peer| {
                    matches!(
                        peer.role(),
                        PeerRole::IncomingVoter | PeerRole::DemotingVoter
                    )
                };
                let outgoing = peers
                    .clone()
                    .find(|peer| peer.role() == PeerRole::DemotingVoter);
                // Leaving makes the demoting voter a learner, so it must not be the leader by then.
                if peers.clone().any(joint) {
                    reported.change_or_transfer(outgoing.map_or(0, |peer| peer.id), Vec::new())
                } else {
                    Progress::Done
                }
            }
            Self::Remove(peer) => match reported.peer(peer.id) {
                None => Progress::Done,
                Some(known) => {
                    let removal = change_peer(ConfChangeType::RemoveNode, *known);
                    reported.change_or_transfer(peer.id, vec![removal])
                }
            },
            Self::Merge(target) => match reported.map.by_id(*target) {
                // A merge moves no data: each store joins its own two replicas. The target may have
                // moved or split since the operator began.
                Some(target)
                    if roles_of(target).is_some()
                        && roles_of(target) == roles_of(reported.region)
                        && are_neighbours(target, reported.region) =>
                {
                    Progress::Send(Instruction::Merge(Box::new(Region::clone(target))))
                }
                _ => Progress::Impossible,
            },
        }
    }

    /// Changes a region's peers to what they are once the step and any joint state are over.
    pub(crate) fn apply(&self, peers: &mut Vec<Peer>) {
        let mut set = |peer: &Peer, role: Option<PeerRole>| {
            peers.retain(|other| other.store_id != peer.store_id);
            peers.extend(role.map(|role| Peer {
                role: role as i32,
                ..*peer
            }));
        };
        match self {
            Self::AddLearner(peer) | Self::Demote(peer) => set(peer, Some(PeerRole::Learner)),
            Self::Promote(peer) => set(peer, Some(PeerRole::Voter)),
            Self::Exchange { add, remove } => {
                set(add, Some(PeerRole::Voter));
                set(remove, Some(PeerRole::Learner));
            }
            Self::Remove(peer) => set(peer, None),
            Self::LeaveJoint => {
                for peer in peers {
                    match peer.role() {
                        PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
                        PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
                        PeerRole::Voter | PeerRole::Learner => {}
                    }
                }
            }
            Self::TransferLeader { .. } | Self::Merge(_) => {}
        }
    }

    /// Returns whether the step adds a peer that has no id yet.
    pub(crate) fn needs_peer_id(&self) -> bool {
        matches!(self, Self::AddLearner(Peer { id: 0, .. }))
    }

    /// Replaces the peer id `old`, which is 0 if unassigned, with `id`.
    pub(crate) fn set_peer_id(&mut self, old: u64, id: u64) {
        let peers: &mut [&mut Peer] = match self {
            Self::TransferLeader { to, .. } => &mut [to],
            Self::AddLearner(peer)
            | Self::Promote(peer)
            | Self::Demote(peer)
            | Self::Remove(peer) => &mut [peer],
            Self::Exchange { add, remove } => &mut [add, remove],
            Self::LeaveJoint | Self::Merge(_) => &mut [],
        };
        for peer in peers.iter_mut().filter(|peer| peer.id == old) {
            peer.id = id;
        }
    }
}

/// Returns the role of a region's peer on each store, or `None` during a joint state.
pub fn roles_of(region: &Region) -> Option<BTreeMap<StoreId, PeerRole>> {
    let settled = |peer: &Peer| {
        let is_settled = matches!(peer.role(), PeerRole::Voter | PeerRole::Learner);
        is_settled.then_some((StoreId(peer.store_id), peer.role()))
    };
    region.peers.iter().map(settled).collect()
}

fn has_sole_voter(region: &Region) -> bool {
    let peers = region.peers.iter();
    peers.filter(|peer| peer.role() == PeerRole::Voter).count() == 1
}

/// Returns the steps by which a learner and a voter swap their roles.
pub fn swap(region: &Region, learner: Peer, voter: Peer) -> Vec<Step> {
    // A leader does not demote itself, and a sole voter has no successor until the learner votes.
    if has_sole_voter(region) {
        return vec![
            Step::Promote(learner),
            Step::Demote(voter),
            Step::LeaveJoint,
        ];
    }
    vec![
        Step::Exchange {
            add: learner,
            remove: voter,
        },
        Step::LeaveJoint,
    ]
}

/// Returns the steps that replace `remove` with `add`, after an optional leader transfer. A sole
/// voter stays until the new peer is promoted.
pub fn replacement(
    region: &Region,
    remove: Peer,
    add: Peer,
    transferee: Option<Peer>,
) -> Vec<Step> {
    if has_sole_voter(region) && remove.role() == PeerRole::Voter {
        let mut to = add;
        to.set_role(PeerRole::Voter);
        let from = StoreId(remove.store_id);
        return vec![
            Step::AddLearner(add),
            Step::Promote(add),
            Step::TransferLeader { from, to },
            Step::Remove(remove),
        ];
    }
    // Learners do not vote, so the quorum stays as it is.
    if remove.role() == PeerRole::Learner {
        return vec![Step::AddLearner(add), Step::Remove(remove)];
    }
    let from = StoreId(remove.store_id);
    let transferee = transferee.map(|to| Step::TransferLeader { from, to });
    let steps = [
        Step::AddLearner(add),
        Step::Exchange { add, remove },
        Step::LeaveJoint,
        Step::Remove(remove),
    ];
    transferee.into_iter().chain(steps).collect()
}

/// Returns the steps that move a replica to another store. The new peer has no id yet.
pub fn move_peer(region: &Region, remove: Peer, to: StoreId) -> Vec<Step> {
    replacement(region, remove, learner(0, to), None)
}

/// Assigns ids to new peers. The steps of each peer must be consecutive.
pub(crate) fn assign_peer_ids(steps: &mut [Step], mut ids: Range<u64>) {
    let mut id = 0;
    for step in steps {
        if step.needs_peer_id() {
            id = ids.next().unwrap_or_default();
        }
        step.set_peer_id(0, id);
    }
}

/// Creates a learner peer.
pub fn learner(id: u64, store: StoreId) -> Peer {
    let mut peer = Peer {
        id,
        store_id: store.0,
        ..Peer::default()
    };
    peer.set_role(PeerRole::Learner);
    peer
}

fn exchange(reported: &Reported<'_>, add: Peer, remove: Peer) -> Progress {
    let role = |peer: Peer| reported.peer(peer.id).map(Peer::role);
    match (role(add), role(remove)) {
        (None, _) => Progress::Impossible,
        // An exchange changes both roles at once, so something else has promoted the learner.
        (Some(PeerRole::Voter | PeerRole::IncomingVoter), Some(PeerRole::Voter)) => {
            Progress::Impossible
        }
        (Some(PeerRole::Voter | PeerRole::IncomingVoter), _) => Progress::Done,
        (Some(PeerRole::Learner), _) if reported.is_unpromotable(&add) => Progress::Impossible,
        // The old voter stays until the new one has the data.
        (Some(PeerRole::Learner), Some(PeerRole::Voter)) if reported.is_unhealthy(add.id) => {
            Progress::Wait
        }
        (Some(PeerRole::Learner), Some(PeerRole::Voter)) => {
            // Two separate changes would pass through one voter more or less. With four voters, the
            // loss of a zone that has both the old and the new one would cost the quorum.
            let changes = vec![
                change_peer(ConfChangeType::AddNode, add),
                change_peer(ConfChangeType::AddLearnerNode, remove),
            ];
            reported.change_or_transfer(remove.id, changes)
        }
        _ => Progress::Impossible,
    }
}

fn change_peer(kind: ConfChangeType, peer: Peer) -> ChangePeer {
    ChangePeer {
        peer: Some(peer),
        change_type: kind as i32,
    }
}

fn change(kind: ConfChangeType, peer: Peer) -> Progress {
    Progress::Send(Instruction::Change(vec![change_peer(kind, peer)]))
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TransferLeader { from, to } => {
                write!(
                    f,
                    "transfer the leader from store {} to store {}",
                    from.0, to.store_id
                )
            }
            Self::AddLearner(peer) => {
                write!(f, "add learner {} on store {}", peer.id, peer.store_id)
            }
            Self::Promote(peer) => write!(f, "promote {} on store {}", peer.id, peer.store_id),
            Self::Demote(peer) => write!(f, "demote {} on store {}", peer.id, peer.store_id),
            Self::Exchange { add, remove } => write!(
                f,
                "promote {} on store {}, demote {} on store {}",
                add.id, add.store_id, remove.id, remove.store_id
            ),
            Self::LeaveJoint => write!(f, "leave the joint state"),
            Self::Remove(peer) => write!(f, "remove {} on store {}", peer.id, peer.store_id),
            Self::Merge(target) => write!(f, "merge into region {}", target.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(store: u64, role: PeerRole) -> Peer {
        Peer {
            id: store * 10,
            store_id: store,
            role: role as i32,
            ..Peer::default()
        }
    }

    fn progress(step: Step, peers: &[Peer], leader: u64, unhealthy: &[u64]) -> Progress {
        let faults = Faults {
            unhealthy,
            ..Faults::default()
        };
        progress_with(step, peers, leader, faults)
    }

    /// The ids of the stores in each kind of trouble.
    #[derive(Clone, Copy, Default)]
    struct Faults<'a> {
        unhealthy: &'a [u64],
        corrupt: &'a [u64],
        lost: &'a [u64],
    }

    fn progress_with(step: Step, peers: &[Peer], leader: u64, faults: Faults<'_>) -> Progress {
        let region = Region {
            peers: peers.to_vec(),
            ..Region::default()
        };
        let ids =
            |stores: &[u64]| -> Vec<_> { stores.iter().map(|store| PeerId(store * 10)).collect() };
        let unhealthy = ids(faults.unhealthy);
        let corrupt = ids(faults.corrupt);
        let lost_stores: Vec<_> = faults.lost.iter().copied().map(StoreId).collect();
        step.progress(&Reported {
            region: &region,
            leader: peer(leader, PeerRole::Voter),
            unhealthy: &unhealthy,
            corrupt: &corrupt,
            lost_stores: &lost_stores,
            map: &RegionMap::default(),
        })
    }

    #[test]
    fn a_replica_moves_step_by_step() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let one = peer(1, Voter);
        let two = peer(2, Voter);
        let three = peer(3, Voter);
        let new = peer(4, Learner);
        let add = Step::AddLearner(new);
        assert!(matches!(
            progress(add, &[one, two, three], 1, &[]),
            Progress::Send(_)
        ));
        let is_learner = [one, two, three, new];
        assert_eq!(progress(add, &is_learner, 1, &[4]), Progress::Done);
        let exchange = Step::Exchange {
            add: new,
            remove: three,
        };
        assert_eq!(progress(exchange, &is_learner, 1, &[4]), Progress::Wait);
        let Progress::Send(Instruction::Change(changes)) = progress(exchange, &is_learner, 1, &[])
        else {
            panic!("the exchange is asked for");
        };
        assert_eq!(changes.len(), 2);
        assert_eq!(
            progress(exchange, &is_learner, 3, &[1]),
            Progress::Send(Instruction::Transfer(two)),
            "the leader does not remove itself"
        );
        let joint = [one, two, peer(3, DemotingVoter), peer(4, IncomingVoter)];
        assert_eq!(progress(exchange, &joint, 1, &[]), Progress::Done);
        let instruction = progress(Step::LeaveJoint, &joint, 1, &[]);
        assert_eq!(instruction, Progress::Send(Instruction::Change(Vec::new())));
        let left = [one, two, peer(3, Learner), peer(4, Voter)];
        assert_eq!(progress(Step::LeaveJoint, &left, 1, &[]), Progress::Done);
        assert_eq!(progress(exchange, &left, 1, &[]), Progress::Done);
        let remove = Step::Remove(three);
        assert!(matches!(progress(remove, &left, 1, &[]), Progress::Send(_)));
        assert_eq!(
            progress(remove, &[one, two, peer(4, Voter)], 1, &[]),
            Progress::Done
        );
    }

    #[test]
    fn a_corrupt_learner_is_never_promoted() {
        use PeerRole::{Learner, Voter};
        let one = peer(1, Voter);
        let two = peer(2, Voter);
        let new = peer(4, Learner);
        let steps = [
            Step::Promote(new),
            Step::Exchange {
                add: new,
                remove: two,
            },
        ];
        for step in steps {
            let peers = [one, two, new];
            assert_eq!(progress(step, &peers, 1, &[4]), Progress::Wait);
            let add = Step::AddLearner(peer(4, Learner));
            let lost = Faults {
                lost: &[4],
                ..Faults::default()
            };
            let corrupt = Faults {
                corrupt: &[4],
                ..Faults::default()
            };
            assert_eq!(
                progress_with(add, &[one, two], 1, lost),
                Progress::Impossible
            );
            for faults in [corrupt, lost] {
                let result = progress_with(
                    step,
                    &peers,
                    1,
                    Faults {
                        unhealthy: &[4],
                        ..faults
                    },
                );
                assert_eq!(result, Progress::Impossible);
            }
        }
    }

    #[test]
    fn concurrent_changes_make_a_step_impossible() {
        use PeerRole::{Learner, Voter};
        let one = peer(1, Voter);
        let two = peer(2, Voter);
        let mut other = peer(4, Learner);
        other.id = 99;
        let add = Step::AddLearner(peer(4, Learner));
        assert_eq!(
            progress(add, &[one, two, other], 1, &[]),
            Progress::Impossible
        );
        let promote = Step::Promote(peer(4, Learner));
        assert_eq!(progress(promote, &[one, two], 1, &[]), Progress::Impossible);
        let to = Step::TransferLeader {
            from: StoreId(1),
            to: two,
        };
        assert_eq!(progress(to, &[one, two], 1, &[2]), Progress::Impossible);
        assert_eq!(progress(to, &[one], 1, &[]), Progress::Impossible);
        for role in [Learner, PeerRole::DemotingVoter] {
            let peers = [one, peer(2, role)];
            assert_eq!(
                progress(to, &peers, 1, &[]),
                Progress::Impossible,
                "{role:?}"
            );
        }
    }
}
