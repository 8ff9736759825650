//! Operator steps. Each is sent in heartbeat responses until a heartbeat shows that it is done.
//!
//! ```text
//! move a replica     AddLearner, Exchange (enter joint consensus), LeaveJoint, Remove
//! add a replica      AddLearner, Promote
//! remove a replica   Remove
//! merge              move the source's replicas to the target's stores, then Merge
//! ```
//!
//! A peer that is lagging or down is neither promoted nor made leader. A leader is never asked to
//! remove itself; it transfers leadership first. See chapter 4 of the Raft thesis. The protocol
//! fixes the form of the responses.

use crate::cluster::region_map::{RegionMap, are_neighbours};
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
pub enum Ask {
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
    Ask(Ask),
    Wait,
    Impossible,
}

/// A region as its leader last reported it.
#[derive(Clone, Copy, Debug)]
pub struct Reported<'a> {
    pub region: &'a Region,
    pub leader: Peer,
    /// The peers that are lagging, down or corrupt.
    pub unfit: &'a [PeerId],
    /// The corrupt peers, which will never recover.
    pub damaged: &'a [PeerId],
    /// The draining, offline and tombstone stores, which get no new replicas.
    pub leaving: &'a [StoreId],
    pub map: &'a RegionMap,
}

impl Reported<'_> {
    fn peer(&self, id: u64) -> Option<&Peer> {
        self.region.peers.iter().find(|peer| peer.id == id)
    }

    fn is_unfit(&self, id: u64) -> bool {
        self.unfit.contains(&PeerId(id))
    }

    /// Returns whether a peer can never be promoted.
    fn is_hopeless(&self, peer: &Peer) -> bool {
        self.damaged.contains(&PeerId(peer.id)) || self.leaving.contains(&StoreId(peer.store_id))
    }

    /// Returns a healthy voter that can take over leadership.
    fn heir(&self) -> Option<Peer> {
        let fits = |peer: &&Peer| {
            stays_voter(peer) && peer.id != self.leader.id && !self.is_unfit(peer.id)
        };
        self.region.peers.iter().find(fits).copied()
    }

    /// Requests `change`, or a leader transfer if the change would remove the leader.
    fn without(&self, gone: u64, change: Vec<ChangePeer>) -> Progress {
        if self.leader.id != gone {
            return Progress::Ask(Ask::Change(change));
        }
        let heir = self.heir();
        heir.map_or(Progress::Wait, |heir| Progress::Ask(Ask::Transfer(heir)))
    }
}

/// Returns whether a peer is a voter in the incoming configuration.
fn stays_voter(peer: &Peer) -> bool {
    matches!(peer.role(), PeerRole::Voter | PeerRole::IncomingVoter)
}

impl Step {
    /// Evaluates the step against a heartbeat.
    pub fn judge(&self, reported: &Reported<'_>) -> Progress {
        match self {
            Self::TransferLeader { from, to } => {
                if reported.leader.id == to.id {
                    return Progress::Done;
                }
                let votes = reported.peer(to.id).is_some_and(stays_voter);
                let may = votes && !reported.is_unfit(to.id);
                match may && reported.leader.store_id == from.0 {
                    true => Progress::Ask(Ask::Transfer(*to)),
                    false => Progress::Impossible,
                }
            }
            Self::AddLearner(peer) => {
                let peers = &reported.region.peers;
                match peers.iter().find(|known| known.store_id == peer.store_id) {
                    Some(known) if known.id == peer.id => Progress::Done,
                    Some(_) => Progress::Impossible,
                    None if reported.is_hopeless(peer) => Progress::Impossible,
                    None => change(ConfChangeType::AddLearnerNode, *peer),
                }
            }
            Self::Promote(peer) => match reported.peer(peer.id).map(Peer::role) {
                None | Some(PeerRole::DemotingVoter) => Progress::Impossible,
                Some(PeerRole::Voter) => Progress::Done,
                Some(PeerRole::IncomingVoter) => Progress::Wait,
                Some(PeerRole::Learner) if reported.is_hopeless(peer) => Progress::Impossible,
                Some(PeerRole::Learner) if reported.is_unfit(peer.id) => Progress::Wait,
                Some(PeerRole::Learner) => change(ConfChangeType::AddNode, *peer),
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
                let goes = peers
                    .clone()
                    .find(|peer| peer.role() == PeerRole::DemotingVoter);
                match peers.clone().any(joint) {
                    true => reported.without(goes.map_or(0, |peer| peer.id), Vec::new()),
                    false => Progress::Done,
                }
            }
            Self::Remove(peer) => match reported.peer(peer.id) {
                None => Progress::Done,
                Some(known) => {
                    let removal = one(ConfChangeType::RemoveNode, *known);
                    reported.without(peer.id, vec![removal])
                }
            },
            Self::Merge(target) => match reported.map.by_id(*target) {
                Some(target)
                    if stores_of(target) == stores_of(reported.region)
                        && are_neighbours(target, reported.region) =>
                {
                    Progress::Ask(Ask::Merge(Box::new(Region::clone(target))))
                }
                _ => Progress::Impossible,
            },
        }
    }

