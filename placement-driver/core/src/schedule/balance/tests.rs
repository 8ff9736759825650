//! Tests of single balancing moves and of convergence.

use super::*;
use crate::cluster::reports::StoreStatus;
use crate::schedule::explain::explain;
use crate::schedule::operator::Operator;
use crate::schedule::test_cluster::{DISK_BYTES, TestCluster};
use proptest::prelude::*;
use std::time::Duration;
use yadkv_proto::api::LOG_SYNC;
use yadkv_proto::metapb::PeerRole;
use yadkv_proto::pdpb::RecordPair;
use yadkv_proto::placementpb::tune::Change;
use yadkv_proto::placementpb::{Rates, Weights};
use yadkv_proto::storagepb::{Place, Rule};
use yadkv_proto::time::Moment;

const MIB: u64 = 1 << 20;

fn next_operators(cluster: &mut TestCluster) -> Vec<Operator> {
    let view = cluster.view();
    let mut balancers = Balancers::default();
    balancers.begin();
    balancers
        .next(&view)
        .map_or(Vec::new(), |next| next.operators(&view))
}

fn next(cluster: &mut TestCluster) -> Option<Operator> {
    next_operators(cluster).pop()
}

/// Executes moves until none is worthwhile, and returns their number.
fn converge(cluster: &mut TestCluster) -> usize {
    for moves in 0..10_000 {
        let operators = next_operators(cluster);
        if operators.is_empty() {
            return moves;
        }
        operators
            .iter()
            .for_each(|operator| cluster.execute(operator));
    }
    panic!("balancing does not converge");
}

fn leaders_of(cluster: &mut TestCluster) -> Vec<usize> {
    let view = cluster.view();
    let count = |id: &StoreId| view.inputs.projected.store(*id).leaders.len();
    view.inputs.stores.by_id.keys().map(count).collect()
}

#[test]
fn leaders_follow_weights_and_evictions() {
    let mut cluster = TestCluster::new(3);
    for _ in 0..8 {
        cluster.add_region(&[1, 2, 3], Some(1));
    }
    let weight = |leaders| {
        Change::Weights(Weights {
            leaders,
            data: 1_000_000,
        })
    };
    for (store, change, expected) in [
        (2, weight(2_000_000), [2, 4, 2]),
        (2, weight(0), [4, 0, 4]),
        (1, Change::EvictLeaders(true), [0, 0, 8]),
    ] {
        cluster.tune(&[store], change);
        converge(&mut cluster);
        assert_eq!(leaders_of(&mut cluster), expected);
    }
}

/// Builds three stores with all the data, and further empty ones.
fn scaled_out(stores: u64) -> TestCluster {
    let mut cluster = TestCluster::new(stores);
    for _ in 0..40 {
        cluster.add_region(&[1, 2, 3], Some(64 * MIB));
    }
    cluster
}

#[test]
fn a_store_without_data_weight_stays_empty_and_blocks_no_other() {
    let mut cluster = scaled_out(5);
    cluster.tune(
        &[4],
        Change::Weights(Weights {
            leaders: 1_000_000,
            data: 0,
        }),
    );
    converge(&mut cluster);
    let view = cluster.view();
    let [without, other] = [4, 5].map(|id| view.inputs.projected.store(StoreId(id)).regions.len());
    assert!(without == 0 && other >= 25, "{without} {other}");
}

#[test]
fn rate_limits_pace_the_moves_of_a_minute() {
    for (stores, add, remove, expected) in [(&[4][..], Some(2), None, 2), (&[], None, Some(1), 3)] {
        let mut cluster = scaled_out(4);
        cluster.tune(stores, Change::Rates(Rates { add, remove }));
        let moves_at = |cluster: &mut TestCluster, seconds| {
            let now = Moment(0).after(Duration::from_secs(seconds));
            cluster.operators.expire(&cluster.config, now);
            let mut moves = 0;
            while let Some(operator) = next(cluster) {
                moves += usize::from(operator.new_replica_store().is_some());
                cluster.execute(&operator);
                let region = operator.region;
                cluster.operators.add(operator, now);
                cluster.operators.cancel(region);
            }
            moves
        };
        assert_eq!(
            [0, 59, 60].map(|seconds| moves_at(&mut cluster, seconds)),
            [expected, 0, expected]
        );
    }
}

