//! Tests of the merge checker.

use super::*;
use crate::schedule::test_cluster::Trial;
use bytes::Bytes;

const MIB: u64 = 1 << 20;
const LIMITS: Amount = Amount {
    bytes: 96 * MIB,
    keys: 1_000_000,
};

/// Returns the merge target and the number of steps for each region.
fn wishes(trial: &mut Trial, stays: &[u64]) -> Vec<Option<(u64, usize)>> {
    let regions = trial.regions.len() as u64;
    let view = trial.see();
    let stays = |id: RegionId| stays.contains(&id.0);
    let apart = Apart {
        limits: LIMITS,
        stays: &stays,
        begins: &|_| false,
    };
    let target = |id| {
        let wish = wish(&view, RegionId(id), apart)?;
        Some((wish.target()?.0, wish.steps.len()))
    };
    (1..=regions).map(target).collect()
}

#[test]
fn small_regions_go_into_neighbours_with_room() {
    let mut trial = Trial::new(4);
    trial.region(&[1, 2, 3], Some(40 * MIB));
    trial.region(&[1, 2, 3], Some(MIB));
    trial.region(&[2, 3, 4], Some(2 * MIB));
    trial.region(&[2, 3, 4], Some(47 * MIB));
    let expected = [None, Some((1, 1)), Some((2, 5)), None];
    assert_eq!(
        wishes(&mut trial, &[]),
        expected,
        "a target on the same stores is preferred; otherwise replicas move first"
    );
    assert_eq!(
        wishes(&mut trial, &[1]),
        [None, Some((3, 5)), Some((2, 5)), None]
    );
    assert_eq!(wishes(&mut trial, &[2]), [None; 4]);
}

#[test]
fn what_is_unknown_unwell_or_busy_stays() {
    let mut trial = Trial::new(4);
    trial.region(&[1, 2, 3], Some(MIB));
    trial.region(&[1, 2, 3], None);
    assert_eq!(wishes(&mut trial, &[]), [None; 2], "its size is unknown");
    trial.led[1].1 = Some(MIB);
    assert_eq!(wishes(&mut trial, &[]), [Some((2, 1)), Some((1, 1))]);
    trial.silent = vec![3];
    assert_eq!(wishes(&mut trial, &[]), [None; 2], "a replica is down");
    trial.silent.clear();
    let view = trial.see();
    let apart = Apart {
        limits: LIMITS,
        stays: &|_| false,
        begins: &|_| false,
    };
    let wish = wish(&view, RegionId(1), apart).expect("both are small");
    trial.run(wish);
    assert_eq!(
        wishes(&mut trial, &[]),
        [None; 2],
        "both are already merging"
    );
}

#[test]
fn what_a_person_has_cut_stays_apart() {
    let mut trial = Trial::new(3);
    for _ in 0..3 {
        trial.region(&[1, 2, 3], Some(MIB));
    }
    let view = trial.see();
    let apart = Apart {
        limits: LIMITS,
        stays: &|_| false,
        begins: &|id| id.0 == 2,
    };
    let targets = [1, 2, 3].map(|id| Some(wish(&view, RegionId(id), apart)?.target()?.0));
    assert_eq!(targets, [None, Some(3), Some(2)]);
}

#[test]
fn borders_of_keyspaces_stay() {
    let borders = [codec::keyspace_borders(0), codec::keyspace_borders(700)];
    assert!(borders.iter().flatten().all(|border| is_fixed(border)));
    assert!(
        crate::bootstrap::fixed_borders()
            .iter()
            .all(|one| is_fixed(one))
    );
    for free in [&b"x\0\0"[..], b"x\0\0\x01a", b"key"] {
        assert!(!is_fixed(&codec::encode(free)), "{free:?}");
        assert!(!is_fixed(&Bytes::copy_from_slice(free)), "{free:?}");
    }
}
