//! Tests of the merge checker.

use super::*;
use crate::schedule::test_cluster::TestCluster;
use bytes::Bytes;

const MIB: u64 = 1 << 20;
const LIMITS: RegionSize = RegionSize {
    bytes: 96 * MIB,
    keys: 1_000_000,
};

/// Returns the merge target and the number of steps for each region.
fn merges(cluster: &mut TestCluster, remains: &[u64]) -> Vec<Option<(u64, usize)>> {
    let regions = cluster.regions.len() as u64;
    let view = cluster.view();
    let remains = |id: RegionId| remains.contains(&id.0);
    let constraints = MergeConstraints {
        split_size: LIMITS,
        is_recently_split: &remains,
        is_start_protected: &|_| false,
    };
    let target = |id| {
        let operator = propose(&view, RegionId(id), constraints)?.ok()?;
        Some((operator.target()?.0, operator.steps.len()))
    };
    (1..=regions).map(target).collect()
}

#[test]
fn small_regions_merge_into_small_neighbours() {
    let mut cluster = TestCluster::new(4);
    cluster.add_region(&[1, 2, 3], Some(40 * MIB));
    cluster.add_region(&[1, 2, 3], Some(MIB));
    cluster.add_region(&[2, 3, 4], Some(2 * MIB));
    cluster.add_region(&[2, 3, 4], Some(47 * MIB));
    let expected = [None, Some((1, 1)), Some((2, 5)), None];
    assert_eq!(
        merges(&mut cluster, &[]),
        expected,
        "a target on the same stores is preferred; otherwise replicas move first"
    );
    assert_eq!(
        merges(&mut cluster, &[1]),
        [None, Some((3, 5)), Some((2, 5)), None]
    );
    assert_eq!(merges(&mut cluster, &[2]), [None; 4]);
}

#[test]
fn unmeasured_unhealthy_or_merging_regions_are_skipped() {
    let mut cluster = TestCluster::new(4);
    cluster.add_region(&[1, 2, 3], Some(MIB));
    cluster.add_region(&[1, 2, 3], None);
    assert_eq!(merges(&mut cluster, &[]), [None; 2], "its size is unknown");
    cluster.leaders[1].1 = Some(MIB);
    assert_eq!(merges(&mut cluster, &[]), [Some((2, 1)), Some((1, 1))]);
    cluster.down = vec![3];
    assert_eq!(merges(&mut cluster, &[]), [None; 2], "a replica is down");
    cluster.down.clear();
    let view = cluster.view();
    let constraints = MergeConstraints {
        split_size: LIMITS,
        is_recently_split: &|_| false,
        is_start_protected: &|_| false,
    };
    let operator = propose(&view, RegionId(1), constraints);
    let operator = operator.and_then(Result::ok).expect("both are small");
    cluster.start(operator);
    assert_eq!(
        merges(&mut cluster, &[]),
        [None; 2],
        "both are already merging"
    );
}

#[test]
fn a_source_takes_over_the_roles_of_its_target() {
    use PeerRole::{Learner, Voter};
    let mut cluster = TestCluster::new(5);
    cluster.add_region_with_roles(
        &[(1, Voter), (2, Voter), (3, Voter), (4, Learner)],
        Some(MIB),
    );
    cluster.add_region_with_roles(
        &[(1, Voter), (2, Voter), (4, Voter), (5, Learner)],
        Some(MIB),
    );
    let view = cluster.view();
    let [source, target] = [1, 2].map(|id| view.region(RegionId(id)).expect("it has reported"));
    let mut merged = Region::clone(&source.region);
    for step in steps(&view, &source, &target).expect("the counts are equal") {
        step.apply(&mut merged.peers);
    }
    assert_eq!(roles_of(&merged), roles_of(&target.region));
}

#[test]
fn manual_split_keys_are_protected() {
    let mut cluster = TestCluster::new(3);
    for _ in 0..3 {
        cluster.add_region(&[1, 2, 3], Some(MIB));
    }
    let view = cluster.view();
    let constraints = MergeConstraints {
        split_size: LIMITS,
        is_recently_split: &|_| false,
        is_start_protected: &|id| id.0 == 2,
    };
    let targets =
        [1, 2, 3].map(|id| Some(propose(&view, RegionId(id), constraints)?.ok()?.target()?.0));
    assert_eq!(targets, [None, Some(3), Some(2)]);
}

#[test]
fn keyspace_boundaries_are_fixed() {
    let boundaries = [codec::keyspace_borders(0), codec::keyspace_borders(700)];
    assert!(
        boundaries
            .iter()
            .flatten()
            .all(|boundary| is_fixed(boundary))
    );
    assert!(
        crate::cluster::bootstrap::fixed_boundaries()
            .iter()
            .all(|one| is_fixed(one))
    );
    for free in [&b"x\0\0"[..], b"x\0\0\x01a", b"key"] {
        assert!(!is_fixed(&codec::encode(free)), "{free:?}");
        assert!(!is_fixed(&Bytes::copy_from_slice(free)), "{free:?}");
    }
}
