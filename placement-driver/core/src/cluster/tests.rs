//! Tests of the replicated state machine over an in-memory engine.
#![allow(clippy::unwrap_used)]

use super::record::FAMILIES;
use super::region_map::RegionMapError;
use super::*;
use prost::Message;
use yadkv_engine::LogEngine;
use yadkv_engine::memory::Memory;
use yadkv_engine::{Durability, WriteBatch};
use yadkv_proto::id::{ClusterId, Index, Term};
use yadkv_proto::keyspacepb::KeyspaceState;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{
    Bootstrap, Command, Entry, FormCluster, MakeKeyspace, NoteLeaders, PutStore, RaiseGcSafePoint,
    RaiseIdBound, ReplaceRegions, SetKeyspaceState,
};

struct Harness {
    engine: Memory,
    cluster: Cluster,
    index: u64,
}

impl Harness {
    fn new() -> Self {
        let engine = Memory::new(FAMILIES.len());
        let cluster = Cluster::load(&engine, Index(5), Term(5)).unwrap();
        Self {
            engine,
            cluster,
            index: 5,
        }
    }

    /// Applies one command and checks that the reloaded state equals the state in memory.
    fn apply(&mut self, operation: Operation) -> ApplyResult {
        let data = Cluster::encode(vec![Command {
            operation: Some(operation),
        }]);
        let mut batch = WriteBatch::new();
        let mut commands = Cluster::decode(&data).unwrap();
        let result = self.cluster.apply(commands.remove(0), &mut batch);
        self.index += 1;
        self.cluster
            .set_applied(Index(self.index), Term(6), &mut batch);
        self.engine.write(batch, Durability::Buffered).unwrap();
        let again = Cluster::load(&self.engine, Index(5), Term(5)).unwrap();
        assert_eq!(format!("{again:?}"), format!("{:?}", self.cluster));
        result
    }

    fn put_store(&mut self, id: u64, address: &str) -> ApplyResult {
        let store = Store {
            id,
            address: address.to_owned(),
            ..Store::default()
        };
        self.apply(Operation::PutStore(PutStore { store: Some(store) }))
    }
}

fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> Region {
    Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        region_epoch: Some(RegionEpoch {
            conf_ver: 1,
            version,
        }),
        peers: vec![Peer {
            id: id + 100,
            store_id: 1,
            ..Peer::default()
        }],
        ..Region::default()
    }
}

#[test]
fn cluster_id_is_fixed_and_bounds_never_decrease() {
    let mut harness = Harness::new();
    assert_eq!(harness.cluster.id(), None);
    let form = |cluster_id| {
        Operation::FormCluster(FormCluster {
            cluster_id,
            member_ids: vec![1, 2, 3],
        })
    };
    assert_eq!(harness.apply(form(7)), Ok(()));
    assert_eq!(harness.apply(form(8)), Err(CommandError::AlreadyDone));
    assert_eq!(harness.cluster.id(), Some(ClusterId(7)));
    for (bound, expected) in [(10, 10), (5, 10), (20, 20)] {
        harness
            .apply(Operation::RaiseIdBound(RaiseIdBound { bound }))
            .unwrap();
        harness
            .apply(Operation::RaiseGcSafePoint(RaiseGcSafePoint {
                safe_point: bound,
            }))
            .unwrap();
        assert_eq!(
            (
                harness.cluster.id_bound(),
                harness.cluster.requested_safe_point().0
            ),
            (expected, expected)
        );
    }
}

