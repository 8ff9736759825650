//! Simulated snapshot transfer, snapshot installation and peer destruction, with one event per
//! step.
//!
//! As in the real server, the receiver stages a snapshot and passes it through the worker and the
//! apply queue. It installs the snapshot step by step and then reports the result to the sender. A
//! transfer without a result after [`SEND_MAX`] counts as failed.

use super::StoreHost;
use crate::model::event::{Message, SnapshotData, SnapshotId, StoreEvent};
use crate::model::machine::Machine;
use crate::model::scheduler::Shared;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::{Engine, Ingest};
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId};
use yadkv_storage_core::raftstore::message::{AdminInput, Input, LifecycleInput};
use yadkv_storage_core::raftstore::snapshot::install::{
    Engines, LifecycleJob, LifecycleTask, advance,
};
use yadkv_storage_core::raftstore::snapshot::receive::{
    Header, ReceiveError, SnapshotOutcome, SnapshotReceiver, StagedSnapshot,
};
use yadkv_storage_core::raftstore::snapshot::send::{SendTask, SnapshotSender};
use yadkv_storage_core::region::records;

const SEND_MAX: Duration = Duration::from_secs(6);

/// A process's snapshot transfers, installations and peer destructions.
pub struct PeerLifecycle {
    places: Engines,
    waiting: VecDeque<LifecycleTask>,
    moving: Vec<LifecycleJob>,
    /// Regions with a snapshot that is received but not yet installed.
    arriving: Arc<Mutex<BTreeSet<RegionId>>>,
    /// Sent snapshots whose result is pending.
    sending: Vec<SnapshotId>,
}

impl PeerLifecycle {
    pub(super) fn new(places: Engines) -> Self {
        Self {
            places,
            waiting: VecDeque::new(),
            moving: Vec::new(),
            arriving: Arc::default(),
            sending: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, order: LifecycleTask) {
        self.waiting.push_back(order);
    }

    /// Returns whether an installation or destruction is in progress.
    pub(super) fn is_moving(&self) -> bool {
        !self.moving.is_empty()
    }
}

impl StoreHost {
    pub(super) fn send_later(&mut self, scheduler: &Shared, task: SendTask) {
        let mut scheduler = scheduler.lock();
        let delay = if scheduler.rngs.machine(self.machine()).chance(100) {
            scheduler.rngs.machine(self.machine()).millis(50, 800)
        } else {
            scheduler.rngs.machine(self.machine()).millis(1, 20)
        };
        let event = StoreEvent::SendSnapshot(Box::new(task));
        self.later(&mut scheduler, delay, event);
    }

    pub(super) fn send_snapshot(&mut self, scheduler: &Shared, task: &SendTask) {
        let (machine, boot_id) = (self.machine(), self.boot_id());
        let kv = self.kv.clone();
        let cluster = cluster(self);
        let Some(running) = self.running() else {
            return;
        };
        let mut guard = scheduler.lock();
        let transfer = SnapshotId {
            from: machine,
            boot_id,
            region: task.region,
            to: PeerId(task.to.id),
            id: guard.id(),
        };
        running.lifecycle.sending.push(transfer);
        let to = guard.stores.get(&task.to.store_id).copied();
        let view = kv.snapshot();
        let read = SnapshotSender::begin(&*view, cluster, task).and_then(|mut sending| {
            let chunks = std::iter::from_fn(|| sending.next_chunk().transpose());
            chunks.collect::<Result<Vec<_>, _>>()
        });
        // Reading the snapshot fails if the sender's data is corrupt.
        let (Some(to), Ok(chunks)) = (to, read) else {
            drop(guard);
            return self.snapshot_ended(scheduler, transfer, false);
        };
        let transit = SnapshotData { transfer, chunks };
        crate::note!(
            guard,
            "{machine} -> store{to} snapshot of region {}",
            task.region
        );
        guard.send(
            machine,
            Machine::Store(to),
            Message::Snapshot(Box::new(transit)),
        );
        self.later(&mut guard, SEND_MAX, StoreEvent::SnapshotTimeout(transfer));
    }

