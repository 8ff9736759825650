//! Membership changes (conf changes), as pure functions on a region descriptor.
//!
//! The leader validates a change with [`apply`] before proposing it, and every replica computes the
//! same result when it applies the entry. Adding a learner, promoting one and removing a peer are
//! simple changes. A demotion, or several changes together, use joint consensus:
//!
//! ```text
//! enter   learner to IncomingVoter, voter to DemotingVoter   conf_ver += number of changes
//! leave   IncomingVoter to voter, DemotingVoter to learner   conf_ver += number of such peers
//! ```
//!
//! A joint change adds and removes no peers, so a voter that is replaced is demoted first. A store
//! has at most one peer of a region.
//!
//! See section 6 of the Raft paper, chapter 4 of the Raft thesis, and `proto/README.md` for the
//! roles.

use crate::planted::{self, Planted};
use yadkv_consensus::{ConfChange, MemberChange, Members};
use yadkv_proto::eraftpb::ConfChangeType;
use yadkv_proto::id::PeerId;
use yadkv_proto::metapb::{Peer, PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;

/// The reason why a change cannot be applied to the region.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidChange(pub String);

/// Returns the Raft configuration of a descriptor.
pub fn members(region: &Region) -> Members {
    let of_roles = |roles: &[PeerRole]| {
        let peers = region.peers.iter();
        let fits = peers.filter(|peer| roles.contains(&peer.role()));
        fits.map(|peer| PeerId(peer.id)).collect()
    };
    let joint = is_joint(region);
    Members {
        voters: of_roles(&[PeerRole::Voter, PeerRole::IncomingVoter]),
        learners: of_roles(&[PeerRole::Learner]),
        outgoing: if joint {
            of_roles(&[PeerRole::Voter, PeerRole::DemotingVoter])
        } else {
            Vec::new()
        },
        demoted: of_roles(&[PeerRole::DemotingVoter]),
    }
}

/// Returns whether the region is in a joint state.
pub fn is_joint(region: &Region) -> bool {
    region.peers.iter().any(|peer| is_transient(peer.role()))
}

fn is_transient(role: PeerRole) -> bool {
    matches!(role, PeerRole::IncomingVoter | PeerRole::DemotingVoter)
}

/// Returns the new descriptor and the Raft change. An empty `changes` leaves the joint state;
/// several changes or a demotion enter it.
pub fn apply(
    region: &Region,
    changes: &[ChangePeer],
) -> Result<(Region, ConfChange), InvalidChange> {
    let mut next = region.clone();
    let joint = is_joint(region);
    let (count, change) = match (changes, joint) {
        ([], true) => (leave(&mut next), ConfChange::Leave),
        ([], false) => return Err(invalid("there is no joint state to leave")),
        (_, true) => return Err(invalid("the region is in a joint state; leave it first")),
        ([change], false) if !demotes(region, change) => {
            let change = simple(&mut next, change)?;
            (1, ConfChange::Simple(change))
        }
        (changes, false) => {
            let entered: Result<Vec<_>, _> = (changes.iter())
                .map(|change| enter(&mut next, change))
                .collect();
            (changes.len() as u64, ConfChange::Enter(entered?))
        }
    };
    if members(&next).voters.is_empty() {
        return Err(invalid("the last voter cannot be removed or demoted"));
    }
    let epoch = next.region_epoch.get_or_insert_default();
    if !planted::is(Planted::ConfVerNotRaised) {
        epoch.conf_ver += count;
    }
    Ok((next, change))
}

fn leave(region: &mut Region) -> u64 {
    let mut count = 0;
    for peer in &mut region.peers {
        match peer.role() {
            PeerRole::IncomingVoter => peer.set_role(PeerRole::Voter),
            PeerRole::DemotingVoter => peer.set_role(PeerRole::Learner),
            _ => continue,
        }
        count += 1;
    }
    count
}

/// Returns whether the change demotes a voter. That needs joint consensus, because the voter may be
/// the leader.
fn demotes(region: &Region, change: &ChangePeer) -> bool {
    let Some(wanted) = change.peer else {
        return false;
    };
    change.change_type() == ConfChangeType::AddLearnerNode
        && (region.peers.iter()).any(|peer| peer.id == wanted.id && peer.role() == PeerRole::Voter)
}

fn simple(region: &mut Region, change: &ChangePeer) -> Result<MemberChange, InvalidChange> {
    let wanted = target_peer(change)?;
    let id = wanted.id;
    let known = find_peer(region, wanted)?;
    match (change.change_type(), known) {
        (ConfChangeType::AddNode, Some(at)) if has_role(region, at, PeerRole::Learner) => {
            region.peers[at].set_role(PeerRole::Voter);
            Ok(MemberChange::Voter(PeerId(id)))
        }
        (ConfChangeType::AddNode, None) => Err(invalid("a new peer must be added as a learner")),
        (ConfChangeType::AddNode, Some(_)) => {
            Err(InvalidChange(format!("peer {id} is already a voter")))
        }
        (ConfChangeType::AddLearnerNode, None) => {
            let mut peer = wanted;
            peer.set_role(PeerRole::Learner);
            region.peers.push(peer);
            Ok(MemberChange::Learner(PeerId(id)))
        }
        (ConfChangeType::AddLearnerNode, Some(_)) => {
            Err(InvalidChange(format!("peer {id} is already a member")))
        }
        (ConfChangeType::RemoveNode, Some(at)) => {
            region.peers.remove(at);
            Ok(MemberChange::Remove(PeerId(id)))
        }
        (ConfChangeType::RemoveNode, None) => {
            Err(InvalidChange(format!("peer {id} is not a member")))
        }
    }
}

fn enter(region: &mut Region, change: &ChangePeer) -> Result<MemberChange, InvalidChange> {
    let wanted = target_peer(change)?;
    let id = wanted.id;
    let known = find_peer(region, wanted)?;
    match (change.change_type(), known) {
        (ConfChangeType::AddNode, Some(at)) if has_role(region, at, PeerRole::Learner) => {
            region.peers[at].set_role(PeerRole::IncomingVoter);
            Ok(MemberChange::Voter(PeerId(id)))
        }
        (ConfChangeType::AddLearnerNode, Some(at)) if has_role(region, at, PeerRole::Voter) => {
            region.peers[at].set_role(PeerRole::DemotingVoter);
            Ok(MemberChange::Learner(PeerId(id)))
        }
        (_, Some(_)) => Err(InvalidChange(format!(
            "peer {id}: a joint change can only promote learners and demote voters"
        ))),
        (_, None) => Err(InvalidChange(format!("peer {id} is not a member"))),
    }
}

fn target_peer(change: &ChangePeer) -> Result<Peer, InvalidChange> {
    match change.peer {
        Some(peer) if peer.id != 0 && peer.store_id != 0 => Ok(peer),
        _ => Err(invalid("the change lacks a peer id or store id")),
    }
}

/// Returns the peer's index in the descriptor. Fails if only its id or only its store matches.
fn find_peer(region: &Region, wanted: Peer) -> Result<Option<usize>, InvalidChange> {
    for (at, peer) in region.peers.iter().enumerate() {
        match (peer.id == wanted.id, peer.store_id == wanted.store_id) {
            (true, true) => return Ok(Some(at)),
            (true, false) => {
                let reason = format!("peer {} is on store {}", peer.id, peer.store_id);
                return Err(InvalidChange(reason));
            }
            (false, true) => {
                let reason = format!("store {} already has peer {}", peer.store_id, peer.id);
                return Err(InvalidChange(reason));
            }
            (false, false) => {}
        }
    }
    Ok(None)
}

fn has_role(region: &Region, at: usize, role: PeerRole) -> bool {
    region.peers[at].role() == role
}

fn invalid(reason: &str) -> InvalidChange {
    InvalidChange(reason.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::metapb::RegionEpoch;

    fn region(roles: &[PeerRole]) -> Region {
        let peers = roles.iter().enumerate().map(|(at, role)| Peer {
            id: 10 + at as u64,
            store_id: 1 + at as u64,
            role: *role as i32,
            ..Peer::default()
        });
        Region {
            id: 2,
            peers: peers.collect(),
            region_epoch: Some(RegionEpoch {
                conf_ver: 5,
                version: 1,
            }),
            ..Region::default()
        }
    }

    fn change(kind: ConfChangeType, id: u64, store_id: u64) -> ChangePeer {
        let peer = Peer {
            id,
            store_id,
            ..Peer::default()
        };
        ChangePeer {
            peer: Some(peer),
            change_type: kind as i32,
        }
    }

    fn roles(region: &Region) -> Vec<PeerRole> {
        region.peers.iter().map(|peer| peer.role()).collect()
    }

    fn conf_ver(region: &Region) -> u64 {
        region.region_epoch.expect("set above").conf_ver
    }

    #[test]
    fn a_replica_moves_through_a_joint_state() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
        let start = region(&[Voter, Voter, Voter]);
        let (with_learner, _) =
            apply(&start, &[change(AddLearnerNode, 13, 4)]).expect("a new learner");
        assert_eq!(roles(&with_learner), [Voter, Voter, Voter, Learner]);
        assert_eq!(conf_ver(&with_learner), 6);
        let swap = [change(AddNode, 13, 4), change(AddLearnerNode, 10, 1)];
        let (joint, entered) = apply(&with_learner, &swap).expect("enters");
        assert_eq!(roles(&joint), [DemotingVoter, Voter, Voter, IncomingVoter]);
        assert_eq!(conf_ver(&joint), 8);
        let wanted = vec![
            MemberChange::Voter(PeerId(13)),
            MemberChange::Learner(PeerId(10)),
        ];
        assert_eq!(entered, ConfChange::Enter(wanted));
        let members = members(&joint);
        assert_eq!(members.voters, [11, 12, 13].map(PeerId));
        assert_eq!(members.outgoing, [10, 11, 12].map(PeerId));
        assert_eq!(members.demoted, [PeerId(10)]);
        assert!(apply(&joint, &swap).is_err(), "it must be left first");
        let (left, change_left) = apply(&joint, &[]).expect("leaves");
        assert_eq!(change_left, ConfChange::Leave);
        assert_eq!(roles(&left), [Learner, Voter, Voter, Voter]);
        assert_eq!(conf_ver(&left), 10);
        let (gone, _) = apply(&left, &[change(RemoveNode, 10, 1)]).expect("a learner leaves");
        assert_eq!(roles(&gone), [Voter, Voter, Voter]);
        assert!(apply(&gone, &[]).is_err(), "there is nothing to leave");
    }

    #[test]
    fn invalid_changes_are_rejected_with_a_reason() {
        use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
        let reason = |region: &Region, kind, id, store| {
            let error = apply(region, &[change(kind, id, store)]).expect_err("refused");
            error.to_string()
        };
        let alone = region(&[PeerRole::Voter]);
        let last = "the last voter cannot be removed or demoted";
        assert_eq!(reason(&alone, RemoveNode, 10, 1), last);
        assert_eq!(reason(&alone, AddLearnerNode, 10, 1), last);
        assert_eq!(reason(&alone, RemoveNode, 11, 2), "peer 11 is not a member");
        assert_eq!(
            reason(&alone, AddLearnerNode, 11, 1),
            "store 1 already has peer 10"
        );
        assert_eq!(
            reason(&alone, AddLearnerNode, 10, 2),
            "peer 10 is on store 1"
        );
        assert_eq!(reason(&alone, AddNode, 10, 1), "peer 10 is already a voter");
        let unknown = reason(&alone, AddNode, 11, 2);
        assert!(unknown.contains("learner"), "{unknown}");
        assert!(apply(&alone, &[ChangePeer::default()]).is_err());
    }
}
