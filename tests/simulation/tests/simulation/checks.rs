//! Tests that the checkers detect a deliberately corrupted cluster.

use std::time::Duration;
use yadkv_engine::memory::Memory;
use yadkv_engine::{ColumnFamily, Durability, LogEngine, WriteBatch};
use yadkv_simulation::run::convergence::differences;
use yadkv_simulation::run::{converge, start};
use yadkv_simulation::world::World;

fn settled() -> World {
    let mut world = World::new(1, 3);
    start(&mut world).unwrap();
    converge(&mut world).unwrap();
    assert!(world.run_until(Duration::from_secs(5), |world| {
        differences(world).is_empty()
    }));
    world
}

/// Writes a pair directly to the engine, bypassing Raft.
fn write_stray_row(disk: &Memory, family: ColumnFamily) {
    let mut batch = WriteBatch::new();
    batch.put(family, &b"q"[..], &b"smuggled"[..]);
    disk.write(batch, Durability::Synced).unwrap();
}

#[test]
fn diverged_store_is_detected() {
    let world = settled();
    write_stray_row(&world.stores[1].kv, yadkv_storage_core::region::layout::RAW);
    let seen = differences(&world);
    assert!(
        seen.iter()
            .any(|line| line.contains("store0 and store1 differ")),
        "{seen:?}"
    );
}

#[test]
fn diverged_pd_member_is_detected() {
    let mut world = settled();
    let leaders = ColumnFamily(3);
    write_stray_row(&world.pds[1].kv, leaders);
    assert_eq!(differences(&world), ["pd0 and pd1 differ"]);
    // The invariant also fails once the member applies an index that another member has applied.
    world.run_for(Duration::from_secs(20));
    let violation = world.scheduler.lock().violation.clone().unwrap();
    assert!(
        violation.contains("has a different state at index"),
        "{violation}"
    );
}
