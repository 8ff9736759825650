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

use super::replica::lost_reason;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::Step;
use crate::schedule::{RegionView, View};
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::{Peer, PeerRole};

/// Returns whether an operator blocks the repair of its region or its merge target.
pub fn blocks_repair(view: &View<'_>, operator: &Operator) -> bool {
    if operator.is_manual {
        return false;
    }
    match operator.target() {
        Some(target) => [operator.region, target].into_iter().any(|id| {
            let region = view.region(id);
            region.is_some_and(|region| lacks_replicas(view, &region))
        }),
        None => moves_healthy_replica(view, operator.region, &operator.steps[operator.done..]),
    }
}

fn lacks_replicas(view: &View<'_>, region: &RegionView) -> bool {
    let peers = &region.region.peers;
    let voters = peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
    voters.count() < view.replicas(&region.region)
        || peers
            .iter()
            .any(|peer| lost_reason(view, region, peer).is_some())
}

/// Returns whether the steps remove a healthy replica while another is lost.
fn moves_healthy_replica(view: &View<'_>, id: RegionId, steps: &[Step]) -> bool {
    let outgoing = steps.iter().find_map(|step| match step {
        Step::Exchange { remove, .. } => Some(*remove),
        _ => None,
    });
    let (Some(outgoing), Some(region)) = (outgoing, view.region(id)) else {
        return false;
    };
    let is_lost = |peer: &Peer| lost_reason(view, &region, peer).is_some();
    let voters = region.region.peers.iter();
    let mut voters = voters.filter(|peer| peer.role() == PeerRole::Voter);
    !is_lost(&outgoing) && voters.any(is_lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::reports::StoreStatus;
    use crate::schedule::operator::step::learner;
    use crate::schedule::operator::step::{move_peer, replacement};
    use crate::schedule::test_cluster::TestCluster;
    use yadkv_proto::id::StoreId;

    fn blocks_repair(cluster: &mut TestCluster) -> bool {
        let view = cluster.view();
        let running = view.inputs.operators.running().next();
        super::blocks_repair(&view, running.expect("it runs"))
    }

    /// Builds four stores and a region whose replica is moving from store 1 to store 4.
    fn moving(manual: bool) -> TestCluster {
        let mut cluster = TestCluster::new(4);
        cluster.add_region(&[1, 2, 3], Some(1));
        let region = cluster.regions[0].clone();
        let steps = replacement(&region, region.peers[0], learner(99, StoreId(4)), None);
        let mut operator = Operator::new(RegionId(1), &region, steps, "a test".into());
        operator.is_manual = manual;
        cluster.start(operator);
        cluster
    }

    fn corrupt(cluster: &mut TestCluster, store: u64) {
        let stats = cluster.stats.get_mut(&store).expect("the store is up");
        stats.damaged_regions_id.push(1);
    }

    #[test]
    fn a_lost_replica_preempts_a_move() {
        let mut cluster = moving(false);
        assert!(!blocks_repair(&mut cluster), "all replicas are healthy");
        corrupt(&mut cluster, 2);
        assert!(blocks_repair(&mut cluster), "another replica is corrupt");
        corrupt(&mut cluster, 1);
        assert!(
            !blocks_repair(&mut cluster),
            "the moving replica is lost too"
        );
        let mut cluster = moving(false);
        cluster.set_status(3, StoreStatus::Offline);
        assert!(
            blocks_repair(&mut cluster),
            "another replica's store is offline"
        );
        let mut cluster = moving(true);
        corrupt(&mut cluster, 2);
        assert!(!blocks_repair(&mut cluster), "the operator is manual");
    }

    #[test]
    fn a_lost_or_missing_replica_preempts_a_merge() {
        for shortfall in [false, true] {
            let mut cluster = TestCluster::new(4);
            cluster.add_region(&[1, 2, 3], Some(1));
            cluster.add_region(if shortfall { &[1, 2] } else { &[1, 2, 3] }, Some(1));
            let region = cluster.regions[0].clone();
            let mut steps = move_peer(&region, region.peers[0], StoreId(4));
            steps.push(Step::Merge(RegionId(2)));
            let operator = Operator::new(RegionId(1), &region, steps, "a test".into());
            cluster.start(operator);
            assert_eq!(blocks_repair(&mut cluster), shortfall);
            cluster.set_status(3, StoreStatus::Offline);
            assert!(
                blocks_repair(&mut cluster),
                "replicas have to go elsewhere first"
            );
        }
    }
}
