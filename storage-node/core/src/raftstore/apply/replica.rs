//! Apply's state of a replica, and the results that it reports to the worker.
//!
//! The state includes staged entries. Readers and the worker learn of them only after the batch is
//! written.

use super::error::ApplyError;
use crate::raftstore::consistency_check::CheckSnapshot;
use crate::raftstore::split::measure::Amount;
use crate::raftstore::split::size_tracker::{Deleted, SizeTracker};
use crate::region::expirations::Expirations;
use crate::region::history::Marks;
use crate::region::layout::{self, FORMAT};
use crate::region::records;
use crate::region::records::ApplyState;
use bytes::Bytes;
use prost::Message;
use yadkv_consensus::{ConfChange, Origin};
use yadkv_engine::Engine;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::storagepb::{Merging, PeerState, RegionRecord};

/// A peer that a split created. Its records are already on disk.
#[derive(Debug)]
pub struct SplitPeer {
    pub region: Region,
    pub origin: Origin,
    /// True if the parent peer is the leader, so that the new peer campaigns immediately.
    pub campaign: bool,
    pub size: SizeTracker,
}

/// A region's apply results since its previous report.
#[derive(Clone, Debug, PartialEq)]
pub struct Progress {
    pub applied: ApplyState,
    pub written: Amount,
    pub expirations: Expirations,
    pub deleted: Deleted,
    /// The total size of the applied entries.
    pub consumed: u64,
    /// Descriptor changes, oldest first.
    pub changes: Vec<Change>,
    /// The log may be truncated to this index once the data engine is durable up to it.
    pub truncate: Option<Index>,
    /// The snapshot for a consistency check, if the last entry requested one.
    pub check: Option<Box<CheckSnapshot>>,
}

/// A change of the descriptor that was applied.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Split(SplitResult),
    ConfChange(ConfChangeResult),
    MergePrepared(Region, Merging),
    MergeRolledBack(Region),
    /// This region has absorbed a merge source.
    Merged(MergeResult),
    /// This region was the source of a committed merge. Its tombstone is written, and its data
    /// belongs to the target.
    Absorbed(Region),
}

/// The target's result of a committed merge.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeResult {
    /// The new descriptor.
    pub region: Region,
    pub source: RegionId,
    /// The index of `PrepareMerge` in the source's log.
    pub prepared: Index,
    /// The most recently merged sources.
    pub merged: Vec<u64>,
}

/// An applied membership change.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfChangeResult {
    /// The new descriptor. If it lacks the local peer, that peer's data is already deleted.
    pub region: Region,
    /// The change for the Raft node.
    pub change: ConfChange,
}

/// A split that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct SplitResult {
    pub index: Index,
    /// The parent's new descriptor.
    pub region: Region,
    /// The new regions, in key order.
    pub children: Vec<Region>,
    /// The new regions to start on this store. It excludes those that already have a record, such
    /// as a tombstone.
    pub created: Vec<RegionId>,
}

impl Progress {
    /// Merges a later report into this one.
    pub fn absorb(&mut self, later: Self) {
        self.applied = later.applied;
        self.written += later.written;
        self.expirations.absorb(later.expirations);
        self.deleted += later.deleted;
        self.consumed += later.consumed;
        self.changes.extend(later.changes);
        self.truncate = self.truncate.max(later.truncate);
        self.check = later.check.or(self.check.take());
    }
}

impl Change {
    /// Returns the descriptor after the change.
    pub fn region(&self) -> &Region {
        match self {
            Self::Split(done) => &done.region,
            Self::ConfChange(done) => &done.region,
            Self::Merged(done) => &done.region,
            Self::MergePrepared(region, _)
            | Self::MergeRolledBack(region)
            | Self::Absorbed(region) => region,
        }
    }
}

