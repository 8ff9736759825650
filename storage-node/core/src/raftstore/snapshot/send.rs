//! Produces the header and chunks of an outgoing snapshot.
//!
//! The descriptor, applied index and data come from one engine snapshot, in which the receiver must
//! be a member. It must also include everything known to be committed by earlier leaders. Otherwise
//! it could predate a merge whose source the receiver has already destroyed.

use super::FORMAT;
use crate::planted::{self, Planted};
use crate::region::history::rows;
use crate::region::layout::{self, LoadError};
use yadkv_consensus::{ChunkEncoder, chunk};
use yadkv_engine::Snapshot;
use yadkv_proto::id::{ClusterId, Index, RegionId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Peer;
use yadkv_proto::storagepb::{AppliedRecord, PeerState, RegionRecord};
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{DataKind, SnapshotChunk, SnapshotHead};

/// A snapshot to send. Completes with `AdminInput::SnapshotSent`.
#[derive(Clone, Debug)]
pub struct SendTask {
    pub region: RegionId,
    pub from: Peer,
    pub to: Peer,
    /// The term in which the sender leads.
    pub term: Term,
    /// The minimum applied index: the commit index when the sender was elected.
    pub min_index: Index,
    /// True if the region lacks a healthy voter until the snapshot has arrived.
    pub is_repair: bool,
}

/// Target chunk size; a chunk has at least one pair. Smaller chunks mean more messages, and larger
/// ones more memory on both sides.
pub const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    /// The data engine failed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// The replica has changed since the request. Raft retries if it still needs a snapshot.
    #[error("{0}")]
    Outdated(&'static str),
}

impl From<yadkv_engine::Error> for SendError {
    fn from(error: yadkv_engine::Error) -> Self {
        Self::Load(error.into())
    }
}

/// A snapshot that is being sent.
pub struct SnapshotSender<'a> {
    view: &'a dyn Snapshot,
    head: SnapshotHead,
    /// Set once the header chunk has been returned.
    header_sent: bool,
    chunker: ChunkEncoder,
}

impl<'a> SnapshotSender<'a> {
    /// Builds the header from the region's records in `view`.
    pub fn begin(
        view: &'a dyn Snapshot,
        cluster: ClusterId,
        task: &SendTask,
    ) -> Result<Self, SendError> {
        // Apply goes on meanwhile. An index from anywhere but this engine snapshot would make the receiver
        // skip entries or repeat them.
        let record: Option<RegionRecord> = layout::load_at(view, &layout::region_key(task.region))?;
        let applied: Option<AppliedRecord> =
            layout::load_at(view, &layout::applied_key(task.region))?;
        let (Some(record), Some(mut applied)) = (record, applied) else {
            return Err(SendError::Outdated("the replica is gone"));
        };
        let own = record.peer.is_some_and(|peer| peer.id == task.from.id);
        // A replica that is installing has partial data, and the header cannot describe a prepared merge.
        if !own || record.state() != PeerState::Normal {
            return Err(SendError::Outdated(
                "the replica was replaced or is not in the normal state",
            ));
        }
        let region = record.region.unwrap_or_default();
        let member = |id: u64| region.peers.iter().find(|peer| peer.id == id).copied();
        let Some(to) = member(task.to.id) else {
            return Err(SendError::Outdated("the receiver is no longer a member"));
        };
        if applied.term > task.term.0 {
            return Err(SendError::Outdated("leadership has changed"));
        }
        if applied.index < task.min_index.0 {
            return Err(SendError::Outdated("the leader is behind in apply"));
        }
        if planted::is(Planted::SnapshotAheadOfData) {
            applied.index += 1;
        }
        let range = KeyRange::of(&region);
        let mut chunker = ChunkEncoder::new(&layout::DATA, range.clone(), CHUNK_BYTES);
        if applied.recording && !planted::is(Planted::HistoryNotSent) {
            add_history(&mut chunker, view, &range, &mut applied)?;
        }
        let head = SnapshotHead {
            format: FORMAT,
            cluster_id: cluster.0,
            from: Some(task.from),
            to: Some(to),
            term: task.term.0,
            region: Some(region),
            applied: Some(applied),
            merged: record.merged,
            marks: record.marks,
            is_repair: task.is_repair,
        };
        Ok(Self {
            view,
            head,
            header_sent: false,
            chunker,
        })
    }

    pub fn head(&self) -> &SnapshotHead {
        &self.head
    }

    /// The next chunk; `None` after the last.
    pub fn next_chunk(&mut self) -> Result<Option<SnapshotChunk>, SendError> {
        if !std::mem::replace(&mut self.header_sent, true) {
            return Ok(Some(chunk::first(self.head.clone())));
        }
        Ok(self.chunker.next(self.view)?)
    }
}

/// Adds a region's rows in each bucket of the history.
fn add_history(
    chunker: &mut ChunkEncoder,
    view: &dyn Snapshot,
    range: &KeyRange,
    applied: &mut AppliedRecord,
) -> Result<(), LoadError> {
    // GC on the receiver may be behind, and would then vouch for rows that it never got.
    let mut sent = Ts(applied.history_from).max(rows::truncated_ts(view)?);
    applied.history_from = sent.0;
    while sent < Ts(applied.changed_ts)
        && let Some(bucket) = rows::bucket_after(view, sent)?
    {
        for kind in DataKind::RAW {
            chunker.push(layout::HISTORY, rows::bounds(bucket, kind, range));
        }
        sent = bucket;
    }
    Ok(())
}
