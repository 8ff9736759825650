//! No client's lock resolver may tear a transaction, whatever status it reaches.

use crate::harness::Cluster;
use crate::other_clients::{TTL_MS, key, mutation, response, ts};
use yadkv_proto::kvrpcpb::prewrite_request::PessimisticAction;
use yadkv_proto::kvrpcpb::*;

fn pessimistic(request: PrewriteRequest) -> PrewriteRequest {
    PrewriteRequest {
        for_update_ts: request.start_version,
        pessimistic_actions: vec![PessimisticAction::DoPessimisticCheck as i32],
        ..request
    }
}

/// Async commit as the Rust client sends it: without `max_commit_ts`.
fn asynchronous(request: PrewriteRequest, secondaries: &[&str]) -> PrewriteRequest {
    PrewriteRequest {
        use_async_commit: true,
        secondaries: secondaries.iter().map(|name| key(name)).collect(),
        ..request
    }
}

fn resolve_region(cluster: &Cluster, name: &str, commit_version: u64) -> ResolveLockRequest {
    ResolveLockRequest {
        context: cluster.route(name),
        start_version: ts(0),
        commit_version,
        ..Default::default()
    }
}

fn status_request(cluster: &Cluster, primary: &str) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest {
        context: cluster.route(primary),
        primary_key: key(primary),
        lock_ts: ts(0),
        current_ts: ts(2 * TTL_MS),
        rollback_if_not_exist: true,
        ..Default::default()
    }
}

/// client-go has left a pessimistic lock on `b` that names `a`. It has then chosen `z` as its
/// primary, prewritten `a` and `z`, and committed `z`.
fn with_changed_primary() -> Cluster {
    let mut cluster = Cluster::of_two_regions();
    cluster.lock(ts(0), "a", "b");
    for name in ["z", "a"] {
        cluster.lock(ts(0), "z", name);
        cluster.prewrite(pessimistic(cluster.prewrite_request(ts(0), "z", name)));
    }
    cluster.commit(ts(0), ts(1), &["z"]);
    cluster
}

/// Checks that the store's resolver is given the lock on `a`, and commits it in the resolver's
/// place.
fn finish_a(cluster: &mut Cluster) {
    let handed = cluster.handed_to_resolver("a");
    let locks = handed.iter().map(|one| (&one.lock.key, one.lock.lock_ttl));
    assert_eq!(locks.collect::<Vec<_>>(), [(&key("a"), 0)]);
    cluster.commit(ts(0), ts(1), &["a"]);
    assert_eq!(cluster.get("a", ts(2)).value, "new");
}

#[test]
fn a_status_check_does_not_roll_back_a_secondary_that_a_stale_lock_names() {
    let mut cluster = with_changed_primary();
    let pending = cluster.send(status_request(&cluster, "a"));
    finish_a(&mut cluster);
    assert_eq!(
        response::<CheckTxnStatusResponse>(&pending).commit_version,
        ts(1)
    );
}

#[test]
fn a_cleanup_does_not_roll_back_a_secondary_that_a_stale_lock_names() {
    let mut cluster = with_changed_primary();
    let pending = cluster.send(CleanupRequest {
        context: cluster.route("a"),
        key: key("a"),
        start_version: ts(0),
        current_ts: 0,
    });
    finish_a(&mut cluster);
    assert_eq!(response::<CleanupResponse>(&pending).commit_version, ts(1));
}

#[test]
fn a_rollback_that_rests_on_a_stale_lock_removes_only_that_lock() {
    let mut cluster = with_changed_primary();
    let pending = cluster.send(resolve_region(&cluster, "b", 0));
    cluster.lock(ts(5), "b", "b");
    finish_a(&mut cluster);
    assert_eq!(
        response::<ResolveLockResponse>(&pending),
        Default::default()
    );
}

#[test]
fn a_deferred_request_that_times_out_gets_an_error_that_clients_retry() {
    let mut cluster = with_changed_primary();
    let pending = cluster.send(resolve_region(&cluster, "a", 0));
    cluster.ticks(10);
    let error = response::<ResolveLockResponse>(&pending).region_error;
    assert!(error.unwrap().stale_command.is_some());
}

#[test]
fn a_verified_status_is_applied_at_once() {
    let mut cluster = Cluster::of_two_regions();
    cluster.prewrite(asynchronous(cluster.prewrite_request(ts(0), "z", "a"), &[]));
    let mut request = resolve_region(&cluster, "a", 0);
    request.context.as_mut().unwrap().resolved_locks = vec![ts(0)];
    assert_eq!(
        cluster.ask::<ResolveLockResponse>(request),
        Default::default()
    );
    assert!(cluster.get("a", ts(1)).not_found);
}

