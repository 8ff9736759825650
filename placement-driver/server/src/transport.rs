//! The Raft transport between PD members, which also carries snapshot chunks.
//!
//! Each ordered pair of members has one stream, on which frames arrive in order or not at all.
//! Messages are dropped while a queue is full or a member is unreachable, and Raft resends what
//! matters. Reconnects back off from 50 to 500 ms. The backoff resets only after a connection has
//! lasted, because the receiver may reject one after accepting it.
//!
//! A frame with an unknown format, from a removed member, or from another cluster fails the stream
//! with the reason. The cluster check is skipped while either side has no cluster id.

use crate::handle::{Handle, State};
use crate::metrics::{Metrics, QUEUE_FULL};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code, Request, Response, Status, Streaming};
use yadkv_placement_core::MemberAddress;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::PeerId;
use yadkv_proto::yadkvpb::transport_client::TransportClient;
use yadkv_proto::yadkvpb::transport_server::Transport;
use yadkv_proto::yadkvpb::{Envelope, Frame, FrameEnd, SnapshotChunk, SnapshotEnd, SnapshotOffer};
use yadkv_tls::{Connector, Tls, error_text};
use yadkv_util::LogThrottle;

/// The version of the frame format.
pub const FORMAT: u32 = 1;
/// The limit on queued bundles per member. A bundle is one round's messages for that member.
const QUEUE: usize = 1024;
/// The status that informs a member of its removal.
const REMOVED: Code = Code::NotFound;
/// The limit on bundles per frame.
const BUNDLES_MAX: usize = 64;
const FRAMES_IN_FLIGHT: usize = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The idle time before a keepalive ping, and the ping's timeout.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Sends envelopes to the other members.
pub struct Outgoing {
    own: PeerId,
    /// Each member's URL and queue.
    queues: BTreeMap<u64, (String, mpsc::Sender<Vec<Envelope>>)>,
    tls: Tls,
    handle: Handle,
    metrics: Metrics,
    runtime: Runtime,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Outgoing {
    /// Creates a transport without links. Its tasks will run on the current runtime.
    pub fn new(
        own: PeerId,
        tls: &Tls,
        handle: &Handle,
        metrics: &Metrics,
        tasks: &TaskTracker,
        stop: &CancellationToken,
    ) -> Self {
        Self {
            own,
            queues: BTreeMap::new(),
            tls: tls.clone(),
            handle: handle.clone(),
            metrics: metrics.clone(),
            runtime: Runtime::current(),
            tasks: tasks.clone(),
            stop: stop.clone(),
        }
    }

    /// Updates the membership, keeping one link task per other member.
    pub fn set_members(&mut self, members: &[MemberAddress]) {
        let is_member = |id: u64, url: &str| {
            members
                .iter()
                .any(|member| member.id.0 == id && member.peer_url == url)
        };
        // A task ends when its queue is dropped.
        self.queues.retain(|id, (url, _)| is_member(*id, url));
        for other in members.iter().filter(|member| member.id != self.own) {
            if self.queues.contains_key(&other.id.0) {
                continue;
            }
            let (sender, queue) = mpsc::channel(QUEUE);
            let link = Link {
                to: other.clone(),
                tls: self.tls.clone(),
                handle: self.handle.clone(),
                state: self.handle.state(),
                queue,
            };
            let stop = self.stop.clone();
            let linked = async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = link.run() => {}
                }
            };
            self.tasks.spawn_on(linked, &self.runtime);
            self.queues
                .insert(other.id.0, (other.peer_url.clone(), sender));
        }
    }

    /// Queues envelopes, dropping those whose queue is full.
    pub fn send(&self, envelopes: Vec<Envelope>) {
        let mut bundles: BTreeMap<u64, Vec<Envelope>> = BTreeMap::new();
        for envelope in envelopes {
            bundles
                .entry(envelope.to.map_or(0, |peer| peer.id))
                .or_default()
                .push(envelope);
        }
        for (member, bundle) in bundles {
            let sent = self
                .queues
                .get(&member)
                .map(|(_, queue)| queue.try_send(bundle));
            if !matches!(sent, Some(Ok(()))) {
                self.metrics
                    .dropped_messages
                    .with_label_values(&[QUEUE_FULL])
                    .inc();
            }
        }
    }
}

/// The outgoing connection to one member.
struct Link {
    to: MemberAddress,
    tls: Tls,
    handle: Handle,
    state: watch::Receiver<State>,
    queue: mpsc::Receiver<Vec<Envelope>>,
}

