//! The inputs and outputs of a Raft worker.
//!
//! Services, the transport, apply and PD produce [`Input`]s. The worker's driver executes each
//! [`Round`] and its [`Effects`]. Only a round's `send_now` and `effects` may be released before
//! its batch is written.

use super::apply::queue::ApplyTask;
use super::apply::{Progress, SplitPeer};
use super::consistency_check::DigestTask;
use super::consistency_check::compare::DigestReply;
use super::consistency_check::report::Report;
use super::inspect::Inspection;
use super::read::ConfirmedRead;
use super::snapshot::install::{LifecycleDone, LifecycleTask};
use super::snapshot::receive::StagedSnapshot;
use super::snapshot::send::SendTask;
use super::split::size_check::{SizeCheck, SizeCheckResult};
use super::split::size_tracker::SizeTracker;
use super::stats::RaftStats;
use super::task::{AllocatedSplit, CheckTask, ReadTask, SplitIdRequest, SplitTask, WriteTask};
use crate::closed_ts::round::ClosingRound;
use crate::config::Config;
use crate::health::disk_space::DiskSpace;
use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::responder::Responder;
use std::collections::BTreeSet;
use std::sync::Arc;
use yadkv_engine::{Engine, WriteBatch};
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::{Peer, Region, RegionEpoch};
use yadkv_proto::pdpb::{ChangePeer, RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::Envelope;

/// A split to report to PD. Completes with [`TaskResult::SplitReported`].
#[derive(Debug)]
pub struct SplitReport {
    /// The parent region.
    pub region: RegionId,
    /// Its epoch version after the split.
    pub version: u64,
    /// All resulting descriptors.
    pub regions: Vec<Region>,
}

/// A background size check. Completes with [`TaskResult::SizeChecked`].
#[derive(Debug)]
pub struct SizeCheckTask {
    pub region: Region,
    pub clock_ms: u64,
    pub check: SizeCheck,
}

impl SizeCheckTask {
    /// Runs the check. An exact one blocks while it scans the whole region.
    pub fn run(&self, engine: &Arc<dyn Engine>) -> yadkv_engine::Result<Input> {
        let region = RegionId(self.region.id);
        let version = self.region.region_epoch.map_or(0, |epoch| epoch.version);
        let found = self
            .check
            .run(engine, &KeyRange::of(&self.region), self.clock_ms)?;
        Ok(Input::Task(TaskResult::SizeChecked(region, version, found)))
    }
}

/// A request to be notified once an applied index is durable in the data engine.
#[derive(Clone, Copy, Debug)]
pub struct FlushRequest {
    pub region: RegionId,
    pub index: Index,
    /// True if the region's log is too long to wait for the next regular memtable flush.
    pub is_urgent: bool,
}

/// A membership change from PD.
#[derive(Debug)]
pub struct ConfChangeTask {
    /// The expected epoch. The task is ignored if it differs.
    pub epoch: RegionEpoch,
    /// The changes to make atomically. An empty list leaves the joint state.
    pub changes: Vec<ChangePeer>,
}

impl ConfChangeTask {
    /// Extracts the task from a region heartbeat response.
    pub fn from_heartbeat(response: &RegionHeartbeatResponse) -> Option<Self> {
        let changes = match (&response.change_peer_v2, &response.change_peer) {
            (Some(several), _) => several.changes.clone(),
            (None, Some(one)) => vec![*one],
            (None, None) => return None,
        };
        Some(Self {
            epoch: response.region_epoch?,
            changes,
        })
    }
}

/// A request from PD to merge a region into its neighbour.
#[derive(Clone, Debug)]
pub struct MergeTask {
    /// The expected epoch. The task is ignored if it differs.
    pub epoch: RegionEpoch,
    /// The expected descriptor of the target.
    pub target: Region,
}

impl MergeTask {
    /// Extracts the task from a region heartbeat response.
    pub fn from_heartbeat(response: &RegionHeartbeatResponse) -> Option<Self> {
        Some(Self {
            epoch: response.region_epoch?,
            target: response.merge.clone()?.target?,
        })
    }
}

/// A merge source's request that the target peer on the same store propose `CommitMerge`.
#[derive(Clone, Debug)]
pub struct CommitMergeRequest {
    pub target: RegionId,
    /// The epoch that the target must have.
    pub expected: RegionEpoch,
    /// The source's descriptor after `PrepareMerge`.
    pub source: Region,
    /// The index of `PrepareMerge`, which is applied on this store.
    pub commit: Index,
    /// The source's size estimate.
    pub size: SizeTracker,
}

impl CommitMergeRequest {
    pub fn source_id(&self) -> RegionId {
        RegionId(self.source.id)
    }
}

/// A request from PD to split a hot region. The leader chooses the split key.
#[derive(Clone, Copy, Debug)]
pub struct LoadSplitTask {
    /// The expected epoch. The task is ignored if it differs.
    pub epoch: RegionEpoch,
}

impl LoadSplitTask {
    /// Extracts the task from a region heartbeat response.
    pub fn from_heartbeat(response: &RegionHeartbeatResponse) -> Option<Self> {
        let split = response.split_region.as_ref()?;
        let epoch = response.region_epoch?;
        split.keys.is_empty().then_some(Self { epoch })
    }
}

/// All inputs of a worker.
#[derive(Debug)]
pub enum Input {
    /// One tick of Raft time has passed (missed ticks count once).
    Tick,
    /// Start a closing round.
    Close(ClosingRound),
    /// A Raft message from another store.
    Raft(Envelope),
    Write(WriteTask),
    /// A read that needs ReadIndex.
    Read(ReadTask),
    /// Split a region at the given keys.
    Split(SplitTask),
    /// Run a consistency check.
    CheckConsistency(CheckTask),
    /// Entries were applied.
    Applied(Vec<Progress>),
    Admin(RegionId, AdminInput),
    Task(TaskResult),
    Lifecycle(LifecycleInput),
    Store(StoreInput),
}

/// An order or a report for one peer, which wakes up to act on it.
#[derive(Debug)]
pub enum AdminInput {
    TransferLeader(Peer),
    ChangePeers(ConfChangeTask),
    /// Split a hot region into parts of equal load.
    LoadSplit(LoadSplitTask),
    /// PD has allocated the ids for a split.
    SplitIds(AllocatedSplit),
    /// Merge a region into its neighbour.
    Merge(MergeTask),
    /// Absorb a prepared merge source.
    CommitMerge(Box<CommitMergeRequest>),
    /// Much of a region's data has expired.
    Expired,
    /// Sending a snapshot has finished.
    SnapshotSent {
        to: PeerId,
        /// True if the receiver installed it.
        arrived: bool,
    },
}

/// The result of a background task. It does not wake a hibernating peer.
#[derive(Debug)]
pub enum TaskResult {
    /// The data engine is durable up to these applied indexes.
    Durable(Vec<(RegionId, Index)>),
    /// A size check that started at this epoch version has finished.
    SizeChecked(RegionId, u64, SizeCheckResult),
    /// The report of the split to this epoch version has reached PD or has failed.
    SplitReported(RegionId, u64),
    /// The local digest for a consistency check is ready.
    Digested(DigestTask, DigestReply),
}

/// An input that may lead to the creation, replacement or destruction of peers.
#[derive(Debug)]
pub enum LifecycleInput {
    /// Create the bootstrap regions that PD assigned. Existing ones are skipped.
    Bootstrap(Vec<Region>),
    /// Start the peers that a split on another worker created.
    StartSplitPeers(Vec<SplitPeer>),
    /// A snapshot has been received completely and staged.
    Snapshot(Box<StagedSnapshot>),
    /// Release a replica whose region has been merged away.
    ReleaseSource {
        region: RegionId,
        /// The local replicas that a snapshot will replace: its own region and those merged into
        /// it.
        replaced: Arc<[RegionId]>,
    },
    /// Snapshots have been installed or peers destroyed.
    Done(Vec<LifecycleDone>),
    /// PD's descriptor of a region, as of the given time or later.
    Located(Region, Moment),
    /// All keys of the replica are in newer regions that have shown live quorums since the lookup began. It
    /// precedes the lookup's other result.
    Superseded(RegionLookup),
    /// PD does not know the region. The given region now contains its start key.
    RegionGone(RegionId, Region),
}

/// An input that concerns all peers of a store.
#[derive(Debug)]
pub enum StoreInput {
    /// The complete set of regions whose local data may be corrupt.
    Corrupt(BTreeSet<RegionId>),
    DiskSpace(DiskSpace),
    /// A disk stall has begun or ended.
    DiskStalled(bool),
    /// The store is shutting down, so its leaders transfer leadership.
    EvictLeaders,
    /// Validated settings for [`Config::update_online`].
    Configure(Box<Config>),
    Inspect(Inspection),
    /// The Raft logs are large: compact them as far as possible.
    CompactLogs {
        /// The bytes that one log may keep for a lagging peer.
        share: u64,
    },
    /// PD has a new leader: report every region that this store leads.
    ReportAll,
    /// The transport could not reach a store.
    Unreachable(u64),
}

impl Input {
    /// Returns the responder of a client's read or write.
    pub fn responder(&self) -> Option<&Responder> {
        match self {
            Self::Write(task) => Some(&task.responder),
            Self::Read(task) => Some(&task.responder),
            _ => None,
        }
    }

    /// Rejects a request because the worker's inbox is full.
    pub fn reject_busy(self) {
        self.reject(region_error::busy("the region's inbox is full"));
    }

    /// Rejects a request without executing it, because the store is shutting down.
    pub fn reject_stopping(self) {
        self.reject(region_error::shutting_down());
    }

    /// Responds with a region error, if the input has a waiting caller.
    pub fn reject(self, error: errorpb::Error) {
        match self {
            Self::Write(task) => task.responder.reject(error),
            Self::Read(task) => task.responder.reject(error),
            Self::Split(task) => task.responder.reject(error),
            Self::CheckConsistency(task) => task.responder.reject(error),
            Self::Lifecycle(LifecycleInput::Snapshot(received)) => received.reject(error.message),
            Self::Admin(_, AdminInput::SplitIds(task)) => {
                if let Some(responder) = task.responder {
                    responder.reject(error);
                }
            }
            _ => {}
        }
    }
}

/// One Raft `Ready` iteration over all regions touched since the previous one.
#[derive(Debug, Default)]
pub struct Round {
    /// The batch for the log engine.
    pub batch: WriteBatch,
    /// True if the batch needs an fsync.
    pub must_sync: bool,
    /// Messages that may be sent before the write.
    pub send_now: Vec<Envelope>,
    /// The Readies whose entries or hard states are in the batch, or that wait behind earlier ones.
    pub(crate) readies: Vec<(RegionId, yadkv_consensus::Ready)>,
    /// Effects that do not depend on the write.
    pub effects: Effects,
}

impl Round {
    /// Returns the number of regions with something to persist.
    pub fn regions(&self) -> usize {
        self.readies.len()
    }
}

/// A request for PD's descriptor of a region.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionLookup {
    pub region: RegionId,
    /// The local replica's range and epoch.
    pub range: KeyRange,
    pub epoch: RegionEpoch,
    /// The time of the request.
    pub asked: Moment,
}

