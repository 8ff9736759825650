//! The way to the member, which a thread of its own drives.
//!
//! *Place*: services, HTTP, transport and the flushing thread hold one; [`crate::driver`] has the other end.
//!
//! *Types to know*: [`Handle`], [`State`] (what others may know without asking).
//!
//! *Limits and failure*: [`INBOX`] inputs wait, and beside them as many reports of regions, which others do not wait for; a call
//! beyond is refused, a Raft message dropped, a report waits for a place.
//!
//! *Next stop*: [`crate::driver`].

use crate::metrics::{INBOX_FULL, Metrics};
use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, TrySendError};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};
use yadkv_placement_core::schedule::explain::Why;
use yadkv_placement_core::service::query::overview::append;
use yadkv_placement_core::{Changeable, Input, MemberAddress, Order, Overview, Refusal, Standing};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{Index, PeerId, RegionId};
use yadkv_proto::pdpb::RegionHeartbeatRequest;
use yadkv_proto::storagepb::Setting;
use yadkv_proto::yadkvpb::Envelope;

/// Inputs that wait for the driver. Too small: refusals in bursts; too large: old calls are served late.
const INBOX: usize = 16_384;
/// Pace at which a leader that stops is reminded.
const REMIND: Duration = Duration::from_millis(100);

/// What others may know about the member without asking it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// Its own id.
    pub member: PeerId,
    /// Whom it takes for the leader.
    pub leader: Option<MemberAddress>,
    /// Whether it is in office itself.
    pub leads: bool,
    /// Raft term.
    pub term: u64,
    /// The cluster's id; 0 until known.
    pub cluster_id: u64,
    /// Whether it votes and counts.
    pub standing: Standing,
    /// What somebody has set for all members.
    pub settings: Arc<[Setting]>,
    /// Who they are.
    pub members: Arc<[MemberAddress]>,
    /// No member has ever had this id or a higher one; 0 as long as they are those that formed the cluster.
    pub member_id_bound: u64,
}

impl State {
    /// Whether another member, which says that it is one, was removed.
    pub fn has_removed(&self, member: u64) -> bool {
        member < self.member_id_bound && self.members.iter().all(|known| known.id.0 != member)
    }
}

/// The way to the member. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    inbox: Sender<Input>,
    reports: Sender<Input>,
    /// Places for reports.
    places: Arc<Semaphore>,
    state: watch::Receiver<State>,
    metrics: Metrics,
}

impl Handle {
    /// Puts a request into the inbox at once; the future brings the answer. Requests of one caller are
    /// taken in the order of these calls.
    pub fn request(
        &self,
        request: PdRequest,
    ) -> impl Future<Output = Result<PdResponse, Refusal>> + Send + use<> {
        let (sender, answer) = oneshot::channel();
        let reply = Box::new(move |result| drop(sender.send(result)));
        let sent = self.send(Input::Request(request, reply));
        async move {
            sent?;
            answer
                .await
                .unwrap_or(Err(Refusal::Unavailable("the placement driver stops")))
        }
    }

    /// Puts a report of a region into the inbox as soon as there is a place. Most answers say nothing: nobody is woken for
    /// them, the member's thread hands them to `reply`.
    pub async fn report(
        &self,
        report: RegionHeartbeatRequest,
        reply: impl FnOnce(Result<PdResponse, Refusal>) + Send + 'static,
    ) -> Result<(), Refusal> {
        let stops = |_| Refusal::Unavailable("the placement driver stops");
        let place = self.places.clone().acquire_owned().await.map_err(stops)?;
        let reply = Box::new(move |answer| {
            drop(place);
            reply(answer);
        });
        put(&self.reports, Input::Request(report.into(), reply))
    }

    /// Everything people look at.
    pub async fn overview(&self) -> Result<Overview, Refusal> {
        let overview = self.ask(Input::Overview).await?;
        let mut regions = Vec::with_capacity(overview.region_count);
        let mut from = Some(Bytes::new());
        while let Some(key) = from {
            let next = self.ask(|reply| Input::Regions(key, reply)).await?;
            from = append(&mut regions, next);
        }
        Ok(overview.with(regions))
    }

