//! Receives snapshots: admits one, stages it on a blocking thread and passes it to the region's
//! worker.
//!
//! [`Slots`] limits how many arrive concurrently, and a region has at most one. The staged files are discarded if
//! the stream breaks or the snapshot is rejected.

use super::pace::{Direction, Pace};
use super::slots::{Slot, Slots};
use crate::metrics::Metrics;
use crate::router::Router;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};
use yadkv_engine::Ingest;
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotEnd};
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::raftstore::message::{Input, LifecycleInput};
use yadkv_storage_core::raftstore::snapshot::receive::{
    Header, ReceiveError, SnapshotOutcome, SnapshotReceiver, StagedSnapshot,
};

const CHUNKS_IN_FLIGHT: usize = 4;

pub struct IncomingSnapshots {
    pub cluster: ClusterId,
    pub dispatcher: Arc<Dispatcher>,
    pub ingester: Arc<dyn Ingest>,
    pub router: Router,
    pub slots: Slots,
    pub pace: Arc<Pace>,
    /// Regions whose snapshot is arriving.
    pub regions: Arc<Mutex<BTreeSet<RegionId>>>,
    pub metrics: Metrics,
}

/// Marks a region as receiving a snapshot until it is dropped.
pub struct RegionGuard {
    regions: Arc<Mutex<BTreeSet<RegionId>>>,
    region: RegionId,
}

impl Drop for RegionGuard {
    fn drop(&mut self) {
        self.regions.lock().remove(&self.region);
    }
}

impl IncomingSnapshots {
    /// Receives a snapshot and returns the result for the sender.
    pub async fn accept(
        &self,
        mut chunks: Streaming<SnapshotChunk>,
    ) -> Result<SnapshotEnd, Status> {
        let first = chunks.message().await?;
        let head = first.and_then(|chunk| chunk.head);
        let head = head.ok_or_else(|| Status::invalid_argument("the snapshot has no header"))?;
        let end = self.receive(head, chunks).await;
        let refusal = end.unwrap_or_else(SnapshotOutcome::Rejected).into_message();
        Ok(SnapshotEnd { refusal })
    }

    /// Reserves a slot and the region, or returns the reason for rejection.
    pub fn admit(&self, region: RegionId, is_repair: bool) -> Result<(Slot, RegionGuard), String> {
        let Some(slot) = self.slots.try_acquire(is_repair) else {
            return Err("too many snapshots are being received".into());
        };
        if self.dispatcher.log_full.load(Ordering::Relaxed) {
            return Err("the disk is almost full".into());
        }
        if !self.regions.lock().insert(region) {
            return Err("another snapshot of the region is arriving".into());
        }
        let regions = self.regions.clone();
        Ok((slot, RegionGuard { regions, region }))
    }

    async fn receive(
        &self,
        head: yadkv_proto::yadkvpb::SnapshotHead,
        chunks: Streaming<SnapshotChunk>,
    ) -> Result<SnapshotOutcome, String> {
        let region = RegionId(head.region.as_ref().map_or(0, |region| region.id));
        let is_repair = head.is_repair;
        let (_slot, guard) = self.admit(region, is_repair)?;
        let StoreId(store) = self.dispatcher.store;
        let head = Header::check(head, self.cluster, StoreId(store)).map_err(text)?;
        head.check_conflicts(&self.dispatcher.store_state.regions, crate::clock::moment())
            .map_err(text)?;
        let receiving = self.metrics.regions.snapshot("receive");
        self.stage(&head, is_repair, chunks).await?;
        drop(receiving);
        let installing = self.metrics.regions.snapshot("install");
        // Spawn a task, so that this finishes even if the sender disconnects.
        let ingester = self.ingester.clone();
        let router = self.router.clone();
        let install = tokio::spawn(async move {
            let set = head.staging_name();
            let (sender, outcome) = oneshot::channel();
            let notify = Box::new(move |end| drop(sender.send(end)));
            let received = Box::new(StagedSnapshot::new(head, notify));
            router.send(region, Input::Lifecycle(LifecycleInput::Snapshot(received)));
            let end = outcome.await.unwrap_or(SnapshotOutcome::Stopped);
            if end != SnapshotOutcome::Stopped {
                discard(ingester, set).await;
            }
            drop((guard, installing));
            end
        });
        install.await.map_err(|error| error.to_string())
    }

    async fn stage(
        &self,
        head: &Header,
        is_repair: bool,
        mut chunks: Streaming<SnapshotChunk>,
    ) -> Result<(), String> {
        let (sender, mut receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let ingester = self.ingester.clone();
        let head = head.clone();
        let staging = tokio::task::spawn_blocking(move || {
            let staged = stage(&*ingester, &head, &mut receiver);
            if staged.is_err() {
                let _ = ingester.discard(&head.staging_name());
            }
            staged
        });
        let broken = loop {
            match chunks.message().await {
                // A closed channel means that staging has already ended.
                Ok(Some(chunk)) => {
                    // Flow control passes the delay on to the sender.
                    let wait = self
                        .pace
                        .reserve(Direction::Receive, is_repair, chunk.pairs.len());
                    if !wait.is_zero() {
                        tokio::time::sleep(wait).await;
                    }
                    if sender.send(chunk).await.is_err() {
                        break None;
                    }
                }
                Ok(None) => break None,
                Err(status) => break Some(status.message().to_owned()),
            }
        };
        drop(sender);
        let staged = staging.await.map_err(|error| error.to_string())?;
        match broken {
            Some(reason) => Err(reason),
            None => staged.map_err(text),
        }
    }
}

fn stage(
    ingester: &dyn Ingest,
    head: &Header,
    chunks: &mut mpsc::Receiver<SnapshotChunk>,
) -> Result<(), ReceiveError> {
    let mut receiving = SnapshotReceiver::begin(ingester, head)?;
    while let Some(chunk) = chunks.blocking_recv() {
        if receiving.add_chunk(chunk)? {
            break;
        }
    }
    receiving.finish()
}

async fn discard(ingester: Arc<dyn Ingest>, set: String) {
    let discarded = tokio::task::spawn_blocking(move || ingester.discard(&set)).await;
    if let Ok(Err(error)) = discarded {
        tracing::warn!(%error, "cannot discard staged files until the next start");
    }
}

fn text(error: ReceiveError) -> String {
    error.to_string()
}
