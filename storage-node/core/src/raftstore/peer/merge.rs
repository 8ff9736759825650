//! Region merge on the source and target peers.
//!
//! 1. The source leader holds back writes until all its entries are applied locally and persisted
//!    on every replica. It then proposes `PrepareMerge`.
//! 2. It gives up its lease before any peer can learn that the entry is committed, because the
//!    target may then take over the range at any time. Once the entry is applied, the source
//!    rejects all requests.
//! 3. On every store, the source peer keeps asking the local target peer to commit the merge.
//! 4. The target leader proposes `CommitMerge`.
//!
//! If the target's epoch changes first, the merge can never commit. The source leader proposes
//! `RollbackMerge` when it sees that, or when a follower reports it.

use super::peer_core::PeerCore;
use crate::planted::{self, Planted};
use crate::raftstore::apply::{Change, MergeResult};
use crate::raftstore::message::{CommitMergeRequest, Effects, MergeTask};
use crate::raftstore::split::size_tracker::SizeTracker;
use crate::request::region_error;
use std::time::Duration;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Envelope, PrepareMerge, RollbackMerge};

/// The time for which writes are held back before the request is dropped. PD then sends it again.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// PD's request, while the source waits for its entries to reach every replica.
struct Requested {
    since: Moment,
    task: MergeTask,
}

/// A merge entry that is proposed and not yet applied.
#[derive(Clone, Copy)]
struct Proposed {
    index: Index,
    is_prepare: bool,
}

/// The local source that waits for this target.
struct WaitingSource {
    region: RegionId,
    /// The index of its `PrepareMerge`.
    prepared: Index,
    size: SizeTracker,
}

#[derive(Default)]
pub(crate) struct MergeState {
    requested: Option<Box<Requested>>,
    proposed: Option<Proposed>,
    /// The applied `PrepareMerge` of this region.
    prepared: Option<Box<Merging>>,
    /// Set once the region has been merged away.
    absorbed: bool,
    source: Option<Box<WaitingSource>>,
}

impl MergeState {
    pub(super) fn new(prepared: Option<Merging>) -> Self {
        Self {
            prepared: prepared.map(Box::new),
            ..Self::default()
        }
    }

    pub(super) fn holds_writes(&self) -> bool {
        self.requested.is_some() || self.proposed.is_some() || self.prepared.is_some()
    }

    pub(super) fn is_absorbed(&self) -> bool {
        self.absorbed
    }

    pub(super) fn prepared(&self) -> Option<&Merging> {
        self.prepared.as_deref()
    }

    pub(super) fn on_requested(&mut self, task: MergeTask, now: Moment) {
        self.requested = Some(Box::new(Requested { since: now, task }));
    }

    pub(super) fn on_prepared(&mut self, merging: Merging) {
        self.requested = None;
        self.prepared = Some(Box::new(merging));
    }

    pub(super) fn on_rolled_back(&mut self) {
        self.prepared = None;
    }

    pub(super) fn on_source_waiting(&mut self, request: &CommitMergeRequest) {
        self.source = Some(Box::new(WaitingSource {
            region: request.source_id(),
            prepared: request.commit,
            size: request.size.clone(),
        }));
    }

    /// Returns the size of the source that has been merged, if it is the one that was waiting.
    pub(super) fn take_source_size(&mut self, done: &MergeResult) -> Option<SizeTracker> {
        let source = self.source.take()?;
        (source.region == done.source && source.prepared == done.prepared).then_some(source.size)
    }

    /// Proposes `PrepareMerge` once all earlier entries are on every replica.
    pub(super) fn prepare(&mut self, core: &mut PeerCore, now: Now) {
        let Some(Requested { since, task }) = self.requested.as_deref() else {
            return;
        };
        let same = core.view.region().region_epoch == Some(task.epoch);
        if !same || !core.is_leader() || now.moment.since(*since) >= PREPARE_TIMEOUT {
            tracing::info!(
                region = core.id().0,
                target = task.target.id,
                "merge abandoned"
            );
            self.requested = None;
            return;
        }
        let last = core.node.last_index();
        let own = core.view.peer().id;
        let others = core.view.region().peers.iter();
        let mut others = others.filter(|peer| peer.id != own);
        // Each replica of the target catches up the source from its own store's log. `CommitMerge` carries
        // only the `PrepareMerge` entry, so all earlier ones must be on every store.
        let is_replicated = others.all(|peer| core.node.is_caught_up(PeerId(peer.id)))
            && core.node.replicated_index() == Some(last)
            && core.applied.index == last;
        if !is_replicated {
            return;
        }
        let operation = Operation::PrepareMerge(Box::new(PrepareMerge {
            conf_ver: task.epoch.conf_ver,
            target: Some(task.target.clone()),
        }));
        self.requested = None;
        self.propose(core, operation, now);
    }