impl RegionLookup {
    pub fn of(view: &RegionView, asked: Moment) -> Self {
        Self {
            region: view.id(),
            range: view.range().clone(),
            epoch: view.region().region_epoch.unwrap_or_default(),
            asked,
        }
    }
}

/// The work that a worker asks its driver to do, which [`Effects::route`] hands out.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to other stores.
    pub send: Vec<Envelope>,
    /// Committed entries.
    pub apply: Vec<ApplyTask>,
    /// Reads that may be served now.
    pub reads: Vec<ConfirmedRead>,
    /// Requests for split ids from PD.
    pub ids: Vec<SplitIdRequest>,
    /// Splits to report to PD.
    pub split_reports: Vec<SplitReport>,
    /// Each completes with [`TaskResult::Durable`]. Must not be dropped.
    pub flush: Vec<FlushRequest>,
    pub size_checks: Vec<SizeCheckTask>,
    /// Digests to compute for consistency checks. May be dropped.
    pub digests: Vec<DigestTask>,
    /// Finished consistency checks.
    pub checks: Vec<Report>,
    /// Peers from a split that belong to other workers. Must not be dropped.
    pub split_peers: Vec<SplitPeer>,
    pub snapshots: Vec<SendTask>,
    /// Snapshots to install and peers to destroy, after all earlier apply tasks. Must not be
    /// dropped. Completes with [`LifecycleInput::Done`].
    pub lifecycle_tasks: Vec<LifecycleTask>,
    /// Requests from merge sources to their local targets. May be dropped.
    pub merges: Vec<CommitMergeRequest>,
    /// Arguments of [`LifecycleInput::ReleaseSource`]. May be dropped.
    pub releases: Vec<(RegionId, Arc<[RegionId]>)>,
    /// Replicas for apply to drop, after all earlier apply tasks.
    pub forget: Vec<RegionId>,
    /// Lifecycle tasks whose completion the worker has processed, to be passed on to apply.
    pub lifecycle_acks: Vec<RegionId>,
    /// Region lookups. PD's response arrives as [`LifecycleInput::Located`] or [`LifecycleInput::RegionGone`].
    pub lookups: Vec<RegionLookup>,
    /// Region heartbeats for PD.
    pub heartbeats: Vec<RegionHeartbeatRequest>,
    pub stats: RaftStats,
}