    /// Puts an input into the inbox that brings an answer.
    async fn ask<T: Send + 'static>(
        &self,
        input: impl FnOnce(Box<dyn FnOnce(Result<T, Refusal>) + Send>) -> Input,
    ) -> Result<T, Refusal> {
        let (sender, answer) = oneshot::channel();
        self.send(input(Box::new(move |result| drop(sender.send(result)))))?;
        answer
            .await
            .unwrap_or(Err(Refusal::Unavailable("the placement driver stops")))
    }

    /// Why a region is where it is; none if nobody has heard of it.
    pub async fn why(&self, region: RegionId) -> Result<Option<Why>, Refusal> {
        self.ask(|reply| Input::Why(region, reply)).await
    }

    /// Gives an order for a region.
    pub async fn order(&self, order: Order) -> Result<(), Refusal> {
        let (sender, answer) = oneshot::channel();
        let reply = Box::new(move |result| drop(sender.send(result)));
        self.send(Input::Order(order, reply))?;
        answer
            .await
            .unwrap_or(Err(Refusal::Unavailable("the placement driver stops")))
    }

    /// Has the member go on with other settings; they are in force then.
    pub async fn configure(&self, wanted: Changeable) -> Result<(), Refusal> {
        let (sender, answer) = oneshot::channel();
        let reply = Box::new(move |result| drop(sender.send(result)));
        self.send(Input::Configure(Box::new(wanted), reply))?;
        match answer.await {
            Ok(taken) => taken.map_err(|error| Refusal::Invalid(error.to_string())),
            Err(_) => Err(Refusal::Unavailable("the placement driver stops")),
        }
    }

    /// A Raft message came.
    pub fn raft(&self, envelope: Envelope) {
        if self.send(Input::Raft(envelope)).is_err() {
            self.metrics
                .dropped_messages
                .with_label_values(&[INBOX_FULL])
                .inc();
        }
    }

    /// A message to another member was lost.
    pub fn unreachable(&self, member: PeerId) {
        // Lost with a full inbox; the next failure says it again.
        let _ = self.send(Input::Unreachable(member));
    }

    /// Whether the member's thread goes on; `false` if it has too much to do or has ended. Waits for its turn.
    pub async fn answers(&self) -> bool {
        let (sender, answer) = oneshot::channel();
        let pong = Box::new(move || {
            // Nobody may wait any more.
            let _ = sender.send(());
        });
        self.send(Input::Ping(pong)).is_ok() && answer.await.is_ok()
    }

    /// This member is about to stop. Ends when it leads no more, however long that takes.
    pub async fn hand_over(&self) {
        let mut state = self.state();
        while state.borrow_and_update().leads {
            // Lost with a full inbox; the next one is not far.
            let _ = self.send(Input::Leave);
            // An error means that the driver has ended.
            if let Ok(Err(_)) = tokio::time::timeout(REMIND, state.changed()).await {
                return;
            }
        }
    }

    /// The state engine is durable up to a position.
    pub fn durable(&self, index: Index) {
        // Lost with a full inbox; the member asks again.
        let _ = self.send(Input::Durable(index));
    }

    /// Another member says that this one was removed.
    pub fn removed(&self) {
        // Lost with a full inbox; it is said again.
        let _ = self.send(Input::Removed);
    }

    /// Who the members are.
    pub fn members(&self) -> Arc<[MemberAddress]> {
        self.state.borrow().members.clone()
    }

    /// What the member is now, and a way to wait for changes.
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    fn send(&self, input: Input) -> Result<(), Refusal> {
        put(&self.inbox, input)
    }
}

fn put(inbox: &Sender<Input>, input: Input) -> Result<(), Refusal> {
    inbox.try_send(input).map_err(|error| match error {
        TrySendError::Full(_) => {
            Refusal::Unavailable("the placement driver has too many calls waiting")
        }
        TrySendError::Disconnected(_) => Refusal::Unavailable("the placement driver stops"),
    })
}

/// What waits for the driver.
pub struct Inbox {
    /// Taken first.
    pub inputs: Receiver<Input>,
    /// Reports of regions: a thousand stores may send theirs at once.
    pub reports: Receiver<Input>,
}

/// The inbox, made before the transport that fills it.
pub fn inbox(metrics: &Metrics) -> (Handle, Inbox, watch::Sender<State>) {
    let (inbox, inputs) = crossbeam::channel::bounded(INBOX);
    let (sender, reports) = crossbeam::channel::bounded(INBOX);
    let (state, watched) = watch::channel(State::default());
    (
        Handle {
            inbox,
            reports: sender,
            places: Arc::new(Semaphore::new(INBOX)),
            state: watched,
            metrics: metrics.clone(),
        },
        Inbox { inputs, reports },
        state,
    )
}