impl SplitResult {
    /// Returns the peers to start on this store, each with the size estimate `size`.
    pub fn created(self, campaign: bool, size: SizeTracker) -> impl Iterator<Item = SplitPeer> {
        let origin = Origin {
            parent: RegionId(self.region.id),
            index: self.index,
        };
        let created = self.created;
        let parts = self.children.into_iter();
        let here = parts.filter(move |part| created.contains(&RegionId(part.id)));
        here.map(move |region| SplitPeer {
            region,
            origin,
            campaign,
            size: size.clone(),
        })
    }

    /// Returns all resulting descriptors, in key order.
    pub fn regions(&self) -> Vec<Region> {
        let mut regions = self.children.clone();
        regions.push(self.region.clone());
        regions
    }
}

#[derive(Clone)]
pub(super) struct Replica {
    pub(super) applied: ApplyState,
    pub(super) region: Region,
    /// The local peer.
    pub(super) peer: Peer,
    /// The prepared merge, if any.
    pub(super) merging: Option<Merging>,
    /// The most recently merged sources, oldest first.
    pub(super) merged: Vec<u64>,
    pub(super) marks: Marks,
    /// Set once an entry has needed corrupt data. No further entry is applied.
    pub(super) halted: bool,
    /// Set once the region has been merged into another one.
    pub(super) absorbed: bool,
    pub(super) written: Amount,
    pub(super) expirations: Expirations,
    pub(super) deleted: Deleted,
    pub(super) consumed: u64,
    pub(super) changes: Vec<Change>,
    pub(super) truncate: Option<Index>,
    /// A consistency check, which is the region's last entry in the batch.
    pub(super) check: Option<Box<PendingCheck>>,
}

#[derive(Clone)]
pub(super) struct PendingCheck {
    pub(super) region: Region,
    pub(super) index: Index,
    /// The peer that compares the digests.
    pub(super) asked_by: PeerId,
}

impl Replica {
    pub(super) fn load(engine: &dyn Engine, id: RegionId) -> Result<Self, ApplyError> {
        let applied = records::load_apply_state(engine, id)?.ok_or(ApplyError::Unknown(id))?;
        let record: RegionRecord =
            layout::load(engine, &layout::region_key(id))?.ok_or(ApplyError::Unknown(id))?;
        if !layout::is_active(&record) {
            return Err(ApplyError::Unknown(id));
        }
        Ok(Self {
            applied,
            region: record.region.unwrap_or_default(),
            peer: record.peer.unwrap_or_default(),
            merging: record.merging,
            merged: record.merged,
            marks: Marks(record.marks),
            halted: record.halted,
            absorbed: false,
            written: Amount::default(),
            expirations: Expirations::default(),
            deleted: Deleted::default(),
            consumed: 0,
            changes: Vec::new(),
            truncate: None,
            check: None,
        })
    }

    pub(super) fn version(&self) -> u64 {
        self.region
            .region_epoch
            .as_ref()
            .map_or(0, |epoch| epoch.version)
    }

    /// Encodes the `RegionRecord` of a live replica.
    pub(super) fn record(&self) -> Bytes {
        let state = match self.merging {
            Some(_) => PeerState::Merging,
            None => PeerState::Normal,
        };
        RegionRecord {
            format: FORMAT,
            region: Some(self.region.clone()),
            peer: Some(self.peer),
            state: state as i32,
            merging: self.merging.clone(),
            merged: self.merged.clone(),
            marks: self.marks.0.clone(),
            halted: self.halted,
            ..RegionRecord::default()
        }
        .encode_to_vec()
        .into()
    }

    /// Returns whether the local peer has been removed or the region merged away.
    pub(super) fn is_removed(&self) -> bool {
        self.absorbed || self.region.peers.iter().all(|peer| peer.id != self.peer.id)
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::of(&self.region)
    }

    pub(super) fn take_progress(&mut self) -> Progress {
        Progress {
            applied: self.applied,
            written: std::mem::take(&mut self.written),
            expirations: std::mem::take(&mut self.expirations),
            deleted: std::mem::take(&mut self.deleted),
            consumed: std::mem::take(&mut self.consumed),
            changes: std::mem::take(&mut self.changes),
            truncate: self.truncate.take(),
            check: None,
        }
    }
}
