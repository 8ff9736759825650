//! What everybody on a store may see of its regions without asking the worker that owns them.
//!
//! *Place*: workers publish, [`crate::front`] and [`crate::read`] look, apply moves the region clock on.
//!
//! *Types to know*: [`Directory`] finds a [`RegionView`] by region id; a published [`Delegate`] is the right
//! to read under the leader's lease.
//!
//! *Invariants*: a view is immutable but for its leader hint, office, clock and delegate; a changed descriptor is a
//! new view. If the borders are others, the old one is retired first: nothing that was read through it is answered any
//! more. A delegate is published only after an entry of its term was applied, and withdrawn before its
//! peer lets go of the lease. The clock moves on only after the write that it describes.
//!
//! *Limits*: one view a replica.
//!
//! *Source*: lease reads: Raft thesis 6.4.1.
//!
//! *Next stop*: [`crate::read`].

use crate::beats::Beats;
use crate::load::Reads;
use crate::planted::{self, Planted};
use crate::refusal;
use crate::respond::Held;
use crate::txn::contended::Contended;
use crate::txn::horizon::Horizon;
use crate::txn::latch::Latches;
use crate::txn::met::{Deferred, Met};
use arc_swap::{ArcSwap, ArcSwapOption};
use imbl::GenericHashMap;
use imbl::shared_ptr::DefaultSharedPtr;
use rustc_hash::FxBuildHasher;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use yadkv_engine::prefetch;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb;
use yadkv_proto::id::{RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::time::Moment;

/// The right to serve reads of one region in one term, until its lease ends.
#[derive(Debug)]
pub struct Delegate {
    /// The leader's term; an entry of it is applied.
    pub term: Term,
    lease_until: AtomicU64,
}

impl Delegate {
    /// A delegate whose lease ends at `until`.
    pub fn new(term: Term, until: Moment) -> Self {
        Self {
            term,
            lease_until: AtomicU64::new(until.0),
        }
    }

    /// Moves the end of the lease on; an earlier end is ignored.
    pub fn extend(&self, until: Moment) {
        // Most rounds move nothing, and a write would wait for all that the thread has written before.
        if self.lease_until() < until {
            self.lease_until.fetch_max(until.0, Ordering::SeqCst);
        }
    }

    /// Whether the lease covers `now`.
    pub fn covers(&self, now: Moment) -> bool {
        now < self.lease_until()
    }

    /// When the lease ends.
    pub fn lease_until(&self) -> Moment {
        Moment(self.lease_until.load(Ordering::SeqCst))
    }
}

/// The right to judge transactional commands. What was judged is proposed under the same right only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JudgedIn {
    /// The leader's term; an entry of it is applied.
    pub term: Term,
    /// Ranges of transactional keys that were deleted before.
    pub wipes: u64,
}

/// A range of transactional keys is being deleted: nothing is judged until this is dropped.
#[derive(Debug)]
pub struct Wipe(Arc<RegionView>);

impl Held for Wipe {}

impl Drop for Wipe {
    fn drop(&mut self) {
        self.0.vitals.wiped.fetch_add(1, Ordering::SeqCst);
    }
}

/// What changes while a view lasts: one for all views of a replica, whichever readers see.
#[derive(Debug, Default)]
struct Vitals {
    leader: AtomicU64,
    /// Term in which this replica leads; 0 while it does not.
    office: AtomicU64,
    /// Term in which this replica leads and has applied an entry; 0 while there is none.
    ready: AtomicU64,
    /// Deletions of ranges of transactional keys that were begun, and that are over.
    wipes: AtomicU64,
    wiped: AtomicU64,
    clock_ms: AtomicU64,
    /// What transactions replaced at or before this timestamp may be gone.
    safe_point: AtomicU64,
    garbage: AtomicU64,
    /// Its data goes, or others take its place.
    over: AtomicBool,
    /// It applies nothing any more.
    halted: AtomicBool,
    /// When the placement driver last knew the region as it is here; 0: never.
    confirmed_at: AtomicU64,
    /// When it was last seen how far transactions are resolved.
    resolved_at: AtomicU64,
    /// Since when it says that the region is over, if no leader was heard since; 0: it does not.
    vanished: AtomicU64,
    reads: Reads,
    /// The store's regions that are looked after, this one too if need be.
    contended: Arc<Contended>,
}

