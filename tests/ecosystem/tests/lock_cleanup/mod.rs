//! The upstream Rust client, unmodified, lists and resolves the locks that dead clients of its own kind have left.
//!
//! Its `cleanup_locks` has two bugs against which the stores must protect committed data. It takes the commit timestamp from
//! the secondary locks alone, so it would roll back an async commit of one key. It also ignores a missing secondary lock, so
//! it would commit a partial prewrite.

mod fixture;
mod interrupted;

use fixture::Fixture;
use interrupted::{async_commit_and_die, options, put_all};
use std::collections::BTreeSet;
use std::time::Duration;
use tikv_client::transaction::{HeartbeatOption, ResolveLocksOptions};
use tikv_client::{Backoff, Timestamp, TimestampExt, Transaction};
use yadkv_test_kit::poll::wait_for;

fn set_of(keys: &[String]) -> BTreeSet<String> {
    keys.iter().cloned().collect()
}

/// Waits until the TTL with which the key was prewritten is over.
async fn wait_for_expiry(fixture: &Fixture, key: &str) {
    let now = fixture.now().await;
    let locks = fixture.client.scan_locks(&now, fixture.range(), 1024).await;
    let mut locks = locks.unwrap().into_iter();
    let lock = locks.find(|lock| lock.key == key.as_bytes()).unwrap();
    let expiry = Timestamp::from_version(lock.lock_version).physical + lock.lock_ttl as i64;
    let has_expired = async || (fixture.now().await.physical > expiry).then_some(());
    wait_for("the lock expires", has_expired).await;
}

#[tokio::test]
async fn only_heartbeats_keep_a_prewritten_transaction_alive() {
    let fixture = Fixture::new("heartbeat").await;
    let (alive, silent) = ([fixture.key("a")], [fixture.key("b")]);
    let beating = options().heartbeat_option(HeartbeatOption::FixedTime(Duration::from_secs(1)));
    let alive_commit = fixture.paused_commit(beating, &alive).await;
    let silent_commit = fixture.paused_commit(options(), &silent).await;
    wait_for_expiry(&fixture, &silent[0]).await;

    let rival = fixture.writing(options(), &alive).await.commit().await;
    let is_blocked = format!("{rival:?}").contains("ResolveLockError");
    assert!(is_blocked, "the live lock must stay: {rival:?}");
    let mut rival = fixture.writing(options(), &[]).await;
    rival.put(silent[0].clone(), "rival").await.unwrap();
    rival.commit().await.unwrap();

    alive_commit.await.unwrap();
    silent_commit.await.unwrap_err();
    fixture.assert_committed(&alive).await;
    assert_eq!(fixture.get(&silent[0]).await.unwrap(), "rival");
}

#[tokio::test]
async fn cleanup_in_small_batches_visits_every_async_commit_lock() {
    let fixture = Fixture::new("batches").await;
    // With one key per transaction, resolving a batch cannot remove locks of a later batch.
    let keys: Vec<_> = (0..10).map(|n| fixture.key(&format!("a{n}"))).collect();
    let key_sets: Vec<_> = keys.iter().map(|key| vec![key.clone()]).collect();
    fixture.leave_async_locks(&key_sets).await;
    assert_eq!(fixture.locked_keys().await, set_of(&keys));

    let options = ResolveLocksOptions {
        async_commit_only: false,
        batch_size: 4,
    };
    let now = fixture.now().await;
    let cleanup = fixture.client.cleanup_locks(fixture.range(), &now, options);
    assert_eq!(cleanup.await.unwrap().resolved_locks, keys.len());
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_committed(&keys).await;
}

#[tokio::test]
async fn cleanup_commits_async_transactions_with_none_some_or_all_keys_committed() {
    let fixture = Fixture::new("async").await;
    for committed in [0, 3] {
        let key_sets = fixture.key_sets(committed as u32);
        let commits = fixture.leave_async_locks(&key_sets).await;
        let mut locked = BTreeSet::new();
        for (number, (keys, commit_ts)) in key_sets.iter().zip(&commits).enumerate() {
            // The committed keys include the primary in some transactions only.
            let mut keys = keys.clone();
            keys.rotate_left(number);
            for key in &keys[..committed] {
                fixture.commit_key(key, commit_ts).await;
            }
            locked.extend(keys.split_off(committed));
        }
        assert_eq!(fixture.locked_keys().await, locked);
        fixture.clean_up(true).await;
        assert_eq!(fixture.locked_keys().await, set_of(&[]));
        fixture.assert_committed(&key_sets.concat()).await;
    }

    let key_sets = fixture.key_sets(6);
    for keys in &key_sets {
        let mut txn = fixture.writing(options().use_async_commit(), keys).await;
        txn.commit().await.unwrap();
    }
    fixture.clean_up(true).await;
    fixture.assert_committed(&key_sets.concat()).await;
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
}

