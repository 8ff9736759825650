//! The events and network messages that the scheduler delivers.

use crate::model::machine::Machine;
use bytes::Bytes;
use yadkv_client::runtime::CallError;
use yadkv_proto::api::{PdRequest, PdResponse, StoreRequest, StoreResponse};
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::Peer;
use yadkv_proto::pdpb::RegionHeartbeatResponse;
use yadkv_proto::yadkvpb::{Envelope, JoinMemberResponse, SnapshotChunk};
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{ConfChangeTask, Input, MergeTask, SizeCheckTask};
use yadkv_storage_core::raftstore::snapshot::send::SendTask;

/// An entry of the event queue.
#[derive(Debug)]
pub enum Event {
    /// A step of a store, with its number and boot id.
    Store(usize, u64, StoreEvent),
    /// A step of a PD member, with its number and boot id.
    Pd(usize, u64, PdEvent),
    /// A message arrives.
    Arrive(Machine, Box<Message>),
    /// An RPC response arrives.
    Response(u64, RpcResult),
    /// An RPC times out.
    TimedOut(u64),
    /// A sleeping task wakes.
    Wake(Machine, u64),
    /// A step of the nemesis.
    Nemesis(crate::model::fault::Step),
}

impl Event {
    pub(crate) fn machine(&self) -> Option<Machine> {
        match self {
            Self::Store(number, ..) => Some(Machine::Store(*number)),
            Self::Pd(number, ..) => Some(Machine::Pd(*number)),
            Self::Arrive(machine, _) | Self::Wake(machine, _) => Some(*machine),
            _ => None,
        }
    }
}

/// A step of a store's process.
#[derive(Debug)]
pub enum StoreEvent {
    /// The store has its id and opens its regions.
    Open,
    /// A worker's tick is due.
    Tick(usize),
    /// A worker drains its inbox and collects its `Ready`s.
    Loop(usize),
    /// A worker's batch reaches the log file.
    LogWritten(usize),
    /// A worker's batch reaches the disk.
    LogSynced(usize),
    /// A worker's background sync has finished, covering this many batches.
    SyncEnded(usize, u64),
    /// An apply thread builds a batch from its queue.
    ApplyPrepare(usize),
    /// The apply batch reaches the data engine.
    ApplyWritten(usize),
    /// An apply thread sends its responses.
    ApplyFinished(usize),
    /// A read or transaction command takes its next step.
    Read(u64),
    /// A PD task sends an input to a region's worker.
    Input(RegionId, Box<Input>),
    /// A PD task sends each worker its input.
    Broadcast(Vec<Input>),
    /// A request is dispatched again after its PD lookup.
    Resubmit(Box<PendingLookup>),
    /// A leader transfer is requested.
    TransferLeader(u64, Peer),
    /// A manual split is requested.
    RequestSplit(u64, Bytes),
    /// A flush has made these applied indexes durable.
    Flushed(Vec<(RegionId, Index)>),
    /// A region's size check runs.
    SizeCheck(Box<SizeCheckTask>),
    /// A replica's data is hashed for a consistency check.
    Digest(Box<DigestTask>),
    /// The data engine flushes on its own.
    Flush,
    /// The Raft logs have grown too large.
    CompactLogs,
    /// A membership change is requested.
    ChangePeers(u64, Box<ConfChangeTask>),
    /// A snapshot is read and sent.
    SendSnapshot(Box<SendTask>),
    /// A snapshot transfer times out.
    SnapshotTimeout(SnapshotId),
    /// Snapshot installations and peer destructions take their next step.
    LifecycleStep,
    /// The store polls for corrupt files.
    PollCorruption,
    /// The store deletes corrupt files that no replica needs.
    DeleteCorruptFiles,
    /// The feed takes a step.
    FeedStep,
    /// The oldest scan of the feed takes its next step.
    FeedScan,
    /// A merge is requested.
    Merge(RegionId, Box<MergeTask>),
}

/// A step of a placement driver's process.
#[derive(Debug)]
pub enum PdEvent {
    /// The tick is due.
    Tick,
    /// The member handles its inbox.
    Handle,
    /// The member collects its next `Ready`.
    Round,
    /// The batch reaches the log file.
    LogWritten,
    /// The batch reaches the disk.
    LogSynced,
    /// The state engine is durable up to this index.
    Flushed(Index),
    /// The join request has succeeded.
    Joined(Box<JoinMemberResponse>),
}

/// A network message.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most are the largest")]
pub enum Message {
    /// A Raft message between stores or between PD members.
    Raft(Envelope),
    /// An RPC to a store, with its id and its sender.
    StoreCall(u64, Machine, Box<StoreRequest>),
    /// An RPC to PD, with its id and whether another member has forwarded it.
    PdCall(u64, Box<PdRequest>, bool),
    /// All chunks of a snapshot.
    Snapshot(Box<SnapshotData>),
    /// The result of a snapshot that this machine sent.
    SnapshotEnd(SnapshotId, bool),
    /// Notifies the PD member with this id of its removal.
    Removed(u64),
    /// An operator that the placement driver pushes to a store.
    Operator(Box<RegionHeartbeatResponse>),
}

/// Identifies a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotId {
    pub from: Machine,
    /// The sender's boot id.
    pub boot_id: u64,
    pub region: RegionId,
    /// The receiving peer.
    pub to: PeerId,
    /// A unique number.
    pub id: u64,
}

/// A snapshot in flight.
#[derive(Debug)]
pub struct SnapshotData {
    pub transfer: SnapshotId,
    pub chunks: Vec<SnapshotChunk>,
}

/// The result of an RPC.
#[derive(Debug)]
pub enum RpcResult {
    Store(Box<StoreResponse>),
    Pd(Box<PdResponse>),
    Failed(CallError),
}
