//! Deletes that assert existence, and one-phase commits of many keys.

use futures::TryStreamExt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use yadkv_client::observer::Observer;
use yadkv_client::{Client, Options, ScanOptions, TransactionClient, TransactionError};
use yadkv_test_kit::shared_cluster::SharedCluster;
use yadkv_test_kit::{Cluster, txn_split_key};

static CLUSTER: SharedCluster = SharedCluster::new(&["region.entry_size=2MiB"]);

/// The names of the requests that a client has sent.
#[derive(Debug, Default)]
struct Requests(Mutex<Vec<&'static str>>);

impl Observer for Requests {
    fn called(&self, _: &'static str, _: Duration) {}
    fn attempt_failed(&self, _: &'static str) {}
    fn gave_up(&self, _: &'static str) {}
    fn requested(&self, request: &'static str, _: Duration, _: Option<&'static str>) {
        self.0.lock().unwrap().push(request);
    }
}

/// Writes 2,000 keys in one transaction, checks them, and returns whether it needed a second phase.
async fn needs_two_phases(
    cluster: &Cluster,
    prefix: &str,
    value_bytes: usize,
    is_large: bool,
) -> bool {
    let requests = Arc::new(Requests::default());
    let options = Options {
        observer: Some(requests.clone()),
        ..Options::default()
    };
    let client = Client::connect(cluster.endpoints.clone(), options).await;
    let mut client = client.unwrap().transactions();
    if is_large {
        client = client.with_large_one_phase_commits();
    }
    let transaction = client.begin().await.unwrap();
    for number in 0..2000 {
        let key = format!("{prefix}/{number:04}");
        transaction.put(key, vec![7; value_bytes]).unwrap();
    }
    let committed = transaction.commit().await.unwrap();
    let has_commit = requests
        .0
        .lock()
        .unwrap()
        .iter()
        .any(|name| name.to_lowercase().ends_with("commit"));
    let snapshot = client.snapshot(committed);
    let pairs = snapshot.scan(
        format!("{prefix}/"),
        format!("{prefix}0"),
        ScanOptions::default(),
    );
    let pairs: Vec<_> = pairs.try_collect().await.unwrap();
    assert_eq!(pairs.len(), 2000);
    assert!(pairs.iter().all(|pair| pair.value.len() == value_bytes));
    has_commit
}

#[tokio::test]
async fn many_keys_commit_in_one_phase_where_they_fit_and_in_two_elsewhere() {
    let cluster = CLUSTER.get();
    cluster.ctl(&["region", "split", &txn_split_key("split/1000")]);
    assert!(!needs_two_phases(&cluster, "fits", 500, true).await);
    assert!(needs_two_phases(&cluster, "unasked", 500, false).await);
    assert!(needs_two_phases(&cluster, "split", 10, true).await);
    assert!(needs_two_phases(&cluster, "above-an-entry", 1500, true).await);
}

async fn redeem(
    client: &TransactionClient,
    voucher: &str,
    receipt: &str,
) -> Result<(), TransactionError> {
    let transaction = client.begin().await?;
    transaction.delete_existing(voucher)?;
    transaction.put(receipt, "")?;
    transaction.commit().await.map(drop)
}

#[tokio::test]
async fn a_key_that_must_exist_is_deleted_only_once() {
    let cluster = CLUSTER.get();
    cluster.ctl(&["region", "split", &txn_split_key("x")]);
    let client = Client::connect(cluster.endpoints.clone(), Options::default()).await;
    let client = client.unwrap().transactions();
    // The second receipt lies in another region than its voucher.
    for receipt in ["voucher/receipt", "x/receipt"] {
        cluster.run(&["txn", "--pd", &cluster.pd(), "put", "voucher", "1"]);
        assert_eq!(redeem(&client, "voucher", receipt).await, Ok(()));
        let again = format!("{receipt}/again");
        let missing = TransactionError::NotFound {
            key: "voucher".into(),
        };
        assert_eq!(redeem(&client, "voucher", &again).await, Err(missing));
        assert_eq!(client.get("voucher").await, Ok(None));
        assert_eq!(client.get(again).await, Ok(None));
    }
}

#[test]
fn an_import_into_one_region_commits_its_batches_in_one_phase() {
    let cluster = Cluster::start(&[]);
    let file = cluster.folder.path().join("keys.tsv");
    let text = String::from_iter((0..3000).map(|number| format!("k{number:04}\t{number}\n")));
    std::fs::write(&file, &text).unwrap();
    let pd = cluster.pd();
    let import = cluster.yadkv(&["txn", "--pd", &pd, "import", file.to_str().unwrap()]);
    assert!(import.status.success(), "{import:?}");
    let commits = cluster.metric("yadkv_store_request_seconds_count{call=\"KvCommit\"} ");
    assert_eq!(commits, Some(0.0));
    let export = cluster.yadkv(&["txn", "--pd", &pd, "export"]);
    assert!(export.stdout == text.as_bytes(), "{export:?}");
}
