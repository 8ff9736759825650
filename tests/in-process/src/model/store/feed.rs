//! The simulated feed thread and its scans, with limits so small that pages and queues fill constantly.

use super::StoreHost;
use crate::model::event::StoreEvent;
use crate::model::observer::Observer;
use crate::model::scheduler::Shared;
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::feedpb::{PollRequest, PollResponse};
use yadkv_storage_core::feed::{Feed, Limits, Poller, Scan, Scanned};
use yadkv_storage_core::raftstore::worker;
use yadkv_storage_core::request::responder::Reply;

const LIMITS: Limits = Limits {
    sessions: 10_000,
    page_bytes: 1 << 10,
    queue_bytes: 4 << 10,
    total_bytes: 48 << 10,
    idle_timeout: Duration::from_secs(2),
    snapshot_time: Duration::from_millis(200),
    response_spacing: Duration::from_millis(5),
};

/// A step of a scan, before and after it reads the engine.
enum Job {
    Queued(Scan),
    Done(Scanned),
}

pub(super) struct FeedHost {
    feed: Feed,
    kv: Arc<dyn Engine>,
    jobs: VecDeque<Job>,
    /// The time of the next step, in nanoseconds.
    due: Option<u64>,
}

impl FeedHost {
    pub(super) fn new(parts: &worker::Shared) -> Self {
        Self {
            feed: Feed::new(parts.store_state.clone(), parts.kv.clone(), LIMITS),
            kv: parts.kv.clone(),
            jobs: VecDeque::new(),
            due: None,
        }
    }
}

impl StoreHost {
    fn feed(&mut self) -> Option<&mut FeedHost> {
        Some(&mut self.running()?.feed)
    }

    /// Reports the replicas' closed timestamps to the model.
    pub(super) fn note_closed(&self, observer: &mut dyn Observer) {
        if let Some(running) = self.runs() {
            observer.note_closed(&running.store_state.regions);
        }
    }

    pub(super) fn poll_feed(&mut self, scheduler: &Shared, request: PollRequest, reply: Reply) {
        let now = scheduler.lock().moment(self.machine());
        if let Some(host) = self.feed() {
            let poller = Poller {
                tenant: reply.tenant().cloned(),
                respond: Box::new(|encoded| {
                    let response =
                        PollResponse::decode(encoded).expect("the feed encodes a response");
                    reply.respond(StoreResponse::PollFeed(response));
                }),
            };
            host.feed.poll(request, poller, now);
            self.wake_feed(scheduler, self.thread_delay(scheduler));
        }
    }

    pub(super) fn on_changes(&mut self, scheduler: &Shared) {
        match self.running() {
            Some(running) if running.feed.feed.next_step().is_none() => {
                drop(running.store_state.changes.take())
            }
            _ => self.wake_feed(scheduler, self.thread_delay(scheduler)),
        }
    }

    fn thread_delay(&self, scheduler: &Shared) -> Duration {
        let mut scheduler = scheduler.lock();
        let random = scheduler.rngs.machine(self.machine());
        if random.chance(100) {
            random.millis(1, 60)
        } else {
            random.micros(5, 100)
        }
    }

    fn wake_feed(&mut self, scheduler: &Shared, delay: Duration) {
        let due = scheduler.lock().now + delay.as_nanos() as u64;
        if let Some(host) = self
            .feed()
            .filter(|host| host.due.is_none_or(|earlier| due < earlier))
        {
            host.due = Some(due);
            self.later(&mut scheduler.lock(), delay, StoreEvent::FeedStep);
        }
    }

    pub(super) fn step_feed(&mut self, scheduler: &Shared) {
        let (now, moment) = {
            let scheduler = scheduler.lock();
            (scheduler.now, scheduler.moment(self.machine()))
        };
        let Some(host) = self
            .feed()
            .filter(|host| host.due.is_some_and(|due| due <= now))
        else {
            return;
        };
        host.due = None;
        let scans = host.feed.step(moment);
        if let Some(next) = host.feed.next_step() {
            self.wake_feed(scheduler, next.since(moment) + Duration::from_millis(1));
        }
        for scan in scans {
            self.queue_job(scheduler, Job::Queued(scan));
        }
    }

    fn queue_job(&mut self, scheduler: &Shared, job: Job) {
        let delay = self.thread_delay(scheduler);
        if let Some(host) = self.feed() {
            host.jobs.push_back(job);
            self.later(&mut scheduler.lock(), delay, StoreEvent::FeedScan);
        }
    }

    pub(super) fn step_scan(&mut self, scheduler: &Shared) {
        let now = scheduler.lock().moment(self.machine());
        let Some(host) = self.feed() else { return };
        match host.jobs.pop_front() {
            Some(Job::Queued(scan)) => {
                let scanned = scan.run(&host.kv);
                self.queue_job(scheduler, Job::Done(scanned));
            }
            Some(Job::Done(scanned)) => {
                host.feed.on_scanned(scanned, now);
                self.wake_feed(scheduler, Duration::ZERO);
            }
            None => {}
        }
    }
}
