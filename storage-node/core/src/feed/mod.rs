//! The change feed: a store's side of watches.
//!
//! A watch has one **session** on the store, with a **span** for each key range that it gets here. The
//! client polls the session's queue (`feedpb.proto`). A span goes through three states:
//!
//! 1. It waits until its region is ready and its session's scanner selects it.
//! 2. A [`Scan`] reads the past from an engine snapshot, while the session holds back live changes.
//! 3. It is live, and gets the changes whose stamps are beyond that snapshot.
//!
//! Whenever the store cannot continue, it ends the span, and the client subscribes again from its
//! last resolved timestamp, or from the last key of its snapshot. That one path covers moved replicas, lost
//! connections and slow consumers.
//!
//! Sessions share the encoded changes and the lock tables, whose memory counts once.
//!
//! One thread drives the [`Feed`], and other threads run its scans.
//!
//! A span with cursor 10 gets each change once, although the scan and the live changes overlap:
//!
//! ```text
//! apply       a@12         b@15            c@17               d@19
//! session           holds back from here: b@15, c@17          sends d@19
//! scan                          snapshot: sends a@12, b@15
//! at its end                                     drops b@15, sends c@17
//! ```

mod context;
mod index;
mod items;
mod locks;
mod pacer;
mod poll;
mod queue;
mod scan;
mod scanner;
mod session;
mod span;
mod update;

pub use context::{Counts, Limits};
pub use poll::Poller;
pub use scan::{Scan, Scanned};
pub use session::SessionStatus;

use crate::planted::{self, Planted};
use crate::region::changes::{Effect, KeyChange};
use crate::region::store_state::StoreState;
use context::Context;
use index::RangeIndex;
use session::{Session, Subscriber};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use update::Update;
use yadkv_engine::Engine;
use yadkv_proto::feedpb::PollRequest;
use yadkv_proto::time::Moment;

/// The time between two searches for unused lock tables.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub struct Feed {
    context: Context,
    kv: Arc<dyn Engine>,
    sessions: BTreeMap<u64, Box<Session>>,
    /// The sessions of each tenant that has any.
    of_tenants: BTreeMap<Arc<str>, BTreeSet<u64>>,
    /// `None` after spans have been added.
    index: Option<RangeIndex<Subscriber>>,
    /// The next periodic check of each session.
    checks: BTreeSet<(Moment, u64)>,
    /// The times of paced responses, some of which may have been sent early.
    turns: BTreeSet<(Moment, u64)>,
    /// The sessions that may have something to send or scan.
    touched: Vec<u64>,
    /// The sessions whose scan is running. A new session with the same id must not get its result.
    scanning: BTreeSet<u64>,
    next_sweep: Moment,
}

impl Feed {
    pub fn new(store_state: Arc<StoreState>, kv: Arc<dyn Engine>, limits: Limits) -> Self {
        Self {
            context: Context::new(store_state, limits),
            kv,
            sessions: BTreeMap::new(),
            of_tenants: BTreeMap::new(),
            index: None,
            checks: BTreeSet::new(),
            turns: BTreeSet::new(),
            touched: Vec::new(),
            scanning: BTreeSet::new(),
            next_sweep: Moment(0),
        }
    }

    /// Handles a request, which a later [`Self::step`] usually answers.
    pub fn poll(&mut self, request: PollRequest, poller: Poller, now: Moment) {
        let id = request.session;
        let is_unknown = !self.sessions.contains_key(&id) && !self.scanning.contains(&id);
        let opens = request.sequence == 0 && !request.close && is_unknown;
        let most = self.context.limits.sessions;
        let tenant = poller.tenant.as_ref().map(|tenant| tenant.name.clone());
        if opens && self.sessions.len() >= most && !self.make_room_for(tenant.as_ref()) {
            return poller.refuse(format!(
                "a store serves at most {most} watches: watch fewer and wider ranges"
            ));
        }
        if let Err(reason) = poll::validate(&request) {
            self.remove(id);
            return poller.refuse(reason.into());
        }
        if opens {
            // Scans wait until the apply batches that began before this have ended.
            self.context.store_state.changes.set_active(true);
            if let Some(name) = &tenant {
                self.of_tenants.entry(name.clone()).or_default().insert(id);
            }
            self.sessions
                .insert(id, Box::new(Session::new(&request, tenant, now)));
        }
        // A response is not kept once it is sent. If one was lost, the session would continue after a hole,
        // so the client must start again from what it has.
        let Some(session) = self
            .sessions
            .get_mut(&id)
            .filter(|session| session.expects(&request))
        else {
            self.remove(id);
            return poller.session_lost();
        };
        if opens || !request.subscribe.is_empty() {
            self.index = None;
            self.checks.remove(&(session.next_check, id));
            session.next_check = now;
            self.checks.insert((now, id));
        }
        session.poll(request, poller, &self.context, now);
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
    pub fn on_scanned(&mut self, mut scanned: Scanned, now: Moment) {
        self.scanning.remove(&scanned.session);
        for loaded in scanned.loaded.drain(..) {
            // The table is shared, so its load counts even if the session that ran it is gone.
            self.context.locks.on_loaded(loaded, now);
        }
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
            self.distribute(now);
        }
        for id in due {
            self.resolve(id, now);
        }
        // ANCHOR_END: step
        if self.next_sweep <= now {
            self.next_sweep = now.after(SWEEP_INTERVAL);
            self.context.locks.sweep(now);
        }
        let scans = self.flush(now);
        self.enforce_total();
        scans
    }