#[test]
fn leaders_spread_over_stores_that_may_lead() {
    let mut cluster = TestCluster::new(3);
    for _ in 0..6 {
        cluster.add_region(&[1, 2, 3], Some(1));
    }
    let operator = next(&mut cluster).expect("all are led by store 1");
    assert_eq!(
        operator.steps[0].to_string(),
        "transfer the leader from store 1 to store 2"
    );
    let reason = "balance leaders: store 1 has 300 % of its share, store 2 0 %";
    assert_eq!(operator.reason, reason);
    converge(&mut cluster);
    assert_eq!(leaders_of(&mut cluster), [2, 2, 2]);
}

#[test]
fn busy_or_unresponsive_stores_get_no_leader() {
    let led = |change: fn(&mut TestCluster)| {
        let mut cluster = TestCluster::new(3);
        for _ in 0..6 {
            cluster.add_region(&[1, 2, 3], Some(1));
        }
        change(&mut cluster);
        converge(&mut cluster);
        leaders_of(&mut cluster)
    };
    let busy = |cluster: &mut TestCluster| {
        if let Some(stats) = cluster.stats.get_mut(&3) {
            stats.is_busy = true;
        }
    };
    assert_eq!(led(busy), [3, 3, 0]);
    assert_eq!(
        led(|cluster| cluster.set_status(3, StoreStatus::Disconnected)),
        [3, 3, 0]
    );
    assert_eq!(led(|cluster| cluster.down = vec![2]), [3, 0, 3]);
}

#[test]
fn a_slow_store_loses_all_leaders() {
    for regions in [1, 3, 60] {
        let mut cluster = TestCluster::new(3);
        for _ in 0..regions {
            cluster.add_region(&[3, 1, 2], Some(1));
        }
        for (store, micros) in [(1, 900), (2, 1100), (3, 200_000)] {
            let sync = RecordPair {
                key: LOG_SYNC.into(),
                value: micros,
            };
            let stats = cluster.stats.get_mut(&store).expect("it has reported");
            stats.op_latencies = vec![sync];
        }
        converge(&mut cluster);
        let led = leaders_of(&mut cluster);
        assert_eq!((led[0] + led[1], led[2]), (regions, 0));
    }
}

#[test]
fn running_operators_count_as_finished() {
    let mut cluster = TestCluster::new(2);
    cluster.config.replicas = 1;
    for _ in 0..2 {
        cluster.add_region(&[1], Some(100 * MIB));
    }
    let operator = next(&mut cluster).expect("store 2 is empty");
    assert_eq!(operator.bytes, 100 * MIB);
    cluster.start(operator);
    assert_eq!(next(&mut cluster), None);
}

#[test]
fn a_region_of_unknown_size_stays() {
    let mut cluster = TestCluster::new(4);
    for _ in 0..8 {
        cluster.add_region(&[1, 2, 3], None);
    }
    converge(&mut cluster);
    assert_eq!(
        cluster
            .view()
            .inputs
            .projected
            .store(StoreId(4))
            .regions
            .len(),
        0
    );
}

#[test]
fn moves_respect_the_senders_store_limit() {
    let mut cluster = TestCluster::new(5);
    cluster.config.snapshots_per_store_max = 2;
    // One store remains the leader of all regions, so it sends every snapshot.
    for _ in 0..30 {
        cluster.add_region(&[1, 2, 3], Some(64 * MIB));
    }
    cluster.config.operators_per_store_max = 0;
    for expected in [true, true, false] {
        let operator = next(&mut cluster);
        assert_eq!(operator.is_some(), expected);
        if let Some(operator) = operator {
            cluster.start(operator);
        }
    }
}

#[test]
fn a_nearly_full_disk_has_priority_and_a_higher_limit() {
    let mut cluster = TestCluster::new(7);
    cluster.config.replicas = 1;
    cluster.config.snapshots_per_store_max = 1;
    cluster.config.operators_per_store_max = 0;
    // Store 1 has the most data, but plenty of free space.
    for _ in 0..40 {
        cluster.add_region(&[1], Some(64 * MIB));
    }
    for _ in 0..20 {
        cluster.add_region(&[2], Some(64 * MIB));
    }
    let from = |cluster: &mut TestCluster| {
        let operator = next(cluster)?;
        let region = &cluster.regions[operator.region.0 as usize - 1];
        let from = region.peers[0].store_id;
        cluster.start(operator);
        Some(from)
    };
    let stats = cluster.stats.get_mut(&2).expect("the store is up");
    stats.available = 20 << 30;
    stats.used_size = DISK_BYTES - stats.available;
    let moves: Vec<_> = std::iter::from_fn(|| from(&mut cluster)).collect();
    assert_eq!(moves, [2, 2, 2, 2, 1]);
}

