//! Verifies and stages an incoming snapshot.
//!
//! The data engine is untouched until all chunks have been verified. A reordered chunk, a wrong
//! checksum or a key outside the region aborts the transfer and discards the staged files.

use super::FORMAT;
use crate::region::history::{Marks, rows};
use crate::region::layout;
use crate::region::registry::RegionRegistry;
use crate::region::view::RegionView;
use std::sync::Arc;
use yadkv_consensus::{ChunkDecoder, ChunkError};
use yadkv_engine::{ColumnFamily, Ingest, IngestWriter};
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::storagepb::AppliedRecord;
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotHead, SnapshotPairs};

pub(crate) const LAST_COPY: &str =
    "the local replica also has keys of another region, which has not shown a live quorum yet";

/// The reason for rejecting a snapshot. The sender receives the message.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The snapshot is corrupt or misaddressed.
    #[error("{0}")]
    Malformed(String),
    /// The snapshot conflicts with a local region. A retry may succeed.
    #[error("{0}")]
    Conflict(String),
    /// Staging failed.
    #[error(transparent)]
    Engine(#[from] yadkv_engine::Error),
}

impl From<ChunkError> for ReceiveError {
    fn from(error: ChunkError) -> Self {
        Self::Malformed(error.to_string())
    }
}

fn malformed(reason: impl Into<String>) -> ReceiveError {
    ReceiveError::Malformed(reason.into())
}

/// A validated snapshot header.
#[derive(Clone, Debug)]
pub struct Header {
    /// The receiver.
    pub to: Peer,
    /// The sender's term.
    pub term: u64,
    pub region: Region,
    pub applied: AppliedRecord,
    /// The regions that have been merged into this one.
    pub merged: Vec<u64>,
    pub marks: Marks,
}

impl Header {
    /// Checks that a snapshot is for this store, and complete.
    pub fn check(
        head: SnapshotHead,
        cluster: ClusterId,
        store: StoreId,
    ) -> Result<Self, ReceiveError> {
        if head.format != FORMAT {
            let reason = format!("snapshot format {} is not known here", head.format);
            return Err(malformed(reason + " (1): upgrade this store"));
        }
        if head.cluster_id != cluster.0 {
            let reason = format!("snapshot of cluster {}, this is {cluster}", head.cluster_id);
            return Err(malformed(reason));
        }
        let (Some(to), Some(region), Some(applied)) = (head.to, head.region, head.applied) else {
            return Err(malformed("incomplete snapshot header"));
        };
        if to.store_id != store.0 {
            let reason = format!("snapshot for store {}, this is {store}", to.store_id);
            return Err(malformed(reason));
        }
        // The header becomes the descriptor and the start of the log. A bad one must fail here, while the old
        // replica still exists.
        let member = region.peers.contains(&to);
        let sound = member && region.id != 0 && region.region_epoch.is_some();
        let ordered = region.end_key.is_empty() || region.start_key < region.end_key;
        if !sound || !ordered || applied.index == 0 || applied.term == 0 || applied.term > head.term
        {
            return Err(malformed("inconsistent snapshot header"));
        }
        Ok(Self {
            to,
            term: head.term,
            region,
            applied,
            merged: head.merged,
            marks: Marks(head.marks),
        })
    }

    /// Returns a name for the staged file set that is unique among concurrent snapshots.
    pub fn staging_name(&self) -> String {
        let peer = self.to.id;
        let term = self.applied.term;
        let index = self.applied.index;
        format!("{}-{peer}-{term}-{index}", self.region.id)
    }

    /// Returns the local replicas of which the snapshot would delete keys that may exist nowhere else.
    pub fn endangered_replicas(
        &self,
        registry: &RegionRegistry,
        now: Moment,
    ) -> Vec<Arc<RegionView>> {
        let range = KeyRange::of(&self.region);
        let replaced = self.merged.iter().chain([&self.region.id]);
        let views = replaced.filter_map(|id| registry.get(RegionId(*id)));
        views
            // Within its own range the snapshot has newer data. Outside it, only a live quorum elsewhere has.
            .filter(|view| !range.covers(view.range()) && !view.lifecycle().is_superseded(now))
            .collect()
    }

