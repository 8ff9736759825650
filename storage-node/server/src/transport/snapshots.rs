//! Sends snapshots, each over its own connection, and reports the result to the worker.
//!
//! A sender takes a slot, asks whether the receiver has one, and streams rate-limited chunks from
//! one engine snapshot. After any failure, including a lack of slots, Raft requests the snapshot
//! again.

use super::Resolver;
use super::pace::Pace;
use super::slots::Slots;
use super::wire::KEEP_ALIVE;
use crate::config::Config;
use crate::metrics::Metrics;
use crate::router::Router;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use yadkv_engine::Engine;
use yadkv_proto::id::{ClusterId, PeerId, RegionId, StoreId};
use yadkv_proto::yadkvpb::transport_client::TransportClient;
use yadkv_proto::yadkvpb::{SnapshotChunk, SnapshotOffer};
use yadkv_storage_core::front::Front;
use yadkv_storage_core::message::Input;
use yadkv_storage_core::snapshot::send::{SendError, SendTask, Sending};
use yadkv_tls::{Tls, words};

/// Chunks on their way into a connection.
const CHUNKS_IN_FLIGHT: usize = 4;
const SEND_MAX: Duration = Duration::from_secs(1500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(50);
/// The delay before a failure is reported. Raft retries immediately, and the usual cause is a lack
/// of slots.
const FAILED_PAUSE: Duration = Duration::from_millis(200);

/// The state that all outgoing snapshots share.
pub struct Parts {
    pub cluster: ClusterId,
    pub kv: Arc<dyn Engine>,
    pub tls: Tls,
    pub resolver: Arc<dyn Resolver>,
    pub router: Router,
    pub metrics: Metrics,
    /// Holds the disk stall detector.
    pub front: Arc<Front>,
    pub runtime: Handle,
    pub under_way: UnderWay,
    pub stop: CancellationToken,
}

/// The bytes sent of each snapshot in flight, by region and receiver. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct UnderWay(Arc<Mutex<Sent>>);

type Sent = BTreeMap<(RegionId, PeerId), Arc<AtomicU64>>;

impl UnderWay {
    /// Returns the bytes sent to a peer, or `None` if no snapshot is in flight to it.
    pub fn sent(&self, region: RegionId, to: PeerId) -> Option<u64> {
        let sent = self.0.lock();
        sent.get(&(region, to))
            .map(|bytes| bytes.load(Ordering::Relaxed))
    }

    fn begin(&self, task: &SendTask) -> Place {
        let key = (task.region, PeerId(task.to.id));
        let bytes = Arc::<AtomicU64>::default();
        self.0.lock().insert(key, bytes.clone());
        let list = self.clone();
        Place { list, key, bytes }
    }
}

/// Removes a snapshot's progress entry when it is dropped.
struct Place {
    list: UnderWay,
    key: (RegionId, PeerId),
    bytes: Arc<AtomicU64>,
}

impl Drop for Place {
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

/// Sends snapshots. Cheap to clone.
#[derive(Clone)]
pub struct Snapshots {
    parts: Arc<Parts>,
    room: Slots,
    pace: Arc<Pace>,
}

impl Snapshots {
    /// Creates the sender and starts its rate limiter.
    pub fn new(parts: Parts, settings: watch::Receiver<Config>) -> Self {
        let pace = Arc::new(Pace::new(settings.clone()));
        let follow = pace.clone().follow(
            parts.metrics.clone(),
            parts.front.clone(),
            parts.stop.clone(),
        );
        parts.runtime.spawn(follow);
        Self {
            parts: Arc::new(parts),
            room: Slots::new(settings),
            pace,
        }
    }

    /// Sends a snapshot in the background.
    pub fn send(&self, task: SendTask) {
        let this = self.clone();
        let run = async move {
            let sent = tokio::select! {
                sent = this.run(&task) => sent,
                () = this.parts.stop.cancelled() => return,
            };
            let label = if sent.is_ok() { "installed" } else { "failed" };
            this.parts
                .metrics
                .moves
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
                    tokio::time::sleep(FAILED_PAUSE).await;
                }
            }
            this.tell(&task, sent.is_ok()).await;
        };
        self.parts.runtime.spawn(run);
    }

    async fn tell(&self, task: &SendTask, arrived: bool) {
        let result = || Input::SnapshotSent {
            region: task.region,
            to: PeerId(task.to.id),
            arrived,
        };
        while !self.parts.stop.is_cancelled() && !self.parts.router.send(task.region, result()) {
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn run(&self, task: &SendTask) -> Result<(), String> {
        let Some(_room) = self.room.take() else {
            return Err("too many snapshots are being sent".into());
        };
        let _counted = self.parts.metrics.moves.snapshot("send");
        let place = self.parts.under_way.begin(task);
        match tokio::time::timeout(SEND_MAX, self.transfer(task, &place.bytes)).await {
            Ok(result) => result,
            Err(_) => Err("timed out".into()),
        }
    }

    async fn transfer(&self, task: &SendTask, sent: &Arc<AtomicU64>) -> Result<(), String> {
        let store = StoreId(task.to.store_id);
        let address = self.parts.resolver.resolve(store).await;
        let address = address.ok_or("the store's address is unknown")?;
        let endpoint = self.parts.tls.endpoint(&address);
        let endpoint = endpoint
            .map_err(|error| error.to_string())?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true)
            .tcp_nodelay(true);
        let connector = self.parts.tls.connector();
        let connecting = endpoint.connect_with_connector(connector.clone());
        let channel = connecting.await.map_err(|error| words::cause(&error))?;
        let mut client = TransportClient::new(channel);
        let offer = SnapshotOffer {
            region_id: task.region.0,
        };
        match client.offer_snapshot(offer).await {
            Ok(answer) => {
                let refusal = answer.into_inner().refusal;
                if !refusal.is_empty() {
                    return Err(refusal);
                }
            }
            Err(status) if status.code() == Code::Unimplemented => {}
            Err(status) => return Err(connector.explain(&status)),
        }
        let (sender, chunks) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let (this, order, sent) = (self.clone(), task.clone(), sent.clone());
        let reading = tokio::task::spawn_blocking(move || this.read(&order, &sender, &sent));
        let end = client.send_snapshot(ReceiverStream::new(chunks)).await;
        let read = reading.await.map_err(|error| error.to_string())?;
        read.map_err(|error| error.to_string())?;
        let end = end
            .map_err(|status| connector.explain(&status))?
            .into_inner();
        match end.refusal.is_empty() {
            true => Ok(()),
            false => Err(end.refusal),
        }
    }

    /// Produces chunks at the limited rate, until the last one or until the receiver has gone.
    fn read(
        &self,
        task: &SendTask,
        chunks: &mpsc::Sender<SnapshotChunk>,
        sent: &AtomicU64,
    ) -> Result<(), SendError> {
        let view = self.parts.kv.clone().hold();
        let mut sending = Sending::begin(&*view, self.parts.cluster, task)?;
        while let Some(chunk) = sending.next_chunk()? {
            let bytes = chunk.pairs.len();
            let wait = self.pace.reserve(bytes);
            std::thread::sleep(wait.saturating_duration_since(Instant::now()));
            self.parts.metrics.moves.snapshot_bytes.inc_by(bytes as u64);
            if chunks.blocking_send(chunk).is_err() {
                break;
            }
            sent.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(())
    }
}
