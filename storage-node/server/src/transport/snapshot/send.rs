//! Sends snapshots, each over its own connection, and reports the result to the worker.
//!
//! A sender takes a slot, asks whether the receiver has one, and streams rate-limited chunks from
//! one engine snapshot. After any failure, including a lack of slots, Raft requests the snapshot
//! again.

use super::pace::{Direction, Pace};
use super::slots::Slots;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::router::Router;
use crate::transport::AddressResolver;
use crate::transport::KEEP_ALIVE;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use yadkv_engine::Engine;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId};
use yadkv_proto::yadkvpb::transport_client::TransportClient;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotOffer};
use yadkv_storage_core::raftstore::message::{AdminInput, Input};
use yadkv_storage_core::raftstore::snapshot::send::{SendError, SendTask, SnapshotSender};
use yadkv_tls::{Tls, error_text};

/// Chunks on their way into a connection.
const CHUNKS_IN_FLIGHT: usize = 4;
/// The time without a further chunk after which a transfer fails. It also covers the installation.
const STALL_MAX: Duration = Duration::from_secs(600);
/// The time for which a ping may stay unanswered. It waits behind a whole window of chunks, and several transfers may
/// share a link of 10 Mbit/s.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that all outgoing snapshots share.
pub struct SendContext {
    pub cluster: ClusterId,
    pub kv: Arc<dyn Engine>,
    pub tls: Tls,
    pub resolver: Arc<dyn AddressResolver>,
    pub router: Router,
    pub metrics: Metrics,
    pub pace: Arc<Pace>,
    pub runtime: Handle,
    pub snapshot_progress: SnapshotProgress,
    pub stop: CancellationToken,
}

/// The bytes sent of each snapshot in flight, by region and receiver. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct SnapshotProgress(Arc<Mutex<Sent>>);

type Sent = BTreeMap<(RegionId, PeerId), Arc<AtomicU64>>;

impl SnapshotProgress {
    /// Returns the bytes sent to a peer, or `None` if no snapshot is in flight to it.
    pub fn sent(&self, region: RegionId, to: PeerId) -> Option<u64> {
        let sent = self.0.lock();
        sent.get(&(region, to))
            .map(|bytes| bytes.load(Ordering::Relaxed))
    }

    fn begin(&self, task: &SendTask) -> ProgressGuard {
        let key = (task.region, PeerId(task.to.id));
        let bytes = Arc::<AtomicU64>::default();
        self.0.lock().insert(key, bytes.clone());
        let list = self.clone();
        ProgressGuard { list, key, bytes }
    }
}

/// Removes a snapshot's progress entry when it is dropped.
struct ProgressGuard {
    list: SnapshotProgress,
    key: (RegionId, PeerId),
    bytes: Arc<AtomicU64>,
}

impl Drop for ProgressGuard {
    fn drop(&mut self) {
        let mut list = self.list.0.lock();
        // A newer snapshot to the same peer may have replaced the entry.
        if list
            .get(&self.key)
            .is_some_and(|bytes| Arc::ptr_eq(bytes, &self.bytes))
        {
            list.remove(&self.key);
        }
    }
}

/// Completes once a transfer has sent nothing for [`STALL_MAX`].
async fn stall(sent: &AtomicU64) {
    loop {
        let before = sent.load(Ordering::Relaxed);
        tokio::time::sleep(STALL_MAX).await;
        if sent.load(Ordering::Relaxed) == before {
            return;
        }
    }
}

/// Sends snapshots. Cheap to clone.
#[derive(Clone)]
pub struct OutgoingSnapshots {
    context: Arc<SendContext>,
    slots: Slots,
}

impl OutgoingSnapshots {
    pub fn new(context: SendContext, settings: watch::Receiver<Config>) -> Self {
        Self {
            context: Arc::new(context),
            slots: Slots::new(settings),
        }
    }

