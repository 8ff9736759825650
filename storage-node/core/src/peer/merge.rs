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
use crate::apply::merge::misfit;
use crate::apply::{Change, MergedDone};
use crate::config::Config;
use crate::layout::FORMAT;
use crate::message::{Effects, MergeCall, MergeTask};
use crate::planted::{self, Planted};
use crate::refusal;
use crate::size::Size;
use prost::Message;
use std::time::Duration;
use yadkv_consensus::LogStore;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::metapb::Region;
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{
    Command, CommitMerge, Envelope, PrepareMerge, RegionEntry, RollbackMerge,
};

/// The time for which writes are held back before the request is dropped. PD then sends it again.
const ASK_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Merge {
    /// PD's pending request and its arrival time.
    asked: Option<Box<(Moment, MergeTask)>>,
    /// The index of an unapplied merge proposal, and whether it is `PrepareMerge`.
    proposed: Option<(Index, bool)>,
    /// The applied `PrepareMerge` of this region.
    waits: Option<Box<Merging>>,
    /// Set once the region has been merged away.
    over: bool,
    /// The local source that waits for this target: its id, `PrepareMerge` index and size.
    beside: Option<((RegionId, Index), Box<Size>)>,
}

impl Merge {
    pub(super) fn new(waits: Option<Merging>) -> Self {
        Self {
            waits: waits.map(Box::new),
            ..Self::default()
        }
    }

    pub(super) fn holds_writes(&self) -> bool {
        self.asked.is_some() || self.proposed.is_some() || self.waits.is_some()
    }

    pub(super) fn is_over(&self) -> bool {
        self.over
    }
}

impl Peer {
    /// Handles PD's request to merge this region into a neighbour.
    pub fn merge(&mut self, task: MergeTask, now: Now) {
        let refuse = |reason: &str| {
            tracing::info!(
                region = task.target.id,
                reason,
                "merge into this region rejected"
            );
        };
        if !self.is_leader() || self.view.region().region_epoch != Some(task.epoch) {
            return refuse("not the leader, or the epoch has changed");
        }
        if self.merge.holds_writes() || self.holds_writes() {
            return refuse("another split or merge is in progress");
        }
        if let Some(reason) = misfit(self.view.region(), &task.target) {
            return refuse(reason);
        }
        self.merge.asked = Some(Box::new((now.moment, task)));
        self.prepare_merge(now);
    }

    /// Proposes `PrepareMerge` once all earlier entries are on every replica.
    pub(super) fn prepare_merge(&mut self, now: Now) {
        let Some((since, task)) = self.merge.asked.as_deref() else {
            return;
        };
        let same = self.view.region().region_epoch == Some(task.epoch);
        if !same || !self.is_leader() || now.moment.since(*since) >= ASK_MAX {
            tracing::info!(
                region = self.id().0,
                target = task.target.id,
                "merge abandoned"
            );
            self.merge.asked = None;
            return;
        }
        let last = self.node.last_index();
        let own = self.view.peer().id;
        let others = self.view.region().peers.iter();
        let mut others = others.filter(|peer| peer.id != own);
        let everywhere = others.all(|peer| self.node.follows(PeerId(peer.id)))
            && self.node.replicated_index() == Some(last)
            && self.applied.index == last;
        if !everywhere {
            return;
        }
        let operation = Operation::PrepareMerge(Box::new(PrepareMerge {
            conf_ver: task.epoch.conf_ver,
            target: Some(task.target.clone()),
        }));
        self.merge.asked = None;
        self.propose_merge(operation, now);
    }

    fn propose_merge(&mut self, operation: Operation, now: Now) {
        let prepares = matches!(operation, Operation::PrepareMerge(_));
        let command = Command {
            version: self.view.version(),
            operation: Some(operation),
        };
        let entry = RegionEntry {
            format: FORMAT,
            now_ms: now.wall_ms,
            commands: vec![command],
        };
        match self.node.propose(entry.encode_to_vec().into(), now.moment) {
            Ok(proposal) => self.merge.proposed = Some((proposal.index, prepares)),
            Err(error) => {
                tracing::info!(region = self.id().0, %error, "merge proposal failed");
            }
        }
    }