    /// Returns whether the step adds a peer that has no id yet.
    pub(crate) fn is_first_of_new(&self) -> bool {
        matches!(self, Self::AddLearner(Peer { id: 0, .. }))
    }

    /// Replaces the peer id `old`, which is 0 if unassigned, with `id`.
    pub(crate) fn name(&mut self, old: u64, id: u64) {
        let peers: &mut [&mut Peer] = match self {
            Self::TransferLeader { to, .. } => &mut [to],
            Self::AddLearner(peer) | Self::Promote(peer) | Self::Remove(peer) => &mut [peer],
            Self::Exchange { add, remove } => &mut [add, remove],
            Self::LeaveJoint | Self::Merge(_) => &mut [],
        };
        for peer in peers.iter_mut().filter(|peer| peer.id == old) {
            peer.id = id;
        }
    }
}

/// Returns a region's stores in order, or `None` unless all peers are plain voters.
pub fn stores_of(region: &Region) -> Option<Vec<StoreId>> {
    let peers = region.peers.iter();
    let voters = peers.map(|peer| (peer.role() == PeerRole::Voter).then_some(peer.store_id));
    let mut stores: Vec<_> = voters.map(|id| id.map(StoreId)).collect::<Option<_>>()?;
    stores.sort_unstable();
    Some(stores)
}

