//! The bank workload with receipts, and the accounting of the writes that a disaster has lost.

use crate::recovery::fixture::names_key;
use futures::TryStreamExt;
use serde_json::Value;
use std::time::Duration;
use yadkv_client::ScanOptions;
use yadkv_test_kit::Cluster;
use yadkv_test_kit::backup::Pairs;
use yadkv_test_kit::bank::{self, Options, Tellers, Transfer};
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::connect;
use yadkv_verify::bank::Layout;

pub(crate) struct Bank {
    accounts: yadkv_verify::bank::Bank,
    tellers: Tellers,
}

/// A snapshot, and the transfers that were acknowledged before it but lack a receipt in it.
struct Audit {
    snapshot: Pairs,
    lost: Vec<Transfer>,
}

impl Bank {
    /// Starts the transfers, which continue until [`Self::close`].
    pub(crate) async fn open(cluster: &Cluster) -> Self {
        let layout = Layout {
            tellers: 2,
            ..Layout::default()
        };
        let accounts = bank::open(&connect(cluster).await, layout).await;
        let options = Options {
            // The pause leaves the servers some CPU time.
            pause: Duration::from_millis(10),
            receipts: true,
        };
        let tellers = Tellers::start(&accounts, options);
        let bank = Self { accounts, tellers };
        bank.wait_for_transfers();
        bank
    }

    pub(crate) fn wait_for_transfers(&self) {
        self.tellers.workers.wait_for_progress(50, "with transfers");
    }

    pub(crate) async fn close(&mut self) {
        self.tellers.workers.abort().await;
    }

    async fn audit(&self, cluster: &Cluster) -> Audit {
        let mut lost = self.tellers.ledger().transfers;
        let client = connect(cluster).await;
        let snapshot: Pairs = wait_for("the accounts are read", async || {
            let snapshot = client
                .transactions()
                .snapshot(client.timestamp().await.ok()?);
            let pairs = snapshot.scan("", "", ScanOptions::default());
            pairs
                .map_ok(|pair| (pair.key, pair.value))
                .try_collect()
                .await
                .ok()
        })
        .await;
        let exists = |key: &String| snapshot.contains_key(key.as_bytes());
        lost.retain(|transfer| !transfer.receipts.iter().all(exists));
        Audit { snapshot, lost }
    }

    pub(crate) async fn assert_exact(&self, cluster: &Cluster) {
        let audit = self.audit(cluster).await;
        assert!(audit.lost.is_empty(), "{:?}", audit.lost);
        bank::assert_total(&self.accounts, &audit.snapshot);
        assert_eq!(self.tellers.ledger().violation, None);
    }

    /// Checks that every lost transfer lies within the keys and the time of one of a report's ranges,
    /// and returns their number.
    pub(crate) async fn losses_within(&self, cluster: &Cluster, ranges: &[Value]) -> usize {
        let lost = self.audit(cluster).await.lost;
        for transfer in &lost {
            // A transaction is rolled back if the range of any of its keys has lost it.
            let covers = |range: &Value| {
                range["outcome"] != "complete"
                    && range["applied_ms"].as_u64().unwrap() <= transfer.at_ms
                    && transfer
                        .receipts
                        .iter()
                        .any(|key| names_key(&range["keys"], "txn", key))
            };
            assert!(
                ranges.iter().any(covers),
                "{transfer:?} is lost, but the report has {ranges:?}"
            );
        }
        lost.len()
    }
}
