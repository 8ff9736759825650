//! Decides whether every region keeps a caught-up quorum without a store.
//!
//! PD's heartbeats may be seconds old, so only the list of regions comes from PD. The stores themselves say who leads,
//! and how far each follower is. Whatever cannot be seen counts against stopping.

use std::collections::BTreeMap;
use yadkv_admin_api::region::{Peer, Region};
use yadkv_admin_api::replica::RaftState;

/// The number of entries that a caught-up replica may lack. Leaders use the same bound for a transfer.
const LAG_MAX: u64 = 256;
/// The number of committed entries that it may still have to apply. Followers apply in batches.
const UNAPPLIED_MAX: u64 = 4096;
/// The silence after which a follower counts as gone.
const SILENCE_SECONDS_MAX: f64 = 2.0;

/// The running replicas of each store that has responded, by store id and region id.
pub type Replicas = BTreeMap<u64, BTreeMap<u64, RaftState>>;

/// A region that would lack a quorum.
#[derive(Debug, PartialEq, Eq)]
pub struct Blocker {
    pub region_id: u64,
    pub reason: String,
}

pub fn blockers(store: u64, regions: &[Region], replicas: &Replicas) -> Vec<Blocker> {
    let blocker = |region: &Region| {
        let reason = objection(store, region, replicas)?;
        Some(Blocker {
            region_id: region.id,
            reason,
        })
    };
    regions.iter().filter_map(blocker).collect()
}

fn objection(store: u64, region: &Region, replicas: &Replicas) -> Option<String> {
    let running = region
        .peers
        .iter()
        .filter_map(|peer| replicas.get(&peer.store_id)?.get(&region.id));
    let Some(leader) = running
        .filter(|replica| replica.is_leader())
        .max_by_key(|replica| replica.term)
    else {
        return Some("no store that responds leads it".into());
    };
    // Each configuration of a joint consensus needs its own majority.
    for role in ["IncomingVoter", "DemotingVoter"] {
        let voters = Vec::from_iter(
            region
                .peers
                .iter()
                .filter(|peer| ["Voter", role].contains(&&*peer.role_name)),
        );
        let others = Vec::from_iter(voters.iter().filter(|peer| peer.store_id != store));
        let faults = Vec::from_iter(
            others
                .iter()
                .filter_map(|peer| fault(peer, region.id, leader, replicas)),
        );
        if 2 * (others.len() - faults.len()) > voters.len() {
            continue;
        }
        if faults.is_empty() {
            return Some(format!("it has too few voters: {}", voters.len()));
        }
        return Some(faults.join(", and "));
    }
    None
}

/// Returns why a voter would not count towards the quorum.
fn fault(peer: &Peer, region: u64, leader: &RaftState, replicas: &Replicas) -> Option<String> {
    let store = peer.store_id;
    let Some(on_store) = replicas.get(&store) else {
        return Some(format!("store {store} does not respond"));
    };
    let follower = leader
        .followers
        .iter()
        .find(|follower| follower.id == peer.id);
    let state = match (
        on_store
            .get(&region)
            .filter(|replica| replica.peer_id == peer.id),
        follower,
    ) {
        (None, _) => "awaits a snapshot".into(),
        (Some(replica), _) if replica.is_corrupt => "is corrupt".into(),
        (Some(_), Some(follower)) if follower.replication == "snapshot" => {
            "awaits a snapshot".into()
        }
        (Some(_), Some(follower))
            if follower.matched_index == 0 || follower.silence_seconds >= SILENCE_SECONDS_MAX =>
        {
            "does not respond to its leader".into()
        }
        (Some(_), Some(follower))
            if follower.lag > LAG_MAX || (follower.lag > 0 && follower.replication == "probe") =>
        {
            format!("is {} entries behind", follower.lag)
        }
        (Some(_), None) if peer.id != leader.peer_id => "is being removed".into(),
        (Some(replica), _)
            if replica.commit_index.saturating_sub(replica.applied_index) > UNAPPLIED_MAX =>
        {
            "is still applying its log".into()
        }
        (Some(_), _) => return None,
    };
    Some(format!("its replica on store {store} {state}"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::health::tests::region;
    use yadkv_admin_api::replica::Follower;

    /// Returns the objection to stopping store 2 of a region that store 1 leads.
    fn objection_after(change: impl FnOnce(&mut Region, &mut Replicas)) -> Option<String> {
        let follower = |id| Follower {
            id,
            store_id: id,
            matched_index: 9,
            lag: 0,
            replication: "stream".into(),
            silence_seconds: 0.0,
            snapshot: None,
        };
        let on_store = |peer_id| {
            (
                peer_id,
                BTreeMap::from([(
                    0,
                    RaftState {
                        peer_id,
                        ..RaftState::default()
                    },
                )]),
            )
        };
        let mut replicas = Replicas::from([1, 2, 3].map(on_store));
        let leader = replica(&mut replicas, 1);
        leader.role = "Leader".into();
        leader.followers = [2, 3].map(follower).into();
        let mut region = region(1, &[1, 2, 3]);
        change(&mut region, &mut replicas);
        objection(2, &region, &replicas)
    }

    fn replica(replicas: &mut Replicas, store: u64) -> &mut RaftState {
        replicas.get_mut(&store).unwrap().get_mut(&0).unwrap()
    }

    #[test]
    fn only_caught_up_voters_on_other_stores_count() {
        assert_eq!(objection_after(|_, _| {}), None);
        assert_eq!(
            objection_after(|_, all| drop(all.remove(&2))),
            None,
            "the store is already down"
        );
        let reason = |change: &dyn Fn(&mut Region, &mut Replicas)| objection_after(change).unwrap();
        assert_eq!(
            reason(&|_, all| drop(all.remove(&3))),
            "store 3 does not respond"
        );
        assert_eq!(
            reason(&|_, all| drop(all.remove(&1))),
            "no store that responds leads it"
        );
        assert!(
            reason(&|_, all| replica(all, 1).followers[1].lag = 257)
                .ends_with("257 entries behind")
        );
        assert!(
            reason(&|_, all| replica(all, 1).followers[1].replication = "snapshot".into())
                .ends_with("snapshot")
        );
        assert!(reason(&|_, all| replica(all, 3).is_corrupt = true).ends_with("corrupt"));
        assert!(
            reason(&|_, all| replica(all, 3).peer_id = 9).ends_with("snapshot"),
            "a stale replica"
        );
        for role in ["Learner", "IncomingVoter", "DemotingVoter"] {
            assert_eq!(
                reason(&|region, _| region.peers[2].role_name = role.into()),
                "it has too few voters: 2"
            );
        }
    }
}
