//! The change feed: a store's side of watches.
//!
//! A watch has one **session** on the store, with a **span** for each key range that it gets here. The
//! client polls the session's queue (`feedpb.proto`). A span goes through three states:
//!
//! 1. It waits until its region is ready and the session has no other scan.
//! 2. A [`Scan`] reads the past from an engine snapshot, while the session holds back live changes.
//! 3. It is live, and gets the changes whose stamps are beyond that snapshot.
//!
//! Whenever the store cannot continue, it ends the span, and the client subscribes again from its
//! last resolved timestamp. That one path covers moved replicas, lost connections and slow consumers.
//!
//! One thread drives the [`Feed`], and other threads run its scans.

mod index;
mod items;
mod locks;
mod scan;
mod session;
mod span;
mod update;

pub use scan::{Scan, Scanned};
pub use session::SessionStatus;

use crate::planted::{self, Planted};
use crate::region::registry::RegionRegistry;
use crate::request::responder::Reply;
use index::SpanIndex;
use session::Session;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use update::Update;
use yadkv_engine::Engine;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::feedpb::{PollRequest, PollResponse};
use yadkv_proto::time::Moment;

/// The bounds of a store's feed.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// A further session replaces one of the tenant with the most, or else is refused.
    pub sessions: usize,
    /// The size of a response, and of one step of a scan.
    pub page_bytes: usize,
    /// A session with this many undelivered bytes ends each span that gets another change.
    pub queue_bytes: usize,
    /// While all sessions together hold more, the owner that holds the most loses its largest.
    pub total_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            sessions: 10_000,
            page_bytes: 256 << 10,
            queue_bytes: 16 << 20,
            total_bytes: 64 << 20,
        }
    }
}

/// Counts since the driver last took them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The changes and snapshot rows in responses.
    pub events: u64,
    /// The spans and sessions that a memory limit has ended.
    pub overflows: u64,
    pub too_old: u64,
}

/// The state that all sessions share.
struct Context {
    registry: Arc<RegionRegistry>,
    limits: Limits,
    counts: Counts,
    bytes: usize,
}

pub struct Feed {
    context: Context,
    kv: Arc<dyn Engine>,
    sessions: BTreeMap<u64, Box<Session>>,
    /// The sessions of each tenant that has any.
    of_tenants: BTreeMap<Arc<str>, BTreeSet<u64>>,
    /// `None` after spans have been added.
    index: Option<SpanIndex>,
    /// The next periodic check of each session.
    checks: BTreeSet<(Moment, u64)>,
    /// The sessions that may have something to send or scan.
    touched: Vec<u64>,
}

impl Feed {
    pub fn new(registry: Arc<RegionRegistry>, kv: Arc<dyn Engine>, limits: Limits) -> Self {
        Self {
            context: Context {
                registry,
                limits,
                counts: Counts::default(),
                bytes: 0,
            },
            kv,
            sessions: BTreeMap::new(),
            of_tenants: BTreeMap::new(),
            index: None,
            checks: BTreeSet::new(),
            touched: Vec::new(),
        }
    }