/// State that lasts as long as the region's key range. A split or merge starts a new one.
///
/// All views of one range share it, because a request can hold its view across any number of membership changes and must still
/// notice a later split.
#[derive(Debug, Default)]
struct RangeState {
    latches: Arc<Latches>,
    horizon: Arc<Horizon>,
    met: Met,
    /// The regions that have replaced this range.
    successors: OnceLock<Vec<Region>>,
}

/// What a replica leaves that has let go ([`crate::store`], merges): nobody answers for it, but others here may read its
/// data and its log until a snapshot has taken their place.
#[derive(Debug)]
pub struct Remains {
    /// The region that it waited to become part of, if it knew.
    pub target: Option<Region>,
    /// It let go for a snapshot that is to replace these here: not all that are part of the same region by now.
    pub replaced: Arc<[RegionId]>,
    /// Since when the placement driver says that the region is over, if it was asked; else the end of time.
    pub vanished: AtomicU64,
}

/// One replica as readers see it.
#[derive(Debug)]
pub struct RegionView {
    region: Region,
    range: KeyRange,
    /// What was cut off last.
    siblings: Vec<Region>,
    /// Regions that have become part of it.
    merged: Arc<[u64]>,
    peer: Peer,
    vitals: Arc<Vitals>,
    delegate: ArcSwapOption<Delegate>,
    range_state: Arc<RangeState>,
    /// The replica has let go.
    remains: OnceLock<Remains>,
}

impl RegionView {
    /// A view without leader and delegate.
    pub fn new(region: Region, peer: Peer, clock_ms: u64, contended: Arc<Contended>) -> Self {
        let vitals = Vitals {
            clock_ms: clock_ms.into(),
            contended,
            ..Vitals::default()
        };
        Self::with_vitals(region, peer, Arc::new(vitals))
    }

    /// The same view, of a region that others have become part of.
    #[must_use]
    pub fn having_merged(mut self, merged: &[u64]) -> Self {
        self.merged = merged.into();
        self
    }

    /// The view that follows this one once `siblings` are cut off; without delegate.
    pub fn followed_by(&self, region: Region, siblings: Vec<Region>) -> Self {
        let mut next = Self::with_vitals(region, self.peer, self.vitals.clone());
        next.siblings = siblings;
        next.merged = self.merged.clone();
        if planted::is(Planted::MarkKeptOverMerge) {
            next.horizon().keep(self.horizon());
        }
        next
    }

    /// The view that follows this one when the members have changed; without delegate.
    pub fn with_members(&self, region: Region) -> Self {
        let own = region.peers.iter().find(|peer| peer.id == self.peer.id);
        let own = own.copied().unwrap_or(self.peer);
        let mut next = Self::with_vitals(region, own, self.vitals.clone());
        next.siblings = self.siblings.clone();
        next.merged = self.merged.clone();
        next.range_state = self.range_state.clone();
        next
    }

    fn with_vitals(region: Region, peer: Peer, vitals: Arc<Vitals>) -> Self {
        let range = KeyRange::of(&region);
        Self {
            region,
            range,
            siblings: Vec::new(),
            merged: Arc::default(),
            peer,
            vitals,
            delegate: ArcSwapOption::empty(),
            range_state: Arc::default(),
            remains: OnceLock::new(),
        }
    }

    /// The descriptor.
    pub fn region(&self) -> &Region {
        &self.region
    }

    /// The descriptor and those that were cut off it last: what a caller with an older epoch wants to know.
    pub fn current_regions(&self) -> Vec<Region> {
        let mut regions = self.siblings.clone();
        regions.push(self.region.clone());
        regions
    }

    /// Regions that have become part of it, as far back as it remembers.
    pub fn merged(&self) -> &[u64] {
        &self.merged
    }

    /// Whether another region is part of it, as far back as it remembers ([`crate::apply`]).
    pub fn has_merged(&self, region: RegionId) -> bool {
        self.merged.contains(&region.0)
    }

    /// The region's id.
    pub fn id(&self) -> RegionId {
        RegionId(self.region.id)
    }

    /// The descriptor's range.
    pub fn range(&self) -> &KeyRange {
        &self.range
    }

    /// The epoch's version, which every command is checked under.
    pub fn version(&self) -> u64 {
        self.region
            .region_epoch
            .as_ref()
            .map_or(0, |epoch| epoch.version)
    }

    /// The replica on this store.
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    /// The region clock of what is applied, milliseconds since the epoch. Read it before the engine.
    pub fn clock_ms(&self) -> u64 {
        self.vitals.clock_ms.load(Ordering::SeqCst)
    }

