//! The handle through which other threads reach the driver.
//!
//! Raft's messages have their own queue, so that no request delays them, and region heartbeats have one so that they delay
//! nothing. When a queue is full, a request is rejected, a Raft message is dropped, and a heartbeat waits.

use crate::metrics::{INBOX_FULL, Metrics};
use crossbeam::channel::{Receiver, Sender, TryRecvError, TrySendError};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use yadkv_fair::Held;
use yadkv_placement_core::schedule::dry_run::{Command, DryRun};
use yadkv_placement_core::schedule::explain::Explanation;
use yadkv_placement_core::service::query::overview::{RegionOverview, append};
use yadkv_placement_core::{
    AdminCommand, Input, MemberAddress, MemberStatus, OnlineConfig, Overview, RequestError,
};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::key::KeyRange;
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::placementpb::Tune;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::yadkvpb::Envelope;

/// The capacity of each queue. A smaller one rejects bursts; a larger one serves requests late.
const INBOX: usize = 16_384;
/// The interval at which a stopping leader retries its leader transfer.
const RESIGN_INTERVAL: Duration = Duration::from_millis(100);

/// The member's status, as published by the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub member: PeerId,
    pub leader: Option<MemberAddress>,
    /// True if this member is the serving leader.
    pub is_leader: bool,
    pub term: u64,
    /// 0 until known.
    pub cluster_id: u64,
    pub status: MemberStatus,
    /// Whether the stores have confirmed that this PD is still the cluster's.
    pub is_confirmed: bool,
    /// The cluster-wide settings.
    pub settings: Arc<[Setting]>,
    pub members: Arc<[MemberAddress]>,
    /// The exclusive upper bound of all member ids ever used, or 0 before the first membership
    /// change.
    pub member_id_bound: u64,
}

impl State {
    pub fn has_removed(&self, member: u64) -> bool {
        member < self.member_id_bound && self.members.iter().all(|known| known.id.0 != member)
    }
}

/// A request's place in the driver's queue.
pub struct Permit {
    pub(crate) _of_tenant: Option<OwnedSemaphorePermit>,
    pub(crate) _of_connection: Held,
}

/// A handle to the driver. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    raft: Sender<Input>,
    inbox: Sender<Input>,
    heartbeats: Sender<Input>,
    /// One permit per region heartbeat in flight.
    permits: Arc<Semaphore>,
    state: watch::Receiver<State>,
    regions: Arc<AtomicUsize>,
    metrics: Metrics,
}

impl Handle {
    /// Queues a request immediately, so that one caller's requests keep their order, and returns a
    /// future for the response.
    pub fn request(
        &self,
        request: PdRequest,
    ) -> impl Future<Output = Result<PdResponse, RequestError>> + Send + use<> {
        self.request_holding(request, None)
    }

    /// The same with a permit, which is released only when the driver has responded. A caller that cancels its
    /// requests can therefore not exceed its share.
    pub fn request_holding(
        &self,
        request: PdRequest,
        permit: Option<Permit>,
    ) -> impl Future<Output = Result<PdResponse, RequestError>> + Send + use<> {
        let (sender, response) = oneshot::channel();
        let reply = Box::new(move |result| {
            drop(permit);
            // The caller may have gone.
            drop(sender.send(result));
        });
        let sent = self.send(Input::Request(request, reply));
        async move {
            sent?;
            response
                .await
                .unwrap_or(Err(RequestError::Unavailable("PD is shutting down")))
        }
    }

    /// Queues a region heartbeat, waiting for capacity. `reply` runs on the driver thread, because
    /// most responses are empty and not worth a wakeup.
    pub async fn region_heartbeat(
        &self,
        report: RegionHeartbeatRequest,
        reply: impl FnOnce(Result<PdResponse, RequestError>) + Send + 'static,
    ) -> Result<(), RequestError> {
        let stops = |_| RequestError::Unavailable("PD is shutting down");
        let place = self.permits.clone().acquire_owned().await.map_err(stops)?;
        let reply = Box::new(move |response| {
            drop(place);
            reply(response);
        });
        put(&self.heartbeats, Input::Request(report.into(), reply))
    }