#[test]
fn a_store_needs_its_own_id_and_address() {
    let mut harness = Harness::new();
    assert_eq!(
        harness.put_store(1, "a:1"),
        Err(CommandError::UnknownId(StoreId(1)))
    );
    harness
        .apply(Operation::RaiseIdBound(RaiseIdBound { bound: 10 }))
        .unwrap();
    assert_eq!(harness.put_store(1, "a:1"), Ok(()));
    assert_eq!(harness.put_store(1, "a:1"), Ok(()));
    let taken = harness.put_store(2, "a:1").unwrap_err();
    assert_eq!(
        taken.to_string(),
        "address a:1 belongs to store 1: if its data is lost, remove it (`yadkv ctl store \
         remove 1`) and restart this store; otherwise use a different address"
    );
    assert_eq!(harness.put_store(1, "b:1"), Ok(()));
    assert_eq!(harness.put_store(2, "a:1"), Ok(()));
    assert_eq!(
        harness.put_store(0, "c:1"),
        Err(CommandError::UnknownId(StoreId(0)))
    );
}

#[test]
fn keyspace_ids_and_state_transitions() {
    let mut harness = Harness::new();
    let raw = "r\0\0\u{2}key";
    let bootstrap = Bootstrap {
        regions: vec![region(1, "", raw, 1), region(2, raw, "", 1)],
        now_ms: 9,
        ..Default::default()
    };
    harness.apply(Operation::Bootstrap(bootstrap)).unwrap();
    let make = |name: &str| {
        Operation::MakeKeyspace(MakeKeyspace {
            name: name.into(),
            now_ms: 5,
        })
    };
    for name in ["a", "b"] {
        harness.apply(make(name)).unwrap();
    }
    let exists = CommandError::KeyspaceExists("a".into());
    assert_eq!(harness.apply(make("a")), Err(exists));
    let id = |harness: &Harness, name| harness.cluster.keyspace(name).unwrap().id;
    // The range of keyspace 2 is split at a raw V1 key.
    assert_eq!((id(&harness, "a"), id(&harness, "b")), (1, 3));
    assert!(
        !harness
            .cluster
            .has_own_regions(harness.cluster.keyspace("a").unwrap())
    );

    let mut set = |id, state: KeyspaceState| {
        let set = SetKeyspaceState {
            id,
            state: state as i32,
            now_ms: 7,
        };
        harness.apply(Operation::SetKeyspaceState(set)).is_ok()
    };
    use KeyspaceState::{Archived, Disabled, Enabled, Tombstone};
    assert!(!set(0, Disabled), "DEFAULT cannot be disabled");
    assert!(!set(9, Disabled) && !set(1, Archived) && set(1, Disabled));
    assert!(set(1, Enabled) && set(1, Disabled) && set(1, Archived));
    assert!(!set(1, Enabled) && set(1, Tombstone) && !set(1, Disabled));
    assert_eq!(harness.cluster.keyspace("a").unwrap().changed_ms, 7);
}