/// Adds regions with voters on the first three stores, and a learner on another.
fn add_with_learner(cluster: &mut TestCluster, learner: u64) {
    let voters = [1, 2, 3].map(|store| (store, PeerRole::Voter));
    let peers = [&voters[..], &[(learner, PeerRole::Learner)]].concat();
    for _ in 0..36 {
        cluster.add_region_with_roles(&peers, Some(64 * MIB));
    }
}

fn replicas_of(cluster: &TestCluster, role: PeerRole) -> Vec<usize> {
    let peers = cluster.regions.iter().flat_map(|region| &region.peers);
    let with_role = peers.filter(|peer| peer.role() == role);
    let count = |id: &StoreId| {
        with_role
            .clone()
            .filter(|peer| peer.store_id == id.0)
            .count()
    };
    cluster.stores.keys().map(count).collect()
}

#[test]
fn voters_and_learners_spread_over_the_stores_of_their_role() {
    let mut cluster = TestCluster::with_remote_learner(6);
    cluster.label(5, "zone", "remote");
    add_with_learner(&mut cluster, 6);
    converge(&mut cluster);
    let assert_near = |found: Vec<usize>, expected: [usize; 6]| {
        let mut pairs = found.iter().zip(expected);
        let is_near = pairs.all(|(found, expected)| found.abs_diff(expected) <= expected / 9);
        assert!(is_near, "{found:?} is not within a ninth of {expected:?}");
    };
    assert_near(
        replicas_of(&cluster, PeerRole::Voter),
        [27, 27, 27, 27, 0, 0],
    );
    assert_near(
        replicas_of(&cluster, PeerRole::Learner),
        [0, 0, 0, 0, 18, 18],
    );
    assert_near(leaders_of(&mut cluster), [9, 9, 9, 9, 0, 0]);
}

#[test]
fn a_learner_does_not_hide_two_voters_in_one_zone() {
    let mut cluster = TestCluster::new(5);
    for (store, zone) in (1..).zip(["a", "b", "c", "a", "b"]) {
        cluster.label(store, "zone", zone);
    }
    cluster.rules.push(Rule {
        learners: 1,
        ..Rule::default()
    });
    add_with_learner(&mut cluster, 4);
    let view = cluster.view();
    let region = view.region(RegionId(1)).expect("it has reported");
    let rejection =
        |from| Move::replica(&view, &region, StoreId(from), StoreId(5)).rejection(&view);
    let shared = Rejection::Isolation("stores 2 and 5 share zone b".into());
    assert_eq!([1, 2, 4].map(rejection), [Some(shared), None, None]);
}

#[test]
fn the_last_voter_that_a_rule_prefers_as_leader_stays() {
    let mut cluster = scaled_out(4);
    cluster.label(1, "zone", "near");
    cluster.rules.push(Rule {
        leaders: vec![Place {
            level: "zone".into(),
            values: vec!["near".into()],
        }],
        ..Rule::default()
    });
    converge(&mut cluster);
    let voters = replicas_of(&cluster, PeerRole::Voter);
    assert!(voters[0] == 40 && voters[3] >= 25, "{voters:?}");
}

#[test]
fn the_explanation_names_the_repair_that_blocks_a_move() {
    let mut cluster = scaled_out(4);
    cluster.down = vec![3];
    converge(&mut cluster);
    let why = explain(&cluster.view(), RegionId(1), Moment(0)).expect("it has reported");
    let to_empty = why
        .moves
        .iter()
        .find(|one| one.candidate.change.to == StoreId(4));
    let to_empty = to_empty.expect("every store is examined");
    assert!(to_empty.candidate.is_worthwhile());
    assert_eq!(to_empty.rejection, Some(Rejection::NeedsRepair));
}

