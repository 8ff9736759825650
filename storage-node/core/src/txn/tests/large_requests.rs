//! Tests of small requests that would cause much more memory or time than their size suggests.

use super::*;
use crate::raw::read::RawReader;
use crate::request::responder::ReserveError;
use prost::Message;
use std::ops::Range;

/// With a primary key of 8,000 bytes, their locks take 4 MB.
const LOCKS: Range<usize> = 0..500;

/// A caller whose connection has room only for a small response.
struct Cramped;

impl Caller for Cramped {
    fn respond(self: Box<Self>, _: StoreResponse) {}

    fn reserve(&self, _: usize) -> Result<(), ReserveError> {
        Err(ReserveError::Busy)
    }
}

struct Gone;

impl Caller for Gone {
    fn respond(self: Box<Self>, _: StoreResponse) {}

    fn is_waiting(&self) -> bool {
        false
    }
}

fn long_primary() -> Bytes {
    [&numbered(0)[..], &[b'p'; 8000]].concat().into()
}

fn mutations(op: Op, numbers: Range<usize>) -> Vec<Mutation> {
    let mutation = |number| Mutation {
        op: op as i32,
        key: numbered(number),
        ..Default::default()
    };
    numbers.map(mutation).collect()
}

fn prewrite(start_version: u64, numbers: Range<usize>) -> PrewriteRequest {
    PrewriteRequest {
        context: context(),
        mutations: mutations(Op::Put, numbers),
        primary_lock: long_primary(),
        start_version,
        ..Default::default()
    }
}

fn lock(numbers: Range<usize>) -> PessimisticLockRequest {
    PessimisticLockRequest {
        context: context(),
        mutations: mutations(Op::PessimisticLock, numbers),
        primary_lock: long_primary(),
        start_version: 30,
        for_update_ts: 30,
        ..Default::default()
    }
}

fn batch_get(numbers: Range<usize>) -> BatchGetRequest {
    BatchGetRequest {
        context: context(),
        keys: numbers.map(numbered).collect(),
        version: 20,
        ..Default::default()
    }
}

fn is_busy(fixture: &Fixture, request: impl Into<StoreRequest>) -> bool {
    let snapshot = fixture.engine.snapshot();
    let range = fixture.region.range();
    let result = commands::evaluate(&request.into(), &*snapshot, range, None, &Cramped);
    matches!(result, Err(ReadError::Busy))
}

#[test]
fn the_locks_in_a_response_count_towards_its_memory() {
    let fixture = Fixture::new();
    fixture.execute(prewrite(10, LOCKS)).expect("it fits");
    fixture.read(|reader| {
        let reader = MvccReader {
            caller: &Cramped,
            ..*reader
        };
        let all_locks = ScanLockRequest {
            context: context(),
            max_version: 20,
            ..Default::default()
        };
        assert!(matches!(reader.scan_lock(&all_locks), Err(ReadError::Busy)));
        let found = reader.batch_get(&batch_get(LOCKS));
        assert!(matches!(found, Err(ReadError::Busy)));
    });
    let check = CheckSecondaryLocksRequest {
        context: context(),
        keys: LOCKS.map(numbered).collect(),
        start_version: 10,
    };
    assert!(is_busy(&fixture, check));

    let Ok(StoreResponse::KvPrewrite(blocked)) = fixture.execute(prewrite(20, LOCKS)) else {
        panic!("the request is valid");
    };
    assert!(blocked.errors.len() > 100 && blocked.encoded_len() < 2 << 20);
}

#[test]
fn the_values_of_a_lock_request_count_towards_its_memory() {
    let fixture = Fixture::new();
    let mut write = prewrite(10, 0..3);
    write.primary_lock = numbered(0);
    write.try_one_pc = true;
    for mutation in &mut write.mutations {
        mutation.value = vec![0; 1 << 20].into();
    }
    fixture.execute_at(write, Some(11)).expect("it fits");
    assert!(!is_busy(&fixture, lock(0..3)));
    let with_values = PessimisticLockRequest {
        return_values: true,
        ..lock(0..3)
    };
    assert!(is_busy(&fixture, with_values));
}

#[test]
fn many_absent_keys_or_small_ranges_are_not_read_for_a_client_that_has_gone() {
    let fixture = Fixture::new();
    let found = fixture.read(|reader| {
        let reader = MvccReader {
            caller: &Gone,
            ..*reader
        };
        reader.batch_get(&batch_get(0..1000))
    });
    assert!(matches!(found, Err(ReadError::Abandoned)));

    let raw = RawReader {
        snapshot: &*fixture.engine.snapshot(),
        region: &fixture.region,
        clock_ms: 0,
        caller: &Gone,
    };
    let range = KeyRange {
        start_key: Bytes::from_static(b"r\0\0\0a"),
        end_key: Bytes::from_static(b"r\0\0\0z"),
    };
    let found = raw.batch_get(&RawBatchGetRequest {
        context: context(),
        keys: vec![range.start_key.clone(); 1000],
        ..Default::default()
    });
    assert!(matches!(found, Err(ReadError::Abandoned)));
    let found = raw.batch_scan(&RawBatchScanRequest {
        context: context(),
        ranges: vec![range.clone(); 1000],
        each_limit: 1,
        ..Default::default()
    });
    assert!(matches!(found, Err(ReadError::Abandoned)));
    let found = raw.checksum(&RawChecksumRequest {
        context: context(),
        ranges: vec![range; 1000],
        ..Default::default()
    });
    assert!(matches!(found, Err(ReadError::Abandoned)));
}
