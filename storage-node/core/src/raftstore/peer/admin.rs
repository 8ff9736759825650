//! Coordinates the changes of a region's descriptor and leader. They exclude each other, hold back writes and
//! replace the view, so they concern several parts of the peer.
//!
//! The protocols are in [`super::split`], [`super::merge`] and [`super::conf_change`].

use super::Peer;
use super::conf_change::propose_conf_change;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::apply::merge::merge_obstacle;
use crate::raftstore::apply::{Change, ConfChangeResult, MergeResult, SplitResult};
use crate::raftstore::conf_change::{self, InvalidChange};
use crate::raftstore::message::{CommitMergeRequest, ConfChangeTask, Effects, MergeTask};
use crate::raftstore::split::size_check::SizeCheckResult;
use crate::raftstore::split::split_key;
use crate::raftstore::task::{AllocatedSplit, SplitIdRequest, SplitTask};
use crate::request::region_error;
use yadkv_consensus::LogStore;
use yadkv_proto::errorpb;
use yadkv_proto::id::{Index, PeerId, StoreId};
use yadkv_proto::metapb::{self, PeerRole, Region};
use yadkv_proto::pdpb::ChangePeer;
use yadkv_proto::storagepb::Merging;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{CommitMerge, Split, SplitPart};

impl Peer {
    /// Returns whether queued writes must wait for a split or merge.
    pub(super) fn holds_writes(&self) -> bool {
        let splits = self.splitting.is_proposed();
        (splits && !planted::is(Planted::EpochUncheckedAtApply)) || self.merge.holds_writes()
    }

    /// Returns whether this peer has been removed or its region merged away.
    pub fn is_removed(&self) -> bool {
        let own = self.core.view.peer().id;
        self.merge.is_absorbed()
            || self
                .core
                .view
                .region()
                .peers
                .iter()
                .all(|peer| peer.id != own)
    }

    pub fn prepared_merge(&self) -> Option<&Merging> {
        self.merge.prepared()
    }

    /// Transfers leadership to `to` if it is up to date. A lagging target would block writes until
    /// the transfer times out; PD retries after the next heartbeat.
    pub fn transfer_leader(&mut self, to: &metapb::Peer, now: Moment) {
        let member = self
            .core
            .view
            .region()
            .peers
            .iter()
            .any(|peer| peer.id == to.id);
        if !member || !self.is_leader() || to.id == self.core.view.peer().id {
            return;
        }
        if !self
            .contacts
            .can_become_leader(&self.core, PeerId(to.id), now)
        {
            tracing::info!(
                region = self.id().0,
                to = to.id,
                "leader transfer rejected: the target is lagging, unresponsive or has just started"
            );
            return;
        }
        if let Err(error) = self.core.node.transfer_leader(PeerId(to.id), now) {
            tracing::info!(region = self.id().0, to = to.id, %error, "leader transfer rejected");
        }
        // The node may have queued a `MsgTimeoutNow`, whose election ignores vote suppression. Readers must lose
        // the lease before it is sent.
        self.publish_lease();
    }

    /// Handles the result of a check that started at epoch `version`.
    pub fn on_size_checked(
        &mut self,
        version: u64,
        found: SizeCheckResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        // A result from another version may cover a different range.
        let Some(found) = self.size.finish(found, version) else {
            return;
        };
        if found.unsplittable {
            tracing::warn!(
                region = self.id().0,
                bytes = found.size.bytes,
                keys = found.size.keys,
                "cannot split oversized region: all its rows belong to one encoded key"
            );
        }
        if !found.split_keys.is_empty() && version == self.core.view.version() {
            self.splitting
                .request_auto_split(&self.core, found.split_keys, now, effects);
        }
    }

    /// Validates a split request and asks PD for ids.
    pub fn request_split(&mut self, task: SplitTask, store: StoreId, effects: &mut Effects) {
        let SplitTask {
            context,
            keys,
            responder,
        } = task;
        if let Err(error) = self.check_context(&context, store) {
            return responder.reject(error);
        }
        if let Err(invalid) = split_key::check(self.core.view.range(), &keys) {
            return responder.invalid(invalid.to_string());
        }
        effects.ids.push(SplitIdRequest {
            region: self.core.view.region().clone(),
            keys,
            responder: Some(responder),
        });
    }