#[tokio::test]
async fn cleanup_of_a_range_resolves_the_async_commit_locks_in_it() {
    let fixture = Fixture::new("range").await;
    let key_sets = fixture.key_sets(0);
    let keys = key_sets.concat();
    fixture.leave_async_locks(&key_sets).await;
    assert_eq!(fixture.locked_keys().await, set_of(&keys));

    let range = fixture.key("a1")..fixture.key("c1");
    let options = ResolveLocksOptions {
        async_commit_only: true,
        ..ResolveLocksOptions::default()
    };
    let now = fixture.now().await;
    let cleanup = fixture.client.cleanup_locks(range.clone(), &now, options);
    cleanup.await.unwrap();
    let left = fixture.locked_keys().await;
    assert!(!left.iter().any(|key| range.contains(key)), "{left:?}");

    fixture.clean_up(false).await;
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_committed(&keys).await;
}

#[tokio::test]
async fn resolve_locks_rolls_back_an_expired_transaction() {
    let fixture = Fixture::new("resolve").await;
    let keys = vec![fixture.key("a")];
    fixture.leave_2pc_locks(std::slice::from_ref(&keys)).await;
    let now = fixture.now().await;
    let locks = fixture.client.scan_locks(&now, fixture.range(), 1024).await;
    wait_for_expiry(&fixture, &keys[0]).await;

    let (now, backoff) = (fixture.now().await, Backoff::no_jitter_backoff(2, 500, 10));
    let live = fixture.client.resolve_locks(locks.unwrap(), now, backoff);
    assert_eq!(live.await.unwrap(), []);
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_rolled_back(&keys).await;
}

#[tokio::test]
async fn cleanup_rolls_back_two_phase_transactions_unless_they_committed() {
    let fixture = Fixture::new("two-phase").await;
    let key_sets = fixture.key_sets(0);
    let keys = key_sets.concat();
    fixture.leave_2pc_locks(&key_sets).await;
    assert_eq!(fixture.locked_keys().await, set_of(&keys));
    fixture.clean_up(true).await;
    assert_eq!(fixture.locked_keys().await, set_of(&keys));
    fixture.clean_up(false).await;
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_rolled_back(&keys).await;

    for keys in &key_sets {
        let mut txn = fixture.writing(options(), keys).await;
        txn.commit().await.unwrap();
    }
    fixture.wait_until_unlocked().await;
    fixture.clean_up(false).await;
    fixture.assert_committed(&keys).await;
}

#[tokio::test]
async fn cleanup_does_not_roll_back_an_acknowledged_async_commit_of_one_key() {
    let fixture = Fixture::new("one-key").await;
    let keys = vec![fixture.key("a")];
    fixture.leave_async_locks(std::slice::from_ref(&keys)).await;
    fixture.clean_up(false).await;
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_committed(&keys).await;
}

#[tokio::test]
async fn cleanup_does_not_commit_a_partial_async_prewrite() {
    let fixture = Fixture::new("partial").await;
    let keys = ["a", "b", "c"].map(|name| fixture.key(name));
    let (endpoints, written) = (fixture.cluster.endpoints.clone(), keys.clone());
    let work = async move |txn: &mut Transaction| {
        put_all(txn, &written).await;
        // A newer version makes the prewrite of the last key fail. The client leaves the other two locks behind.
        let rival = interrupted::connect(endpoints).await;
        let mut rival = rival.begin_with_options(options()).await.unwrap();
        rival.put(written[2].clone(), "rival").await.unwrap();
        rival.commit().await.unwrap();
    };
    let commit = async_commit_and_die(fixture.cluster.endpoints.clone(), work);
    commit.await.unwrap_err();
    assert_eq!(fixture.locked_keys().await, set_of(&keys[..2]));

    fixture.clean_up(false).await;
    assert_eq!(fixture.locked_keys().await, set_of(&[]));
    fixture.assert_rolled_back(&keys[..2]).await;
    assert_eq!(fixture.get(&keys[2]).await.unwrap(), "rival");
}

/// The client sends `CheckNotExists` for a key that it inserted and deleted, and lists that key among the secondaries.
#[tokio::test]
async fn async_commit_of_an_inserted_and_deleted_key_commits() {
    async fn work(txn: &mut Transaction, (put, deleted): (String, String)) {
        txn.put(put.clone(), put).await.unwrap();
        txn.insert(deleted.clone(), "inserted").await.unwrap();
        txn.delete(deleted).await.unwrap();
    }
    let fixture = Fixture::new("insert-delete").await;
    let pair = |put, deleted| (fixture.key(put), fixture.key(deleted));
    // Each kind of client writes one pair within a region, and one across two.
    let of_live_client = [pair("a0", "a1"), pair("a2", "b2")];
    let of_dead_client = [pair("a3", "a4"), pair("a5", "b5")];
    for keys in of_live_client.clone() {
        let mut txn = fixture.writing(options().use_async_commit(), &[]).await;
        work(&mut txn, keys).await;
        txn.commit().await.unwrap();
    }
    for keys in of_dead_client.clone() {
        let work = async move |txn: &mut Transaction| work(txn, keys).await;
        let commit = async_commit_and_die(fixture.cluster.endpoints.clone(), work);
        commit.await.unwrap();
    }
    for (put, deleted) in of_live_client.into_iter().chain(of_dead_client) {
        fixture.assert_committed(&[put]).await;
        assert_eq!(fixture.get(&deleted).await, None);
    }
}