    /// Moves the region clock on, after the write that carried it and before any reply to it.
    pub fn advance_clock(&self, clock_ms: u64) {
        self.vitals.clock_ms.fetch_max(clock_ms, Ordering::SeqCst);
    }

    /// What transactions replaced at or before this timestamp may be gone: to be asked after the engine was looked at.
    pub fn safe_point(&self) -> u64 {
        self.vitals.safe_point.load(Ordering::SeqCst)
    }

    /// Rows that a sweep deletes, now or later.
    pub fn garbage(&self) -> u64 {
        self.vitals.garbage.load(Ordering::Relaxed)
    }

    /// Notes both, before anything is deleted.
    pub fn note_garbage(&self, safe_point: u64, garbage: u64) {
        let known = &self.vitals.safe_point;
        // Nearly every write finds it so: what nobody writes stays in every processor's cache.
        if known.load(Ordering::Relaxed) < safe_point {
            known.fetch_max(safe_point, Ordering::SeqCst);
        }
        if self.garbage() != garbage {
            self.vitals.garbage.store(garbage, Ordering::Relaxed);
        }
    }

    /// The leader as last heard of; `None` if unknown.
    pub fn leader(&self) -> Option<Peer> {
        let id = self.vitals.leader.load(Ordering::Relaxed);
        self.region.peers.iter().find(|peer| peer.id == id).copied()
    }

    /// Notes the leader; 0 is unknown.
    pub fn set_leader(&self, peer_id: u64) {
        self.vitals.leader.store(peer_id, Ordering::Relaxed);
    }

    /// Whether this replica leads in `term`, and has applied nothing of a later one.
    pub fn leads(&self, term: Term) -> bool {
        self.vitals.office.load(Ordering::SeqCst) == term.0
    }

    /// Whether this replica leads and there is another one that could.
    pub fn could_hand_over(&self) -> bool {
        self.vitals.office.load(Ordering::SeqCst) != 0 && self.region.peers.len() > 1
    }

    /// Notes the term in which this replica leads, or (0) that it does not: before an entry of another leader is
    /// handed over to apply.
    pub fn set_office(&self, term: Term) {
        self.vitals.ready.store(0, Ordering::SeqCst);
        self.vitals.office.store(term.0, Ordering::SeqCst);
        self.latches().dismiss();
    }

    /// An entry of the term in which this replica leads is applied: what is stored has everything from before.
    pub fn set_ready(&self, term: Term) {
        if self.vitals.ready.load(Ordering::Relaxed) != term.0 {
            self.vitals.ready.store(term.0, Ordering::SeqCst);
        }
    }

    /// The right to judge transactional commands; to be looked at before the engine is.
    pub fn may_judge(&self) -> Option<JudgedIn> {
        let term = Term(self.vitals.ready.load(Ordering::SeqCst));
        let wiped = self.vitals.wiped.load(Ordering::SeqCst);
        let wipes = self.vitals.wipes.load(Ordering::SeqCst);
        let may = term != Term(0) && wipes == wiped && self.successors().is_none();
        (may && !self.is_over()).then_some(JudgedIn { term, wipes })
    }

    /// A range of transactional keys is to be deleted.
    pub fn begin_wipe(self: Arc<Self>) -> Wipe {
        self.vitals.wipes.fetch_add(1, Ordering::SeqCst);
        Wipe(self)
    }

    /// Transactional commands under way.
    pub fn latches(&self) -> &Arc<Latches> {
        &self.range_state.latches
    }

    /// How far transactions have read, and what is being committed.
    pub fn horizon(&self) -> &Arc<Horizon> {
        &self.range_state.horizon
    }

    /// What was read of it here.
    pub fn reads(&self) -> &Reads {
        &self.vitals.reads
    }