    fn flush(&mut self, now: Moment) -> Vec<Scan> {
        let due = self.turns.extract_if(..=(now, u64::MAX), |_| true);
        self.touched.extend(due.map(|(_, id)| id));
        self.touched.sort_unstable();
        self.touched.dedup();
        let mut scans = Vec::new();
        for id in self.touched.drain(..) {
            let Some(session) = self.sessions.get_mut(&id) else {
                continue;
            };
            let known_turn = session.turn;
            if let Some(scan) = session.flush(&mut self.context, now) {
                self.scanning.insert(id);
                scans.push(scan);
            }
            if let Some(turn) = session.turn.filter(|turn| Some(*turn) != known_turn) {
                self.turns.insert((turn, id));
            }
        }
        scans
    }

    /// Returns the time at which [`Self::step`] is due without new input.
    pub fn next_step(&self) -> Option<Moment> {
        let times = self.checks.first().into_iter().chain(self.turns.first());
        times.map(|(due, _)| *due).min()
    }

    /// Returns the memory of undelivered changes, lock tables and scans.
    pub fn bytes(&self) -> usize {
        self.context.bytes()
    }

    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.context.counts)
    }

    pub fn status(&self, now: Moment) -> impl Iterator<Item = SessionStatus> {
        let present = self.context.store_state.stamps.stamp(now);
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
                Some(session) if !session.is_abandoned(now, &self.context) => {
                    session.load_closed(&self.context.store_state, now)
                }
                _ => self.remove(*id),
            }
        }
        due
    }

    fn resolve(&mut self, id: u64, now: Moment) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.resolve(&mut self.context, now);
            self.checks.insert((session.next_check, id));
            self.touched.push(id);
        }
    }

    fn distribute(&mut self, now: Moment) {
        let mut matches = Vec::new();
        for change in self.context.store_state.changes.take() {
            // A table may drop a lock before the spans get its commit. That is safe because apply publishes both in
            // one batch, and no span resolves until this loop has ended.
            self.context.locks.on_change(&change, now);
            if matches!(change.effect, Effect::Lock(_)) {
                continue;
            }
            let index = self.index.get_or_insert_with(|| {
                self.sessions
                    .values()
                    .flat_map(|session| session.subscribers())
                    .collect()
            });
            index.find(&change, &mut matches);
            self.deliver(&change, &matches, false);
            self.deliver(&change, &matches, true);
            self.enforce_total();
        }
    }

    /// Passes a change to the subscribers that want its previous version, or to the others.
    fn deliver(&mut self, change: &KeyChange, matches: &[Subscriber], wants_previous: bool) {
        let subscribers = matches
            .iter()
            .filter(|one| one.wants_previous == wants_previous);
        if subscribers.clone().next().is_none() {
            return;
        }
        let Some(update) = Update::new(change, &*self.kv, wants_previous, &self.context.items)
        else {
            return;
        };
        for subscriber in subscribers {
            if let Some(session) = self.sessions.get_mut(&subscriber.session) {
                if !std::mem::replace(&mut session.has_updates, true) {
                    self.touched.push(subscriber.session);
                }
                session.on_update(subscriber.span, &update, &mut self.context);
            }
        }
    }

    fn enforce_total(&mut self) {
        while self.context.bytes() > self.context.limits.total_bytes
            && let Some(id) = self.session_to_drop()
        {
            // Dropping a session loses no change. Its client learns of it at the next poll, and subscribes again
            // from what it has received.
            self.context.counts.overflows += 1;
            self.remove(id);
        }
    }

    /// Returns the largest session of the tenant that holds the most. All other callers count as one.
    fn session_to_drop(&self) -> Option<u64> {
        let mut totals = BTreeMap::<_, usize>::new();
        for session in self.sessions.values() {
            *totals.entry(&session.tenant).or_default() += session.bytes();
        }
        let (owner, _) = totals.into_iter().max_by_key(|(_, bytes)| *bytes)?;
        let sessions = self.sessions.iter();
        let own = sessions.filter(|(_, session)| session.tenant == *owner);
        own.max_by_key(|(_, session)| session.bytes())
            .map(|(id, _)| *id)
    }

    fn remove(&mut self, id: u64) {
        if let Some(session) = self.sessions.remove(&id) {
            self.checks.remove(&(session.next_check, id));
            self.context.session_bytes -= session.own_bytes;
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
            self.context.locks.clear();
            self.context.store_state.changes.set_active(false);
        }
    }
}
