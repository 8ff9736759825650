//! Passes each [`Input`] to the part of the worker, or to the peer, that it concerns.

use super::worker_core::WorkerCore;
use super::{Worker, configure, inspect, merge, peer_lifecycle, recover, split};
use crate::raftstore::apply::{Progress, SplitPeer};
use crate::raftstore::message::{AdminInput, Input, LifecycleInput, StoreInput, TaskResult};
use crate::raftstore::peer::hibernate::{must_wake_for, wake};
use crate::raftstore::snapshot::install::LifecycleDone;
use crate::region::records::StoreError;
use crate::request::{describe, region_error};
use bytes::Bytes;
use std::collections::BTreeSet;
use yadkv_proto::id::RegionId;
use yadkv_proto::time::Now;

impl Worker {
    /// Handles one input. Its effects are emitted by the next [`Worker::round`].
    pub fn handle(&mut self, input: Input, now: Now) -> Result<(), StoreError> {
        self.unsynced.assert_written();
        let worker = &mut self.core;
        let is_cleared = || worker.shared.store_state.clearance.is_valid(now.moment);
        match input {
            // Both let the only voter of a region confirm its leadership.
            Input::Tick | Input::Close(_) if !is_cleared() => {}
            Input::Tick => self.ticker.tick(worker, now)?,
            Input::Close(round) => self.closing.start(worker, &round, now),
            Input::Raft(envelope) => {
                self.receiver
                    .receive(worker, &mut self.closing, envelope, now)?
            }
            Input::Write(_) | Input::Read(_) | Input::Split(_) | Input::CheckConsistency(_) => {
                on_request(worker, input, now);
            }
            Input::Applied(results) => self.on_applied(results, now)?,
            Input::Admin(region, input) => on_admin(worker, region, input, now),
            Input::Task(result) => on_task_result(worker, result, now),
            Input::Lifecycle(input) => self.on_lifecycle(input, now)?,
            Input::Store(input) => self.on_store(input, now),
        }
        Ok(())
    }

    fn on_applied(&mut self, results: Vec<Progress>, now: Now) -> Result<(), StoreError> {
        let worker = &mut self.core;
        for progress in results {
            applied_in_region(worker, progress, now);
        }
        let owned = |new: &mut SplitPeer| worker.shard.owns(RegionId(new.region.id));
        let owned: Vec<_> = worker.effects.split_peers.extract_if(.., owned).collect();
        self.start_split_peers(owned, now)
    }

    fn on_lifecycle(&mut self, input: LifecycleInput, now: Now) -> Result<(), StoreError> {
        let worker = &mut self.core;
        match input {
            LifecycleInput::Bootstrap(regions) => recover::bootstrap(worker, regions, now)?,
            LifecycleInput::StartSplitPeers(peers) => self.start_split_peers(peers, now)?,
            LifecycleInput::Snapshot(received) => {
                peer_lifecycle::on_snapshot(worker, received, now)?
            }
            LifecycleInput::ReleaseSource { region, replaced } => {
                merge::release_source(worker, region, replaced, now)?
            }
            LifecycleInput::Done(done) => self.on_lifecycle_done(done, now)?,
            LifecycleInput::Located(region, asked) => {
                peer_lifecycle::on_located(worker, &region, asked, now)
            }
            LifecycleInput::Superseded(lookup) => peer_lifecycle::on_superseded(worker, &lookup),
            LifecycleInput::RegionGone(region, owner) => {
                merge::on_region_gone(worker, region, &owner, now)?
            }
        }
        Ok(())
    }

    fn start_split_peers(&mut self, peers: Vec<SplitPeer>, now: Now) -> Result<(), StoreError> {
        for peer in split::prepare(&self.core, peers)? {
            let region = peer.id;
            peer.start(&mut self.core, now)?;
            self.deliver_pending_votes(region, now)?;
        }
        Ok(())
    }

    fn on_lifecycle_done(&mut self, done: Vec<LifecycleDone>, now: Now) -> Result<(), StoreError> {
        merge::forget_replaced(&mut self.core)?;
        for LifecycleDone { region } in done {
            peer_lifecycle::finish(&mut self.core, region, now)?;
            self.deliver_pending_votes(region, now)?;
        }
        Ok(())
    }

    fn deliver_pending_votes(&mut self, region: RegionId, now: Now) -> Result<(), StoreError> {
        for envelope in self.receiver.take_pending_votes(region, now) {
            self.receiver
                .receive(&mut self.core, &mut self.closing, envelope, now)?;
        }
        Ok(())
    }

    fn on_store(&mut self, input: StoreInput, now: Now) {
        let worker = &mut self.core;
        match input {
            StoreInput::Corrupt(regions) => on_corruption(worker, &regions, now),
            StoreInput::DiskSpace(space) => worker.disk_space = space,
            StoreInput::DiskStalled(stalled) => self.ticker.set_disk_stalled(stalled),
            StoreInput::EvictLeaders => self.ticker.begin_shutdown(),
            StoreInput::Configure(wanted) => configure::configure(worker, &wanted, now),
            StoreInput::Inspect(inspection) => inspect::inspect(worker, inspection, now.moment),
            StoreInput::CompactLogs { share } => {
                self.ticker.announce_large_logs(share, now.moment);
                worker.compact_logs(|_| Some(share), now);
            }
            StoreInput::ReportAll => {
                for peer in worker.peers.values_mut() {
                    peer.heartbeat_pd(&mut worker.effects);
                }
            }
            StoreInput::Unreachable(store) => {
                for peer in worker.peers.values_mut() {
                    peer.unreachable(store);
                }
            }
        }
    }
}

