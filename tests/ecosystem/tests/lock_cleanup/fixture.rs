//! Gives each test its own regions of a shared cluster, and the steps that several tests take in them.

use crate::lock_cleanup::interrupted::{self, async_commit_and_die, pause_after_prewrite, put_all};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{
    Backoff, RetryOptions, Timestamp, TimestampExt, Transaction, TransactionClient,
    TransactionOptions,
};
use yadkv_client::AdminClient;
use yadkv_proto::kvrpcpb::{ApiVersion, CommitRequest, Context};
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_test_kit::Cluster;
use yadkv_test_kit::poll::wait_for;
use yadkv_test_kit::regions::{self, wire_key};
use yadkv_test_kit::shared_cluster::SharedCluster;

static CLUSTER: SharedCluster = SharedCluster::new(&["schedule.balance_leaders=false"]);

/// Three regions, which hold the keys whose names begin with `a`, `b` and `c`.
pub(crate) struct Fixture {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) admin: AdminClient,
    pub(crate) client: TransactionClient,
    prefix: &'static str,
}

impl Fixture {
    pub(crate) async fn new(prefix: &'static str) -> Self {
        let cluster = CLUSTER.get();
        let admin = regions::connect(&cluster).await.admin();
        for name in ["a", "b", "c", "d"] {
            regions::split_at(&admin, &format!("{prefix}/{name}")).await;
        }
        let client = interrupted::connect(cluster.endpoints.clone()).await;
        Self {
            cluster,
            admin,
            client,
            prefix,
        }
    }

    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    pub(crate) fn range(&self) -> Range<String> {
        self.key("a")..self.key("d")
    }

    /// Returns the keys of four transactions, each of which has two keys in every region.
    pub(crate) fn key_sets(&self, round: u32) -> Vec<Vec<String>> {
        let names = ["a0", "a1", "b0", "b1", "c0", "c1"];
        let set = |txn| names.map(|name| self.key(&format!("{name}-{round}-{txn}")));
        (0..4).map(|txn| set(txn).into()).collect()
    }

    pub(crate) async fn now(&self) -> Timestamp {
        self.client.current_timestamp().await.unwrap()
    }

    /// Begins a transaction and buffers writes to the keys.
    pub(crate) async fn writing(
        &self,
        options: TransactionOptions,
        keys: &[String],
    ) -> Transaction {
        let mut txn = self.client.begin_with_options(options).await.unwrap();
        put_all(&mut txn, keys).await;
        txn
    }

    /// Writes the keys in a transaction whose commit stops between its two phases.
    ///
    /// The transaction has a client of its own. It may stop while it waits for its commit timestamp, and it then holds a
    /// lock that every region lookup of its client needs.
    pub(crate) async fn paused_commit(
        &self,
        options: TransactionOptions,
        keys: &[String],
    ) -> interrupted::PausedCommit {
        let client = interrupted::connect(self.cluster.endpoints.clone()).await;
        let mut txn = client.begin_with_options(options).await.unwrap();
        put_all(&mut txn, keys).await;
        pause_after_prewrite(&self.admin, txn, keys).await
    }

    /// Leaves the locks of one acknowledged async-commit transaction per key set, and returns the commit timestamps.
    pub(crate) async fn leave_async_locks(&self, key_sets: &[Vec<String>]) -> Vec<Timestamp> {
        let commit = async |keys: Vec<String>| {
            let work = async move |txn: &mut Transaction| put_all(txn, &keys).await;
            let commit = async_commit_and_die(self.cluster.endpoints.clone(), work);
            commit.await.unwrap()
        };
        join_all(key_sets.iter().cloned().map(commit)).await
    }

    /// Leaves the locks of one two-phase transaction per key set, whose client died between the phases.
    pub(crate) async fn leave_2pc_locks(&self, key_sets: &[Vec<String>]) {
        for keys in key_sets {
            drop(self.paused_commit(interrupted::options(), keys).await);
        }
    }

    /// Sends the `Commit` request for one key, as its client might have done before it died.
    pub(crate) async fn commit_key(&self, key: &str, commit_ts: &Timestamp) {
        let lock = self.admin.versions(wire_key(key)).await.unwrap().lock;
        let (region, leader) = regions::locate(&self.admin, key).await;
        let (store, _) = self.admin.store(leader.store_id).await.unwrap().unwrap();
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(leader),
            api_version: ApiVersion::V2 as i32,
            ..Context::default()
        };
        let request = CommitRequest {
            context: Some(Box::new(context)),
            start_version: lock.unwrap().start_ts,
            keys: vec![wire_key(key)],
            commit_version: commit_ts.version(),
            ..CommitRequest::default()
        };
        let store = TikvClient::connect(format!("http://{}", store.address)).await;
        let response = store.unwrap().kv_commit(request).await.unwrap();
        let response = response.into_inner();
        assert_eq!((response.region_error, response.error), (None, None));
    }

    /// Returns the locked keys, as the upstream client's `scan_locks` reports them.
    pub(crate) async fn locked_keys(&self) -> BTreeSet<String> {
        let now = self.now().await;
        let locks = self.client.scan_locks(&now, self.range(), 1024).await;
        let keys = locks.unwrap().into_iter().map(|lock| lock.key);
        keys.map(|key| String::from_utf8(key).unwrap()).collect()
    }

    pub(crate) async fn wait_until_unlocked(&self) {
        let unlocked = async || self.locked_keys().await.is_empty().then_some(());
        wait_for("all locks are gone", unlocked).await;
    }

    /// Runs the upstream client's `cleanup_locks` on all of the fixture's keys.
    pub(crate) async fn clean_up(&self, async_commit_only: bool) {
        let options = ResolveLocksOptions {
            async_commit_only,
            ..ResolveLocksOptions::default()
        };
        let now = self.now().await;
        let cleanup = self.client.cleanup_locks(self.range(), &now, options);
        cleanup.await.unwrap();
    }

    /// Reads the key in a fresh snapshot, waiting for longer than any lock of these tests lives.
    pub(crate) async fn get(&self, key: &str) -> Option<String> {
        let patient = Backoff::no_jitter_backoff(10, 200, 150);
        let options = interrupted::options().retry_options(RetryOptions {
            region_backoff: patient.clone(),
            lock_backoff: patient,
        });
        let mut snapshot = self.client.snapshot(self.now().await, options);
        let value = snapshot.get(key.to_owned()).await.unwrap();
        value.map(|value| String::from_utf8(value).unwrap())
    }

    pub(crate) async fn assert_committed(&self, keys: &[String]) {
        for key in keys {
            assert_eq!(self.get(key).await.as_ref(), Some(key));
        }
    }

    pub(crate) async fn assert_rolled_back(&self, keys: &[String]) {
        for key in keys {
            assert_eq!(self.get(key).await, None, "{key}");
        }
    }
}