/// Generates a store count, and a placement seed and size for each region.
fn clusters() -> impl Strategy<Value = (u64, Vec<(u64, u64)>)> {
    let region = (any::<u64>(), prop_oneof![Just(0), 1..300u64]);
    (3..9u64, prop::collection::vec(region, 1..40))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// Balancing converges to within one region's weight and never reduces isolation.
    #[test]
    fn balancing_converges((stores, regions) in clusters()) {
        let mut cluster = TestCluster::new(stores);
        for store in 1..=stores {
            cluster.label(store, "zone", &format!("z{}", store % 3));
        }
        for (seed, mib) in regions {
            let group = |zone: u64| {
                let of_zone: Vec<_> = (1..=stores).filter(|store| store % 3 == zone).collect();
                of_zone[(seed >> (8 * zone)) as usize % of_zone.len()]
            };
            cluster.add_region(&[group(0), group(1), group(2)], Some(mib * MIB));
        }
        converge(&mut cluster);
        let view = cluster.view();
        let projected = view.inputs.projected;
        for region in 1..=projected.len() as u64 {
            let projection = projected.region(RegionId(region)).expect("it is there");
            prop_assert_eq!(view.inputs.stores.topology.closest(&projection.stores), None);
        }
        let fair = (1..=stores).map(|store| projected.data(StoreId(store))).sum::<f64>() / stores as f64;
        let pairs = (1..=stores).flat_map(|from| (1..=stores).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from % 3 == to % 3) {
            let (from, to) = (StoreId(from), StoreId(to));
            let totals = projected.store(from);
            // Moving a leader's replica may cost more, because it includes a leader transfer.
            for id in totals.regions.difference(&totals.leaders) {
                let size = projected.region(*id).map_or(0.0, |projection| projected.weight(projection));
                let most = size + 0.04 * fair * (1.0 + projected.mean_weight() / size);
                let gap = projected.data(from) - projected.data(to);
                prop_assert!(gap <= most + 1.0, "{gap} between stores {} and {}", from.0, to.0);
            }
        }
    }
}

fn loads_of(cluster: &mut TestCluster) -> Vec<u64> {
    let view = cluster.view();
    let load = |id: &StoreId| view.inputs.projected.store(*id).load;
    view.inputs.stores.by_id.keys().map(load).collect()
}

#[test]
fn hot_leaders_are_exchanged_for_cold_ones() {
    let mut cluster = TestCluster::new(3);
    for region in 1..=12 {
        let leader = region % 3;
        let stores: Vec<_> = (0..3).map(|at| (leader + at) % 3 + 1).collect();
        cluster.add_region(&stores, Some(1));
        cluster
            .loads
            .insert(region, if leader == 0 && region < 12 { 30 } else { 0 });
    }
    assert_eq!(
        converge(&mut cluster),
        0,
        "light load does not affect placement"
    );
    cluster.loads.values_mut().for_each(|gets| *gets *= 100);
    assert_eq!(converge(&mut cluster), 2);
    assert_eq!(loads_of(&mut cluster), [3000; 3]);
    assert_eq!(leaders_of(&mut cluster), [4; 3]);
}

#[test]
fn a_region_with_half_of_the_load_leaves_data_and_leaders_even() {
    let mut cluster = scaled_out(5);
    cluster.loads = (1..=40).map(|region| (region, 1000)).collect();
    cluster.loads.insert(5, 40_000);
    converge(&mut cluster);
    let leaders = leaders_of(&mut cluster);
    assert!(
        leaders.iter().all(|count| count.abs_diff(8) <= 1),
        "{leaders:?}"
    );
    let voters = replicas_of(&cluster, PeerRole::Voter);
    assert!(
        voters.iter().all(|count| count.abs_diff(24) <= 1),
        "{voters:?}"
    );
}

#[test]
fn stores_without_a_move_do_not_hide_one_that_has_some() {
    let mut cluster = TestCluster::new(3);
    cluster.config.replicas = 1;
    cluster.config.balance_leaders = false;
    // The regions of the fullest store are more than one pass examines, and none of them can move.
    for _ in 0..=REGIONS_PER_PASS {
        cluster.add_region(&[1], Some(MIB));
    }
    for _ in 0..REGIONS_PER_PASS / 2 {
        cluster.add_region(&[2], Some(MIB));
    }
    cluster.down = vec![1];
    let view = cluster.view();
    let mut balancers = Balancers::default();
    let sources = [(); 2].map(|()| {
        balancers.begin();
        balancers.next(&view).map(|next| next.change.from.0)
    });
    assert_eq!(sources, [None, Some(2)]);
}

#[test]
fn replicas_leave_hot_stores() {
    let mut cluster = TestCluster::new(5);
    cluster.config.replicas = 1;
    for region in 1..=20 {
        cluster.add_region(&[region % 5 + 1], Some(MIB));
        cluster
            .loads
            .insert(region, if region % 5 == 0 { 9000 } else { 100 });
    }
    // With data balancing disabled, load moves no replicas either.
    cluster.config.balance_data = false;
    assert_eq!(next(&mut cluster), None);
    cluster.config.balance_data = true;
    converge(&mut cluster);
    let loads = loads_of(&mut cluster);
    assert!(loads.iter().all(|load| *load <= 11_000), "{loads:?}");
}
