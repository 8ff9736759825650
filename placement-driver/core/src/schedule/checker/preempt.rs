//! Finds operators that block a repair, so that the scheduler can cancel them before it checks
//! replicas.
//!
//! Two kinds are pre-empted:
//!
//! - A merge in which either region lacks a replica.
//! - The move of a healthy replica while another replica is lost. It might never finish, because a
//!   departing leader may have no transfer target. Its learner replaces the lost replica instead.
//!
//! A manual operator is pre-empted only if it waits for a replica that is down or corrupt. Until its timeout, it would
//! keep the region from being repaired, and a merge would hold back the source's writes at every attempt.

use super::replica::lost_reason;
use crate::cluster::reports::RegionReport;
use crate::schedule::operator::Operator;
use crate::schedule::operator::step::Step;
use crate::schedule::{RegionView, View};
use yadkv_proto::id::{RegionId, StoreId};
use yadkv_proto::metapb::{Peer, PeerRole};

/// Returns whether an operator blocks the repair of its region or its merge target.
pub fn blocks_repair(view: &View<'_>, operator: &Operator) -> bool {
    if operator.is_manual {
        return waits_for_broken_replica(view, operator);
    }
    match operator.target() {
        Some(target) => [operator.region, target].into_iter().any(|id| {
            let region = view.region(id);
            region.is_some_and(|region| lacks_replicas(view, &region))
        }),
        None => moves_healthy_replica(view, operator.region, &operator.steps[operator.done..]),
    }
}

/// Returns whether an operator cannot finish before a replica has returned or is replaced.
fn waits_for_broken_replica(view: &View<'_>, operator: &Operator) -> bool {
    // A merge needs every replica of both regions.
    if let Some(target) = operator.target() {
        let regions = [operator.region, target].map(|id| view.region(id));
        let mut regions = regions.iter().flatten();
        return regions.any(|region| has_broken_replica(view, region));
    }
    let Some(region) = view.region(operator.region) else {
        return false;
    };
    // A leader that is to leave needs a healthy voter that takes over.
    let outgoing = match operator.step() {
        Some(Step::Exchange { remove: peer, .. } | Step::Demote(peer) | Step::Remove(peer)) => peer,
        _ => return false,
    };
    let can_take_over =
        |store: &StoreId| *store != region.leader && region.transferee(*store).is_some();
    outgoing.store_id == region.leader.0
        && !region.stores().iter().any(can_take_over)
        && has_broken_replica(view, &region)
}

/// Returns whether a replica is down or corrupt. One that merely lags will catch up.
fn has_broken_replica(view: &View<'_>, region: &RegionView) -> bool {
    let report = view.inputs.reports.region(RegionId(region.region.id));
    !region.corrupt.is_empty() || report.is_some_and(RegionReport::has_down_peer)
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
    fn a_manual_move_is_preempted_once_its_leader_has_no_successor() {
        let mut cluster = TestCluster::new(4);
        cluster.add_region(&[1, 2, 3], Some(1));
        let region = cluster.regions[0].clone();
        let steps = vec![Step::Remove(region.peers[0])];
        let mut operator = Operator::new(RegionId(1), &region, steps, "a test".into());
        operator.is_manual = true;
        cluster.start(operator);
        corrupt(&mut cluster, 2);
        assert!(!blocks_repair(&mut cluster), "store 3 can lead");
        corrupt(&mut cluster, 3);
        assert!(blocks_repair(&mut cluster));
    }

    #[test]
    fn a_manual_merge_is_preempted_by_a_replica_that_is_down() {
        let mut cluster = TestCluster::new(4);
        cluster.add_region(&[1, 2, 3], Some(1));
        cluster.add_region(&[1, 2, 3], Some(1));
        let steps = vec![Step::Merge(RegionId(2))];
        let mut operator = Operator::new(RegionId(1), &cluster.regions[0], steps, "a test".into());
        operator.is_manual = true;
        cluster.start(operator);
        cluster.set_status(3, StoreStatus::Offline);
        assert!(
            !blocks_repair(&mut cluster),
            "the store is only being emptied"
        );
        cluster.down.push(3);
        assert!(blocks_repair(&mut cluster));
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
