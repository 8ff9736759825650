//! Transactions of the unmodified client-go in situations that our SDK never creates.
//!
//! The steps and assertions of each test are a scenario in `tests/ecosystem/clients/go/scenarios`. This file runs the scenario and
//! performs the actions that it asks for: changes to the cluster, and calls of our SDK and the upstream Rust client.

use crate::support::clients::build_go;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{Config, TransactionClient, TransactionOptions};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use yadkv_client::{AdminClient, Client};
use yadkv_proto::yadkvpb::{DataKind, Fence, FenceAction};
use yadkv_test_kit::poll;
use yadkv_test_kit::shared_cluster::SharedCluster;
use yadkv_test_kit::watch::{assert_too_old, first_cursor};
use yadkv_test_kit::{Cluster, Process, regions};

/// A scenario that takes longer than this hangs.
const SCENARIO_LIMIT: Duration = Duration::from_secs(120);
/// Leader transfers would wake hibernating regions and move leaders that a scenario relies on.
const NO_BALANCING: &str = "schedule.balance_leaders=false";

static CLUSTER: SharedCluster = SharedCluster::new(&[NO_BALANCING, "region.rest_after=200ms"]);
static PROGRAM: LazyLock<PathBuf> =
    LazyLock::new(|| build_go("scenarios", Path::new(env!("CARGO_TARGET_TMPDIR"))));

async fn run(scenario: &str) {
    run_on(&CLUSTER.get(), scenario).await;
}

async fn run_on(cluster: &Cluster, scenario: &str) {
    let sdk = regions::connect(cluster).await;
    let mut child = Command::new(&*PROGRAM)
        .args([&cluster.pd(), scenario])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut responses = child.stdin.take().unwrap();
    let mut requests = BufReader::new(child.stdout.take().unwrap()).lines();
    let serve = async {
        while let Some(request) = requests.next_line().await.unwrap() {
            let response = perform(cluster, &sdk, &request).await + "\n";
            // If the scenario has failed meanwhile, its own message says why.
            let _ = responses.write_all(response.as_bytes()).await;
        }
    };
    let both = async { tokio::join!(serve, child.wait_with_output()).1 };
    let output = tokio::time::timeout(SCENARIO_LIMIT, both).await;
    let output = output.expect("the scenario ends in time").unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{scenario}: {errors}");
    cluster.assert_no_crashes();
}

/// Performs one action for a scenario, and returns its result, if it has one.
async fn perform(cluster: &Cluster, sdk: &Client, request: &str) -> String {
    let admin = sdk.admin();
    let watch = |prefix: &str| sdk.transactions().watch_prefix(prefix.to_owned());
    match request.split(' ').collect::<Vec<_>>()[..] {
        ["split", ref keys @ ..] => {
            for key in keys {
                regions::split_at(&admin, key).await;
            }
        }
        ["merge-at", key] => regions::merge_at(cluster, &admin, key).await,
        ["wait-for-hibernation", key] => regions::wait_for_hibernation(cluster, &admin, key).await,
        ["deafen-leader", key] => return deafen_leader(cluster, &admin, key).await.to_string(),
        ["heal-after-election", key, store] => {
            heal_after_election(cluster, &admin, key, store.parse().unwrap()).await;
        }
        ["shorten-gc-life"] => drop(cluster.ctl(&["config", "set", "gc.life=1s"])),
        ["restore-gc-life"] => drop(cluster.ctl(&["config", "set", "gc.life=10m"])),
        ["sdk-put", key] => {
            let txn = sdk.transactions().begin().await.unwrap();
            txn.put(key, "sdk").unwrap();
            txn.commit().await.unwrap();
        }
        ["sdk-get", key] => {
            let txn = sdk.transactions().begin().await.unwrap();
            let value = txn.get(key.to_owned()).await.unwrap().unwrap_or_default();
            return String::from_utf8(value.to_vec()).unwrap();
        }
        ["rust-put", key] => {
            let mut txn = rust_client(cluster).await.begin_optimistic().await.unwrap();
            txn.put(key.to_owned(), "rust").await.unwrap();
            // The store refuses to roll back a live transaction, and the client may then run out of retries.
            let result = txn.commit().await;
            let is_expected = matches!(result, Ok(_) | Err(tikv_client::Error::RegionError(_)));
            assert!(is_expected, "{result:?}");
        }
        ["rust-clean-up", start, end] => {
            let (client, range) = (rust_client(cluster).await, start.to_owned()..end.to_owned());
            let now = client.current_timestamp().await.unwrap();
            let cleanup = client.cleanup_locks(range, &now, ResolveLocksOptions::default());
            cleanup.await.unwrap();
        }
        ["raise-fence", start, end] => change_fence(sdk, FenceAction::Raise, start, end).await,
        ["lift-fence", start, end] => change_fence(sdk, FenceAction::Lift, start, end).await,
        ["rust-reads-are-fenced", start, end] => rust_reads_are_fenced(cluster, start, end).await,
        ["first-cursor", prefix] => return first_cursor(watch(prefix)).await.to_string(),
        ["cursor-is-too-old", prefix, cursor] => {
            assert_too_old(
                watch(prefix).after(cursor.parse().ok()),
                "range of transactional keys",
            )
            .await
        }
        _ => panic!("unknown request: {request}"),
    }
    String::new()
}

