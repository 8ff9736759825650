//! Finds operators that block a repair, so that the scheduler can cancel them before it checks
//! replicas.
//!
//! Two kinds are pre-empted:
//!
//! - A merge in which either region lacks a replica.
//! - The move of a healthy replica while another replica is lost. It might never finish, because a
//!   departing leader may have no transfer target. Its learner replaces the lost replica instead.
//!
//! Manual operators are never pre-empted.

use super::replica::lost;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::Step;
use crate::schedule::{RegionView, View};
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, PeerRole};

/// Returns whether an operator blocks the repair of its region or its merge target.
pub fn hinders(view: &View<'_>, operator: &Operator) -> bool {
    if operator.by_hand {
        return false;
    }
    match operator.target() {
        Some(target) => [operator.region, target].into_iter().any(|id| {
            let region = view.region(id);
            region.is_some_and(|region| lacks_replicas(view, &region))
        }),
        None => moves_instead(view, operator.region, &operator.steps[operator.done..]),
    }
}

fn lacks_replicas(view: &View<'_>, region: &RegionView) -> bool {
    let peers = &region.region.peers;
    let voters = peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
    voters.count() < view.replicas(&region.region)
        || peers.iter().any(|peer| lost(view, region, peer).is_some())
}

/// Returns whether the steps remove a healthy replica while another is lost.
fn moves_instead(view: &View<'_>, id: RegionId, steps: &[Step]) -> bool {
    let goes = steps.iter().find_map(|step| match step {
        Step::Exchange { remove, .. } => Some(*remove),
        _ => None,
    });
    let (Some(goes), Some(region)) = (goes, view.region(id)) else {
        return false;
    };
    let is_lost = |peer: &Peer| lost(view, &region, peer).is_some();
    let voters = region.region.peers.iter();
    let mut voters = voters.filter(|peer| peer.role() == PeerRole::Voter);
    !is_lost(&goes) && voters.any(is_lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reports::Condition;
    use crate::schedule::operator::step::learner;
    use crate::schedule::operator::step::{move_peer, replacement};
    use crate::schedule::test_cluster::Trial;
    use yadkv_proto::id::StoreId;

    fn hinders(trial: &mut Trial) -> bool {
        let view = trial.see();
        let running = view.known.operators.running().next();
        super::hinders(&view, running.expect("it runs"))
    }

    /// Builds four stores and a region whose replica is moving from store 1 to store 4.
    fn moving(by_hand: bool) -> Trial {
        let mut trial = Trial::new(4);
        trial.region(&[1, 2, 3], Some(1));
        let region = trial.regions[0].clone();
        let steps = replacement(&region, region.peers[0], learner(99, StoreId(4)), None);
        let mut operator = Operator::new(RegionId(1), &region, steps, "a test".into());
        operator.by_hand = by_hand;
        trial.run(operator);
        trial
    }

    fn rots(trial: &mut Trial, store: u64) {
        let stats = trial.stats.get_mut(&store).expect("the store is up");
        stats.damaged_regions_id.push(1);
    }

    #[test]
    fn a_move_gives_way_when_another_replica_is_lost() {
        let mut trial = moving(false);
        assert!(!hinders(&mut trial), "all replicas are healthy");
        rots(&mut trial, 2);
        assert!(hinders(&mut trial), "another replica is corrupt");
        rots(&mut trial, 1);
        assert!(!hinders(&mut trial), "the moving replica is lost too");
        let mut trial = moving(false);
        trial.be(3, Condition::Offline);
        assert!(hinders(&mut trial), "another replica's store is offline");
        let mut trial = moving(true);
        rots(&mut trial, 2);
        assert!(!hinders(&mut trial), "the operator is manual");
    }

    #[test]
    fn a_merge_gives_way_when_a_replica_is_lost_or_missing() {
        for lacks in [false, true] {
            let mut trial = Trial::new(4);
            trial.region(&[1, 2, 3], Some(1));
            trial.region(if lacks { &[1, 2] } else { &[1, 2, 3] }, Some(1));
            let region = trial.regions[0].clone();
            let mut steps = move_peer(&region, region.peers[0], StoreId(4));
            steps.push(Step::Merge(RegionId(2)));
            let operator = Operator::new(RegionId(1), &region, steps, "a test".into());
            trial.run(operator);
            assert_eq!(hinders(&mut trial), lacks);
            trial.be(3, Condition::Offline);
            assert!(hinders(&mut trial), "replicas have to go elsewhere first");
        }
    }
}
