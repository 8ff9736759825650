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

use super::Peer;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::apply::merge::merge_obstacle;
use crate::raftstore::apply::{Change, MergeResult};
use crate::raftstore::message::{CommitMergeRequest, Effects, MergeTask};
use crate::raftstore::split::size_tracker::SizeTracker;
use crate::request::region_error;
use prost::Message;
use std::time::Duration;
use yadkv_consensus::LogStore;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::Region;
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{Command, CommitMerge, Envelope, PrepareMerge, RollbackMerge};

/// The time for which writes are held back before the request is dropped. PD then sends it again.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct MergeState {
    /// PD's pending request and its arrival time.
    requested: Option<Box<(Moment, MergeTask)>>,
    /// The index of an unapplied merge proposal, and whether it is `PrepareMerge`.
    proposed: Option<(Index, bool)>,
    /// The applied `PrepareMerge` of this region.
    prepared: Option<Box<Merging>>,
    /// Set once the region has been merged away.
    absorbed: bool,
    /// The local source that waits for this target: its id, `PrepareMerge` index and size.
    source: Option<((RegionId, Index), Box<SizeTracker>)>,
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
}

impl Peer {
    /// Handles PD's request to merge this region into a neighbour.
    pub fn merge(&mut self, task: MergeTask, now: Now) {
        let reject = |reason: &str| {
            tracing::info!(
                region = task.target.id,
                reason,
                "merge into this region rejected"
            );
        };
        if !self.is_leader() || self.view.region().region_epoch != Some(task.epoch) {
            return reject("not the leader, or the epoch has changed");
        }
        if self.merge.holds_writes() || self.holds_writes() {
            return reject("another split or merge is in progress");
        }
        if self.applied.fence.is_raised() {
            return reject("the source is fenced");
        }
        if let Some(reason) = merge_obstacle(self.view.region(), &task.target) {
            return reject(reason);
        }
        self.merge.requested = Some(Box::new((now.moment, task)));
        self.prepare_merge(now);
    }

    /// Proposes `PrepareMerge` once all earlier entries are on every replica.
    pub(super) fn prepare_merge(&mut self, now: Now) {
        let Some((since, task)) = self.merge.requested.as_deref() else {
            return;
        };
        let same = self.view.region().region_epoch == Some(task.epoch);
        if !same || !self.is_leader() || now.moment.since(*since) >= PREPARE_TIMEOUT {
            tracing::info!(
                region = self.id().0,
                target = task.target.id,
                "merge abandoned"
            );
            self.merge.requested = None;
            return;
        }
        let last = self.node.last_index();
        let own = self.view.peer().id;
        let others = self.view.region().peers.iter();
        let mut others = others.filter(|peer| peer.id != own);
        let is_replicated = others.all(|peer| self.node.is_caught_up(PeerId(peer.id)))
            && self.node.replicated_index() == Some(last)
            && self.applied.index == last;
        if !is_replicated {
            return;
        }
        let operation = Operation::PrepareMerge(Box::new(PrepareMerge {
            conf_ver: task.epoch.conf_ver,
            target: Some(task.target.clone()),
        }));
        self.merge.requested = None;
        self.propose_merge(operation, now);
    }

    fn propose_merge(&mut self, operation: Operation, now: Now) {
        let prepares = matches!(operation, Operation::PrepareMerge(_));
        let command = Command {
            version: self.view.version(),
            operation: Some(operation),
        };
        let entry = self.entry(vec![command], now);
        match self.node.propose(entry.encode_to_vec().into(), now.moment) {
            Ok(proposal) => self.merge.proposed = Some((proposal.index, prepares)),
            Err(error) => {
                tracing::info!(region = self.id().0, %error, "merge proposal failed");
            }
        }
    }

    /// Proposes `CommitMerge` if this peer is the leader and has the expected epoch.
    pub fn commit_merge(
        &mut self,
        request: CommitMergeRequest,
        log: &LogStore,
        now: Now,
        config: &Config,
    ) {
        // Followers record the size too, because each replica tracks its own estimate.
        self.merge.source = Some((
            (request.source_id(), request.commit),
            Box::new(request.size.clone()),
        ));
        let as_expected = self.view.region().region_epoch == Some(request.expected);
        if !as_expected || !self.is_leader() || self.holds_writes() || self.merge.holds_writes() {
            return;
        }
        let entries = log.entries(request.source_id(), request.commit, request.commit);
        let prepared = match entries {
            Ok(mut entries) => entries.pop(),
            Err(error) => {
                tracing::debug!(region = self.id().0, %error, "cannot read the merge source's log");
                return;
            }
        };
        // Queued writes were validated under this epoch, so they go first.
        self.propose_queued(now, config);
        let operation = Operation::CommitMerge(Box::new(CommitMerge {
            conf_ver: request.expected.conf_ver,
            source: Some(request.source),
            prepared,
        }));
        self.propose_merge(operation, now);
    }