    /// Proposes a split whose ids have arrived.
    pub fn on_split_ids(&mut self, task: AllocatedSplit, now: Now, config: &Config) {
        let proposed = self.propose_split(&task.region, task.parts, now, config);
        self.splitting
            .on_proposed(&self.core, proposed, task.responder);
    }

    fn propose_split(
        &mut self,
        requested: &Region,
        parts: Vec<SplitPart>,
        now: Now,
        config: &Config,
    ) -> Result<Index, errorpb::Error> {
        if !self.is_leader() {
            return Err(self.core.not_leader());
        }
        let epoch = self.core.view.region().region_epoch.unwrap_or_default();
        // The split keys were chosen for the range, and the peer ids for the members, at the time of the request.
        if requested.region_epoch != Some(epoch) {
            return Err(region_error::epoch_not_match(
                self.core.view.current_regions(),
            ));
        }
        // The peer tracks one proposed split, by whose index it stops renewing the lease. A second would replace
        // that index.
        if self.splitting.is_proposed() || self.merge.holds_writes() {
            return Err(region_error::busy("another split or merge is in progress"));
        }
        // Queued writes were validated under this epoch, so they go first.
        self.propose_queued(now, config);
        let split = Split {
            conf_ver: epoch.conf_ver,
            parts,
        };
        let proposed = self.core.propose_command(Operation::Split(split), now);
        let proposal = proposed.map_err(|error| {
            region_error::busy(&format!("the split cannot be proposed: {error}"))
        })?;
        Ok(proposal.index)
    }

    pub(super) fn on_split_applied(
        &mut self,
        done: SplitResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        tracing::info!(
            region = self.id().0,
            parts = done.children.len(),
            leader = self.is_leader(),
            "region split"
        );
        let regions = done.regions();
        let next = self
            .core
            .view
            .with_range(done.region.clone(), done.children.clone());
        // Reads in progress on the old range must fail before a new peer can write a part of it.
        self.core.view.retire(regions.clone());
        self.size = self
            .size
            .after_split(self.core.view.range(), regions.len() as u64);
        self.replace_view(next);
        // Only the parent's leader may campaign at once, because it has just withdrawn its own lease. A new peer on
        // another store could win while that lease still covers its keys.
        let campaign = self.is_leader();
        let index = done.index;
        effects
            .split_peers
            .extend(done.created(campaign, self.size.clone()));
        self.splitting.on_applied(
            &mut self.core,
            &mut self.writes,
            index,
            regions,
            now,
            effects,
        );
        self.heartbeat_pd(effects);
    }