    pub(super) fn propose(&mut self, core: &mut PeerCore, operation: Operation, now: Now) {
        let is_prepare = matches!(operation, Operation::PrepareMerge(_));
        match core.propose_command(operation, now) {
            Ok(proposal) => {
                self.proposed = Some(Proposed {
                    index: proposal.index,
                    is_prepare,
                })
            }
            Err(error) => {
                tracing::info!(region = core.id().0, %error, "merge proposal failed");
            }
        }
    }

    /// Proposes a rollback of the merge prepared at `commit`, whose target has changed.
    pub(crate) fn on_failed(&mut self, core: &mut PeerCore, commit: u64, now: Now) {
        let prepared = self.prepared.as_ref();
        // A delayed report of an earlier attempt proves nothing about this one, whose target may still commit.
        let this = prepared.is_some_and(|prepared| prepared.commit == commit);
        if this && core.is_leader() && self.proposed.is_none() {
            self.propose(
                core,
                Operation::RollbackMerge(RollbackMerge { commit }),
                now,
            );
        }
    }

    /// Rolls the merge back, or asks the leader to.
    pub(crate) fn request_rollback(
        &mut self,
        core: &mut PeerCore,
        now: Now,
        effects: &mut Effects,
    ) {
        let Some(commit) = self.prepared.as_ref().map(|prepared| prepared.commit) else {
            return;
        };
        if core.is_leader() {
            return self.on_failed(core, commit, now);
        }
        // The worker calls this again on every tick, which also makes up for a lost message.
        let Some(leader) = core.leader_hint() else {
            return;
        };
        effects.send.push(Envelope {
            region_id: core.id().0,
            from: Some(*core.view.peer()),
            to: Some(leader),
            epoch: core.view.region().region_epoch,
            merge_failed: commit,
            ..Envelope::default()
        });
    }

    /// Returns whether `PrepareMerge` is committed, which forbids lease reads.
    ///
    /// An entry from an earlier term is applied before this leader publishes a lease.
    pub(super) fn is_prepare_committed(&self, core: &PeerCore) -> bool {
        let committed = |entry: Proposed| {
            entry.is_prepare
                && entry.index <= core.node.commit()
                && entry.index > core.applied.index
        };
        !planted::is(Planted::LeaseKeptByMerge)
            && (self.prepared.is_some() || self.proposed.is_some_and(committed))
    }

    /// Returns the error for all requests while a merge is prepared.
    pub(super) fn merging_error(&self, core: &PeerCore) -> Option<errorpb::Error> {
        let prepared = self.prepared.is_some();
        prepared.then(|| region_error::merging(core.id()))
    }

    /// Handles the region being merged away. Its Raft node may not know of the last changes, but
    /// the children of any splits among them must still start.
    pub(super) fn on_absorbed(&mut self, changes: Vec<Change>, end: usize, effects: &mut Effects) {
        self.absorbed = true;
        for change in changes.into_iter().take(end) {
            if let Change::Split(done) = change {
                effects
                    .split_peers
                    .extend(done.created(false, SizeTracker::default()));
            }
        }
    }

    /// Clears a proposal that apply has passed.
    pub(super) fn clear_applied(&mut self, core: &PeerCore) {
        let applied = core.applied.index;
        self.proposed.take_if(|entry| entry.index <= applied);
    }

    /// Drops the leader's merge state when it steps down.
    pub(super) fn abandon(&mut self) {
        // The proposal may still commit. Forgetting it is safe, because the lease has ended and a later term has
        // none before applying the entry. `prepared` stays, because the target may commit whoever leads the source.
        self.requested = None;
        self.proposed = None;
    }
}