    /// Sends a snapshot in the background.
    pub fn send(&self, task: SendTask) {
        let this = self.clone();
        let run = async move {
            let sent = tokio::select! {
                sent = this.run(&task) => sent,
                () = this.context.stop.cancelled() => return,
            };
            let label = if sent.is_ok() { "installed" } else { "failed" };
            this.context
                .metrics
                .regions
                .snapshots
                .with_label_values(&[label])
                .inc();
            match &sent {
                Ok(()) => {
                    tracing::info!(
                        region = task.region.0,
                        to = task.to.id,
                        "snapshot installed"
                    );
                }
                Err(reason) => {
                    tracing::info!(
                        region = task.region.0,
                        to = task.to.id,
                        reason,
                        "snapshot not installed"
                    );
                    // Raft tries again as soon as it learns of the failure.
                    tokio::time::sleep(Backoff::LONG.once(fastrand::u64(..))).await;
                }
            }
            this.report(&task, sent.is_ok()).await;
        };
        self.context.runtime.spawn(run);
    }

    async fn report(&self, task: &SendTask, arrived: bool) {
        let result = || {
            Input::Admin(
                task.region,
                AdminInput::SnapshotSent {
                    to: PeerId(task.to.id),
                    arrived,
                },
            )
        };
        let mut backoff = Backoff::BRIEF;
        while !self.context.stop.is_cancelled() && !self.context.router.send(task.region, result())
        {
            tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
        }
    }

    async fn run(&self, task: &SendTask) -> Result<(), String> {
        let Some(_slot) = self.slots.try_acquire(task.is_repair) else {
            return Err("too many snapshots are being sent".into());
        };
        let _counted = self.context.metrics.regions.snapshot("send");
        let progress = self.context.snapshot_progress.begin(task);
        tokio::select! {
            result = self.transfer(task, &progress.bytes) => result,
            () = stall(&progress.bytes) => Err(format!("no progress for {STALL_MAX:?}")),
        }
    }

    async fn transfer(&self, task: &SendTask, sent: &Arc<AtomicU64>) -> Result<(), String> {
        let store = StoreId(task.to.store_id);
        let address = self.context.resolver.resolve(store).await;
        let address = address.ok_or("the store's address is unknown")?;
        let endpoint = self.context.tls.endpoint(&address);
        let endpoint = endpoint
            .map_err(|error| error.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .tcp_nodelay(true);
        let connector = self.context.tls.connector();
        let connecting = endpoint.connect_with_connector(connector.clone());
        let channel = connecting
            .await
            .map_err(|error| error_text::cause(&error))?;
        let mut client = TransportClient::new(channel);
        let offer = SnapshotOffer {
            region_id: task.region.0,
            is_repair: task.is_repair,
        };
        let offered = client.offer_snapshot(offer).await;
        let refusal = offered
            .map_err(|status| connector.explain(&status))?
            .into_inner()
            .refusal;
        if !refusal.is_empty() {
            return Err(refusal);
        }
        let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let this = self.clone();
        let owned_task = task.clone();
        let sent = sent.clone();
        let reading = tokio::task::spawn_blocking(move || this.read(&owned_task, &sender, &sent));
        let end = client.send_snapshot(ReceiverStream::new(chunks)).await;
        let read = reading.await.map_err(|error| error.to_string())?;
        read.map_err(|error| error.to_string())?;
        let end = end
            .map_err(|status| connector.explain(&status))?
            .into_inner();
        if end.refusal.is_empty() {
            Ok(())
        } else {
            Err(end.refusal)
        }
    }

    /// Produces chunks at the limited rate, until the last one or until the receiver has gone.
    fn read(
        &self,
        task: &SendTask,
        chunks: &mpsc::Sender<SnapshotChunk>,
        sent: &AtomicU64,
    ) -> Result<(), SendError> {
        let view = self.context.kv.clone().owned_snapshot();
        let mut sending = SnapshotSender::begin(&*view, self.context.cluster, task)?;
        while let Some(chunk) = sending.next_chunk()? {
            let bytes = chunk.pairs.len();
            let pace = &self.context.pace;
            std::thread::sleep(pace.reserve(Direction::Send, task.is_repair, bytes));
            self.context
                .metrics
                .regions
                .snapshot_bytes
                .inc_by(bytes as u64);
            if chunks.blocking_send(chunk).is_err() {
                break;
            }
            sent.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}
