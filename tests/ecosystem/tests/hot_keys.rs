//! client-go and the SDK on the same ten accounts, where the stores group their commands and let them wait.

use crate::support::clients::build_go;
use bytes::Bytes;
use futures::future::{join, join_all};
use serde_json::Value;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::process::Command;
use yadkv_client::{Transaction, TransactionClient};
use yadkv_test_kit::Cluster;
use yadkv_test_kit::regions::{connect, split_at};

const ACCOUNTS: usize = 10;

fn account(number: usize) -> String {
    format!("hot/{}", number % ACCOUNTS)
}

fn balance(value: Option<Bytes>) -> i64 {
    value.map_or(0, |value| String::from_utf8_lossy(&value).parse().unwrap())
}

async fn transfer(client: &TransactionClient, from: usize) {
    let work = |transaction: Transaction| async move {
        for (key, change) in [(account(from), -7), (account(from + 3), 7)] {
            let old = balance(transaction.get(key.clone()).await?);
            transaction.put(key, (old + change).to_string())?;
        }
        Ok(())
    };
    client.retry(work).await.unwrap();
}

async fn assert_balanced(client: &TransactionClient) {
    let transaction = client.begin().await.unwrap();
    let values = transaction
        .batch_get((0..ACCOUNTS).map(account))
        .await
        .unwrap();
    let balances = Vec::from_iter(values.into_iter().map(balance));
    assert_eq!(balances.iter().sum::<i64>(), 0, "{balances:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_go_and_escalating_retries_keep_the_total_of_hot_accounts() {
    let program = build_go("hotkeys", Path::new(env!("CARGO_TARGET_TMPDIR")));
    let cluster = Cluster::start(&[]);
    let client = connect(&cluster).await;
    split_at(&client.admin(), "hot/5").await;
    let transactions = client.transactions();

    let is_done = AtomicBool::new(false);
    let run_go = async |mode: &str| {
        let mut command = Command::new(&program);
        command
            .args([&cluster.pd(), mode, "8", "5"])
            .kill_on_drop(true);
        let output = command.output().await.unwrap();
        assert!(
            output.status.success(),
            "{mode}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["transfers"].as_u64() >= Some(8), "{mode}: {report}");
    };
    let go = async {
        join(run_go("optimistic"), run_go("pessimistic")).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let run_sdk = async |first: usize| {
        for from in first.. {
            transfer(&transactions, from).await;
            assert_balanced(&transactions).await;
            if is_done.load(Ordering::Relaxed) {
                break;
            }
        }
    };
    join(go, join_all((0..8).map(run_sdk))).await;
    assert_balanced(&transactions).await;
    cluster.assert_no_crashes();
}