    /// Reports the result of an outgoing snapshot to the worker.
    pub(super) fn snapshot_ended(
        &mut self,
        scheduler: &Shared,
        transfer: SnapshotId,
        arrived: bool,
    ) {
        if self.boot_id() != transfer.boot_id {
            return;
        }
        let Some(running) = self.running() else {
            return;
        };
        let known = running
            .lifecycle
            .sending
            .iter()
            .position(|one| *one == transfer);
        let Some(known) = known else { return };
        running.lifecycle.sending.remove(known);
        let (region, to) = (transfer.region, transfer.to);
        let sent = Input::Admin(region, AdminInput::SnapshotSent { to, arrived });
        self.input(scheduler, region, sent);
    }

    pub(super) fn receive_snapshot(&mut self, scheduler: &Shared, transit: SnapshotData) {
        let transfer = transit.transfer;
        match self.stage(scheduler, transit) {
            Ok(Some(received)) => {
                self.input(
                    scheduler,
                    transfer.region,
                    Input::Lifecycle(LifecycleInput::Snapshot(Box::new(received))),
                );
            }
            Ok(None) => {}
            Err(error) => {
                let machine = self.machine();
                let mut scheduler = scheduler.lock();
                crate::note!(scheduler, "{machine} refuses a snapshot: {error}");
                scheduler.send(
                    machine,
                    transfer.from,
                    Message::SnapshotEnd(transfer, false),
                );
            }
        }
    }

    /// Stages all chunks. Returns `None` if no process is running.
    fn stage(
        &mut self,
        scheduler: &Shared,
        transit: SnapshotData,
    ) -> Result<Option<StagedSnapshot>, ReceiveError> {
        let (machine, boot_id, kv) = (self.machine(), self.boot_id(), self.kv.clone());
        let cluster = cluster(self);
        let Some(running) = self.running() else {
            return Ok(None);
        };
        let mut chunks = transit.chunks.into_iter();
        let first = chunks.next().and_then(|chunk| chunk.head);
        let StoreId(store) = running.store;
        let head = Header::check(first.unwrap_or_default(), cluster, StoreId(store))?;
        head.check_conflicts(
            &running.store_state.regions,
            scheduler.lock().moment(machine),
        )?;
        let (transfer, set) = (transit.transfer, head.staging_name());
        let arriving = running.lifecycle.arriving.clone();
        if !arriving.lock().insert(transfer.region) {
            return Err(ReceiveError::Conflict("another one is arriving".into()));
        }
        let mut receiving = SnapshotReceiver::begin(&kv, &head)?;
        for chunk in chunks {
            receiving.add_chunk(chunk)?;
        }
        receiving.finish()?;
        let (ingester, scheduler) = (self.kv.clone(), scheduler.clone());
        let notify = Box::new(move |end: SnapshotOutcome| {
            let mut scheduler = scheduler.lock();
            if scheduler.boot_id(machine) != boot_id {
                return;
            }
            arriving.lock().remove(&transfer.region);
            ingester.discard(&set).expect("no engine error is injected");
            let end = Message::SnapshotEnd(transfer, end == SnapshotOutcome::Done);
            scheduler.send(machine, transfer.from, end);
        });
        Ok(Some(StagedSnapshot::new(head, notify)))
    }

    pub(super) fn step_soon(&mut self, scheduler: &Shared) {
        let mut scheduler = scheduler.lock();
        let delay = if scheduler.rngs.machine(self.machine()).chance(100) {
            scheduler.rngs.machine(self.machine()).millis(20, 600)
        } else {
            scheduler.rngs.machine(self.machine()).micros(300, 8000)
        };
        self.later(&mut scheduler, delay, StoreEvent::LifecycleStep);
    }

    /// Performs one durable step of every installation and destruction, and schedules the next step
    /// if any remain.
    pub(super) fn take_step(&mut self, scheduler: &Shared) {
        let Some(running) = self.running() else {
            return;
        };
        let moves = &mut running.lifecycle;
        moves
            .moving
            .extend(moves.waiting.drain(..).map(LifecycleTask::begin));
        match advance(&mut moves.moving, &moves.places) {
            Ok(moved) => {
                if moves.is_moving() {
                    self.step_soon(scheduler);
                }
                for moved in moved {
                    self.moved(scheduler, moved);
                }
                self.delete_corrupt_files(scheduler);
            }
            Err(error) => scheduler
                .lock()
                .violated(format!("installing or destroying a peer fails: {error}")),
        }
    }
}

fn cluster(host: &StoreHost) -> ClusterId {
    let record = records::store_record(&host.kv).expect("a valid store record");
    ClusterId(record.map_or(0, |record| record.cluster_id))
}