    /// Fails early if the snapshot cannot be installed now, for example because its range overlaps a local region
    /// that has not been merged into this one.
    pub fn check_conflicts(
        &self,
        registry: &RegionRegistry,
        now: Moment,
    ) -> Result<(), ReceiveError> {
        if !self.endangered_replicas(registry, now).is_empty() {
            return Err(ReceiveError::Conflict(LAST_COPY.into()));
        }
        let range = KeyRange::of(&self.region);
        let views = registry.all();
        let other = views
            .iter()
            .filter(|view| view.region().id != self.region.id && view.range().overlaps(&range))
            .find(|view| !self.merged.contains(&view.region().id));
        match other {
            Some(view) => Err(ReceiveError::Conflict(format!(
                "the range overlaps local region {}",
                view.id().0
            ))),
            None => Ok(()),
        }
    }
}

/// A snapshot that is arriving.
pub struct SnapshotReceiver<'a> {
    range: KeyRange,
    stage: Box<dyn IngestWriter + 'a>,
    opener: ChunkDecoder,
}

impl<'a> SnapshotReceiver<'a> {
    /// Begins to stage, after the first chunk.
    pub fn begin(ingester: &'a dyn Ingest, head: &Header) -> Result<Self, ReceiveError> {
        Ok(Self {
            range: KeyRange::of(&head.region),
            stage: ingester.stage(&head.staging_name())?,
            opener: ChunkDecoder::default(),
        })
    }

    /// Stages a chunk and returns whether it was the last.
    pub fn add_chunk(&mut self, chunk: SnapshotChunk) -> Result<bool, ReceiveError> {
        let Some(pairs) = self.opener.decode(chunk)? else {
            return Ok(true);
        };
        let family = layout::DATA
            .into_iter()
            .chain([layout::HISTORY])
            .find(|family| u32::from(family.0) == pairs.family);
        let family = family.ok_or_else(|| malformed("unknown column family"))?;
        self.put(family, &pairs)?;
        Ok(false)
    }

    fn put(&mut self, family: ColumnFamily, pairs: &SnapshotPairs) -> Result<(), ReceiveError> {
        for pair in &pairs.pairs {
            let is_inside = match family {
                layout::HISTORY => {
                    rows::parse(&pair.key).is_some_and(|(key, _)| self.range.contains(&key))
                }
                _ => self.range.contains(&pair.key),
            };
            // All regions share the engine, so this row would overwrite another region's.
            if !is_inside {
                return Err(malformed("a key is outside the region"));
            }
            self.stage.put(family, &pair.key, &pair.value)?;
        }
        Ok(())
    }

    /// Syncs the staged files after the last chunk.
    pub fn finish(self) -> Result<(), ReceiveError> {
        // A stream that was cut between two chunks has only valid checksums.
        if !self.opener.is_finished() {
            return Err(malformed("the last chunk is missing"));
        }
        Ok(self.stage.finish()?)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// Installed or not needed. The staged files may be discarded.
    Done,
    /// Rejected for this reason. The staged files may be discarded.
    Rejected(String),
    /// The store is shutting down. Recovery may need the staged files.
    Stopped,
}

impl SnapshotOutcome {
    /// Returns the error message for the sender, which is empty on success.
    pub fn into_message(self) -> String {
        match self {
            Self::Done => String::new(),
            Self::Rejected(reason) => reason,
            Self::Stopped => "the store is shutting down".into(),
        }
    }
}

pub type Notify = Box<dyn FnOnce(SnapshotOutcome) + Send>;

/// A completely staged snapshot. Dropping it reports [`SnapshotOutcome::Stopped`].
pub struct StagedSnapshot {
    pub header: Header,
    /// The released local merge sources, which the installation destroys.
    pub(crate) replaced: Vec<RegionId>,
    notify: Option<Notify>,
}

impl std::fmt::Debug for StagedSnapshot {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.header.fmt(formatter)
    }
}

impl StagedSnapshot {
    pub fn new(head: Header, notify: Notify) -> Self {
        Self {
            header: head,
            replaced: Vec::new(),
            notify: Some(notify),
        }
    }

    pub fn reject(self, reason: String) {
        self.complete(SnapshotOutcome::Rejected(reason));
    }

    /// Reports that the snapshot is installed or not needed.
    pub fn done(self) {
        self.complete(SnapshotOutcome::Done);
    }

    fn complete(mut self, outcome: SnapshotOutcome) {
        if let Some(notify) = self.notify.take() {
            notify(outcome);
        }
    }
}

impl Drop for StagedSnapshot {
    fn drop(&mut self) {
        if let Some(notify) = self.notify.take() {
            notify(SnapshotOutcome::Stopped);
        }
    }
}