    /// Fetches the cluster overview with all regions.
    pub async fn overview(&self) -> Result<Overview, RequestError> {
        let overview = self.summary().await?;
        Ok(overview.with_regions(self.regions(&KeyRange::default(), usize::MAX).await?))
    }

    /// Fetches the overview without the regions and the counts that depend on them.
    pub async fn summary(&self) -> Result<Overview, RequestError> {
        self.call(Input::Overview).await
    }

    /// Fetches the first `limit` regions of a range.
    pub async fn regions(
        &self,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<RegionOverview>, RequestError> {
        let mut regions = Vec::new();
        let mut from = Some(range.start.clone());
        while let Some(key) = from.filter(|key| range.contains(key) && regions.len() < limit) {
            let next = self.call(|reply| Input::Regions(key, reply)).await?;
            from = append(&mut regions, next);
        }
        regions.retain(|entry| range.overlaps(&KeyRange::of(&entry.region)));
        regions.truncate(limit);
        Ok(regions)
    }

    async fn call<T: Send + 'static>(
        &self,
        input: impl FnOnce(Box<dyn FnOnce(Result<T, RequestError>) + Send>) -> Input,
    ) -> Result<T, RequestError> {
        let (sender, response) = oneshot::channel();
        self.send(input(Box::new(move |result| drop(sender.send(result)))))?;
        response
            .await
            .unwrap_or(Err(RequestError::Unavailable("PD is shutting down")))
    }

    /// Explains a region's placement. Returns `None` if it is unknown or has not reported.
    pub async fn explain(&self, region: RegionId) -> Result<Option<Explanation>, RequestError> {
        self.call(|reply| Input::Explain(region, reply)).await
    }

    /// Predicts the moves of a command, one page of regions at a time.
    pub async fn dry_run(&self, command: Command) -> Result<DryRun, RequestError> {
        let mut run = DryRun::new(command);
        while run.next.is_some() {
            run = self
                .call(|reply| Input::DryRun(Box::new(run), reply))
                .await?;
        }
        Ok(run)
    }

    pub async fn admin(&self, command: AdminCommand) -> Result<(), RequestError> {
        self.call(|reply| Input::Admin(command, reply)).await
    }

    pub async fn tune(&self, tune: Tune) -> Result<(), RequestError> {
        self.call(|reply| Input::Tune(tune, reply)).await
    }

    /// Changes the member's settings, and returns once they are effective.
    pub async fn configure(&self, wanted: OnlineConfig) -> Result<(), RequestError> {
        let (sender, response) = oneshot::channel();
        let reply = Box::new(move |result| drop(sender.send(result)));
        self.send(Input::Configure(Box::new(wanted), reply))?;
        match response.await {
            Ok(taken) => taken.map_err(|error| RequestError::Invalid(error.to_string())),
            Err(_) => Err(RequestError::Unavailable("PD is shutting down")),
        }
    }

    /// Delivers a message from another member.
    pub fn raft(&self, envelope: Envelope) {
        if put(&self.raft, Input::Raft(envelope)).is_err() {
            self.metrics
                .dropped_messages
                .with_label_values(&[INBOX_FULL])
                .inc();
        }
    }

    pub fn unreachable(&self, member: PeerId) {
        // If the inbox is full, the next failure reports it again.
        let _ = self.send(Input::Unreachable(member));
    }

    /// Waits for the driver to respond. Returns false if its inbox is full or it has stopped.
    pub async fn ping(&self) -> bool {
        let (sender, response) = oneshot::channel();
        let pong = Box::new(move || {
            // The caller may have timed out.
            let _ = sender.send(());
        });
        self.send(Input::Ping(pong)).is_ok() && response.await.is_ok()
    }

    /// Transfers leadership before shutdown, and waits without a timeout until it has moved.
    pub async fn resign(&self) {
        let mut state = self.state();
        while state.borrow_and_update().is_leader {
            // If the inbox is full, the next iteration retries.
            let _ = self.send(Input::Resign);
            // An error means that the driver has stopped.
            if let Ok(Err(_)) = tokio::time::timeout(RESIGN_INTERVAL, state.changed()).await {
                return;
            }
        }
    }

