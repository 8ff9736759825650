//! Tests for each action of the replica checker.

use super::*;
use crate::schedule::test_cluster::Trial;

/// Builds a region led by store 1, with peers on consecutive stores. Stores with higher ids are
/// fuller.
fn trial(roles: &[PeerRole], stores: &[Condition]) -> Trial {
    let mut trial = Trial::new(stores.len() as u64);
    let peers: Vec<_> = (1..).zip(roles.iter().copied()).collect();
    trial.region_of(&peers, Some(1));
    for store in 1..=stores.len() as u64 {
        for _ in 0..store {
            trial.region(&[store], Some(1));
        }
    }
    for (store, condition) in (1..).zip(stores) {
        trial.be(store, *condition);
    }
    trial
}

/// Checks region 1.
fn finding(trial: &mut Trial) -> Finding {
    check(&trial.see(), RegionId(1), Some(100))
}

fn steps(finding: Finding) -> Vec<String> {
    match finding {
        Finding::Wish(wish) => wish.steps.iter().map(ToString::to_string).collect(),
        _ => Vec::new(),
    }
}

fn mended(roles: &[PeerRole], stores: &[Condition]) -> Vec<String> {
    steps(finding(&mut trial(roles, stores)))
}

#[test]
fn regions_are_brought_to_what_is_asked_for() {
    use Condition::{Disconnected, Down, Offline, Up};
    use PeerRole::{DemotingVoter, IncomingVoter, Learner, Voter};
    let three = [Voter; 3];
    assert!(mended(&three, &[Up; 4]).is_empty());
    assert!(mended(&three, &[Up, Disconnected, Up, Up]).is_empty());
    assert_eq!(
        mended(&three, &[Up, Up, Down, Up, Up]),
        [
            "add learner 100 on store 4",
            "promote 100 on store 4, demote 13 on store 3",
            "leave the joint state",
            "remove 13 on store 3",
        ]
    );
    let stuck = finding(&mut trial(&three, &[Up, Up, Down]));
    let advice = "every store has a replica already: add a store";
    assert_eq!(stuck, Finding::Stuck(advice.into()));
    assert_eq!(
        mended(&three[..2], &[Up; 3]),
        ["add learner 100 on store 3", "promote 100 on store 3"]
    );
    assert_eq!(
        mended(&[Voter; 4], &[Up; 4]),
        ["remove 14 on store 4"],
        "the fullest store"
    );
    assert_eq!(
        mended(&[Voter; 4], &[Up, Up, Down, Up]),
        ["remove 13 on store 3"]
    );
    assert_eq!(
        mended(&[Voter, Voter, Voter, Learner], &[Up; 4]),
        ["remove 14 on store 4"]
    );
    assert_eq!(
        mended(&[Voter, Voter, Learner], &[Up; 4]),
        ["promote 13 on store 3"]
    );
    assert_eq!(
        mended(&[Voter, Voter, Learner], &[Up, Up, Down, Up]),
        ["remove 13 on store 3"]
    );
    assert_eq!(
        mended(&[Voter, Voter, Voter, Learner], &[Up, Down, Up, Up]),
        [
            "promote 14 on store 4, demote 12 on store 2",
            "leave the joint state",
            "remove 12 on store 2",
        ]
    );
    assert_eq!(
        mended(&[Voter, DemotingVoter, Voter, IncomingVoter], &[Up; 4]),
        ["leave the joint state"]
    );
    assert_eq!(
        mended(&three, &[Offline, Up, Up, Up]),
        ["transfer the leader from store 1 to store 2"],
        "an offline store transfers its leaders first"
    );
}