    /// Proposes `CommitMerge` if this peer is the leader and has the expected epoch.
    pub fn commit_merge(&mut self, call: MergeCall, log: &LogStore, now: Now, config: &Config) {
        // Followers record the size too, because each replica tracks its own estimate.
        self.merge.beside = Some(((call.source_id(), call.commit), Box::new(call.size.clone())));
        let as_expected = self.view.region().region_epoch == Some(call.expected);
        if !as_expected || !self.is_leader() || self.holds_writes() || self.merge.holds_writes() {
            return;
        }
        let entries = log.entries(call.source_id(), call.commit, call.commit);
        let prepared = match entries {
            Ok(mut entries) => entries.pop(),
            Err(error) => {
                tracing::debug!(region = self.id().0, %error, "cannot read the merge source's log");
                return;
            }
        };
        // Queued writes were validated under this epoch, so they go first.
        self.propose_queued(now, config, None);
        let operation = Operation::CommitMerge(Box::new(CommitMerge {
            conf_ver: call.expected.conf_ver,
            source: Some(call.source),
            prepared,
        }));
        self.propose_merge(operation, now);
    }

    pub fn waits_for(&self) -> Option<&Merging> {
        self.merge.waits.as_deref()
    }

    /// Proposes a rollback of the merge prepared at `commit`, whose target has changed.
    pub fn merge_failed(&mut self, commit: u64, now: Now) {
        let waits = self.merge.waits.as_ref();
        let this = waits.is_some_and(|waits| waits.commit == commit);
        if this && self.is_leader() && self.merge.proposed.is_none() {
            self.propose_merge(Operation::RollbackMerge(RollbackMerge { commit }), now);
        }
    }

    /// Rolls the merge back, or asks the leader to.
    pub(crate) fn give_merge_up(&mut self, now: Now, effects: &mut Effects) {
        let Some(commit) = self.merge.waits.as_ref().map(|waits| waits.commit) else {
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
            && (self.merge.waits.is_some() || self.merge.proposed.is_some_and(committed))
    }

    /// Returns the error for all requests while a merge is prepared.
    pub(super) fn refused_by_merge(&self) -> Option<errorpb::Error> {
        let waits = self.merge.waits.is_some();
        waits.then(|| refusal::merging(self.id()))
    }

    pub(super) fn merge_done(&mut self, change: Change, effects: &mut Effects) {
        match change {
            Change::MergePrepared(region, merging) => {
                tracing::info!(region = self.id().0, "merge prepared");
                self.merge.asked = None;
                self.merge.waits = Some(Box::new(merging));
                self.take_view(region, effects);
                let error = refusal::merging(self.id());
                for responder in self.take_queued() {
                    responder.refuse(error.clone());
                }
            }
            Change::MergeRolledBack(region) => {
                tracing::info!(region = self.id().0, "merge rolled back");
                self.merge.waits = None;
                self.take_view(region, effects);
            }
            Change::Merged(done) => self.merged(done, effects),
            Change::TakenIn(_) | Change::Split(_) | Change::Members(_) => {}
        }
    }

    /// Handles the region being merged away. Its Raft node may not know of the last changes, but
    /// the children of any splits among them must still start.
    pub(super) fn taken_in(&mut self, changes: Vec<Change>, end: usize, effects: &mut Effects) {
        self.merge.over = true;
        for change in changes.into_iter().take(end) {
            if let Change::Split(done) = change {
                effects.adopt.extend(done.created(false, Size::default()));
            }
        }
    }

    /// Installs a descriptor with the same range and a new epoch.
    fn take_view(&mut self, region: Region, effects: &mut Effects) {
        self.replace_view(self.view.with_members(region));
        if self.is_leader() {
            self.node.announce_commit();
            self.report(effects);
        }
    }

    fn merged(&mut self, done: MergedDone, effects: &mut Effects) {
        tracing::info!(
            region = self.id().0,
            source = done.source.0,
            leader = self.is_leader(),
            "regions merged"
        );
        let next = self.view.followed_by(done.region.clone(), Vec::new());
        self.view.retire(vec![done.region.clone()]);
        self.replace_view(next.having_merged(&done.merged));
        let source = self.merge.beside.take();
        let source = source.filter(|(source, _)| *source == (done.source, done.prepared));
        self.size = self.size.joined(source.as_ref().map(|(_, size)| &**size));
        let error = refusal::epoch_not_match(vec![done.region]);
        for responder in self.take_queued() {
            responder.refuse(error.clone());
        }
        if self.is_leader() {
            self.node.announce_commit();
            self.report(effects);
        }
    }

    /// Clears a proposal that apply has passed.
    pub(super) fn merges_applied(&mut self) {
        let applied = self.applied.index;
        self.merge.proposed.take_if(|(index, _)| *index <= applied);
    }

    /// Drops the leader's merge state when it steps down.
    pub(super) fn abandon_merge(&mut self) {
        self.merge.asked = None;
        self.merge.proposed = None;
    }
}