    /// It was seen how far transactions are resolved.
    pub fn note_resolved(&self, now: Moment) {
        self.vitals.resolved_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether this replica leads a region that rests, and nobody has seen for so long how far transactions are resolved.
    pub fn is_unseen(&self, now: Moment, patience: Duration) -> bool {
        let leads = self.vitals.office.load(Ordering::SeqCst) != 0;
        let rests = self.delegate().is_none_or(|delegate| !delegate.covers(now));
        let seen = Moment(self.vitals.resolved_at.load(Ordering::Relaxed));
        leads && rests && now.since(seen) >= patience
    }

    /// Transactions that may have to be settled.
    pub fn met(&self) -> &Met {
        &self.range_state.met
    }

    /// Queues locks that commands leave to the store's lock resolver.
    pub fn defer(&self, locks: &[Deferred]) {
        if !locks.is_empty() {
            self.met().note_deferred(locks);
            self.contend();
        }
    }

    /// Queues the async-commit locks that a response shows.
    pub fn meet_all(&self, context: Option<&Context>, answer: &StoreResponse) {
        self.met().note_all(context, answer);
        if self.met().any() {
            self.contend();
        }
    }

    /// Transactions meet here: the store looks after it from now on.
    pub fn contend(&self) {
        self.vitals.contended.note(self.id());
    }

    /// The published delegate.
    pub fn delegate(&self) -> Option<Arc<Delegate>> {
        self.delegate.load_full()
    }

    /// Publishes the right to read in `term` until `until`, or extends it.
    pub fn publish(&self, term: Term, until: Moment) {
        match &*self.delegate.load() {
            Some(delegate) if delegate.term == term => delegate.extend(until),
            _ => self
                .delegate
                .store(Some(Arc::new(Delegate::new(term, until)))),
        }
    }

    /// Has the processor fetch as much of it as raw writes and their messages read.
    pub(crate) fn prefetch(&self) {
        prefetch::shared(&self.region.id);
        prefetch::shared(&self.region.region_epoch);
        prefetch::shared(&self.region.peers);
        prefetch::shared(&self.range);
        prefetch::shared(&self.peer);
        prefetch::shared(&self.vitals);
        prefetch::shared(&self.delegate);
    }

    /// And what the keys of a write are compared with.
    pub(crate) fn prefetch_borders(&self) {
        prefetch::shared(&self.range.start[..]);
        prefetch::shared(&self.range.end[..]);
    }

    /// And where a leader's lease is published.
    pub(crate) fn prefetch_office(&self) {
        prefetch::shared(&self.vitals.ready);
        if let Some(delegate) = &*self.delegate.load() {
            prefetch::shared::<Delegate>(delegate);
        }
    }

    /// Takes the right to read back.
    pub fn withdraw(&self) {
        // To change what is there it looks through what every thread reads; a follower withdraws in each of its rounds.
        if self.delegate.load().is_some() {
            self.delegate.store(None);
        }
    }

    /// The region is cut into `successors`: withdraws the delegate, for good.
    pub fn retire(&self, successors: Vec<Region>) {
        let first = self.range_state.successors.set(successors).is_ok();
        assert!(first, "a view is followed once");
        self.withdraw();
        self.latches().dismiss();
    }

    /// The replica is over: before any of its data is deleted. Nothing read from now on is answered.
    pub fn end(&self) {
        self.vitals.over.store(true, Ordering::SeqCst);
        self.withdraw();
        self.latches().dismiss();
    }

    /// The replica applies nothing any more, in this life of the store: an entry has to read what is damaged.
    pub fn halt(&self) {
        self.vitals.halted.store(true, Ordering::SeqCst);
    }

    /// Whether it applies nothing any more.
    pub fn is_halted(&self) -> bool {
        self.vitals.halted.load(Ordering::SeqCst)
    }

    /// The placement driver, asked at this moment, knew the region under the version that it has here.
    pub fn confirm(&self, asked: Moment) {
        self.vitals
            .confirmed_at
            .fetch_max(asked.0, Ordering::SeqCst);
    }

    /// The placement driver says that the region is over, and nothing is left to be applied; or a leader of it was heard again.
    pub fn vanish(&self, since: Option<Moment>) {
        let since = since.map_or(0, |since| since.0.max(1));
        self.vitals.vanished.store(since, Ordering::SeqCst);
    }

    /// Since when it says so.
    pub fn vanished(&self) -> Option<Moment> {
        let since = self.vitals.vanished.load(Ordering::SeqCst);
        (since != 0).then_some(Moment(since))
    }

    /// When it was asked last.
    pub fn confirmed_at(&self) -> Moment {
        Moment(self.vitals.confirmed_at.load(Ordering::SeqCst))
    }

    /// Whether the replica is over; to be asked after its data was read.
    pub fn is_over(&self) -> bool {
        self.vitals.over.load(Ordering::SeqCst)
    }

    /// The replica lets go, after [`Self::end`]; the first time counts.
    pub fn leave(&self, remains: Remains) {
        let _ = self.remains.set(remains);
    }

    /// What is left of it, if it has let go.
    pub fn remains(&self) -> Option<&Remains> {
        self.remains.get()
    }

    /// What took this view's place, if something did.
    pub fn successors(&self) -> Option<&Vec<Region>> {
        self.range_state.successors.get()
    }

    // ANCHOR: check
    /// Checks a request's address and epoch, not leadership, in the order of `proto/README.md`, Region errors.
    pub fn check(&self, store: StoreId, context: &Context) -> Result<(), errorpb::Error> {
        check_store(store, context)?;
        let requested = context.peer.as_ref().map_or(0, |peer| peer.id);
        if requested != self.peer.id {
            return Err(refusal::mismatch_peer(requested, self.peer.id));
        }
        let version = context
            .region_epoch
            .as_ref()
            .map_or(0, |epoch| epoch.version);
        if version != self.version() {
            return Err(refusal::epoch_not_match(self.current_regions()));
        }
        Ok(())
    }
    // ANCHOR_END: check
}

/// Checks that a request is meant for this store.
pub fn check_store(store: StoreId, context: &Context) -> Result<(), errorpb::Error> {
    let requested = context.peer.as_ref().map_or(0, |peer| peer.store_id);
    if requested == store.0 {
        Ok(())
    } else {
        Err(refusal::store_not_match(requested, store))
    }
}

/// All replicas on a store, and the other stores.
#[derive(Debug, Default)]
pub struct Directory {
    /// By a hash: a search among hundreds of ids would miss the processor's cache at most of its steps.
    views: ArcSwap<GenericHashMap<RegionId, Arc<RegionView>, FxBuildHasher, DefaultSharedPtr>>,
    beats: Arc<Beats>,
    contended: Arc<Contended>,
}

impl Directory {
    /// The view of a region.
    pub fn get(&self, region: RegionId) -> Option<Arc<RegionView>> {
        self.views.load().get(&region).cloned()
    }

