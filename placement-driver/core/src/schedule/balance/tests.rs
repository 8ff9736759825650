//! Tests of single balancing moves and of convergence.

use super::hot_leader;
use super::*;
use crate::schedule::test_cluster::{DISK_BYTES, Trial};
use proptest::prelude::*;
use yadkv_proto::api::LOG_SYNC;
use yadkv_proto::pdpb::RecordPair;

const MIB: u64 = 1 << 20;

fn next(trial: &mut Trial) -> Option<Operator> {
    trial.next_id += 1;
    let id = trial.next_id;
    let view = trial.see();
    let mut search = Search::default();
    search.begin();
    leaders(&view, &mut search)
        .or_else(|| data(&view, &mut search, Some(id)))
        .or_else(|| hot_leader::load(&view, Some(id)))
}

/// Executes moves until none is worthwhile, and returns their number.
fn settle(trial: &mut Trial) -> usize {
    for moves in 0..10_000 {
        let Some(wish) = next(trial) else {
            return moves;
        };
        trial.carry_out(&wish);
    }
    panic!("balancing does not converge");
}

fn leaders_of(trial: &mut Trial) -> Vec<usize> {
    let view = trial.see();
    let count = |id: &StoreId| view.known.ledger.account(*id).led.len();
    view.known.stores.by_id.keys().map(count).collect()
}

#[test]
fn leaders_spread_over_stores_that_may_lead() {
    let mut trial = Trial::new(3);
    for _ in 0..6 {
        trial.region(&[1, 2, 3], Some(1));
    }
    let wish = next(&mut trial).expect("all are led by store 1");
    assert_eq!(
        wish.steps[0].to_string(),
        "transfer the leader from store 1 to store 2"
    );
    let reason = "balance leaders: store 1 has 300 % of its share, store 2 0 %";
    assert_eq!(wish.reason, reason);
    settle(&mut trial);
    assert_eq!(leaders_of(&mut trial), [2, 2, 2]);
}

#[test]
fn who_is_busy_silent_or_unfit_gets_no_leader() {
    let led = |change: fn(&mut Trial)| {
        let mut trial = Trial::new(3);
        for _ in 0..6 {
            trial.region(&[1, 2, 3], Some(1));
        }
        change(&mut trial);
        settle(&mut trial);
        leaders_of(&mut trial)
    };
    let busy = |trial: &mut Trial| {
        if let Some(stats) = trial.stats.get_mut(&3) {
            stats.is_busy = true;
        }
    };
    assert_eq!(led(busy), [3, 3, 0]);
    assert_eq!(led(|trial| trial.be(3, Condition::Disconnected)), [3, 3, 0]);
    assert_eq!(led(|trial| trial.silent = vec![2]), [3, 0, 3]);
}

#[test]
fn a_store_whose_disk_crawls_leads_nothing() {
    for regions in [1, 3, 60] {
        let mut trial = Trial::new(3);
        for _ in 0..regions {
            trial.region(&[3, 1, 2], Some(1));
        }
        for (store, micros) in [(1, 900), (2, 1100), (3, 200_000)] {
            let sync = RecordPair {
                key: LOG_SYNC.into(),
                value: micros,
            };
            let stats = trial.stats.get_mut(&store).expect("it has reported");
            stats.op_latencies = vec![sync];
        }
        settle(&mut trial);
        let led = leaders_of(&mut trial);
        assert_eq!((led[0] + led[1], led[2]), (regions, 0));
    }
}

#[test]
fn what_is_on_its_way_counts_as_there() {
    let mut trial = Trial::new(2);
    trial.config.replicas = 1;
    for _ in 0..2 {
        trial.region(&[1], Some(100 * MIB));
    }
    let wish = next(&mut trial).expect("store 2 is empty");
    assert_eq!(wish.bytes, 100 * MIB);
    trial.run(wish);
    assert_eq!(next(&mut trial), None);
}

#[test]
fn a_region_of_unknown_size_stays() {
    let mut trial = Trial::new(4);
    for _ in 0..8 {
        trial.region(&[1, 2, 3], None);
    }
    settle(&mut trial);
    assert_eq!(
        trial.see().known.ledger.account(StoreId(4)).regions.len(),
        0
    );
}

#[test]
fn copies_keep_to_the_budget_of_who_sends() {
    let mut trial = Trial::new(5);
    trial.config.snapshots_per_store_max = 2;
    // One store remains the leader of all regions, so it sends every snapshot.
    for _ in 0..30 {
        trial.region(&[1, 2, 3], Some(64 * MIB));
    }
    trial.config.operators_per_store_max = 0;
    for expected in [true, true, false] {
        let wish = next(&mut trial);
        assert_eq!(wish.is_some(), expected);
        if let Some(wish) = wish {
            trial.run(wish);
        }
    }
}