    /// Handles a request, which a later [`Self::step`] usually answers.
    pub fn poll(&mut self, request: PollRequest, reply: Reply, now: Moment) {
        let id = request.session;
        let opens = request.sequence == 0 && !request.close && !self.sessions.contains_key(&id);
        let most = self.context.limits.sessions;
        let tenant = reply.tenant().map(|tenant| tenant.name.clone());
        if opens && self.sessions.len() >= most && !self.make_room_for(tenant.as_ref()) {
            return refuse(
                reply,
                format!("a store serves at most {most} watches: watch fewer and wider ranges"),
            );
        }
        if let Err(reason) = session::validate(&request) {
            self.remove(id);
            return refuse(reply, reason.into());
        }
        if opens {
            self.context.registry.changes().set_active(true);
            if let Some(name) = &tenant {
                self.of_tenants.entry(name.clone()).or_default().insert(id);
            }
            self.sessions
                .insert(id, Box::new(Session::new(&request, tenant, now)));
        }
        let Some(session) = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.expects(&request))
        else {
            self.remove(id);
            return session::respond_lost(reply);
        };
        if opens || !request.subscribe.is_empty() {
            self.index = None;
            self.checks.remove(&(session.next_check, id));
            session.next_check = now;
            self.checks.insert((now, id));
        }
        session.poll(request, reply, &self.context, now);
        self.touched.push(id);
    }

    /// Drops a session of the tenant with the most, unless the newcomer would then have more than it. One
    /// tenant can therefore use all sessions, but cannot keep them from a backup or another tenant.
    fn make_room_for(&mut self, newcomer: Option<&Arc<str>>) -> bool {
        let own = newcomer.and_then(|name| self.of_tenants.get(name));
        let own_count = own.map_or(0, BTreeSet::len);
        let largest = self.of_tenants.values().max_by_key(|ids| ids.len());
        let largest = largest.filter(|ids| ids.len() > own_count + 1);
        let Some(id) = largest.and_then(|ids| ids.first().copied()) else {
            return false;
        };
        self.remove(id);
        true
    }

    /// Handles the result of [`Scan::run`].
    pub fn on_scanned(&mut self, scanned: Scanned) {
        if let Some(session) = self.sessions.get_mut(&scanned.session) {
            self.touched.push(scanned.session);
            session.on_scanned(scanned, &mut self.context);
        }
    }

    /// Distributes new changes, resolves timestamps and responds. Returns the scans to run, of which
    /// a session has one at a time.
    pub fn step(&mut self, now: Moment) -> Vec<Scan> {
        // ANCHOR: step
        // Apply publishes changes before the closed timestamp passes them. Loading in the opposite
        // order keeps a checkpoint behind everything that it covers.
        let due = self.load_closed_timestamps(now);
        if !planted::is(Planted::CheckpointOvertakes) || due.is_empty() {
            self.distribute();
        }
        for id in due {
            self.resolve(id, now);
        }
        // ANCHOR_END: step
        let mut scans = Vec::new();
        self.touched.sort_unstable();
        self.touched.dedup();
        for id in self.touched.drain(..) {
            if let Some(session) = self.sessions.get_mut(&id) {
                scans.extend(session.flush(&mut self.context, now));
            }
        }
        self.enforce_total();
        scans
    }

    /// Returns the time at which [`Self::step`] is due without new input.
    pub fn next_step(&self) -> Option<Moment> {
        self.checks.first().map(|(due, _)| *due)
    }

    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.context.counts)
    }

    pub fn status(&self, now: Moment) -> impl Iterator<Item = SessionStatus> {
        let present = self.context.registry.stamps().stamp(now);
        self.sessions
            .values()
            .map(move |session| session.status(present))
    }

    /// Begins the periodic checks that are due, and returns their sessions.
    fn load_closed_timestamps(&mut self, now: Moment) -> Vec<u64> {
        let due = self.checks.extract_if(..=(now, u64::MAX), |_| true);
        let due: Vec<u64> = due.map(|(_, id)| id).collect();
        for id in &due {
            match self.sessions.get_mut(id) {
                Some(session) if !session.is_abandoned(now) => {
                    session.load_closed(&self.context.registry, now)
                }
                _ => self.remove(*id),
            }
        }
        due
    }

    fn resolve(&mut self, id: u64, now: Moment) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.resolve(now);
            self.checks.insert((session.next_check, id));
            self.touched.push(id);
        }
    }

    fn distribute(&mut self) {
        let mut matches = Vec::new();
        for change in self.context.registry.changes().take() {
            let index = self.index.get_or_insert_with(|| {
                self.sessions
                    .values()
                    .flat_map(|session| session.subscribers())
                    .collect()
            });
            index.find(&change, &mut matches);
            if matches.is_empty() {
                continue;
            }
            let Some(update) = Update::decode(
                &change,
                &*self.kv,
                matches.iter().any(|one| one.wants_previous),
            ) else {
                continue;
            };
            for subscriber in &matches {
                if let Some(session) = self.sessions.get_mut(&subscriber.session) {
                    if !std::mem::replace(&mut session.has_updates, true) {
                        self.touched.push(subscriber.session);
                    }
                    session.on_update(subscriber.span, &update, &mut self.context);
                }
            }
            self.enforce_total();
        }
    }

    fn enforce_total(&mut self) {
        while self.context.bytes > self.context.limits.total_bytes
            && let Some(id) = self.session_to_drop()
        {
            self.context.counts.overflows += 1;
            self.remove(id);
        }
    }

    /// Returns the largest session of the tenant that holds the most. All other callers count as one.
    fn session_to_drop(&self) -> Option<u64> {
        let mut totals = BTreeMap::<_, usize>::new();
        for session in self.sessions.values() {
            *totals.entry(&session.tenant).or_default() += session.charged;
        }
        let (owner, _) = totals.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let sessions = self.sessions.iter();
        let own = sessions.filter(|(_, session)| session.tenant == *owner);
        own.max_by_key(|(_, session)| session.charged)
            .map(|(id, _)| *id)
    }

    fn remove(&mut self, id: u64) {
        if let Some(session) = self.sessions.remove(&id) {
            self.checks.remove(&(session.next_check, id));
            self.context.bytes -= session.charged;
            if let Some(name) = &session.tenant
                && let Some(ids) = self.of_tenants.get_mut(name)
            {
                ids.remove(&id);
                if ids.is_empty() {
                    self.of_tenants.remove(name);
                }
            }
            session.close();
        }
        if self.sessions.is_empty() {
            self.index = None;
            self.context.registry.changes().set_active(false);
        }
    }
}

/// Responds that a request can never succeed.
pub fn refuse(reply: Reply, refusal: String) {
    reply.respond(StoreResponse::PollFeed(PollResponse {
        refusal,
        ..PollResponse::default()
    }));
}