async fn rust_client(cluster: &Cluster) -> TransactionClient {
    let config = Config::default().with_default_keyspace();
    let client = TransactionClient::new_with_config(cluster.endpoints.clone(), config);
    client.await.unwrap()
}

/// Sends the request with which a restore closes or opens a range.
async fn change_fence(sdk: &Client, action: FenceAction, start: &str, end: &str) {
    let change = Fence {
        token: sdk.timestamp().await.unwrap().version(),
        action: action.into(),
        kind: DataKind::TxnV2Data.into(),
        start: regions::boundary(start),
        end: regions::boundary(end),
    };
    sdk.admin().fence(change).await.unwrap();
}

async fn rust_reads_are_fenced(cluster: &Cluster, start: &str, end: &str) {
    let client = rust_client(cluster).await;
    let now = client.current_timestamp().await.unwrap();
    let mut snapshot = client.snapshot(now, TransactionOptions::new_optimistic());
    let get = snapshot.get(start.to_owned()).await.err();
    let range = start.to_owned()..end.to_owned();
    for error in [get, snapshot.scan(range, 10).await.err()] {
        assert!(format!("{error:?}").contains("is fenced"), "{error:?}");
    }
}

/// Holds back what the other stores send to the leader of the key's region, and returns that leader's store id.
async fn deafen_leader(cluster: &Cluster, admin: &AdminClient, key: &str) -> u64 {
    let (_, leader) = regions::locate(admin, key).await;
    let (store, _) = admin.store(leader.store_id).await.unwrap().unwrap();
    let is_leader = |process: &&Process| process.address() == store.address;
    let (leaders, followers): (Vec<_>, Vec<_>) = cluster.stores.iter().partition(is_leader);
    for follower in followers {
        let network = cluster.network.as_ref().unwrap();
        network.block(follower.name(), leaders[0].name());
    }
    leader.store_id
}

async fn heal_after_election(cluster: &Cluster, admin: &AdminClient, key: &str, old_store: u64) {
    poll::wait_for("another store leads the region", async || {
        (regions::locate(admin, key).await.1.store_id != old_store).then_some(())
    })
    .await;
    cluster.network.as_ref().unwrap().heal();
}

#[tokio::test]
async fn the_sdk_does_not_mistake_a_secondary_for_a_changed_primary() {
    run("stale-primary-sdk").await;
}

#[tokio::test]
async fn the_sdk_does_not_cache_the_status_of_an_abandoned_primary() {
    run("stale-primary-sdk-cache").await;
}

#[tokio::test]
async fn the_rust_client_cannot_roll_back_a_transaction_by_its_abandoned_primary() {
    run("stale-primary-rust").await;
}

#[tokio::test]
async fn the_rust_clients_cleanup_cannot_tear_a_transaction_whose_primary_prewrite_is_late() {
    run("late-primary-cleanup").await;
}

#[tokio::test]
async fn a_store_does_not_mistake_a_secondary_for_a_changed_primary() {
    // A short GC life time would break the other scenarios.
    run_on(&Cluster::start(&[]), "stale-primary-store").await;
}

#[tokio::test]
async fn a_store_does_not_commit_an_async_transaction_before_its_ttl_is_over() {
    run("failed-check-go-reader").await;
}

#[tokio::test]
async fn the_sdk_does_not_commit_an_async_transaction_before_its_ttl_is_over() {
    run("failed-check-sdk-reader").await;
}

#[tokio::test]
async fn async_commit_of_an_inserted_and_deleted_key_commits() {
    run("insert-then-delete").await;
}

#[tokio::test]
async fn a_late_primary_prewrite_commits_after_the_reader_that_pushed_it() {
    run("late-primary-prewrite").await;
}

#[tokio::test]
async fn a_lock_wait_ends_within_its_limit_in_a_hibernating_region() {
    run("hibernated-lock-wait").await;
}

#[tokio::test]
async fn fair_locking_waits_for_a_key_that_is_held_for_long() {
    run("fair-locking").await;
}

#[tokio::test]
async fn pessimistic_transactions_that_prewrite_each_others_keys_end_soon() {
    run("crossed-prewrites").await;
}

#[tokio::test]
async fn a_reverse_scan_returns_all_keys_while_regions_merge() {
    run("reverse-scan-during-merge").await;
}

#[tokio::test]
async fn a_fenced_range_delays_or_fails_requests_and_never_looks_empty() {
    run("fenced-range").await;
}

#[tokio::test]
async fn a_pipelined_transaction_gets_an_error() {
    run("pipelined").await;
}

#[tokio::test]
async fn reads_return_the_commit_ts_of_a_committed_key_that_is_still_locked() {
    run("commit-ts-of-locked-key").await;
}

#[tokio::test]
async fn rc_check_ts_reads_fail_on_a_newer_version() {
    run("read-committed-with-checks").await;
}

#[tokio::test]
async fn a_commit_in_flight_when_the_leader_steps_down_is_not_reported_as_failed() {
    let cluster = Cluster::start_with_proxies(&[NO_BALANCING]);
    run_on(&cluster, "leader-steps-down-2pc").await;
    run_on(&cluster, "leader-steps-down-1pc").await;
}

#[tokio::test]
async fn every_replica_serves_stale_reads() {
    run("stale-reads").await;
}

#[tokio::test]
async fn a_watch_does_not_resume_across_a_destroyed_range() {
    run("destroyed-range").await;
}