    /// Reports that the state engine is durable up to `index`.
    pub fn durable(&self, index: Index) {
        // If the inbox is full, the member requests another flush.
        let _ = self.send(Input::Durable(index));
    }

    /// Reports that another member considers this one removed.
    pub fn removed(&self) {
        // If the inbox is full, the next connection attempt reports it again.
        let _ = self.send(Input::Removed);
    }

    /// Reports the address that another member has announced.
    pub fn announced(&self, member: PeerId, incarnation: u64, address: String) {
        // If the inbox is full, the next announcement reports it again.
        let _ = self.send(Input::Announced(member, incarnation, address));
    }

    pub fn members(&self) -> Arc<[MemberAddress]> {
        self.state.borrow().members.clone()
    }

    /// Returns the number of regions that the member knows.
    pub fn region_count(&self) -> usize {
        self.regions.load(Ordering::Relaxed)
    }

    /// Subscribes to the member's status.
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    fn send(&self, input: Input) -> Result<(), RequestError> {
        put(&self.inbox, input)
    }
}

fn put(inbox: &Sender<Input>, input: Input) -> Result<(), RequestError> {
    inbox.try_send(input).map_err(|error| match error {
        TrySendError::Full(_) => {
            RequestError::Unavailable("the placement driver has too many pending requests")
        }
        TrySendError::Disconnected(_) => RequestError::Unavailable("PD is shutting down"),
    })
}

/// The driver's queues.
pub struct Inbox {
    /// The messages of the other members, which go first.
    pub raft: Receiver<Input>,
    /// Requests and all other inputs.
    pub inputs: Receiver<Input>,
    /// Region heartbeats, which a thousand stores may send at once.
    pub heartbeats: Receiver<Input>,
    /// The number of regions. It is not part of [`State`], whose changes wake every stream.
    pub regions: Arc<AtomicUsize>,
}

impl Inbox {
    /// Takes the next input that is not a region heartbeat.
    pub fn try_recv(&self) -> Result<Input, TryRecvError> {
        self.raft.try_recv().or_else(|_| self.inputs.try_recv())
    }
}

/// Creates the queues, which must exist before the transport.
pub fn inbox(metrics: &Metrics) -> (Handle, Inbox, watch::Sender<State>) {
    let (raft, messages) = crossbeam::channel::bounded(INBOX);
    let (inbox, inputs) = crossbeam::channel::bounded(INBOX);
    let (sender, reports) = crossbeam::channel::bounded(INBOX);
    let regions = Arc::new(AtomicUsize::new(0));
    let (state, watched) = watch::channel(State::default());
    (
        Handle {
            raft,
            inbox,
            heartbeats: sender,
            permits: Arc::new(Semaphore::new(INBOX)),
            state: watched,
            regions: regions.clone(),
            metrics: metrics.clone(),
        },
        Inbox {
            raft: messages,
            inputs,
            heartbeats: reports,
            regions,
        },
        state,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_metrics::MetricRegistry;

    #[test]
    fn a_full_inbox_drops_and_counts_raft_messages() {
        let metrics = Metrics::new(&MetricRegistry::new("yadkv_test")).expect("new names");
        let (handle, queues, _) = inbox(&metrics);
        for _ in 0..INBOX + 2 {
            handle.raft(Envelope::default());
        }
        let dropped = metrics.dropped_messages.with_label_values(&[INBOX_FULL]);
        assert_eq!((queues.raft.len(), dropped.get()), (INBOX, 2));
    }

    #[test]
    fn a_raft_message_passes_a_full_queue_of_requests() {
        let metrics = Metrics::new(&MetricRegistry::new("yadkv_test")).expect("new names");
        let (handle, queues, _) = inbox(&metrics);
        for _ in 0..INBOX {
            drop(handle.request(PdRequest::Tso(Default::default())));
        }
        handle.raft(Envelope::default());
        assert!(matches!(queues.try_recv(), Ok(Input::Raft(_))));
        assert!(matches!(queues.try_recv(), Ok(Input::Request(..))));
    }
}