    /// Whether a region has a view.
    pub(crate) fn has(&self, region: RegionId) -> bool {
        self.views.load().contains_key(&region)
    }

    /// Has the processor fetch the views of these regions, and what changes while they last.
    pub(crate) fn prefetch(&self, regions: impl Iterator<Item = RegionId>) {
        let views = self.views.load();
        let found = regions.filter_map(|region| views.get(&region).map(Arc::as_ref));
        let found: Vec<&RegionView> = found.collect();
        found.iter().for_each(|view| view.prefetch());
        for view in found {
            prefetch::shared(&*view.vitals);
        }
    }

    /// Which other stores are alive.
    pub fn beats(&self) -> &Arc<Beats> {
        &self.beats
    }

    /// Where its views note that they are to be looked after.
    pub fn attention(&self) -> &Arc<Contended> {
        &self.contended
    }

    /// The views in which transactions wait for locks, or have met some that may have to be settled.
    pub fn contended(&self) -> Vec<Arc<RegionView>> {
        // The view is loaded under the set's lock. One loaded earlier could predate a split, and the region would then leave the
        // set although a command has just begun to wait in its new view.
        let look = |region| {
            let view = self.get(region)?;
            (view.met().any() || view.latches().blocks()).then_some(view)
        };
        self.contended.look(look)
    }

    /// Adds or replaces a view.
    pub fn publish(&self, view: Arc<RegionView>) {
        self.views
            .rcu(|views| views.update(view.id(), view.clone()));
    }

    /// Takes a view out: there is no replica any more.
    pub fn remove(&self, region: RegionId) {
        self.views.rcu(|views| views.without(&region));
    }

    /// All views, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<RegionView>> {
        let mut views: Vec<_> = self.views.load().values().cloned().collect();
        views.sort_by_cached_key(|view| view.id());
        views
    }

    /// Regions whose replica here applies nothing any more.
    pub fn halted(&self) -> Vec<Arc<RegionView>> {
        let views = self.views.load();
        let halted = views.values().filter(|view| view.is_halted());
        halted.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_views_come_in_the_order_of_their_ids() {
        let directory = Directory::default();
        for id in (1..100).rev() {
            let region = Region {
                id,
                ..Region::default()
            };
            let view = RegionView::new(region, Peer::default(), 0, Arc::default());
            directory.publish(Arc::new(view));
        }
        assert!(directory.all().iter().map(|view| view.id().0).eq(1..100));
    }
}
