//! Many clients on the same keys: `retry`, blind writes, and the tools that name the keys.

use bytes::Bytes;
use futures::future::{join, join_all};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use yadkv_client::{Client, TransactionClient, TransactionError, TransactionResult};
use yadkv_test_kit::regions::{connect, split_at};
use yadkv_test_kit::watch::{changes, first_cursor};
use yadkv_test_kit::{Cluster, assert_has};

const CLIENTS: usize = 32;
const CALLS: usize = 5;

fn number(value: Option<Bytes>) -> usize {
    value.map_or(0, |value| String::from_utf8_lossy(&value).parse().unwrap())
}

/// Increments all counters in one transaction, and returns the number of attempts.
async fn increment(
    client: &TransactionClient,
    counters: &[&'static str],
) -> TransactionResult<usize> {
    let mut attempts = 0;
    let work = |transaction: yadkv_client::Transaction| {
        attempts += 1;
        async move {
            for counter in counters {
                let count = number(transaction.get(*counter).await?);
                transaction.put(*counter, (count + 1).to_string())?;
            }
            Ok(())
        }
    };
    client.retry(work).await?;
    Ok(attempts)
}

/// Runs `call` concurrently, with a different number each time.
async fn concurrently<T>(call: impl AsyncFn(usize) -> T) -> Vec<T> {
    let client = async |first: usize| {
        let mut results = Vec::new();
        for number in first..first + CALLS {
            results.push(call(number).await);
        }
        results
    };
    let results = join_all((0..CLIENTS).map(|index| client(index * CALLS))).await;
    results.into_iter().flatten().collect()
}

/// Writes a key blindly from many tasks, and checks that a watch sees every value in the order of the commits.
async fn assert_blind_writes_are_watched(client: &Client) {
    let transactions = client.transactions();
    let watch = transactions.watch_prefix("register").ordered();
    let cursor = first_cursor(watch.clone()).await;
    let mut live = watch.clone().after(cursor).await.unwrap();
    let write = async |number: usize| loop {
        let transaction = transactions.begin().await.unwrap();
        // A long value has a row of its own.
        let value = format!("{number:0300}");
        transaction.put("register", value.clone()).unwrap();
        match transaction.commit().await {
            Ok(commit) => break (commit, format!("register={value}")),
            // A stall of this machine can outlast the waiver.
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
    };
    let mut commits = concurrently(write).await;
    commits.sort();
    let expected = Vec::from_iter(commits.into_iter().map(|(_, line)| line));
    assert_eq!(changes(&mut live, expected.len()).await.0, expected);
    let mut resumed = watch.after(cursor).await.unwrap();
    assert_eq!(changes(&mut resumed, expected.len()).await.0, expected);
    let latest = transactions.get("register").await.unwrap().unwrap();
    assert_eq!(
        expected.last(),
        Some(&format!("register={}", latest.escape_ascii()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hot_keys_lose_no_update_and_are_named_by_ctl_and_counted_by_a_metric() {
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    split_at(&client.admin(), "m").await;
    let quiet = cluster.command("ctl contention").unwrap();
    assert_eq!(quiet, "no key was contended in the last 10 s\n");

    let transactions = client.transactions();
    let counters = ["count\ta", "visits"];
    let attempts = concurrently(async |_| increment(&transactions, &counters).await.unwrap()).await;
    assert!(attempts.contains(&2), "{attempts:?}");
    let rows = cluster.ctl(&["contention", "--limit", "2"]);
    let mut keys = Vec::from_iter(rows.iter().map(|row| row["key"].as_str().unwrap()));
    keys.sort_unstable();
    keys.dedup();
    assert!(
        keys.iter().all(|key| ["count\\ta", "visits"].contains(key)),
        "{rows:?}"
    );
    assert_eq!(rows[0]["keyspace"], "DEFAULT");
    assert!(rows[0]["locked"].as_u64() > Some(0), "{rows:?}");
    assert_has(
        &cluster.command("ctl contention").unwrap(),
        &["CONFLICTS/S", "count\\ta", "DEFAULT"],
    );
    let events = cluster.metric("yadkv_store_contended_key_events_per_minute{rank=\"1\"}");
    assert!(events > Some(0.0), "{events:?}");
    for counter in counters {
        assert_eq!(
            number(transactions.get(counter).await.unwrap()),
            CLIENTS * CALLS
        );
    }

    assert_blind_writes_are_watched(&client).await;
    cluster.assert_no_crashes();
}

/// The lock holders cannot commit behind the fence, so the restore must not wait for them.
#[tokio::test(flavor = "multi_thread")]
async fn a_restore_and_the_lock_holders_of_its_keys_do_not_wait_for_each_other() {
    let cluster = Arc::new(Cluster::start(&[]));
    let client = connect(&cluster).await;
    split_at(&client.admin(), "m").await;
    let transactions = client.transactions();
    increment(&transactions, &["kept"]).await.unwrap();
    let folder = cluster.folder.path().join("backups").display().to_string();
    cluster
        .command(&format!(
            "backup create --local --to {folder} --keyspace DEFAULT"
        ))
        .unwrap();

    // This transaction stays open, and sends its heartbeats, until the restore has ended.
    let holder = transactions.begin().await.unwrap();
    holder.get_for_update("kept").await.unwrap();
    let is_restored = AtomicBool::new(false);
    let restore = async {
        let cluster = cluster.clone();
        let command = format!("restore --local --from {folder} --keyspace DEFAULT --replace");
        let restored = tokio::task::spawn_blocking(move || cluster.command(&command)).await;
        is_restored.store(true, Ordering::Relaxed);
        restored.unwrap()
    };
    let count = async |_| {
        while !is_restored.load(Ordering::Relaxed) {
            match increment(&transactions, &["count", "visits"]).await {
                // The restore replaces the records that would show the outcome of a commit that the fence interrupts.
                Ok(_) | Err(TransactionError::Undetermined { .. }) => {}
                Err(error) => panic!("{error}"),
            }
        }
    };
    join(restore, join_all((0..4).map(count))).await.0.unwrap();

    holder.put("kept", "stale").unwrap();
    assert!(
        holder
            .commit()
            .await
            .is_err_and(|error| error.is_retryable())
    );
    assert_eq!(number(transactions.get("kept").await.unwrap()), 1);
    assert_eq!(
        transactions.get("count").await,
        transactions.get("visits").await
    );
}
