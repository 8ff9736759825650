//! The planner's choices. Stores 1 to 3 are live, and all others are lost.

use super::plan;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, PeerRole, Region, RegionEpoch};
use yadkv_proto::recoverypb::{Inventory, KnownRegions, RecoveryRecord, Replica, Survivor};

fn region(
    id: u64,
    (start, end): (&'static str, &'static str),
    version: u64,
    stores: &[u64],
) -> Region {
    let peer = |store_id: &u64| Peer {
        id: 100 * id + store_id,
        store_id: *store_id,
        ..Peer::default()
    };
    Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(RegionEpoch {
            conf_ver: 1,
            version,
        }),
        peers: stores.iter().map(peer).collect(),
        ..Region::default()
    }
}

/// Returns a store whose logs all end at (`term`, `index`), and change no descriptor.
fn store(store_id: u64, regions: &[&Region], (term, index): (u64, u64)) -> Inventory {
    let mut store = Inventory {
        store_id,
        ..Inventory::default()
    };
    for region in regions {
        let log_id = region.id;
        let region = Some(Region::clone(region));
        store.replicas.push(Replica {
            region: region.clone(),
            ..Replica::default()
        });
        store.survivors.push(Survivor {
            region,
            log_id,
            term,
            index,
            ..Survivor::default()
        });
    }
    store
}

/// Makes the uncommitted tail of a store's only log lead to these descriptors.
fn with_tail(mut store: Inventory, regions: &[&Region]) -> Inventory {
    let parent = store.survivors.remove(0);
    let survivor = |region: &&Region| Survivor {
        region: Some(Region::clone(region)),
        ..parent.clone()
    };
    store.survivors.extend(regions.iter().map(survivor));
    store
}

fn rebuilt(stores: &[Inventory], map: &[Region]) -> Vec<String> {
    let regions = plan(stores, map).plan.regions.into_iter();
    let lines = regions.map(|new| {
        let KeyRange { start, end } = new.range();
        format!(
            "{}..{} on {}: {:?}",
            start.escape_ascii(),
            end.escape_ascii(),
            new.store_id(),
            new.outcome()
        )
    });
    lines.collect()
}

#[test]
fn only_regions_without_a_quorum_are_rebuilt() {
    let map = [
        region(1, ("", "g"), 1, &[1, 2, 7]),
        region(2, ("g", "m"), 1, &[2, 7, 8]),
        region(3, ("m", ""), 1, &[7, 8, 9]),
    ];
    let stores = [
        store(1, &[&map[0]], (6, 9)),
        store(2, &[&map[0], &map[1]], (6, 9)),
    ];
    assert_eq!(
        rebuilt(&stores, &map),
        ["g..m on 2: MayLoseWrites", "m.. on 2: Empty"]
    );
}

#[test]
fn a_voter_that_has_never_existed_has_acknowledged_nothing() {
    let child = region(2, ("", ""), 2, &[1, 2, 7]);
    for (ids, outcome) in [
        (Some(vec![1]), "Complete"),
        (Some(vec![1, 2]), "MayLoseWrites"),
        (None, "MayLoseWrites"),
    ] {
        let mut without = store(2, &[], (6, 9));
        without.known_regions = ids.map(|ids| KnownRegions { ids });
        let stores = [store(1, &[&child], (6, 9)), without];
        assert_eq!(rebuilt(&stores, &[]), [format!(".. on 1: {outcome}")]);
    }
}

#[test]
fn old_copies_that_have_elected_a_leader_do_not_outrank_the_intact_one() {
    let whole = region(1, ("", ""), 1, &[1, 2, 3]);
    let old_copy = |id| Inventory {
        record: Some(RecoveryRecord {
            log_salvaged: true,
            has_served: true,
            ..RecoveryRecord::default()
        }),
        ..store(id, &[&whole], (8, 12))
    };
    let stores = [old_copy(1), old_copy(2), store(3, &[&whole], (6, 90))];
    assert_eq!(rebuilt(&stores, &[]), [".. on 3: MayLoseWrites"]);
    assert_eq!(plan(&stores, &[]).plan.regions[0].diverged_store, 1);
}

#[test]
fn copies_that_all_lack_a_split_are_not_complete() {
    let parent = region(1, ("", ""), 1, &[1, 2, 3]);
    let map = [
        region(2, ("", "m"), 2, &[1, 2, 3]),
        region(1, ("m", ""), 2, &[1, 2, 3]),
    ];
    let stores = [1, 2, 3].map(|id| store(id, &[&parent], (6, 9)));
    let outcomes = rebuilt(&stores, &map);
    assert!(
        !outcomes.is_empty() && outcomes.iter().all(|one| one.ends_with("MayLoseWrites")),
        "{outcomes:?}"
    );
}

#[test]
fn joint_consensus_needs_both_quorums() {
    let mut joint = region(1, ("", ""), 1, &[1, 7, 2, 8]);
    joint.peers[2].set_role(PeerRole::DemotingVoter);
    joint.peers[3].set_role(PeerRole::IncomingVoter);
    let stores = [store(1, &[&joint], (6, 9)), store(2, &[&joint], (6, 8))];
    assert_eq!(rebuilt(&stores, &[]), [".. on 1: MayLoseWrites"]);

    joint.region_epoch = Some(RegionEpoch {
        conf_ver: 2,
        version: 1,
    });
    let before = region(1, ("", ""), 1, &[1, 7, 2]);
    let stores = [
        with_tail(store(1, &[&before], (6, 9)), &[&joint]),
        store(2, &[&before], (6, 8)),
    ];
    assert_eq!(
        rebuilt(&stores, &[]),
        [".. on 1: MayLoseWrites"],
        "the change is only in a log"
    );
}

