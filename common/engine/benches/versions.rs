//! Compares two ways to find the newest version of a key: a point lookup, and a seek over all
//! versions. The on-disk layout of MVCC records depends on this difference.
//!
//! Run it with `cargo bench -p yadkv-engine --features rocks --bench versions`.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use criterion::{Criterion, criterion_group, criterion_main};
use std::ops::ControlFlow;
use yadkv_engine::rocks::{BlockCache, FamilyOptions, Options, Rocks};
use yadkv_engine::{Direction, Durability, Engine, Family, LogEngine, WriteBatch};

/// Stores the newest version under the plain key, and older versions under versioned keys.
const NEWEST_INLINE: Family = Family(0);
/// Stores all versions under versioned keys, newest first.
const ALL_VERSIONED: Family = Family(1);
const KEYS: u64 = 20_000;
const VERSIONS: u64 = 8;
const VALUE_BYTES: usize = 200;

fn key(number: u64) -> Bytes {
    // Scatter the keys to model random access.
    let mixed = (number % KEYS).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("user{mixed:020}").into()
}

fn versioned(key: &[u8], ts: u64) -> Bytes {
    [key, &(!ts).to_be_bytes()].concat().into()
}

fn filled(directory: &std::path::Path) -> Rocks {
    let families = ["placed", "sought"].map(FamilyOptions::new).into();
    let engine = Rocks::open(
        directory,
        &Options::new(families, BlockCache::new(256 << 20)),
    );
    let engine = engine.unwrap();
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    for ts in 1..=VERSIONS {
        for number in 0..KEYS {
            let (key, mut batch) = (key(number), WriteBatch::new());
            batch.put(ALL_VERSIONED, versioned(&key, ts), value.clone());
            if ts > 1 {
                batch.put(NEWEST_INLINE, versioned(&key, ts - 1), value.clone());
            }
            batch.put(NEWEST_INLINE, key, value.clone());
            engine.write(batch, Durability::Buffered).unwrap();
        }
    }
    engine.sync().unwrap();
    engine
}

fn newest(criterion: &mut Criterion) {
    let directory = tempfile::tempdir().unwrap();
    let engine = filled(directory.path());
    let mut group = criterion.benchmark_group("newest version");
    let mut number = 0;
    group.bench_function("point lookup", |bench| {
        bench.iter(|| {
            number += 1;
            engine.get(NEWEST_INLINE, &key(number)).unwrap().unwrap()
        });
    });
    group.bench_function("seek", |bench| {
        bench.iter(|| {
            number += 1;
            let (key, mut found) = (key(number), None);
            let (start, end) = (versioned(&key, u64::MAX), versioned(&key, 0));
            let visit = &mut |_: &[u8], value: &[u8]| {
                found = Some(Bytes::copy_from_slice(value));
                ControlFlow::Break(())
            };
            let snapshot = engine.snapshot();
            snapshot
                .scan(ALL_VERSIONED, &start, &end, Direction::Forward, visit)
                .unwrap();
            found.unwrap()
        });
    });
    group.finish();
}

criterion_group!(versions, newest);
criterion_main!(versions);
