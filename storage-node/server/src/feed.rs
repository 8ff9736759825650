//! The thread that drives the change feed, and the threads that run its scans.

use crate::clock;
use crate::config::Config;
use crate::metrics::watches::WatchMetrics;
use bytes::Bytes;
use crossbeam::channel::{self, Receiver, Sender};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use yadkv_access::Tenant;
use yadkv_engine::Engine;
use yadkv_metrics::gauge_value;
use yadkv_proto::feedpb::PollRequest;
use yadkv_proto::time::Moment;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::feed::{Feed, Limits, Poller, Scan, Scanned, SessionStatus};

/// More would take CPU time and disk bandwidth from requests.
pub const SCAN_THREADS: usize = 2;
/// The responses per second from which busy watchers take turns. A higher rate takes CPU time from the
/// writes, and a lower one delays the events of even a single busy watcher.
const RESPONSES_PER_CORE: u32 = 250;
const METRICS_INTERVAL: Duration = Duration::from_secs(1);
/// The number of messages per step.
const DRAIN_MAX: usize = 256;

enum Message {
    Poll(Box<PollRequest>, Poller),
    Status(oneshot::Sender<Vec<SessionStatus>>),
    /// Apply has published changes, a scan has returned, or the node is stopping.
    Wake,
}

/// Sends requests to the feed. Cheap to clone.
#[derive(Clone)]
pub struct FeedHandle(Sender<Message>);

impl FeedHandle {
    /// Returns an encoded `PollResponse`.
    pub async fn poll(
        &self,
        request: PollRequest,
        tenant: Option<Tenant>,
    ) -> Result<Bytes, Status> {
        let (sender, response) = oneshot::channel();
        let poller = Poller {
            tenant,
            // The client may already have gone.
            respond: Box::new(|response| drop(sender.send(response))),
        };
        // A full inbox drops the poll, and the client then opens a new session.
        let _ = self.0.try_send(Message::Poll(request.into(), poller));
        response
            .await
            .map_err(|_| Status::aborted("the feed is busy or stopping"))
    }

    /// Returns `None` if the feed is busy or stopping.
    pub async fn status(&self) -> Option<Vec<SessionStatus>> {
        let (sender, response) = oneshot::channel();
        self.0.try_send(Message::Status(sender)).ok()?;
        response.await.ok()
    }

    pub fn wake(&self) {
        // A full inbox wakes the thread as well.
        let _ = self.0.try_send(Message::Wake);
    }
}

pub struct FeedThread {
    feed: Feed,
    inbox: Receiver<Message>,
    scans: Sender<Box<Scan>>,
    /// Apart from the inbox, which outlives the threads and must not keep the engine open.
    results: Receiver<Scanned>,
    dispatcher: Arc<Dispatcher>,
}

#[derive(Clone)]
pub struct ScanThread {
    scans: Receiver<Box<Scan>>,
    results: Sender<Scanned>,
    feed: FeedHandle,
    kv: Arc<dyn Engine>,
}

/// Creates a feed and its threads.
pub fn new(
    dispatcher: &Arc<Dispatcher>,
    kv: &Arc<dyn Engine>,
    config: &Config,
) -> (FeedHandle, FeedThread, ScanThread) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let limits = Limits {
        total_bytes: config.watch_bytes(),
        response_spacing: Duration::from_secs(1) / RESPONSES_PER_CORE / cores as u32,
        ..Limits::default()
    };
    let (sender, inbox) = channel::bounded(2 * limits.sessions);
    let (scans, queued) = channel::bounded(limits.sessions);
    let (scanned, results) = channel::bounded(SCAN_THREADS);
    let handle = FeedHandle(sender.clone());
    let waker = FeedHandle(sender);
    dispatcher
        .store_state
        .changes
        .on_change(move || waker.wake());
    let feed = Feed::new(dispatcher.store_state.clone(), kv.clone(), limits);
    (
        handle.clone(),
        FeedThread {
            feed,
            inbox,
            scans,
            results,
            dispatcher: dispatcher.clone(),
        },
        ScanThread {
            scans: queued,
            results: scanned,
            feed: handle,
            kv: kv.clone(),
        },
    )
}

impl FeedThread {
    /// Runs until the node stops.
    pub fn run(mut self, metrics: &WatchMetrics, stop: &CancellationToken) {
        let inbox = self.inbox.clone();
        let mut metrics_due = Moment(0);
        while !stop.is_cancelled() {
            let due = self
                .feed
                .next_step()
                .map_or(metrics_due, |due| due.min(metrics_due));
            let first = inbox.recv_timeout(due.since(clock::moment())).ok();
            let now = clock::moment();
            for message in first.into_iter().chain(inbox.try_iter().take(DRAIN_MAX)) {
                self.handle(message, now);
            }
            for scanned in self.results.try_iter().take(DRAIN_MAX) {
                self.feed.on_scanned(scanned, now);
            }
            for scan in self.feed.step(now) {
                // Only the scans of closed sessions can fill the queue.
                if let Err(full) = self.scans.try_send(scan.into()) {
                    self.feed.on_scanned(full.into_inner().abandon(), now);
                }
            }
            if now >= metrics_due {
                metrics_due = now.after(METRICS_INTERVAL);
                self.measure(metrics, now);
            }
        }
        // Fail the waiting polls, which the shutdown would otherwise wait for.
        inbox.try_iter().for_each(drop);
    }

    fn handle(&mut self, message: Message, now: Moment) {
        match message {
            Message::Poll(request, poller) => match self.dispatcher.feed_refusal(&request) {
                Some(reason) => poller.refuse(reason.into()),
                None => self.feed.poll(*request, poller, now),
            },
            Message::Status(reply) => drop(reply.send(self.feed.status(now).collect())),
            Message::Wake => {}
        }
    }

    fn measure(&mut self, metrics: &WatchMetrics, now: Moment) {
        let mut sessions = 0;
        let mut lag = Duration::ZERO;
        for session in self.feed.status(now) {
            sessions += 1;
            lag = lag.max(session.lag);
        }
        metrics.sessions.set(sessions);
        metrics.queued_bytes.set(gauge_value(self.feed.bytes()));
        metrics.lag.set(gauge_value(lag.as_secs()));
        let counts = self.feed.take_counts();
        metrics.events.inc_by(counts.events);
        metrics.overflows.inc_by(counts.overflows);
        metrics.too_old.inc_by(counts.too_old);
    }
}

impl ScanThread {
    /// Runs until the feed's thread has stopped.
    pub fn run(self) {
        while let Ok(scan) = self.scans.recv()
            && self.results.send(scan.run(&self.kv)).is_ok()
        {
            self.feed.wake();
        }
    }
}
