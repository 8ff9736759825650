//! Snapshot transfers under message faults, and crashes during installation.

use crate::harness::{CrashPoint, Harness};
use std::sync::{Arc, Mutex};
use yadkv_consensus::LogStore;
use yadkv_placement_core::{GROUP, Input, SnapshotStats};
use yadkv_proto::pdpb;
use yadkv_proto::yadkvpb::state_message::What;
use yadkv_proto::yadkvpb::{Envelope, SnapshotChunk};

/// Starts three members with a state of several chunks. Member 3 is down and behind the compacted
/// log.
fn lagging() -> Harness {
    let mut harness = Harness::new(3, 1);
    harness.config.log.keep_entries = 16;
    harness.config.log.chunk_bytes = 1024;
    let boundary = |letter: u8| vec![letter; 200].into();
    harness.config.bootstrap.borders = (b'a'..=b'p').map(boundary).collect();
    harness.config.bootstrap.stores = 1;
    harness.start_all();
    harness.await_leader();
    put_store(&mut harness, 1);
    harness.run(1000);
    harness.kill(3, false);
    let leader = harness.await_leader();
    for store in 2..30 {
        put_store(&mut harness, store);
    }
    harness.run(100);
    assert!(harness.member(leader).unwrap().log_entries() <= 18);
    harness
}

fn put_store(harness: &mut Harness, number: u64) {
    let leader = harness.await_leader();
    let header = harness.header();
    let count = 1;
    let ids = harness
        .call(leader, pdpb::AllocIdRequest { header, count })
        .unwrap();
    let yadkv_proto::api::PdResponse::AllocId(ids) = ids else {
        panic!("unexpected response type");
    };
    let request = harness.registration(yadkv_proto::metapb::Store {
        id: ids.id,
        address: format!("store{number}:20160"),
        ..Default::default()
    });
    harness.call(leader, request).unwrap();
}

fn transfers(harness: &Harness, id: u64) -> SnapshotStats {
    harness.member(id).unwrap().snapshot_stats()
}

/// Asserts that all members converge, in memory and on disk.
fn assert_same(harness: &mut Harness) {
    harness.run(12_000);
    let state = |id| format!("{:?}", harness.member(id).unwrap().cluster());
    let kv = |id: u64| {
        let view = yadkv_engine::Engine::snapshot(&harness.hosts[&id].kv);
        let mut pairs = Vec::new();
        for family in 0..yadkv_placement_core::FAMILIES.len() as u8 {
            let visit = &mut |key: &[u8], value: &[u8]| {
                pairs.push((family, key.to_vec(), value.to_vec()));
                std::ops::ControlFlow::Continue(())
            };
            let family = yadkv_engine::ColumnFamily(family);
            let forward = yadkv_engine::Direction::Forward;
            view.scan(family, b"", b"", forward, visit).unwrap();
        }
        pairs
    };
    for id in [2, 3] {
        assert_eq!(state(1), state(id));
        assert_eq!(kv(1), kv(id), "the engines of 1 and {id}");
    }
}

fn chunk(envelope: &mut Envelope) -> Option<&mut SnapshotChunk> {
    match &mut envelope.state.as_mut()?.what {
        Some(What::Chunk(chunk)) => Some(chunk),
        _ => None,
    }
}

#[test]
fn a_multi_chunk_snapshot_is_installed() {
    let mut harness = lagging();
    harness.start(3).unwrap();
    harness.run(2000);
    assert_eq!(transfers(&harness, 3).installed, 1);
    assert_same(&mut harness);
}

#[test]
fn lost_and_duplicate_chunks_are_tolerated() {
    let mut harness = lagging();
    harness.start(3).unwrap();
    let mut count = 0;
    harness.tamper = Some(Box::new(move |envelope| {
        let part = envelope.state.is_some();
        count += usize::from(part);
        match count % 3 {
            0 if part => 0,
            1 if part => 2,
            _ => 1,
        }
    }));
    harness.run(15_000);
    assert_eq!(transfers(&harness, 3).installed, 1);
    assert_same(&mut harness);
}

