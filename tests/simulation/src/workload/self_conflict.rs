//! A client whose transactions conflict with each other. It commits a transaction that started
//! before its own read, and rewrites a key while an earlier write is unanswered.
//!
//! It runs in the same seeds as [`super::replica_read`]. Its keys are in a separate keyspace, because
//! other readers would immediately raise a `max_ts` that the region had lost.

use super::ClientTask;
use super::replica_read::{SHORT_TIMEOUT, one_phase};
use super::rpc::put;
use bytes::Bytes;
use yadkv_proto::kvrpcpb::{GetRequest, GetResponse, PrewriteRequest, PrewriteResponse};
use yadkv_proto::pdpb::RequestHeader;

/// Split keys on both sides of [`READ`].
pub const SPLIT_KEYS: [&[u8]; 2] = [b"x\0\0\x01d\0\0\0\xfc", b"x\0\0\x01m\0\0\0\xfc"];
static READ: Bytes = Bytes::from_static(b"x\0\0\x01h");
static RACED: Bytes = Bytes::from_static(b"x\0\0\x01b");
/// The number of attempts for the second of two writes.
const TRIES: u32 = 10;

impl ClientTask {
    /// Checks repeatedly that a 1PC commit gets a timestamp above that of an earlier read.
    pub async fn commits_after_reads(mut self) {
        while !self.history.lock().stop {
            let pause = self.random.between(100, 500);
            if self.commit_after_read(pause).await.is_none() {
                self.sleep(20).await;
            }
        }
        self.history.lock().working -= 1;
    }

    async fn commit_after_read(&self, pause: u64) -> Option<()> {
        let header = self.header().await?;
        let start = self.now(&header).await?;
        let (read_at, _) = self.read_now(&header, &READ).await?;
        self.sleep(pause).await;
        let commit = self.commit_one_phase(&header, &READ, start, 0).await?;
        if commit <= read_at {
            let violation =
                format!("{READ:?} is committed at {commit}, although it was read at {read_at}");
            self.scheduler.lock().violated(violation);
        }
        Some(())
    }

    /// Checks repeatedly that at most one of two concurrent writes commits.
    pub async fn races(mut self) {
        while !self.history.lock().stop {
            let pause = self.random.between(5, 30);
            self.sleep(pause).await;
            // An attempt that hits a fault is abandoned.
            let _ = self.race().await;
        }
        self.history.lock().working -= 1;
    }

    async fn race(&self) -> Option<()> {
        let header = self.header().await?;
        let (outer, inner) = (self.now(&header).await?, self.now(&header).await?);
        if self
            .commit_one_phase(&header, &RACED, inner, 0)
            .await
            .is_some()
        {
            return None;
        }
        for _ in 0..TRIES {
            let committed = self.commit_one_phase(&header, &RACED, outer, inner + 1);
            if committed.await.is_none() {
                self.sleep(20).await;
                continue;
            }
            self.sleep(1500).await;
            let (_, found) = self.read_now(&header, &RACED).await?;
            if found != outer.to_string() {
                let violation = format!(
                    "{RACED:?} is {found:?}, although conflicting transaction {outer} was committed"
                );
                self.scheduler.lock().violated(violation);
            }
            break;
        }
        Some(())
    }

    /// Commits a put with 1PC, and returns its `commit_ts` if the response is prompt.
    async fn commit_one_phase(
        &self,
        header: &Option<RequestHeader>,
        key: &Bytes,
        start_version: u64,
        min_commit_ts: u64,
    ) -> Option<u64> {
        let request = |context| PrewriteRequest {
            context,
            min_commit_ts,
            ..one_phase(put(key, start_version), start_version)
        };
        let (region, leader) = self.region(header, key).await?;
        let asked = self.replica(header, (&region, leader), request, SHORT_TIMEOUT);
        let answer: PrewriteResponse = asked.await?;
        Some(answer.one_pc_commit_ts).filter(|commit| *commit != 0)
    }

    /// Returns a fresh timestamp and the key's value at that timestamp.
    async fn read_now(&self, header: &Option<RequestHeader>, key: &Bytes) -> Option<(u64, Bytes)> {
        let version = self.now(header).await?;
        let request = |context| GetRequest {
            context,
            key: key.clone(),
            version,
            ..Default::default()
        };
        let found: GetResponse = self.store(header, key, request).await?;
        (found.region_error.is_none() && found.error.is_none()).then_some((version, found.value))
    }
}
