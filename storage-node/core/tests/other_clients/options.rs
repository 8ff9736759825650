//! Request options that the recorded TiKV responses do not cover.

use crate::harness::Cluster;
use crate::other_clients::{key, mutation, ts};
use yadkv_proto::api::StoreRequest;
use yadkv_proto::kvrpcpb::*;
use yadkv_proto::ts::Ts;
use yadkv_storage_core::txn::timestamp_check;

#[test]
fn a_failed_force_lock_has_a_failed_result() {
    let mut cluster = Cluster::of_two_regions();
    cluster.lock(ts(0), "a", "a");
    let failed = PessimisticLockKeyResultType::LockResultFailed;
    for wait_timeout in [100, 0] {
        let pending = cluster.send(PessimisticLockRequest {
            wait_timeout,
            wake_up_mode: PessimisticLockWakeUpMode::WakeUpModeForceLock as i32,
            ..cluster.lock_request(ts(1), "a", "a")
        });
        cluster.ticks(10);
        let done: PessimisticLockResponse = crate::other_clients::response(&pending);
        assert!(done.errors[0].locked.is_some());
        let results: Vec<_> = done.results.iter().map(|result| result.r#type()).collect();
        assert_eq!(results, [failed]);
    }
}

#[test]
fn options_that_are_not_implemented_are_refused() {
    type Change = fn(&mut PrewriteRequest);
    let changes: [(Change, &str); 6] = [
        (|request| request.txn_file_chunks = vec![1], "file-based"),
        (|request| request.assertion_level = 9, "assertion_level"),
        (
            |request| request.pessimistic_actions = vec![9],
            "pessimistic_actions",
        ),
        (|request| request.mutations[0].assertion = 9, "assertion"),
        (
            |request| request.context.as_mut().unwrap().isolation_level = 9,
            "isolation_level",
        ),
        (
            |request| request.context.as_mut().unwrap().cluster_id = 9,
            "cluster 9",
        ),
    ];
    let mut cluster = Cluster::of_two_regions();
    for (change, cause) in changes {
        let mut request = cluster.prewrite_request(ts(0), "a", "a");
        change(&mut request);
        let done: PrewriteResponse = cluster.ask(request);
        let reasons: Vec<_> = done.errors.iter().map(|error| &error.abort).collect();
        assert!(
            matches!(reasons[..], [reason] if reason.contains(cause)),
            "{cause}: {done:?}"
        );
    }
}

#[test]
fn every_timestamp_that_a_lock_would_keep_is_checked_against_pd() {
    let future = ts(1 << 30);
    let requests = [
        StoreRequest::KvPessimisticLock(PessimisticLockRequest {
            min_commit_ts: future,
            ..Default::default()
        }),
        StoreRequest::KvCheckTxnStatus(CheckTxnStatusRequest {
            current_ts: future,
            ..Default::default()
        }),
    ];
    for request in requests {
        assert_eq!(
            timestamp_check::highest_ts(&request),
            Ts(future),
            "{request:?}"
        );
    }
}

#[test]
#[allow(deprecated)]
fn the_single_ttl_of_a_raw_batch_put_applies_to_its_pairs() {
    let mut cluster = Cluster::of_two_regions();
    let raw_key = "r\0\0\0k";
    cluster.ask::<RawBatchPutResponse>(RawBatchPutRequest {
        context: cluster.route("a"),
        pairs: vec![KvPair {
            key: raw_key.into(),
            ..Default::default()
        }],
        ttl: 60,
        ..Default::default()
    });
    let left: RawGetKeyTtlResponse = cluster.ask(RawGetKeyTtlRequest {
        context: cluster.route("a"),
        key: raw_key.into(),
        ..Default::default()
    });
    assert_eq!(left.ttl, 60);
}

/// A short page would tell the client that the region has no more keys.
#[test]
fn a_page_is_full_despite_sampling_and_committed_deletions() {
    let mut cluster = Cluster::of_two_regions();
    let names: Vec<String> = (0..60).map(|number| format!("a{number:02}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut write = |start_ts, op, names: &[&str]| {
        cluster.prewrite(PrewriteRequest {
            mutations: names.iter().map(|name| mutation(op, name)).collect(),
            ..cluster.prewrite_request(start_ts, names[0], names[0])
        });
        if op == Op::Put {
            cluster.commit(start_ts, start_ts + 1, names);
        }
    };
    write(ts(0), Op::Put, &names);
    write(ts(1), Op::Put, &names);
    write(ts(2), Op::Del, &names[3..57]);
    let mut context = cluster.route("a");
    context.as_mut().unwrap().committed_locks = vec![ts(2)];
    for (reverse, expected) in [
        (false, ["a00", "a02", "a58"]),
        (true, ["a59", "a57", "a01"]),
    ] {
        let page: ScanResponse = cluster.ask(ScanRequest {
            context: context.clone(),
            limit: 3,
            sample_step: 2,
            version: ts(3),
            reverse,
            ..Default::default()
        });
        let keys: Vec<_> = page.pairs.into_iter().map(|pair| pair.key).collect();
        assert_eq!(keys, expected.map(key));
    }
}