#[test]
fn a_stale_survivor_is_clipped_and_leaves_the_healthy_region() {
    let parent = region(1, ("", ""), 1, &[1, 7, 8]);
    let left = region(2, ("", "m"), 2, &[1, 2, 3]);
    let stores = [
        store(1, &[&parent], (6, 9)),
        store(2, &[&left], (6, 7)),
        store(3, &[&left], (6, 7)),
    ];
    assert_eq!(rebuilt(&stores, &[]), ["m.. on 1: MayLoseWrites"]);
    assert_eq!(plan(&stores, &[]).plan.retirements[0].peers, [201]);
    let without_quorum = ["..m on 2: Complete", "m.. on 1: MayLoseWrites"];
    assert_eq!(rebuilt(&stores[..2], &[]), without_quorum);
}

#[test]
fn an_uncommitted_split_counts_only_in_the_most_up_to_date_log() {
    let of = |id, range, version| region(id, range, version, &[1, 2, 7, 8, 9]);
    let parent = of(1, ("", ""), 1);
    let left = of(2, ("", "m"), 2);
    let right = of(1, ("m", ""), 2);
    let with = |other| {
        rebuilt(
            &[
                with_tail(store(1, &[&parent], (6, 20)), &[&left, &right]),
                other,
            ],
            &[],
        )
    };
    assert_eq!(
        with(store(2, &[&parent], (7, 10))),
        [".. on 2: MayLoseWrites"]
    );
    assert_eq!(
        with(store(2, &[&parent], (6, 10))),
        ["..m on 1: MayLoseWrites", "m.. on 1: MayLoseWrites"]
    );
    assert_eq!(
        with(store(2, &[&left, &right], (6, 15))),
        ["..m on 2: MayLoseWrites", "m.. on 1: MayLoseWrites"]
    );
}

#[test]
fn a_merge_source_is_rebuilt_with_its_target() {
    let source = region(1, ("", "m"), 2, &[1, 2, 7]);
    let target = region(2, ("m", ""), 1, &[1, 7, 8]);
    let mut stores = [
        store(1, &[&source, &target], (6, 9)),
        store(2, &[&source], (6, 8)),
    ];
    stores[0]
        .replicas
        .iter_mut()
        .for_each(|replica| replica.extent = Some(KeyRange::default().into()));
    assert_eq!(
        rebuilt(&stores, &[]),
        ["..m on 1: Complete", "m.. on 1: MayLoseWrites"]
    );
}

#[test]
fn a_salvaged_log_is_no_vote_and_corrupt_data_is_the_last_choice() {
    let only = region(1, ("", ""), 1, &[1, 2, 7]);
    let mut stores = [store(1, &[&only], (6, 9)), store(2, &[&only], (6, 8))];
    assert_eq!(rebuilt(&stores, &[]), [""; 0]);
    stores[0].record = Some(RecoveryRecord {
        log_salvaged: true,
        ..RecoveryRecord::default()
    });
    assert_eq!(rebuilt(&stores, &[]), [".. on 1: MayLoseWrites"]);
    stores[0].survivors[0].corrupt = true;
    assert_eq!(rebuilt(&stores, &[]), [".. on 2: MayLoseWrites"]);
}

#[test]
fn a_quorum_of_corrupt_replicas_does_not_make_a_lost_store_dispensable() {
    let all = region(1, ("", ""), 1, &[1, 2, 7]);
    let corrupt = |store_id| {
        let mut store = store(store_id, &[&all], (6, 90));
        store.survivors[0].corrupt = true;
        store.survivors[0].truncated = 50;
        store
    };
    let is_reported = |other: Inventory| {
        let planned = plan(&[corrupt(1), other], &[]);
        assert_eq!(planned.plan.regions, []);
        !planned.corrupt.is_empty()
    };
    assert!(is_reported(corrupt(2)));
    assert!(
        is_reported(store(2, &[&all], (6, 49))),
        "it needs a snapshot"
    );
    assert!(!is_reported(store(2, &[&all], (6, 50))));
}

#[test]
fn a_corrupt_replica_gives_no_time_bound_and_is_named_if_it_is_newer() {
    let all = region(1, ("", ""), 1, &[1, 2, 7, 8, 9]);
    let mut newer = store(1, &[&all], (6, 90));
    newer.survivors[0].corrupt = true;
    newer.replicas[0].applied.get_or_insert_default().clock_ms = 5;
    let alone = &plan(std::slice::from_ref(&newer), &[]).plan.regions[0];
    assert_eq!((alone.corrupt, alone.applied_ms), (true, 0));
    let chosen = &plan(&[newer, store(2, &[&all], (6, 10))], &[]).plan.regions[0];
    assert_eq!((chosen.store_id(), chosen.newer_corrupt_store), (2, 1));
}