#[test]
fn bootstrap_runs_once_and_replacements_must_tile() {
    let mut harness = Harness::new();
    let bootstrap = Bootstrap {
        regions: vec![region(1, "", "m", 1), region(2, "m", "", 1)],
        now_ms: 9,
        ..Default::default()
    };
    let gap = Bootstrap {
        regions: vec![region(1, "", "l", 1), region(2, "m", "", 1)],
        ..bootstrap.clone()
    };
    assert_eq!(
        harness.apply(Operation::Bootstrap(gap)),
        Err(RegionMapError::RangeMismatch.into())
    );
    assert!(
        !harness.cluster.is_bootstrapped() && harness.cluster.keyspace(DEFAULT_KEYSPACE).is_none()
    );
    assert_eq!(
        harness.apply(Operation::Bootstrap(bootstrap.clone())),
        Ok(())
    );
    assert_eq!(
        harness.apply(Operation::Bootstrap(bootstrap)),
        Err(CommandError::AlreadyDone)
    );
    assert_eq!(harness.cluster.keyspace(DEFAULT_KEYSPACE).unwrap().id, 0);

    let replace = |removed: &[u64], added: &[Region]| {
        Operation::ReplaceRegions(ReplaceRegions {
            removed: removed.to_vec(),
            added: added.to_vec(),
            ..Default::default()
        })
    };
    let refused = [
        (
            vec![3],
            vec![region(3, "", "m", 2)],
            RegionMapError::Unknown(RegionId(3)),
        ),
        (
            vec![1],
            vec![region(1, "", "k", 2)],
            RegionMapError::RangeMismatch,
        ),
        (
            vec![1],
            vec![region(1, "", "", 2)],
            RegionMapError::RangeMismatch,
        ),
        (
            vec![1],
            vec![region(2, "", "m", 2)],
            RegionMapError::DuplicateId(RegionId(2)),
        ),
        (
            vec![1],
            vec![region(3, "", "m", 1)],
            RegionMapError::Stale(RegionId(3)),
        ),
        (
            vec![1],
            vec![region(1, "", "m", 1)],
            RegionMapError::Stale(RegionId(1)),
        ),
        (
            vec![1],
            vec![region(3, "", "c", 2), region(3, "c", "m", 2)],
            RegionMapError::DuplicateId(RegionId(3)),
        ),
        (
            vec![1],
            vec![region(0, "", "m", 2)],
            RegionMapError::Incomplete(RegionId(0)),
        ),
        (
            vec![1, 1],
            vec![region(1, "", "m", 2)],
            RegionMapError::RangeMismatch,
        ),
        (vec![], vec![], RegionMapError::RangeMismatch),
    ];
    for (removed, added, error) in refused {
        assert_eq!(harness.apply(replace(&removed, &added)), Err(error.into()));
    }
    let note = |term| {
        let peer = Some(Peer {
            id: term,
            ..Peer::default()
        });
        Operation::NoteLeaders(NoteLeaders {
            sequences: Vec::new(),
            leaders: vec![LeaderHint {
                region_id: 1,
                peer,
                term,
            }],
        })
    };
    harness.apply(note(7)).unwrap();
    harness.apply(note(6)).unwrap();
    assert_eq!(harness.cluster.leader_hint(RegionId(1)).unwrap().term, 7);
    assert_eq!(
        harness.apply(replace(
            &[1],
            &[region(3, "", "c", 2), region(1, "c", "m", 2)]
        )),
        Ok(())
    );
    assert_eq!(
        harness.apply(replace(&[1, 2], &[region(2, "c", "", 4)])),
        Ok(())
    );
    assert_eq!(harness.cluster.leader_hint(RegionId(1)), None);
    assert_eq!(harness.cluster.regions().len(), 2);
}

#[test]
fn entries_of_another_format_are_not_skipped() {
    let newer = Entry {
        format: 2,
        commands: Vec::new(),
    }
    .encode_to_vec();
    assert!(Cluster::decode(&newer.into()).is_err());
    assert!(Cluster::decode(&Bytes::from_static(b"\xff")).is_err());
    assert_eq!(Cluster::decode(&Bytes::new()).unwrap(), Vec::new());
}

#[test]
fn manual_split_keys_stay_protected_until_merged() {
    let mut harness = Harness::new();
    let bootstrap = Bootstrap {
        regions: vec![region(1, "", "", 1)],
        ..Default::default()
    };
    harness.apply(Operation::Bootstrap(bootstrap)).unwrap();
    let mut replace = |removed: &[u64], added: &[Region], kept_until_ms| {
        let replace = ReplaceRegions {
            removed: removed.to_vec(),
            added: added.to_vec(),
            kept_until_ms,
        };
        harness.apply(Operation::ReplaceRegions(replace)).unwrap();
        let cluster = &harness.cluster;
        [1, 2, 3].map(|id| cluster.protected_until_ms(RegionId(id)))
    };
    let manual = [region(2, "", "m", 2), region(1, "m", "", 2)];
    assert_eq!(replace(&[1], &manual, 99), [99, 0, 0]);
    let by_size = [region(3, "m", "t", 3), region(1, "t", "", 3)];
    assert_eq!(replace(&[1], &by_size, 0), [0, 0, 99]);
    let merged = [region(2, "", "t", 4)];
    assert_eq!(replace(&[2, 3], &merged, 0), [0, 0, 0]);
}