#[test]
fn a_disk_that_is_nearly_full_gives_first_and_more() {
    let mut trial = Trial::new(7);
    trial.config.replicas = 1;
    trial.config.snapshots_per_store_max = 1;
    trial.config.operators_per_store_max = 0;
    // Store 1 has the most data, but plenty of free space.
    for _ in 0..40 {
        trial.region(&[1], Some(64 * MIB));
    }
    for _ in 0..20 {
        trial.region(&[2], Some(64 * MIB));
    }
    let from = |trial: &mut Trial| {
        let wish = next(trial)?;
        let region = &trial.regions[wish.region.0 as usize - 1];
        let from = region.peers[0].store_id;
        trial.run(wish);
        Some(from)
    };
    let stats = trial.stats.get_mut(&2).expect("the store is up");
    stats.available = 20 << 30;
    stats.used_size = DISK_BYTES - stats.available;
    let moves: Vec<_> = std::iter::from_fn(|| from(&mut trial)).collect();
    assert_eq!(moves, [2, 2, 2, 2, 1]);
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
    fn a_cluster_comes_to_rest_and_is_even((stores, regions) in clusters()) {
        let mut trial = Trial::new(stores);
        for store in 1..=stores {
            trial.label(store, "zone", &format!("z{}", store % 3));
        }
        for (chance, mib) in regions {
            let group = |zone: u64| {
                let of_zone: Vec<_> = (1..=stores).filter(|store| store % 3 == zone).collect();
                of_zone[(chance >> (8 * zone)) as usize % of_zone.len()]
            };
            trial.region(&[group(0), group(1), group(2)], Some(mib * MIB));
        }
        settle(&mut trial);
        let view = trial.see();
        let ledger = view.known.ledger;
        for region in 1..=ledger.len() as u64 {
            let footprint = ledger.region(RegionId(region)).expect("it is there");
            prop_assert_eq!(view.known.stores.places.closest(&footprint.stores), None);
        }
        let fair = (1..=stores).map(|store| ledger.data(StoreId(store))).sum::<f64>() / stores as f64;
        let pairs = (1..=stores).flat_map(|from| (1..=stores).map(move |to| (from, to)));
        for (from, to) in pairs.filter(|(from, to)| from % 3 == to % 3) {
            let (from, to) = (StoreId(from), StoreId(to));
            let account = ledger.account(from);
            // Moving a leader's replica may cost more, because it includes a leader transfer.
            for id in account.regions.difference(&account.led) {
                let mass = ledger.region(*id).map_or(0.0, |footprint| ledger.mass(footprint));
                let most = mass + 0.04 * fair * (1.0 + ledger.mean_mass() / mass);
                let gap = ledger.data(from) - ledger.data(to);
                prop_assert!(gap <= most + 1.0, "{gap} between stores {} and {}", from.0, to.0);
            }
        }
    }
}

fn loads_of(trial: &mut Trial) -> Vec<u64> {
    let view = trial.see();
    let load = |id: &StoreId| view.known.ledger.account(*id).load;
    view.known.stores.by_id.keys().map(load).collect()
}

#[test]
fn leaders_go_where_there_is_less_to_do() {
    let mut trial = Trial::new(3);
    for region in 1..=33 {
        let leader = region % 3;
        let stores: Vec<_> = (0..3).map(|at| (leader + at) % 3 + 1).collect();
        trial.region(&stores, Some(1));
        // One region has half of the load.
        trial
            .busy
            .insert(region, if region == 5 { 32_000 } else { 1000 });
    }
    assert!(settle(&mut trial) > 0);
    let loads = loads_of(&mut trial);
    let (least, most) = (loads.iter().min(), loads.iter().max());
    // Its store sheds other leaders until it has about half as many as the other stores.
    assert!(most <= Some(&38_000) && least >= Some(&12_000), "{loads:?}");
    // Light load does not affect placement.
    trial.busy.values_mut().for_each(|gets| *gets /= 1000);
    trial.busy.insert(1, 300);
    settle(&mut trial);
    assert_eq!(leaders_of(&mut trial), [11, 11, 11]);
    assert_eq!(settle(&mut trial), 0);
}

#[test]
fn replicas_leave_stores_that_have_much_to_do() {
    let mut trial = Trial::new(5);
    trial.config.replicas = 1;
    for region in 1..=20 {
        trial.region(&[region % 5 + 1], Some(MIB));
        trial
            .busy
            .insert(region, if region % 5 == 0 { 9000 } else { 100 });
    }
    // With data balancing disabled, load moves no replicas either.
    trial.config.balance_data = false;
    let view = trial.see();
    assert_eq!(hot_leader::load(&view, Some(99)), None);
    trial.config.balance_data = true;
    settle(&mut trial);
    let loads = loads_of(&mut trial);
    assert!(loads.iter().all(|load| *load <= 11_000), "{loads:?}");
}
