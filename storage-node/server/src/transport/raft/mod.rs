//! Raft messages between stores, over one connection per ordered pair.
//!
//! [`RaftClient`] queues messages per destination and packs them into frames, which arrive in order
//! or not at all. While the queue is small, the worker writes to the socket itself; otherwise the
//! runtime does.
//!
//! Messages are dropped when a queue or the byte budget is full, or while the store is unreachable.
//! Raft resends what it needs.

mod budget;
mod inline_task;
pub mod receive;
mod send;
mod wire;

use super::AddressResolver;
use crate::metrics::Metrics;
use crate::metrics::raft::{TOO_MANY_BYTES, TOO_MANY_MESSAGES};
use crate::router::entry_bytes;
use budget::{Budget, Share};
use inline_task::InlineTask;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::yadkvpb::Envelope;
use yadkv_tls::Tls;

/// Wire format of a frame.
pub const FORMAT: u32 = 1;
/// Bundles (all messages of one round for one store) that may wait.
const QUEUE: usize = 1024;
/// The most entry bytes and messages that a worker writes inline. More would delay its round.
const INLINE_BYTES_MAX: usize = 512 << 10;
const INLINE_COUNT_MAX: u64 = 2048;

/// Sends envelopes to other stores. Cheap to clone.
#[derive(Clone)]
pub struct RaftClient {
    shared: Arc<Shared>,
}

struct Shared {
    cluster: ClusterId,
    resolver: Arc<dyn AddressResolver>,
    unreachable: Box<dyn Fn(StoreId) + Send + Sync>,
    runtime: Handle,
    tls: Tls,
    stop: CancellationToken,
    budget: Budget,
    metrics: Metrics,
    queues: RwLock<BTreeMap<StoreId, Queue>>,
}

/// The send queue of one destination.
#[derive(Clone)]
struct Queue {
    bundles: mpsc::Sender<Vec<Envelope>>,
    share: Share,
    sending: Arc<InlineTask>,
}

impl RaftClient {
    /// Creates a client that connects lazily on `runtime`, reports failures to `unreachable` and
    /// queues about `bytes_max` of entries.
    pub fn new(
        cluster: ClusterId,
        resolver: Arc<dyn AddressResolver>,
        unreachable: Box<dyn Fn(StoreId) + Send + Sync>,
        (runtime, tls): (Handle, Tls),
        (bytes_max, metrics): (usize, Metrics),
        stop: CancellationToken,
    ) -> Self {
        let queues = RwLock::default();
        let budget = Budget::new(bytes_max);
        Self {
            shared: Arc::new(Shared {
                cluster,
                resolver,
                unreachable,
                runtime,
                tls,
                stop,
                budget,
                metrics,
                queues,
            }),
        }
    }

    /// Returns the bytes of queued entries.
    pub fn held(&self) -> usize {
        self.shared.budget.used()
    }

    /// Sends envelopes without blocking. Drops those whose queue is full.
    pub fn send(&self, envelopes: Vec<Envelope>) {
        let to = |envelope: &Envelope| StoreId(envelope.to.map_or(0, |peer| peer.store_id));
        let Some(first) = envelopes.first().map(to) else {
            return;
        };
        if envelopes.iter().all(|envelope| to(envelope) == first) {
            return self.send_to(first, envelopes);
        }
        // Envelopes are large, so size each bundle in advance.
        let mut counts: BTreeMap<StoreId, usize> = BTreeMap::new();
        for envelope in &envelopes {
            *counts.entry(to(envelope)).or_default() += 1;
        }
        let allocate = |(store, count)| (store, Vec::with_capacity(count));
        let mut bundles: BTreeMap<_, _> = counts.into_iter().map(allocate).collect();
        for envelope in envelopes {
            bundles.entry(to(&envelope)).or_default().push(envelope);
        }
        for (store, bundle) in bundles {
            self.send_to(store, bundle);
        }
    }

    /// Returns a store's queue, creating it on first use.
    fn queue(&self, store: StoreId) -> Queue {
        if let Some(queue) = self.shared.queues.read().get(&store) {
            return queue.clone();
        }
        let mut queues = self.shared.queues.write();
        let begin = || {
            let (bundles, receiver) = mpsc::channel(QUEUE);
            let share = self.shared.budget.share();
            let sending = send::run(self.shared.clone(), store, receiver, share.clone());
            Queue {
                bundles,
                share,
                sending: InlineTask::spawn(self.shared.runtime.clone(), sending),
            }
        };
        queues.entry(store).or_insert_with(begin).clone()
    }

    fn send_to(&self, store: StoreId, mut bundle: Vec<Envelope>) {
        let mut bytes = bundle.iter().map(entry_bytes).sum();
        let queue = self.queue(store);
        if !queue.share.reserve(bytes) {
            // Heartbeats, votes and responses are still sent.
            let before = bundle.len();
            bundle.retain(|envelope| entry_bytes(envelope) == 0);
            let count = (before - bundle.len()) as u64;
            self.dropped(TOO_MANY_BYTES, count);
            bytes = 0;
        }
        let count = bundle.len() as u64;
        if count == 0 {
            return;
        }
        let is_small = queue.share.used() <= INLINE_BYTES_MAX && count <= INLINE_COUNT_MAX;
        let sent = if is_small {
            queue.sending.feed(|| queue.bundles.try_send(bundle))
        } else {
            queue.bundles.try_send(bundle)
        };
        if sent.is_err() {
            queue.share.release(bytes);
            self.dropped(TOO_MANY_MESSAGES, count);
        }
    }

    fn dropped(&self, reason: &str, count: u64) {
        let counter = &self.shared.metrics.raft.dropped_messages;
        counter.with_label_values(&[reason]).inc_by(count);
    }
}
