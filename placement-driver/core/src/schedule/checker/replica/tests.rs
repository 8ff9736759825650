//! Tests for each action of the replica checker.

use super::*;
use crate::schedule::test_cluster::TestCluster;
use yadkv_proto::placementpb::Rates;
use yadkv_proto::placementpb::tune::Change;

/// Builds a region led by store 1, with peers on consecutive stores. Stores with higher ids are
/// fuller.
fn cluster_with(roles: &[PeerRole], stores: &[StoreStatus]) -> TestCluster {
    let mut cluster = TestCluster::new(stores.len() as u64);
    let peers: Vec<_> = (1..).zip(roles.iter().copied()).collect();
    cluster.add_region_with_roles(&peers, Some(1));
    for store in 1..=stores.len() as u64 {
        for _ in 0..store {
            cluster.add_region(&[store], Some(1));
        }
    }
    for (store, status) in (1..).zip(stores) {
        cluster.set_status(store, *status);
    }
    cluster
}

/// Checks region 1.
fn check_first(cluster: &mut TestCluster) -> CheckResult {
    check(&cluster.view(), RegionId(1), Some(100))
}

fn steps(result: CheckResult) -> Vec<String> {
    match result {
        CheckResult::Repair(operator) => operator.steps.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

fn repair_steps(roles: &[PeerRole], stores: &[StoreStatus]) -> Vec<String> {
    steps(check_first(&mut cluster_with(roles, stores)))
}

#[test]
fn an_evicted_leader_goes_only_to_a_store_that_is_not_evicted() {
    let mut cluster = cluster_with(&[PeerRole::Voter; 3], &[StoreStatus::Up; 3]);
    cluster.tune(&[1, 2], Change::EvictLeaders(true));
    assert_eq!(
        steps(check_first(&mut cluster)),
        ["transfer the leader from store 1 to store 3"]
    );
    cluster.tune(&[3], Change::EvictLeaders(true));
    assert_eq!(check_first(&mut cluster), CheckResult::Healthy);
}

#[test]
fn a_repair_avoids_a_store_at_its_rate_limit_or_waits_for_it() {
    use StoreStatus::{Down, Up};
    let mut cluster = cluster_with(&[PeerRole::Voter; 3], &[Up, Up, Down, Up, Up]);
    cluster.tune(
        &[],
        Change::Rates(Rates {
            add: Some(1),
            remove: Some(1),
        }),
    );
    for store in [4, 5] {
        let CheckResult::Repair(operator) = check_first(&mut cluster) else {
            panic!("no repair on store {store}");
        };
        assert_eq!(operator.new_replica_store(), Some(StoreId(store)));
        cluster.start(operator);
        cluster.operators.cancel(RegionId(1));
    }
    assert_eq!(check_first(&mut cluster), CheckResult::Throttled);
}

#[test]
fn repairs_restore_the_replica_count() {
    use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
    use StoreStatus::{Disconnected, Down, Offline, Up};
    let three = [Voter; 3];
    assert!(repair_steps(&three, &[Up; 4]).is_empty());
    assert!(repair_steps(&three, &[Up, Disconnected, Up, Up]).is_empty());
    assert_eq!(
        repair_steps(&three, &[Up, Up, Down, Up, Up]),
        [
            "add learner 100 on store 4",
            "promote 100 on store 4, demote 13 on store 3",
            "leave the joint state",
            "remove 13 on store 3",
        ]
    );
    let stuck = check_first(&mut cluster_with(&three, &[Up, Up, Down]));
    let advice = "every store has a replica already: add a store";
    assert_eq!(stuck, CheckResult::Stuck(advice.into()));
    assert_eq!(
        repair_steps(&three[..2], &[Up; 3]),
        ["add learner 100 on store 3", "promote 100 on store 3"]
    );
    assert_eq!(
        repair_steps(&[Voter; 4], &[Up; 4]),
        ["remove 14 on store 4"],
        "the fullest store"
    );
    assert_eq!(
        repair_steps(&[Voter; 4], &[Up, Up, Down, Up]),
        ["remove 13 on store 3"]
    );
    assert_eq!(
        repair_steps(&[Voter, Voter, Voter, Learner], &[Up; 4]),
        ["remove 14 on store 4"]
    );
    assert_eq!(
        repair_steps(&[Voter, Voter, Learner], &[Up; 4]),
        ["promote 13 on store 3"]
    );
    assert_eq!(
        repair_steps(&[Voter, Voter, Learner], &[Up, Up, Down, Up]),
        ["remove 13 on store 3"]
    );
    assert_eq!(
        repair_steps(&[Voter, Voter, Voter, Learner], &[Up, Down, Up, Up]),
        [
            "promote 14 on store 4, demote 12 on store 2",
            "leave the joint state",
            "remove 12 on store 2",
        ]
    );
    assert_eq!(
        repair_steps(&[Voter, DemotingVoter, Voter, IncomingVoter], &[Up; 4]),
        ["leave the joint state"]
    );
    assert_eq!(
        repair_steps(&three, &[Offline, Up, Up, Up]),
        ["transfer the leader from store 1 to store 2"],
        "an offline store transfers its leaders first"
    );
}

#[test]
fn the_surplus_voter_is_the_one_that_is_down() {
    let mut cluster = cluster_with(&[PeerRole::Voter; 3], &[StoreStatus::Up; 3]);
    cluster.config.replicas = 1;
    cluster.down = vec![2];
    assert_eq!(steps(check_first(&mut cluster)), ["remove 12 on store 2"]);
}

#[test]
fn a_sole_voter_is_demoted_only_once_the_learner_votes() {
    use PeerRole::{Learner, Voter};
    let mut cluster = cluster_with(&[Voter, Learner], &[StoreStatus::Offline, StoreStatus::Up]);
    cluster.config.replicas = 1;
    assert_eq!(
        steps(check_first(&mut cluster)),
        [
            "promote 12 on store 2",
            "demote 11 on store 1",
            "leave the joint state",
            "remove 11 on store 1"
        ]
    );
}

#[test]
fn the_only_replica_stays_until_the_new_one_votes() {
    let mut cluster = cluster_with(&[PeerRole::Voter], &[StoreStatus::Offline, StoreStatus::Up]);
    cluster.config.replicas = 1;
    assert_eq!(
        steps(check_first(&mut cluster)),
        [
            "add learner 100 on store 2",
            "promote 100 on store 2",
            "transfer the leader from store 1 to store 2",
            "remove 11 on store 1",
        ]
    );
}

#[test]
fn stores_that_are_busy_full_or_gone_get_no_replica() {
    let mut two = cluster_with(&[PeerRole::Voter; 2], &[StoreStatus::Up; 4]);
    two.config.snapshots_per_store_max = 1;
    two.add_region(&[1, 2], Some(1));
    let other = RegionId(two.regions.len() as u64);
    let CheckResult::Repair(first) = check(&two.view(), other, Some(100)) else {
        panic!("the other region needs a repair");
    };
    assert_eq!(first.new_replica_store(), Some(StoreId(3)));
    two.start(first);
    let CheckResult::Repair(second) = check_first(&mut two) else {
        panic!("the first region needs a repair as well");
    };
    assert_eq!(
        second.new_replica_store(),
        Some(StoreId(4)),
        "store 3 is busy"
    );
    if let Some(stats) = two.stats.get_mut(&4) {
        stats.available = 0;
    }
    assert_eq!(
        check_first(&mut two),
        CheckResult::Throttled,
        "store 4 is full"
    );
}

#[test]
fn a_region_with_an_operator_is_left_alone() {
    let mut two = cluster_with(&[PeerRole::Voter; 2], &[StoreStatus::Up; 4]);
    let CheckResult::Repair(operator) = check_first(&mut two) else {
        panic!("it needs a repair");
    };
    two.start(operator);
    assert_eq!(check_first(&mut two), CheckResult::Healthy);
}

#[test]
fn corrupt_replicas_are_replaced() {
    use StoreStatus::{Down, Up};
    let three = [PeerRole::Voter; 3];
    let corrupt = |stores: &[StoreStatus], on: &[u64]| {
        let mut cluster = cluster_with(&three, stores);
        for store in on {
            let stats = cluster.stats.get_mut(store);
            stats.expect("the store is up").damaged_regions_id = vec![1];
        }
        steps(check_first(&mut cluster))
    };
    assert_eq!(
        corrupt(&[Up; 4], &[2]),
        [
            "add learner 100 on store 4",
            "promote 100 on store 4, demote 12 on store 2",
            "leave the joint state",
            "remove 12 on store 2",
        ]
    );
    assert_eq!(corrupt(&[Up; 3], &[2]), ["remove 12 on store 2"]);
    assert!(
        corrupt(&[Up; 3], &[2, 3]).is_empty(),
        "one of three is left"
    );
    assert!(corrupt(&[Up, Up, Down], &[2]).is_empty(), "the same");
}

#[test]
fn a_repair_waits_for_ids() {
    let mut four = cluster_with(&[PeerRole::Voter; 3], &[StoreStatus::Up; 4]);
    let stats = four.stats.get_mut(&2);
    stats.expect("the store is up").damaged_regions_id = vec![1];
    assert_eq!(
        check(&four.view(), RegionId(1), None),
        CheckResult::Throttled
    );
}

#[test]
fn colocated_replicas_move_to_a_free_zone() {
    let mut cluster = TestCluster::new(5);
    cluster.add_region(&[1, 2, 3], Some(1));
    for (store, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "b")] {
        cluster.label(store, "zone", zone);
    }
    assert_eq!(
        check_first(&mut cluster),
        CheckResult::Healthy,
        "two of three share a zone anyway"
    );
    for store in [4, 5] {
        let store = cluster
            .stores
            .get_mut(&StoreId(store))
            .expect("invariant: it exists");
        store.labels[0].value = "c".into();
    }
    let CheckResult::Repair(operator) = check_first(&mut cluster) else {
        panic!("zone c is free");
    };
    assert_eq!(
        operator.reason,
        "stores 1 and 2 share zone a, store 4 does not"
    );
    assert_eq!(operator.steps[0].to_string(), "add learner 100 on store 4");
    let outgoing = operator.steps[3].to_string();
    assert_eq!(outgoing, "remove 12 on store 2", "the leader stays");
    cluster.execute(&operator);
    assert_eq!(check_first(&mut cluster), CheckResult::Healthy);
}

#[test]
fn replicas_of_a_lost_zone_move_to_other_zones() {
    let mut cluster = TestCluster::new(6);
    cluster.add_region(&[1, 3, 5], Some(1));
    for (store, zone) in (1..).zip(["a", "a", "b", "b", "c", "c"]) {
        cluster.label(store, "zone", zone);
    }
    cluster.set_status(5, StoreStatus::Down);
    let target = |cluster: &mut TestCluster| match check_first(cluster) {
        CheckResult::Repair(operator) => operator.new_replica_store(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        target(&mut cluster),
        Some(StoreId(6)),
        "another store in its zone is up"
    );
    cluster.set_status(6, StoreStatus::Down);
    assert_eq!(target(&mut cluster), Some(StoreId(2)), "two zones are left");
}
