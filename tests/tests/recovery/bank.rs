//! Transfers between accounts in several regions. Each leaves a receipt beside both of its accounts, so
//! that every lost write is visible.

use crate::fixture::{TIMEOUT, names_key};
use futures::TryStreamExt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;
use tokio::task::JoinSet;
use yadkv_client::{Client, ScanOptions, TransactionResult};
use yadkv_tests::regions::{connect, split_at, wait_for};
use yadkv_tests::{Cluster, eventually, random_value, seed};

const ACCOUNTS: u8 = 40;
const TELLERS: u64 = 2;

/// The acknowledged receipts, with the Unix time of the acknowledgement in milliseconds.
type Receipts = Arc<Mutex<Vec<(String, u64)>>>;

pub(crate) struct Bank {
    receipts: Receipts,
    tellers: JoinSet<()>,
}

fn account(number: u8) -> String {
    format!("account{:02}", number % ACCOUNTS)
}

fn amount(value: &[u8]) -> i64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

async fn transfer(client: &Client, number: u64, receipts: &Receipts) -> TransactionResult<()> {
    let random = random_value(seed() + number, 3);
    let from = random[0] % ACCOUNTS;
    let (to, sum) = (
        from + 1 + random[1] % (ACCOUNTS - 1),
        i64::from(random[2]) + 1,
    );
    let (transaction, mut written) = (client.transactions().begin().await?, Vec::new());
    for (key, change) in [(account(from), -sum), (account(to), sum)] {
        let balance = transaction
            .get(key.clone())
            .await?
            .map_or(0, |value| amount(&value));
        let receipt = format!("{key}/{number}");
        transaction.put(key, (balance + change).to_string())?;
        transaction.put(receipt.clone(), "0")?;
        written.push(receipt);
    }
    transaction.commit().await?;
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    receipts
        .lock()
        .unwrap()
        .extend(written.into_iter().map(|key| (key, now_ms)));
    Ok(())
}

impl Bank {
    /// Starts the transfers, which continue until [`Self::close`].
    pub(crate) async fn open(cluster: &Cluster) -> Self {
        println!("seed {}", seed());
        let (client, receipts, mut tellers) =
            (connect(cluster).await, Receipts::default(), JoinSet::new());
        for number in [10, 20, 30] {
            split_at(&client.admin(), &account(number)).await;
        }
        for teller in 0..TELLERS {
            let (client, receipts) = (client.clone(), receipts.clone());
            tellers.spawn(async move {
                for number in (teller..).step_by(TELLERS as usize) {
                    // Conflicts and outages are expected. The pause leaves the servers some CPU time.
                    let _ = transfer(&client, number, &receipts).await;
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
            });
        }
        let bank = Self { receipts, tellers };
        bank.wait_for_transfers();
        bank
    }

    pub(crate) fn wait_for_transfers(&self) {
        let count = || self.receipts.lock().unwrap().len();
        let before = count();
        eventually("transfers commit", TIMEOUT, || {
            (count() >= before + 100).then_some(())
        });
    }

    pub(crate) async fn close(&mut self) {
        self.tellers.shutdown().await;
    }

    /// Returns the sum of all balances, and the acknowledged receipts that the cluster lacks.
    async fn audit(&self, cluster: &Cluster) -> (i64, Vec<(String, u64)>) {
        let mut receipts = self.receipts.lock().unwrap().clone();
        let client = connect(cluster).await;
        let found: BTreeMap<_, _> = wait_for("the accounts are read", async || {
            let snapshot = client
                .transactions()
                .snapshot(client.timestamp().await.ok()?);
            let pairs = snapshot.scan("account", "accounu", ScanOptions::default());
            pairs
                .map_ok(|pair| (pair.key, amount(&pair.value)))
                .try_collect()
                .await
                .ok()
        })
        .await;
        receipts.retain(|(key, _)| !found.contains_key(key.as_bytes()));
        (found.values().sum(), receipts)
    }

    pub(crate) async fn assert_exact(&self, cluster: &Cluster) {
        assert_eq!(self.audit(cluster).await, (0, Vec::new()));
    }

    /// Checks that every lost write lies within the keys and the time of one of a report's ranges, and
    /// returns their number.
    pub(crate) async fn losses_within(&self, cluster: &Cluster, ranges: &[Value]) -> usize {
        let (_, lost) = self.audit(cluster).await;
        for (key, at_ms) in &lost {
            // A transaction is also rolled back if the range of its other account has lost it.
            let (_, number) = key.split_once('/').unwrap();
            let receipts = self.receipts.lock().unwrap();
            let keys = receipts
                .iter()
                .filter(|(other, _)| other.ends_with(&format!("/{number}")));
            let covers = |range: &Value| {
                range["outcome"] != "complete"
                    && range["applied_ms"].as_u64().unwrap() <= *at_ms
                    && keys
                        .clone()
                        .any(|(key, _)| names_key(&range["keys"], "txn", key))
            };
            assert!(
                ranges.iter().any(covers),
                "{key} from {at_ms} is lost, but the report has {ranges:?}"
            );
        }
        lost.len()
    }
}
