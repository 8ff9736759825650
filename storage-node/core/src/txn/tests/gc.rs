//! MVCC garbage collection.

use super::*;
use crate::mvcc::format;
use crate::mvcc::format::is_garbage;
use crate::region::layout::{DEFAULT, WRITE};
use crate::txn::commands::gc::find;
use proptest::prelude::*;
use std::ops::ControlFlow;
use yadkv_engine::Direction;
use yadkv_proto::key::KeyRange;
use yadkv_proto::yadkvpb::{SweepRequest, SweepResponse, TransactFamily, TransactRow};

impl Fixture {
    /// Runs a full GC pass. Returns the numbers of deleted rows and of remaining garbage rows.
    fn run_gc(&self, safe_point: u64) -> (u64, u64) {
        let (mut request, mut deleted) = (
            SweepRequest {
                safe_point,
                ..Default::default()
            },
            0,
        );
        loop {
            let found = find(request, &KeyRange::default(), &*self.engine.snapshot());
            request = found.expect("the scan succeeds");
            let Ok(StoreResponse::Sweep(done)) = self.execute(request.clone()) else {
                panic!("expected a GC response");
            };
            deleted += done.deleted;
            if done.next.is_empty() {
                return (deleted, done.kept);
            }
            (request.from, request.kept) = (done.next, done.kept);
        }
    }

    fn rows(&self, family: yadkv_engine::ColumnFamily) -> Vec<(Bytes, Bytes)> {
        let mut rows = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        };
        let snapshot = self.engine.snapshot();
        let scanned = snapshot.scan(family, b"", b"", Direction::Forward, visit);
        scanned.expect("no fault is injected");
        rows
    }

    fn change(&self, start: u64, mutation: Mutation) {
        let name = mutation.key[4];
        assert_eq!(self.prewrite(start, name, vec![mutation]), []);
        assert_eq!(self.commit(start, start + 1, &[name]), None);
    }
}

#[test]
fn keeps_the_version_visible_at_the_safe_point() {
    let fixture = Fixture::new();
    fixture.change(5, with(Op::Del, b'k'));
    for (start, value) in [(10, "b"), (17, "c"), (30, "d")] {
        fixture.change(start, put(b'k', value));
    }
    assert_eq!(fixture.rows(WRITE).len(), 4);
    assert_eq!(fixture.run_gc(20), (2, 1), "version 18 is kept");
    assert_eq!(fixture.get(b'k', 20).value, "c");
    assert_eq!(fixture.get(b'k', 31).value, "d");
    fixture.change(40, with(Op::Del, b'k'));
    assert_eq!(fixture.run_gc(41), (3, 0));
    assert_eq!(fixture.rows(WRITE), []);
}

/// Removing the deletion first would uncover the older versions.
#[test]
fn deletion_is_removed_last() {
    let fixture = Fixture::new();
    for start in 1..3000 {
        fixture.change(start * 10, put(b'k', "old"));
    }
    fixture.change(50_000, with(Op::Del, b'k'));
    let mut request = SweepRequest {
        safe_point: 60_000,
        ..Default::default()
    };
    let mut batches = 0;
    while !request.next.is_empty() || batches == 0 {
        let found = find(
            request.clone(),
            &KeyRange::default(),
            &*fixture.engine.snapshot(),
        );
        request = found.expect("the scan succeeds");
        let Ok(StoreResponse::Sweep(done)) = fixture.execute(request.clone()) else {
            panic!("expected a GC response");
        };
        assert!(fixture.get(b'k', 70_000).not_found, "{batches} batches");
        (request.from, request.next) = (done.next.clone(), done.next);
        batches += 1;
    }
    assert!(batches > 2, "{batches}");
    assert_eq!(fixture.rows(WRITE), []);
}

fn step() -> impl Strategy<Value = (u8, u8, bool)> {
    (b'a'..b'f', 0..6_u8, any::<bool>())
}

proptest! {
    /// For any history, GC does not change reads at or above the safe point, and eventually leaves
    /// only live data.
    #[test]
    fn gc_preserves_reads_above_the_safe_point(
        steps in prop::collection::vec(step(), 1..60),
        safe_points in prop::collection::vec(0..620_u64, 1..4),
    ) {
        let fixture = Fixture::new();
        for (number, (name, kind, is_long)) in steps.iter().enumerate() {
            let start = number as u64 * 10 + 5;
            let value = number.to_string().repeat(if *is_long { 200 } else { 1 });
            match kind {
                0..=2 => fixture.change(start, put(*name, &value)),
                3 => fixture.change(start, with(Op::Del, *name)),
                4 => fixture.change(start, with(Op::Lock, *name)),
                _ => {
                    prop_assert_eq!(fixture.prewrite(start, *name, vec![put(*name, &value)]), []);
                    prop_assert_eq!(fixture.roll_back(start, &[*name]), None);
                }
            }
        }
        for safe_point in safe_points {
            let read_all = || {
                let timestamps = (safe_point..640).step_by(7);
                let seen = timestamps.map(|ts| (fixture.scan(ts, 9, false), fixture.scan(ts, 9, true)));
                seen.collect::<Vec<_>>()
            };
            let before = read_all();
            fixture.run_gc(safe_point);
            prop_assert_eq!(before, read_all(), "safe point {}", safe_point);
        }
        let counted = fixture.run_gc(0).1;
        let garbage = |family, stored: Vec<(Bytes, Bytes)>| {
            let rows = stored.into_iter().map(move |(key, value)| TransactRow {
                commits: false,
                family: family as i32,
                key,
                value: Some(value),
            });
            rows.filter(is_garbage).count() as u64
        };
        let versions = garbage(TransactFamily::States, fixture.rows(WRITE));
        let txn_records = garbage(TransactFamily::Values, fixture.rows(DEFAULT));
        prop_assert_eq!(counted, versions + txn_records, "a pass that deletes nothing counts all garbage");
        prop_assert_eq!(fixture.run_gc(u64::MAX - 1).1, 0);
        let live = fixture.scan(u64::MAX, 9, false);
        let live = live.split(' ').filter(|pair| !pair.is_empty());
        prop_assert_eq!(fixture.rows(WRITE).len(), live.count());
        let values = fixture.rows(DEFAULT);
        prop_assert!(values.iter().all(|(_, value)| format::is_value(value)));
        let long = fixture.rows(WRITE).into_iter().filter(|(_, version)| version[0] & 0xf == 2);
        prop_assert_eq!(values.len(), long.count());
    }
}

#[test]
fn a_low_estimate_stays_positive_until_the_pass_ends() {
    let request = SweepRequest {
        before: 5,
        ..Default::default()
    };
    for (deleted, expected) in [(0, 5), (3, 2), (5, 1), (900, 1)] {
        let done = SweepResponse {
            deleted,
            next: "k".into(),
            ..Default::default()
        };
        let next = crate::txn::gc::next_batch(&request, &done);
        assert_eq!(next.map(|next| next.before), Some(expected));
    }
}