    pub fn prepared_merge(&self) -> Option<&Merging> {
        self.merge.prepared.as_deref()
    }

    /// Proposes a rollback of the merge prepared at `commit`, whose target has changed.
    pub fn merge_failed(&mut self, commit: u64, now: Now) {
        let prepared = self.merge.prepared.as_ref();
        let this = prepared.is_some_and(|prepared| prepared.commit == commit);
        if this && self.is_leader() && self.merge.proposed.is_none() {
            self.propose_merge(Operation::RollbackMerge(RollbackMerge { commit }), now);
        }
    }

    /// Rolls the merge back, or asks the leader to.
    pub(crate) fn request_merge_rollback(&mut self, now: Now, effects: &mut Effects) {
        let Some(commit) = self.merge.prepared.as_ref().map(|prepared| prepared.commit) else {
            return;
        };
        if self.is_leader() {
            return self.merge_failed(commit, now);
        }
        let Some(leader) = self.leader_hint() else {
            return;
        };
        effects.send.push(Envelope {
            region_id: self.id().0,
            from: Some(*self.view.peer()),
            to: Some(leader),
            epoch: self.view.region().region_epoch,
            merge_failed: commit,
            ..Envelope::default()
        });
    }

    /// Returns whether `PrepareMerge` is committed, which forbids lease reads.
    ///
    /// An entry from an earlier term is applied before this leader publishes a lease.
    pub(super) fn has_merge_committed(&self) -> bool {
        let committed = |(index, prepares): (Index, bool)| {
            prepares && index <= self.node.commit() && index > self.applied.index
        };
        !planted::is(Planted::LeaseKeptByMerge)
            && (self.merge.prepared.is_some() || self.merge.proposed.is_some_and(committed))
    }

    /// Returns the error for all requests while a merge is prepared.
    pub(super) fn merging_error(&self) -> Option<errorpb::Error> {
        let prepared = self.merge.prepared.is_some();
        prepared.then(|| region_error::merging(self.id()))
    }

    pub(super) fn on_merge_applied(&mut self, change: Change, effects: &mut Effects) {
        match change {
            Change::MergePrepared(region, merging) => {
                tracing::info!(region = self.id().0, "merge prepared");
                self.merge.requested = None;
                self.merge.prepared = Some(Box::new(merging));
                self.update_epoch(region, effects);
                let error = region_error::merging(self.id());
                for responder in self.take_queued() {
                    responder.reject(error.clone());
                }
            }
            Change::MergeRolledBack(region) => {
                tracing::info!(region = self.id().0, "merge rolled back");
                self.merge.prepared = None;
                self.update_epoch(region, effects);
            }
            Change::Merged(done) => self.on_merge_committed(done, effects),
            Change::Absorbed(_) | Change::Split(_) | Change::ConfChange(_) => {}
        }
    }

    /// Handles the region being merged away. Its Raft node may not know of the last changes, but
    /// the children of any splits among them must still start.
    pub(super) fn on_absorbed(&mut self, changes: Vec<Change>, end: usize, effects: &mut Effects) {
        self.merge.absorbed = true;
        for change in changes.into_iter().take(end) {
            if let Change::Split(done) = change {
                effects
                    .split_peers
                    .extend(done.created(false, SizeTracker::default()));
            }
        }
    }

    /// Installs a descriptor with the same range and a new epoch.
    fn update_epoch(&mut self, region: Region, effects: &mut Effects) {
        self.replace_view(self.view.with_members(region));
        if self.is_leader() {
            self.node.announce_commit();
            self.heartbeat_pd(effects);
        }
    }

    fn on_merge_committed(&mut self, done: MergeResult, effects: &mut Effects) {
        tracing::info!(
            region = self.id().0,
            source = done.source.0,
            leader = self.is_leader(),
            "regions merged"
        );
        let next = self.view.with_range(done.region.clone(), Vec::new());
        self.view.retire(vec![done.region.clone()]);
        self.replace_view(next.with_merged(&done.merged));
        let source = self.merge.source.take();
        let source = source.filter(|(source, _)| *source == (done.source, done.prepared));
        self.size = self
            .size
            .after_merge(source.as_ref().map(|(_, size)| &**size));
        let error = region_error::epoch_not_match(vec![done.region]);
        for responder in self.take_queued() {
            responder.reject(error.clone());
        }
        if self.is_leader() {
            self.node.announce_commit();
            self.heartbeat_pd(effects);
        }
    }

    /// Clears a proposal that apply has passed.
    pub(super) fn clear_applied_merge(&mut self) {
        let applied = self.applied.index;
        self.merge.proposed.take_if(|(index, _)| *index <= applied);
    }

    /// Drops the leader's merge state when it steps down.
    pub(super) fn abandon_merge(&mut self) {
        self.merge.requested = None;
        self.merge.proposed = None;
    }
}
