//! Starts and completes the lifecycle tasks of [`crate::raftstore::snapshot::install`].
//!
//! The worker stops the peer, submits the task, and afterwards opens whatever the engines hold.
//! Meanwhile it drops the region's messages and rejects its requests.
//!
//! A snapshot is installed only if it is beyond the commit index and the log lacks its entry, so
//! acknowledged entries are never discarded. Keys that the store gets no newer state of are deleted only once their
//! replica is [superseded](crate::region::view::RegionView::is_superseded).

use super::Worker;
use crate::health::disk_space::DiskSpace;
use crate::raftstore::message::RegionLookup;
use crate::raftstore::snapshot::install::{LifecycleDone, LifecycleTask};
use crate::raftstore::snapshot::receive::{LAST_COPY, StagedSnapshot};
use crate::region::records::StoreError;
use yadkv_consensus::Role;
use yadkv_proto::id::{Index, RegionId, Term};
use yadkv_proto::metapb::Region;
use yadkv_proto::time::{Moment, Now};

enum SnapshotDecision {
    /// Install it, replacing these released merge sources.
    Install(Vec<RegionId>),
    /// The local log already covers it.
    Skip,
    Reject(String),
}

impl Worker {
    /// Installs, skips or rejects a staged snapshot.
    pub(super) fn on_snapshot(
        &mut self,
        mut received: Box<StagedSnapshot>,
        now: Now,
    ) -> Result<(), StoreError> {
        let region = RegionId(received.header.region.id);
        match self.check_snapshot(&received, now)? {
            SnapshotDecision::Install(replaced) => {
                received.replaced = replaced;
                if let Some(peer) = self.peers.shift_remove(&region) {
                    peer.stop();
                }
                self.in_transition.insert(region);
                self.effects
                    .lifecycle_tasks
                    .push(LifecycleTask::Install(received));
            }
            SnapshotDecision::Skip => received.done(),
            SnapshotDecision::Reject(reason) => {
                tracing::info!(region = region.0, reason, "snapshot rejected");
                received.reject(reason);
            }
        }
        Ok(())
    }

    fn check_snapshot(
        &mut self,
        received: &StagedSnapshot,
        now: Now,
    ) -> Result<SnapshotDecision, StoreError> {
        let header = &received.header;
        let region = RegionId(header.region.id);
        let reject = |reason: &str| Ok(SnapshotDecision::Reject(reason.into()));
        if self.disk_space != DiskSpace::Normal {
            return reject("the disk is almost full");
        }
        if self.in_transition.contains(&region) {
            return reject("the replica is being installed or destroyed");
        }
        if let Some(peer) = self.peers.get(&region) {
            if peer.view().peer().id != header.to.id {
                return reject("this store has another peer of the region");
            }
            let node = peer.node();
            let index = Index(header.applied.index);
            let term = Term(header.applied.term);
            if node.role() == Role::Leader || header.term < node.term().0 {
                return reject("the sender is no longer the leader");
            }
            if index <= node.commit() || node.term_at(index) == Some(term) {
                return Ok(SnapshotDecision::Skip);
            }
        } else if self.active_record(region)?.is_some() || self.log_owner(region)?.is_some() {
            // A replica that exists on disk may have voted or acknowledged entries.
            return reject("the replica is not open yet");
        }
        let endangered = header.endangered_replicas(&self.shared.store_state.regions, now.moment);
        if !endangered.is_empty() {
            let lookups = endangered
                .iter()
                .map(|view| RegionLookup::of(view, now.moment));
            self.effects.lookups.extend(lookups);
            return reject(LAST_COPY);
        }
        Ok(
            match self.prepare_replaced_sources(region, &header.merged, now)? {
                Some(replaced) => SnapshotDecision::Install(replaced),
                None => {
                    SnapshotDecision::Reject("local merge sources must be released first".into())
                }
            },
        )
    }

    /// Stops and destroys a removed peer.
    pub(super) fn destroy(&mut self, region: RegionId, now: Now) {
        let Some(peer) = self.peers.shift_remove(&region) else {
            return;
        };
        tracing::info!(
            region = region.0,
            peer = peer.view().peer().id,
            moment = now.moment.0,
            "destroying removed replica"
        );
        peer.stop();
        self.schedule_destroy(region);
    }

    /// Schedules the destruction of a replica without a peer, after its pending apply tasks.
    pub(super) fn schedule_destroy(&mut self, region: RegionId) {
        if self.in_transition.insert(region) {
            self.effects
                .lifecycle_tasks
                .push(LifecycleTask::Destroy(region));
        }
    }

    /// Reopens the regions whose lifecycle tasks have finished.
    pub(super) fn on_lifecycle_done(
        &mut self,
        done: Vec<LifecycleDone>,
        now: Now,
    ) -> Result<(), StoreError> {
        self.forget_replaced()?;
        for LifecycleDone { region } in done {
            self.in_transition.remove(&region);
            self.effects.lifecycle_acks.push(region);
            self.reopen(region, now)?;
            self.touched.push(region);
            self.deliver_pending_votes(region, now)?;
        }
        Ok(())
    }

    /// Records the result of a lookup, unless the replica has changed since.
    pub(super) fn on_superseded(&self, lookup: &RegionLookup) {
        let view = self.shared.store_state.regions.get(lookup.region);
        if let Some(view) = view.filter(|view| *view.range() == lookup.range) {
            view.lifecycle().set_superseded(lookup.asked);
        }
    }

    /// Handles PD's descriptor from a lookup that started at `asked`.
    pub(super) fn on_located(&mut self, region: &Region, asked: Moment, now: Now) {
        let id = RegionId(region.id);
        let Some(peer) = self.peers.get(&id) else {
            return;
        };
        if peer.core.is_removed_by(region) {
            if peer.view().lifecycle().is_superseded(now.moment) {
                self.destroy(id, now);
            }
            return;
        }
        let version = region.region_epoch.unwrap_or_default().version;
        if version == peer.view().version() {
            peer.view().lifecycle().confirm(asked);
        }
    }
}
