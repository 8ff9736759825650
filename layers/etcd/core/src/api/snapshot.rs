//! `Snapshot`, which streams the current state as a database file of etcd.
//!
//! The front lists all keys first, because the file has them in the order of their revisions. It then reads their values
//! as the client takes them.

use super::front::Front;
use crate::error::{Code, Error, Result};
use crate::ids::Revision;
use crate::index::{Entry, Key};
use crate::limits::SNAPSHOT_BYTES_MAX;
use crate::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use crate::snapshot::{Contents, File};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use sha2::{Digest, Sha256};
use yadkv_client::Timestamp;
use yadkv_fair::Held;

/// The keys that the walk visits before it lets the next batch be applied.
const VISITS_PER_LOCK: usize = 4096;
/// The size of a response.
const BLOB_BYTES: usize = 1 << 20;
/// The size of the values that are read together.
const RUN_BYTES: usize = 2 << 20;

struct Transfer {
    front: Front,
    file: File,
    revision: Revision,
    /// A snapshot that has all values, whatever is compacted later.
    timestamp: Timestamp,
    unsent: Bytes,
    remaining_bytes: u64,
    hash: Sha256,
    /// The list of keys counts as a response that the connection has not read.
    _held: Option<Held>,
}

impl Front {
    pub async fn snapshot(
        &self,
        _: SnapshotRequest,
    ) -> Result<BoxStream<'static, Result<SnapshotResponse>>> {
        let node = &self.node;
        self.require_root().await?;
        let list_bytes = node.state.read().index.keys().len() * size_of::<Entry>();
        self.requester.reservation.reserve(list_bytes).await;
        let held = self.requester.reservation.settle(list_bytes);
        node.barrier().await?;
        let (revision, timestamp, leases, policy) = {
            let state = node.state.read();
            let leases = state.index.committed_leases(state.head.key.position);
            (
                state.head.revision,
                state.snapshot,
                leases,
                state.policy.clone(),
            )
        };
        // The rights count at the revision that is saved.
        policy.rights(&self.identity)?.check_root()?;
        let entries = self.list_all(revision).await?;
        let turn = node.turns.for_response(self.client(), list_bytes).await;
        let mut file = File::plan(Contents {
            revision,
            entries,
            leases,
            policy: &policy,
        });
        drop(turn);
        if file.bytes > SNAPSHOT_BYTES_MAX {
            let reason = format!(
                "yadkv: the snapshot would have {} MiB, and etcd supports at most {} MiB: back the keyspace up with `yadkv backup`",
                file.bytes >> 20,
                SNAPSHOT_BYTES_MAX >> 20
            );
            return Err(Error::relayed(Code::FAILED_PRECONDITION, reason));
        }
        let transfer = Transfer {
            front: self.clone(),
            revision,
            timestamp,
            unsent: std::mem::take(&mut file.beginning).into(),
            remaining_bytes: file.bytes,
            hash: Sha256::new(),
            file,
            _held: held,
        };
        let responses = stream::try_unfold(Some(transfer), |transfer| async move {
            let Some(mut transfer) = transfer else {
                return Ok(None);
            };
            let is_last = transfer.remaining_bytes == 0;
            let response = transfer.next().await?;
            Ok(Some((response, Some(transfer).filter(|_| !is_last))))
        });
        // The stream of a client that stops reading is not polled, so its barrier expires.
        let node = node.clone();
        Ok(responses
            .take_until(async move { node.hold_back_gc(timestamp).await })
            .boxed())
    }

    async fn list_all(&self, revision: Revision) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut after: Option<Key> = None;
        loop {
            let _turn = self.node.turns.take(self.client(), 1).await;
            let state = self.node.state.read();
            // The index may have lost versions that the rest of the walk should see.
            if revision.next() < state.head.cleaning {
                let reason = "yadkv: a compaction has overtaken the snapshot: try again";
                return Err(Error::relayed(Code::UNAVAILABLE, reason));
            }
            let keys = state
                .index
                .keys()
                .walk_with_deletions(after.as_deref(), revision);
            let mut last = None;
            for (key, version) in keys.take(VISITS_PER_LOCK) {
                entries.extend(version.map(|version| Entry::new(key, version)));
                last = Some(key);
            }
            after = last.cloned();
            if after.is_none() {
                return Ok(entries);
            }
        }
    }
}

impl Transfer {
    /// Returns the next part of the file, or after all of them its hash.
    async fn next(&mut self) -> Result<SnapshotResponse> {
        let node = &self.front.node;
        let mut response = SnapshotResponse {
            header: node.header(self.revision),
            ..SnapshotResponse::default()
        };
        if self.remaining_bytes == 0 {
            response.blob = self.hash.finalize_reset().to_vec().into();
            return Ok(response);
        }
        if self.unsent.is_empty() {
            let pages = match self.file.keys.next_run(RUN_BYTES) {
                Some(run) => {
                    let entries = Vec::from_iter(&run.entries);
                    run.write(node.read_values(self.timestamp, &entries).await?)
                }
                None => std::mem::take(&mut self.file.ending),
            };
            assert!(!pages.is_empty(), "the file has the planned size");
            self.unsent = pages.into();
        }
        response.blob = self.unsent.split_to(BLOB_BYTES.min(self.unsent.len()));
        self.hash.update(&response.blob);
        self.remaining_bytes -= response.blob.len() as u64;
        response.remaining_bytes = self.remaining_bytes;
        Ok(response)
    }
}