impl Link {
    /// Streams and reconnects. After each failure it notifies the driver and drops the queued
    /// messages.
    async fn run(mut self) {
        let mut backoff = Backoff::USUAL;
        let mut warnings = LogThrottle::default();
        while !self.queue.is_closed() {
            let connector = self.tls.connector();
            let (lasted, reason) = match self.connect(connector.clone()).await {
                Ok(client) => {
                    let begin = Instant::now();
                    let reason = self.stream(client, &connector).await;
                    (begin.elapsed(), reason)
                }
                Err(error) => (Duration::ZERO, error_text::cause(&error)),
            };
            backoff.reset_if_lasted(lasted);
            // An untrusted certificate would not be reported anywhere else.
            match self.tls.is_on().then(|| warnings.warn()).flatten() {
                Some(_) => tracing::warn!(member = self.to.id.0, reason, "member is unreachable"),
                None => tracing::debug!(member = self.to.id.0, reason, "member is unreachable"),
            }
            self.handle.unreachable(PeerId(self.to.id.0));
            tokio::time::sleep(backoff.delay(fastrand::u64(..))).await;
            while self.queue.try_recv().is_ok() {}
        }
    }

    async fn connect(
        &self,
        connector: Connector,
    ) -> Result<TransportClient<tonic::transport::Channel>, tonic::transport::Error> {
        let endpoint = self
            .tls
            .endpoint(&self.to.peer_url)?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .tcp_nodelay(true);
        let connecting = endpoint.connect_with_connector(connector);
        Ok(TransportClient::new(connecting.await?))
    }

    /// Streams until the connection fails, and returns the reason.
    async fn stream(
        &mut self,
        mut client: TransportClient<tonic::transport::Channel>,
        connector: &Connector,
    ) -> String {
        let (frames, receiver) = mpsc::channel(FRAMES_IN_FLIGHT);
        let mut call = std::pin::pin!(client.deliver(ReceiverStream::new(receiver)));
        let handle = self.handle.clone();
        let ended = |end: Result<Response<FrameEnd>, Status>| {
            if end.as_ref().is_err_and(|status| status.code() == REMOVED) {
                handle.removed();
            }
            end.err().map_or_else(
                || "closed by the other side".to_owned(),
                |status| connector.explain(&status),
            )
        };
        loop {
            let bundle = tokio::select! {
                end = &mut call => return ended(end),
                bundle = self.queue.recv() => bundle,
            };
            let Some(bundle) = bundle else {
                return "this member is shutting down".to_owned();
            };
            let frame = self.pack(bundle);
            tokio::select! {
                end = &mut call => return ended(end),
                sent = frames.send(frame) => {
                    if sent.is_err() {
                        return "the connection is gone".to_owned();
                    }
                }
            }
        }
    }

    fn pack(&mut self, mut envelopes: Vec<Envelope>) -> Frame {
        for _ in 1..BUNDLES_MAX {
            let Ok(mut bundle) = self.queue.try_recv() else {
                break;
            };
            envelopes.append(&mut bundle);
        }
        Frame {
            format: FORMAT,
            cluster_id: self.state.borrow().cluster_id,
            envelopes,
        }
    }
}

/// The gRPC service that receives frames.
pub struct Incoming {
    pub handle: Handle,
    /// Ends the streams at shutdown.
    pub stop: CancellationToken,
}

fn no_regions() -> Status {
    let reason = "PD does not accept region snapshots: send them to a store";
    Status::unimplemented(reason)
}

#[tonic::async_trait]
impl Transport for Incoming {
    async fn offer_snapshot(
        &self,
        _: Request<SnapshotOffer>,
    ) -> Result<Response<SnapshotEnd>, Status> {
        Err(no_regions())
    }

    async fn send_snapshot(
        &self,
        _: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<SnapshotEnd>, Status> {
        Err(no_regions())
    }

    async fn deliver(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<FrameEnd>, Status> {
        let mut frames = request.into_inner();
        let state = self.handle.state();
        loop {
            let received = tokio::select! {
                received = frames.message() => received?,
                () = self.stop.cancelled() => None,
            };
            let Some(frame) = received else {
                return Ok(Response::new(FrameEnd {}));
            };
            check(&frame, state.borrow().cluster_id)?;
            for envelope in frame.envelopes {
                let from = envelope.from.map_or(0, |peer| peer.id);
                if state.borrow().has_removed(from) {
                    let reason = format!("member {from} was removed from the cluster");
                    return Err(Status::new(REMOVED, reason));
                }
                self.handle.raft(envelope);
            }
        }
    }
}

fn check(frame: &Frame, ours: u64) -> Result<(), Status> {
    if frame.format != FORMAT {
        let reason = format!(
            "frame format {} is not known to this release ({FORMAT}): upgrade it",
            frame.format
        );
        return Err(Status::unimplemented(reason));
    }
    let theirs = frame.cluster_id;
    if theirs != 0 && ours != 0 && theirs != ours {
        return Err(Status::failed_precondition(format!(
            "frame of cluster {theirs}, this is {ours}"
        )));
    }
    Ok(())
}