    /// Handles PD's request to merge this region into a neighbour.
    pub fn merge(&mut self, task: MergeTask, now: Now) {
        let reject = |reason: &str| {
            tracing::info!(
                region = task.target.id,
                reason,
                "merge into this region rejected"
            );
        };
        if !self.is_leader() || self.core.view.region().region_epoch != Some(task.epoch) {
            return reject("not the leader, or the epoch has changed");
        }
        if self.holds_writes() {
            return reject("another split or merge is in progress");
        }
        // The merged region would not inherit the fence, and clients would see a partial restore. Apply checks this
        // again.
        if self.core.applied.fence.is_raised() {
            return reject("the source is fenced");
        }
        if let Some(reason) = merge_obstacle(self.core.view.region(), &task.target) {
            return reject(reason);
        }
        self.merge.on_requested(task, now.moment);
        self.merge.prepare(&mut self.core, now);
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
        self.merge.on_source_waiting(&request);
        let as_expected = self.core.view.region().region_epoch == Some(request.expected);
        // The request can be dropped, because the source repeats it on every tick until the target's epoch changes.
        if !as_expected || !self.is_leader() || self.holds_writes() {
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
        self.merge.propose(&mut self.core, operation, now);
    }

    pub(super) fn on_merge_applied(&mut self, change: Change, effects: &mut Effects) {
        match change {
            Change::MergePrepared(region, merging) => {
                tracing::info!(region = self.id().0, "merge prepared");
                self.merge.on_prepared(merging);
                self.update_epoch(region, effects);
                // The queued writes are not in the log, so their clients can safely retry, whether the merge
                // commits or not.
                let error = region_error::merging(self.id());
                for responder in self.writes.take_queued() {
                    responder.reject(error.clone());
                }
            }
            Change::MergeRolledBack(region) => {
                tracing::info!(region = self.id().0, "merge rolled back");
                self.merge.on_rolled_back();
                self.update_epoch(region, effects);
            }
            Change::Merged(done) => self.on_merge_committed(done, effects),
            Change::Absorbed(_) | Change::Split(_) | Change::ConfChange(_) => {}
        }
    }

    /// Installs a descriptor with the same range and a new epoch.
    fn update_epoch(&mut self, region: Region, effects: &mut Effects) {
        self.replace_view(self.core.view.with_members(region));
        if self.is_leader() {
            self.core.node.announce_commit();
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
        let next = self.core.view.with_range(done.region.clone(), Vec::new());
        self.core.view.retire(vec![done.region.clone()]);
        self.replace_view(next.with_merged(&done.merged));
        let source_size = self.merge.take_source_size(&done);
        self.size = self.size.after_merge(source_size.as_ref());
        let error = region_error::epoch_not_match(vec![done.region]);
        for responder in self.writes.take_queued() {
            responder.reject(error.clone());
        }
        if self.is_leader() {
            self.core.node.announce_commit();
            self.heartbeat_pd(effects);
        }
    }

    /// Handles a membership change from PD.
    pub fn change_peers(&mut self, task: &ConfChangeTask, now: Now) {
        // PD has chosen the change for the members of that epoch. Among others, it could remove a replica that the
        // region now needs.
        if self.core.view.region().region_epoch != Some(task.epoch) || !self.is_leader() {
            return;
        }
        if let Err(reason) = self.try_conf_change(&task.changes, now) {
            tracing::info!(region = self.id().0, %reason, "membership change rejected");
        }
    }

    fn try_conf_change(&mut self, changes: &[ChangePeer], now: Now) -> Result<(), InvalidChange> {
        // Each replica of the target absorbs the source from its own store, so both regions must stay on the same
        // stores.
        if self.merge.holds_writes() {
            return Err(InvalidChange("the region is being merged".into()));
        }
        propose_conf_change(&mut self.core, &self.contacts, changes, now)
    }

    /// Leaves a joint state without waiting for PD.
    pub(super) fn leave_joint(&mut self, now: Now) {
        let joint = self.is_leader() && conf_change::is_joint(self.core.view.region());
        if !joint || self.core.node.has_pending_conf_change() {
            return;
        }
        // Leaving would turn this leader into a learner, so a voter that stays takes over and leaves instead.
        if self.core.view.peer().role() == PeerRole::DemotingVoter {
            if let Some(target) =
                self.eviction
                    .transfer_target(&self.core, &self.contacts, now.moment)
            {
                self.transfer_leader(&target, now.moment);
            }
            return;
        }
        if let Err(reason) = self.try_conf_change(&[], now) {
            tracing::debug!(region = self.id().0, %reason, "cannot leave the joint state yet");
        }
    }

    pub(super) fn on_conf_change_applied(
        &mut self,
        done: ConfChangeResult,
        now: Moment,
        effects: &mut Effects,
    ) {
        let epoch = done.region.region_epoch.unwrap_or_default();
        tracing::info!(
            region = self.id().0,
            peer = self.core.view.peer().id,
            conf_ver = epoch.conf_ver,
            change = ?done.change,
            "membership changed"
        );
        let members = conf_change::members(&done.region);
        self.replace_view(self.core.view.with_members(done.region));
        if self.is_removed() {
            // The remaining peers can continue only if they know that the change is committed.
            return self.core.node.announce_commit();
        }
        self.core
            .node
            .apply_conf_change(&done.change, &members, now);
        if self.is_leader() {
            self.core.node.announce_commit();
            self.heartbeat_pd(effects);
        }
    }
}