#[test]
fn the_only_replica_stays_until_the_new_one_votes() {
    let mut trial = trial(&[PeerRole::Voter], &[Condition::Offline, Condition::Up]);
    trial.config.replicas = 1;
    assert_eq!(
        steps(finding(&mut trial)),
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
    let mut two = trial(&[PeerRole::Voter; 2], &[Condition::Up; 4]);
    two.config.snapshots_per_store_max = 1;
    two.region(&[1, 2], Some(1));
    let other = RegionId(two.regions.len() as u64);
    let Finding::Wish(first) = check(&two.see(), other, Some(100)) else {
        panic!("the other region needs a repair");
    };
    assert_eq!(first.makes(), Some(StoreId(3)));
    two.run(first);
    let Finding::Wish(second) = finding(&mut two) else {
        panic!("the first region needs a repair as well");
    };
    assert_eq!(second.makes(), Some(StoreId(4)), "store 3 is busy");
    if let Some(stats) = two.stats.get_mut(&4) {
        stats.available = 0;
    }
    assert_eq!(finding(&mut two), Finding::Waits, "store 4 is full");
}

#[test]
fn a_region_with_an_operator_is_left_alone() {
    let mut two = trial(&[PeerRole::Voter; 2], &[Condition::Up; 4]);
    let Finding::Wish(wish) = finding(&mut two) else {
        panic!("it needs a repair");
    };
    two.run(wish);
    assert_eq!(finding(&mut two), Finding::Fine);
}

#[test]
fn damaged_data_is_replaced() {
    use Condition::{Down, Up};
    let three = [PeerRole::Voter; 3];
    let damaged = |stores: &[Condition], on: &[u64]| {
        let mut trial = trial(&three, stores);
        for store in on {
            let stats = trial.stats.get_mut(store);
            stats.expect("the store is up").damaged_regions_id = vec![1];
        }
        steps(finding(&mut trial))
    };
    assert_eq!(
        damaged(&[Up; 4], &[2]),
        [
            "add learner 100 on store 4",
            "promote 100 on store 4, demote 12 on store 2",
            "leave the joint state",
            "remove 12 on store 2",
        ]
    );
    assert_eq!(damaged(&[Up; 3], &[2]), ["remove 12 on store 2"]);
    assert!(
        damaged(&[Up; 3], &[2, 3]).is_empty(),
        "one of three is left"
    );
    assert!(damaged(&[Up, Up, Down], &[2]).is_empty(), "the same");
}

#[test]
fn nothing_is_removed_while_there_is_only_no_id() {
    let mut four = trial(&[PeerRole::Voter; 3], &[Condition::Up; 4]);
    let stats = four.stats.get_mut(&2);
    stats.expect("the store is up").damaged_regions_id = vec![1];
    assert_eq!(check(&four.see(), RegionId(1), None), Finding::Waits);
}

#[test]
fn replicas_part_where_there_is_a_place() {
    let mut trial = Trial::new(5);
    trial.region(&[1, 2, 3], Some(1));
    for (store, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b"), (5, "b")] {
        trial.label(store, "zone", zone);
    }
    assert_eq!(
        finding(&mut trial),
        Finding::Fine,
        "two of three share a zone anyway"
    );
    for store in [4, 5] {
        let store = trial
            .stores
            .get_mut(&StoreId(store))
            .expect("invariant: it exists");
        store.labels[0].value = "c".into();
    }
    let Finding::Wish(wish) = finding(&mut trial) else {
        panic!("zone c is free");
    };
    assert_eq!(wish.reason, "stores 1 and 2 share zone a, store 4 does not");
    assert_eq!(wish.steps[0].to_string(), "add learner 100 on store 4");
    let goes = wish.steps[3].to_string();
    assert_eq!(goes, "remove 12 on store 2", "the leader stays");
    trial.carry_out(&wish);
    assert_eq!(finding(&mut trial), Finding::Fine);
}

#[test]
fn a_lost_zone_is_made_good_in_the_others() {
    let mut trial = Trial::new(6);
    trial.region(&[1, 3, 5], Some(1));
    for (store, zone) in (1..).zip(["a", "a", "b", "b", "c", "c"]) {
        trial.label(store, "zone", zone);
    }
    trial.be(5, Condition::Down);
    let target = |trial: &mut Trial| match finding(trial) {
        Finding::Wish(wish) => wish.makes(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        target(&mut trial),
        Some(StoreId(6)),
        "another store in its zone is up"
    );
    trial.be(6, Condition::Down);
    assert_eq!(target(&mut trial), Some(StoreId(2)), "two zones are left");
}