/// Passes a client request to its peer, or rejects it with `RegionNotFound`.
fn on_request(worker: &mut WorkerCore, input: Input, now: Now) {
    let described = |request| describe(request).map(|(_, context)| context);
    let region = match &input {
        Input::Write(task) => task.context.region_id,
        Input::Read(task) => described(&task.request).map_or(0, |context| context.region_id),
        Input::Split(task) => task.context.region_id,
        Input::CheckConsistency(task) => task.context.region_id,
        _ => return,
    };
    if !worker.shared.store_state.clearance.is_valid(now.moment) {
        // The client tries the other replicas, and then asks PD.
        return input.reject(region_error::not_leader(RegionId(region), None));
    }
    let Some(peer) = worker.peers.get_mut(&RegionId(region)) else {
        return input.reject(region_error::region_not_found(region));
    };
    if must_wake_for(&peer.core, &input, now.moment)
        && wake(&mut peer.core, &mut peer.contacts, now.moment)
    {
        worker.awake.insert(peer.id());
    }
    worker.touched.push(peer.id());
    match input {
        Input::Write(task) => peer.write(task, worker.shared.store, &worker.shared.config),
        Input::Read(task) => peer.read(task, worker.shared.store, &worker.shared.config),
        Input::Split(task) => peer.request_split(task, worker.shared.store, &mut worker.effects),
        Input::CheckConsistency(task) => peer.check_replicas(task, worker.shared.store, now),
        _ => {}
    }
}

fn applied_in_region(worker: &mut WorkerCore, progress: Progress, now: Now) {
    let region = progress.applied.region;
    let Some(peer) = worker.peers.get_mut(&region) else {
        return merge::on_applied_without_peer(worker, progress);
    };
    let changed = !progress.changes.is_empty();
    peer.entries_applied(progress, now.moment, &mut worker.effects);
    if changed || peer.wants_round(&worker.shared.config) {
        worker.touched.push(region);
    }
    if peer.is_removed() {
        worker.destroy(region, now);
    } else if changed {
        worker
            .shared
            .store_state
            .regions
            .publish(peer.view().clone());
        merge::check_merge(worker, region, now);
    }
}

/// Wakes a peer and passes an input to it.
fn on_admin(worker: &mut WorkerCore, region: RegionId, input: AdminInput, now: Now) {
    worker.wake(region, now);
    let Some(peer) = worker.peers.get_mut(&region) else {
        return;
    };
    worker.touched.push(region);
    let shared = &worker.shared;
    match input {
        AdminInput::TransferLeader(to) => peer.transfer_leader(&to, now.moment),
        AdminInput::ChangePeers(task) => peer.change_peers(&task, now),
        AdminInput::LoadSplit(task) => peer.load.start_sampling(&peer.core, task, now.moment),
        AdminInput::SplitIds(task) => peer.on_split_ids(task, now, &shared.config),
        AdminInput::Merge(task) => peer.merge(task, now),
        AdminInput::CommitMerge(request) => {
            peer.commit_merge(*request, &shared.log, now, &shared.config)
        }
        AdminInput::Expired => peer.size.on_values_expired(),
        AdminInput::SnapshotSent { to, arrived } => {
            peer.snapshots
                .on_sent(&mut peer.core, &mut peer.contacts, to, arrived);
        }
    }
}

fn on_task_result(worker: &mut WorkerCore, result: TaskResult, now: Now) {
    match result {
        TaskResult::Durable(indexes) => {
            for (region, index) in indexes {
                if let Some(peer) = worker.peers.get_mut(&region) {
                    worker.touched.push(region);
                    peer.compaction.on_durable(index);
                }
            }
        }
        TaskResult::SizeChecked(region, version, found) => {
            if let Some(peer) = worker.peers.get_mut(&region) {
                peer.on_size_checked(version, found, now.moment, &mut worker.effects);
            }
        }
        TaskResult::SplitReported(region, version) => {
            if let Some(peer) = worker.peers.get_mut(&region) {
                peer.splitting.on_reported(version);
            }
        }
        TaskResult::Digested(task, reply) => {
            if let Some(peer) = worker.peers.get_mut(&RegionId(task.snapshot.region.id)) {
                worker.touched.push(peer.id());
                peer.checks
                    .on_digested(&peer.core, &task, reply, now.moment, &mut worker.effects);
            }
        }
    }
}

fn on_corruption(worker: &mut WorkerCore, regions: &BTreeSet<RegionId>, now: Now) {
    // This includes intact replicas that a merge has halted.
    let halted = worker.shared.store_state.regions.halted();
    for (region, peer) in &mut worker.peers {
        let own = peer.view().range();
        let adjoins = |one: &Bytes, next: &Bytes| one == next && !one.is_empty();
        let neighbour_halted = halted.iter().any(|view| {
            let other = view.range();
            adjoins(&own.end, &other.start) || adjoins(&other.end, &own.start)
        });
        peer.eviction
            .set_corrupt(&peer.core, regions.contains(region));
        peer.eviction.set_neighbour_halted(neighbour_halted);
    }
    worker.wake_all(|peer| peer.eviction.should_evict_leader(&peer.core), now);
}