/// Returns the steps that replace `remove` with `add`, after an optional leader transfer. A sole
/// voter stays until the new peer is promoted.
pub fn replacement(
    region: &Region,
    remove: Peer,
    add: Peer,
    heir: Option<(StoreId, Peer)>,
) -> Vec<Step> {
    let voters = region
        .peers
        .iter()
        .filter(|peer| peer.role() == PeerRole::Voter);
    if voters.count() == 1 && remove.role() == PeerRole::Voter {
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
    if remove.role() == PeerRole::Learner {
        return vec![Step::AddLearner(add), Step::Remove(remove)];
    }
    let heir = heir.map(|(from, to)| Step::TransferLeader { from, to });
    let steps = [
        Step::AddLearner(add),
        Step::Exchange { add, remove },
        Step::LeaveJoint,
        Step::Remove(remove),
    ];
    heir.into_iter().chain(steps).collect()
}

/// Returns the steps that move a replica to another store. The new peer has no id yet.
pub fn move_peer(region: &Region, remove: Peer, to: StoreId) -> Vec<Step> {
    replacement(region, remove, learner(0, to), None)
}

/// Assigns ids to new peers. The steps of each peer must be consecutive.
pub(crate) fn assign_peer_ids(steps: &mut [Step], mut ids: Range<u64>) {
    let mut id = 0;
    for step in steps {
        if step.is_first_of_new() {
            id = ids.next().unwrap_or_default();
        }
        step.name(0, id);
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
        (Some(PeerRole::Voter | PeerRole::IncomingVoter), Some(PeerRole::Voter)) => {
            Progress::Impossible
        }
        (Some(PeerRole::Voter | PeerRole::IncomingVoter), _) => Progress::Done,
        (Some(PeerRole::Learner), _) if reported.is_hopeless(&add) => Progress::Impossible,
        (Some(PeerRole::Learner), Some(PeerRole::Voter)) if reported.is_unfit(add.id) => {
            Progress::Wait
        }
        (Some(PeerRole::Learner), Some(PeerRole::Voter)) => {
            let changes = vec![
                one(ConfChangeType::AddNode, add),
                one(ConfChangeType::AddLearnerNode, remove),
            ];
            reported.without(remove.id, changes)
        }
        _ => Progress::Impossible,
    }
}

fn one(kind: ConfChangeType, peer: Peer) -> ChangePeer {
    ChangePeer {
        peer: Some(peer),
        change_type: kind as i32,
    }
}

fn change(kind: ConfChangeType, peer: Peer) -> Progress {
    Progress::Ask(Ask::Change(vec![one(kind, peer)]))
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

    fn judge(step: Step, peers: &[Peer], leader: u64, unfit: &[u64]) -> Progress {
        judge_hopeless(step, peers, leader, (unfit, &[], &[]))
    }

    /// Evaluates a step, given the stores that are unhealthy, corrupt and draining.
    fn judge_hopeless(
        step: Step,
        peers: &[Peer],
        leader: u64,
        (unfit, damaged, leaving): (&[u64], &[u64], &[u64]),
    ) -> Progress {
        let region = Region {
            peers: peers.to_vec(),
            ..Region::default()
        };
        let ids =
            |stores: &[u64]| -> Vec<_> { stores.iter().map(|store| PeerId(store * 10)).collect() };
        let (unfit, damaged) = (ids(unfit), ids(damaged));
        let leaving: Vec<_> = leaving.iter().copied().map(StoreId).collect();
        step.judge(&Reported {
            region: &region,
            leader: peer(leader, PeerRole::Voter),
            unfit: &unfit,
            damaged: &damaged,
            leaving: &leaving,
            map: &RegionMap::default(),
        })
    }

    #[test]
    fn a_replica_moves_step_by_step() {
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let (one, two, three) = (peer(1, Voter), peer(2, Voter), peer(3, Voter));
        let new = peer(4, Learner);
        let add = Step::AddLearner(new);
        assert!(matches!(
            judge(add, &[one, two, three], 1, &[]),
            Progress::Ask(_)
        ));
        let learns = [one, two, three, new];
        assert_eq!(judge(add, &learns, 1, &[4]), Progress::Done);
        let exchange = Step::Exchange {
            add: new,
            remove: three,
        };
        assert_eq!(judge(exchange, &learns, 1, &[4]), Progress::Wait);
        let Progress::Ask(Ask::Change(changes)) = judge(exchange, &learns, 1, &[]) else {
            panic!("the exchange is asked for");
        };
        assert_eq!(changes.len(), 2);
        assert_eq!(
            judge(exchange, &learns, 3, &[1]),
            Progress::Ask(Ask::Transfer(two)),
            "the leader does not remove itself"
        );
        let joint = [one, two, peer(3, DemotingVoter), peer(4, IncomingVoter)];
        assert_eq!(judge(exchange, &joint, 1, &[]), Progress::Done);
        let asked = judge(Step::LeaveJoint, &joint, 1, &[]);
        assert_eq!(asked, Progress::Ask(Ask::Change(Vec::new())));
        let left = [one, two, peer(3, Learner), peer(4, Voter)];
        assert_eq!(judge(Step::LeaveJoint, &left, 1, &[]), Progress::Done);
        assert_eq!(judge(exchange, &left, 1, &[]), Progress::Done);
        let remove = Step::Remove(three);
        assert!(matches!(judge(remove, &left, 1, &[]), Progress::Ask(_)));
        assert_eq!(
            judge(remove, &[one, two, peer(4, Voter)], 1, &[]),
            Progress::Done
        );
    }

    #[test]
    fn a_learner_whose_data_rots_never_votes() {
        use PeerRole::{Learner, Voter};
        let (one, two, new) = (peer(1, Voter), peer(2, Voter), peer(4, Learner));
        let steps = [
            Step::Promote(new),
            Step::Exchange {
                add: new,
                remove: two,
            },
        ];
        for step in steps {
            let peers = [one, two, new];
            assert_eq!(judge(step, &peers, 1, &[4]), Progress::Wait);
            let add = Step::AddLearner(peer(4, Learner));
            let leaves = judge_hopeless(add, &[one, two], 1, (&[], &[], &[4]));
            assert_eq!(leaves, Progress::Impossible);
            for (damaged, leaving) in [(&[4][..], &[][..]), (&[], &[4])] {
                let hopeless = judge_hopeless(step, &peers, 1, (&[4], damaged, leaving));
                assert_eq!(hopeless, Progress::Impossible);
            }
        }
    }

    #[test]
    fn what_others_changed_makes_a_step_impossible() {
        use PeerRole::{Learner, Voter};
        let (one, two) = (peer(1, Voter), peer(2, Voter));
        let mut other = peer(4, Learner);
        other.id = 99;
        let add = Step::AddLearner(peer(4, Learner));
        assert_eq!(judge(add, &[one, two, other], 1, &[]), Progress::Impossible);
        let promote = Step::Promote(peer(4, Learner));
        assert_eq!(judge(promote, &[one, two], 1, &[]), Progress::Impossible);
        let to = Step::TransferLeader {
            from: StoreId(1),
            to: two,
        };
        assert_eq!(judge(to, &[one, two], 1, &[2]), Progress::Impossible);
        assert_eq!(judge(to, &[one], 1, &[]), Progress::Impossible);
        for role in [Learner, PeerRole::DemotingVoter] {
            let peers = [one, peer(2, role)];
            assert_eq!(judge(to, &peers, 1, &[]), Progress::Impossible, "{role:?}");
        }
    }
}