#[test]
fn the_rust_clients_cleanup_cannot_roll_back_an_acknowledged_single_key_commit() {
    let mut cluster = Cluster::of_two_regions();
    let commit_ts = cluster.prewrite(asynchronous(cluster.prewrite_request(ts(0), "a", "a"), &[]));
    let scan: ScanLockResponse = cluster.ask(ScanLockRequest {
        context: cluster.route("a"),
        max_version: ts(1),
        ..Default::default()
    });
    assert_eq!((scan.region_error, scan.locks.len()), (None, 1));
    let done: ResolveLockResponse = cluster.ask(resolve_region(&cluster, "a", 0));
    assert_eq!(done, Default::default());
    assert_eq!(cluster.get("a", ts(2)).commit_ts, commit_ts);
}

#[test]
fn the_rust_clients_cleanup_cannot_commit_a_partial_prewrite() {
    let mut cluster = Cluster::of_two_regions();
    cluster.prewrite(asynchronous(
        cluster.prewrite_request(ts(0), "a", "a"),
        &["z"],
    ));
    let pending = cluster.send(resolve_region(&cluster, "a", ts(0) + 1));
    assert_eq!(pending.take(), None, "only the other region knows about z");
    assert_eq!(cluster.handed_to_resolver("a").len(), 1);
    assert!(cluster.get("a", ts(2)).error.unwrap().locked.is_some());
}

#[test]
fn a_reader_that_pushed_a_lost_primary_lock_stays_below_the_commit() {
    let mut cluster = Cluster::of_two_regions();
    // Syncs `max_ts`, which would otherwise raise it just before the prewrite.
    cluster.prewrite(asynchronous(
        cluster.prewrite_request(ts(0) - 9, "b", "b"),
        &[],
    ));
    cluster.lock(ts(0), "a", "a");
    let reader = ts(100);
    let pushed: CheckTxnStatusResponse = cluster.ask(CheckTxnStatusRequest {
        caller_start_ts: reader,
        current_ts: reader,
        ..status_request(&cluster, "a")
    });
    assert_eq!(pushed.action(), Action::MinCommitTsPushed);
    let removed: CheckTxnStatusResponse = cluster.ask(CheckTxnStatusRequest {
        current_ts: u64::MAX,
        resolving_pessimistic_lock: true,
        ..status_request(&cluster, "a")
    });
    assert_eq!(removed.action(), Action::TtlExpirePessimisticRollback);
    let late = pessimistic(cluster.prewrite_request(ts(0), "a", "a"));
    assert!(cluster.prewrite(asynchronous(late, &["z"])) > reader);
}

#[test]
fn an_existence_check_is_locked_for_the_rust_client_alone() {
    for (max_commit_ts, is_locked) in [(0, true), (ts(9000), false)] {
        let mut cluster = Cluster::of_two_regions();
        cluster.get("z", ts(50));
        let min_commit_ts = cluster.prewrite(PrewriteRequest {
            mutations: vec![mutation(Op::CheckNotExists, "z")],
            max_commit_ts,
            min_commit_ts: max_commit_ts.min(ts(0) + 1),
            ..asynchronous(cluster.prewrite_request(ts(0), "a", "z"), &[])
        });
        assert_eq!(min_commit_ts, ts(0) + 1, "the check raises nothing");
        let check: CheckSecondaryLocksResponse = cluster.ask(CheckSecondaryLocksRequest {
            context: cluster.route("z"),
            keys: vec![key("z")],
            start_version: ts(0),
        });
        let bounds: Vec<_> = check.locks.iter().map(|lock| lock.min_commit_ts).collect();
        assert_eq!(bounds, Vec::from_iter(is_locked.then_some(min_commit_ts)));
        if is_locked {
            cluster.commit(ts(0), ts(60), &["z"]);
        }
        assert!(cluster.get("z", ts(70)).not_found);
    }
}

#[test]
fn a_lock_with_an_endless_ttl_can_be_declared_expired() {
    for current_ts in [u64::MAX, i64::MAX as u64] {
        let mut cluster = Cluster::of_two_regions();
        cluster.prewrite(PrewriteRequest {
            lock_ttl: u64::MAX,
            ..cluster.prewrite_request(ts(0), "a", "a")
        });
        let status: CheckTxnStatusResponse = cluster.ask(CheckTxnStatusRequest {
            current_ts,
            ..status_request(&cluster, "a")
        });
        assert_eq!(status.action(), Action::TtlExpireRollback);
    }
}
