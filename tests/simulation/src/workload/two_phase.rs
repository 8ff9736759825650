//! A workload for some seeds: classic 2PC, as upstream clients use it, with a read between prewrite
//! and commit.

use super::ClientTask;
use super::rpc::{put, stored};
use bytes::Bytes;
use yadkv_client::TransactionClient;
use yadkv_proto::kvrpcpb::{CommitRequest, CommitResponse, PrewriteRequest, PrewriteResponse};

/// Longer than most of these commits take.
const ALIVE_TTL_MS: u64 = 2000;
const TWO_PHASE_KEY: &str = "phased/c";

impl ClientTask {
    /// Runs transactions until the workload is stopped.
    pub async fn two_phase_commits(mut self) {
        let client = self.connect(|| self.runtime()).await.transactions();
        while !self.history.lock().stop {
            let pause = self.random.between(100, 2000);
            self.sleep(pause).await;
            // An attempt that hits a fault is abandoned.
            let _ = self.commit_late(&client).await;
        }
        self.history.lock().working -= 1;
    }

    /// Checks that a transaction does not commit below a reader that has read past its lock.
    async fn commit_late(&self, client: &TransactionClient) -> Option<()> {
        let header = self.header().await?;
        let (key, start_version) = (stored(TWO_PHASE_KEY), self.now(&header).await?);
        let request = |context| PrewriteRequest {
            context,
            mutations: vec![put(&key, start_version)],
            primary_lock: key.clone(),
            start_version,
            lock_ttl: ALIVE_TTL_MS,
            txn_size: 1,
            // Later readers push this forward.
            min_commit_ts: start_version + 1,
            ..Default::default()
        };
        let locked: PrewriteResponse = self.store(&header, &key, request).await?;
        if locked.region_error.is_some() || !locked.errors.is_empty() {
            return None;
        }
        let commit_version = self.now(&header).await?;
        let reads = client.begin().await.ok()?;
        let found = by(reads.get(TWO_PHASE_KEY).await.ok()?.as_ref());
        let is_done = self.commit(&key, start_version, commit_version).await?;
        if !is_done {
            let commit_version = self.now(&header).await?;
            self.commit(&key, start_version, commit_version).await?;
        } else if found != Some(start_version) {
            let violation = format!(
                "{TWO_PHASE_KEY} was read with the value of {found:?}, although {start_version} was committed before, at {commit_version}"
            );
            self.scheduler.lock().violated(violation);
        }
        Some(())
    }

    /// Commits one key and returns whether the store accepted the commit.
    async fn commit(&self, key: &Bytes, start_version: u64, commit_version: u64) -> Option<bool> {
        let request = |context| CommitRequest {
            context,
            start_version,
            keys: vec![key.clone()],
            commit_version,
            ..Default::default()
        };
        let header = self.header().await?;
        let done: CommitResponse = self.store(&header, key, request).await?;
        Some(done.region_error.is_none() && done.error.is_none())
    }
}

/// Returns the `start_ts` of the transaction that wrote a value.
fn by(value: Option<&Bytes>) -> Option<u64> {
    std::str::from_utf8(value?).ok()?.parse().ok()
}