#[test]
fn invalid_snapshots_are_rejected_and_resent() {
    type Corruption = fn(&mut SnapshotChunk);
    let corruptions: [Corruption; 6] = [
        |chunk| chunk.checksum ^= u32::from(chunk.number == 2),
        |chunk| chunk.number += u64::from(chunk.number == 2),
        |chunk| {
            if let Some(head) = &mut chunk.head {
                head.cluster_id += 1;
            }
        },
        |chunk| {
            if let Some(head) = &mut chunk.head {
                head.format += 1;
            }
        },
        // The index does not match the records.
        |chunk| {
            if let Some(applied) = chunk.head.as_mut().and_then(|head| head.applied.as_mut()) {
                applied.index += 1;
            }
        },
        // The snapshot is truncated.
        |chunk| chunk.last |= chunk.number == 3,
    ];
    for (number, corruption) in corruptions.into_iter().enumerate() {
        let mut harness = lagging();
        harness.start(3).unwrap();
        harness.tamper = Some(Box::new(move |envelope| {
            chunk(envelope).map(corruption);
            1
        }));
        harness.run(25_000);
        let leader = harness.leader().unwrap();
        // The leader retries immediately, and then every ten seconds.
        let failed = transfers(&harness, leader).failed;
        assert!((2..=4).contains(&failed), "corruption {number}: {failed}");
        assert_eq!(transfers(&harness, 3).installed, 0, "corruption {number}");
        harness.tamper = None;
        harness.run(12_000);
        assert_eq!(transfers(&harness, 3).installed, 1, "corruption {number}");
        assert_same(&mut harness);
    }
}

#[test]
fn a_stalled_transfer_times_out() {
    let mut harness = lagging();
    harness.start(3).unwrap();
    harness.tamper = Some(Box::new(|envelope| {
        usize::from(chunk(envelope).is_none_or(|chunk| chunk.number < 2))
    }));
    harness.run(8000);
    let leader = harness.leader().unwrap();
    assert_eq!(transfers(&harness, leader).failed, 1);
    harness.tamper = None;
    harness.run(8000);
    assert_eq!(transfers(&harness, 3).installed, 1);
    assert_same(&mut harness);
}

#[test]
fn a_power_loss_at_every_step_of_an_installation_is_survived() {
    for crash_point in [CrashPoint::BeforeLog, CrashPoint::AfterLog] {
        let mut harness = lagging();
        let before = LogStore::open(Arc::new(harness.hosts[&3].raft.clone()), 1 << 20).unwrap();
        let before = before.truncated_index(GROUP).unwrap().unwrap();
        harness.hosts.get_mut(&3).unwrap().crash_point = Some(crash_point);
        harness.start(3).unwrap();
        harness.run(2000);
        assert!(harness.member(3).is_none(), "{crash_point:?}: it died");
        let log = LogStore::open(Arc::new(harness.hosts[&3].raft.clone()), 1 << 20).unwrap();
        let now = log.truncated_index(GROUP).unwrap().unwrap();
        assert_eq!(
            now == before,
            crash_point == CrashPoint::BeforeLog,
            "{crash_point:?}"
        );
        harness.start(3).unwrap();
        let applied = harness.member(3).unwrap().cluster().applied().0;
        assert!(applied > before);
        assert_eq!(log.truncated_index(GROUP).unwrap(), Some(applied));
        assert_same(&mut harness);
    }
}

#[test]
fn entries_after_a_snapshot_survive_power_loss() {
    let mut harness = lagging();
    harness.start(3).unwrap();
    harness.run(1000);
    assert_eq!(transfers(&harness, 3).installed, 1);
    put_store(&mut harness, 30);
    harness.run(400);
    let applied = harness.member(3).unwrap().cluster().applied().0;
    // The state engine loses the deletion of the marker and all later writes.
    harness.kill(3, true);
    let log = LogStore::open(Arc::new(harness.hosts[&3].raft.clone()), 1 << 20).unwrap();
    let begins = log.truncated_index(GROUP).unwrap().unwrap();
    assert!(begins < applied, "entries follow the snapshot");
    harness.start(3).unwrap();
    assert_eq!(log.truncated_index(GROUP).unwrap(), Some(begins));
    log.entries(GROUP, begins.next(), applied).unwrap();
    assert_same(&mut harness);
}

#[test]
fn a_replayed_snapshot_is_ignored() {
    let mut harness = lagging();
    harness.start(3).unwrap();
    let chunks: Arc<Mutex<Vec<Envelope>>> = Arc::default();
    let copies = chunks.clone();
    harness.tamper = Some(Box::new(move |envelope| {
        if chunk(envelope).is_some() {
            copies.lock().unwrap().push(envelope.clone());
        }
        1
    }));
    harness.run(1000);
    assert_eq!(transfers(&harness, 3).installed, 1);
    put_store(&mut harness, 30);
    harness.run(400);
    // A restart makes the member forget the transfer.
    harness.kill(3, false);
    harness.start(3).unwrap();
    let applied = harness.member(3).unwrap().cluster().applied();
    for envelope in chunks.lock().unwrap().drain(..) {
        harness.input(3, Input::Raft(envelope));
        harness.drive(3);
    }
    assert_eq!(transfers(&harness, 3).installed, 0);
    assert!(harness.member(3).unwrap().cluster().applied() >= applied);
    assert_same(&mut harness);
}
