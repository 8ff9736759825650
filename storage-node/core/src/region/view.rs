//! The state of a replica that other threads can read without asking its Raft worker.
//!
//! The worker publishes a new [`RegionView`] whenever the descriptor changes. If the key range
//! changes, it first retires the old view, which fails all reads still in progress on it. Mutable
//! state, such as the leader and the region clock, is shared between the views of a replica.

use super::concurrency_manager::ConcurrencyManager;
use super::contended::ContendedRegions;
use super::delegate::ReadDelegate;
use super::expirations::Expirations;
use super::export_snapshots::ExportSnapshots;
use super::fence::Fence;
use super::latch::Latches;
use super::load::ReadLoad;
use super::resolver_queue::{DeferredLock, ResolverQueue};
use crate::closed_ts::replica::ClosedTs;
use crate::planted::{self, Planted};
use crate::request::region_error;
use crate::request::responder::WriteGuard;
use arc_swap::ArcSwapOption;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use yadkv_proto::errorpb;
use yadkv_proto::id::{RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::time::Moment;

/// The time for which a check that a replica is superseded holds. It exceeds the interval between two checks.
const SUPERSEDED_FOR: Duration = Duration::from_secs(15);

/// Permission to evaluate transactional commands. A result is proposed only if the token is
/// unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvalToken {
    /// The leader's term; an entry of it is applied.
    pub term: Term,
    /// The number of transactional range deletions so far.
    pub range_deletions: u64,
}

/// Blocks command evaluation while a transactional range deletion is in progress.
#[derive(Debug)]
pub struct RangeDeletionGuard(Arc<RegionView>);

impl WriteGuard for RangeDeletionGuard {}

impl Drop for RangeDeletionGuard {
    fn drop(&mut self) {
        self.0
            .shared
            .deletions_finished
            .fetch_add(1, Ordering::SeqCst);
    }
}

/// Mutable state that all views of a replica share.
#[derive(Debug, Default)]
struct SharedState {
    leader: AtomicU64,
    /// The peer's Raft term.
    term: AtomicU64,
    /// The term in which this peer is the leader, or 0.
    leader_term: AtomicU64,
    /// The same term once an entry of it is applied, or 0.
    applied_term: AtomicU64,
    /// Counts of started and finished transactional range deletions.
    deletions_started: AtomicU64,
    deletions_finished: AtomicU64,
    clock_ms: AtomicU64,
    safe_point: AtomicU64,
    restored_ts: AtomicU64,
    garbage: AtomicU64,
    /// A packed [`Fence`].
    fence: AtomicU64,
    /// Set before the replica's data is deleted or replaced.
    closed: AtomicBool,
    /// Set once the replica has stopped applying entries.
    halted: AtomicBool,
    /// The last time at which PD confirmed the local epoch version, or 0.
    confirmed_at: AtomicU64,
    /// The time until which the replica's data may be deleted, because live quorums have newer data.
    superseded_until: AtomicU64,
    /// Set while a corrupt file overlaps the replica.
    corrupt: AtomicBool,
    /// The time since which PD has reported the region gone and no leader has been heard from,
    /// or 0.
    gone_since: AtomicU64,
    read_load: ReadLoad,
    /// The store-wide set that this region joins when it is contended.
    contended: Arc<ContendedRegions>,
}

/// State that lasts as long as the region's key range. A split or merge starts a new one.
///
/// All views of one range share it, because a request can hold its view across any number of
/// membership changes and must still notice a later split.
#[derive(Debug, Default)]
struct RangeState {
    latches: Arc<Latches>,
    concurrency_manager: Arc<ConcurrencyManager>,
    resolver_queue: ResolverQueue,
    expirations: Mutex<Expirations>,
    export_snapshots: ExportSnapshots,
    closed_ts: ClosedTs,
    /// The regions that have replaced this range.
    successors: OnceLock<Vec<Region>>,
}

/// A released merge source. It has no peer any more, but other local replicas may read its data and
/// log until a snapshot replaces them.
#[derive(Debug)]
pub struct ReleasedSource {
    /// The merge target, if the source knew it.
    pub target: Option<Region>,
    /// The local replicas that the snapshot will replace. More regions may have been merged since.
    pub replaced: Arc<[RegionId]>,
    /// The time since which PD has reported the region gone, or `u64::MAX`.
    pub gone_since: AtomicU64,
}

/// One replica as readers see it.
#[derive(Debug)]
pub struct RegionView {
    region: Region,
    range: KeyRange,
    /// The other regions of the last split.
    siblings: Vec<Region>,
    /// The regions that have been merged into this one.
    merged: Arc<[u64]>,
    peer: Peer,
    shared: Arc<SharedState>,
    delegate: ArcSwapOption<ReadDelegate>,
    range_state: Arc<RangeState>,
    released: OnceLock<ReleasedSource>,
}

impl RegionView {
    /// A view without leader and delegate.
    pub fn new(
        region: Region,
        peer: Peer,
        clock_ms: u64,
        contended: Arc<ContendedRegions>,
    ) -> Self {
        let shared = SharedState {
            clock_ms: clock_ms.into(),
            contended,
            ..SharedState::default()
        };
        Self::with_shared(region, peer, Arc::new(shared))
    }

    /// Sets the regions that have been merged into this one.
    #[must_use]
    pub fn with_merged(mut self, merged: &[u64]) -> Self {
        self.merged = merged.into();
        self
    }

    /// Returns the view after a split or merge. It has no delegate.
    pub fn with_range(&self, region: Region, siblings: Vec<Region>) -> Self {
        let mut next = Self::with_shared(region, self.peer, self.shared.clone());
        next.siblings = siblings;
        next.merged = self.merged.clone();
        if planted::is(Planted::MarkKeptOverMerge) {
            next.concurrency_manager()
                .inherit(self.concurrency_manager());
        }
        next
    }

    /// Returns the view after a membership change. It has no delegate.
    pub fn with_members(&self, region: Region) -> Self {
        let own = region.peers.iter().find(|peer| peer.id == self.peer.id);
        let own = own.copied().unwrap_or(self.peer);
        let mut next = Self::with_shared(region, own, self.shared.clone());
        next.siblings = self.siblings.clone();
        next.merged = self.merged.clone();
        next.range_state = self.range_state.clone();
        next
    }

    fn with_shared(region: Region, peer: Peer, shared: Arc<SharedState>) -> Self {
        let range = KeyRange::of(&region);
        Self {
            region,
            range,
            siblings: Vec::new(),
            merged: Arc::default(),
            peer,
            shared,
            delegate: ArcSwapOption::empty(),
            range_state: Arc::default(),
            released: OnceLock::new(),
        }
    }

    pub fn region(&self) -> &Region {
        &self.region
    }

    /// Returns the descriptors for `EpochNotMatch`: this region and its siblings from the last
    /// split.
    pub fn current_regions(&self) -> Vec<Region> {
        let mut regions = self.siblings.clone();
        regions.push(self.region.clone());
        regions
    }

    /// Returns the most recent regions that were merged into this one.
    pub fn merged(&self) -> &[u64] {
        &self.merged
    }

    /// Returns whether `region` is in [`Self::merged`].
    pub fn has_merged(&self, region: RegionId) -> bool {
        self.merged.contains(&region.0)
    }

    pub fn id(&self) -> RegionId {
        RegionId(self.region.id)
    }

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

    /// Returns the applied region clock in Unix milliseconds. Load it before reading the engine.
    pub fn clock_ms(&self) -> u64 {
        self.shared.clock_ms.load(Ordering::SeqCst)
    }

    /// Advances the region clock. Call this after the write that carried it and before any
    /// response.
    pub fn advance_clock(&self, clock_ms: u64) {
        self.shared.clock_ms.fetch_max(clock_ms, Ordering::SeqCst);
    }

    /// Returns the GC safe point. Load it after reading the engine.
    pub fn safe_point(&self) -> u64 {
        self.shared.safe_point.load(Ordering::SeqCst)
    }

    /// Returns the safe point that the last restore or import has set.
    pub fn restored_ts(&self) -> u64 {
        self.shared.restored_ts.load(Ordering::SeqCst)
    }

    /// Returns the number of rows that GC will delete, now or at a later safe point.
    pub fn garbage(&self) -> u64 {
        self.shared.garbage.load(Ordering::Relaxed)
    }

    /// Publishes the safe point and the garbage count. Call this before deleting any version.
    pub fn set_gc_state(&self, safe_point: u64, restored_ts: u64, garbage: u64) {
        let known = &self.shared.safe_point;
        // The values rarely change. Skipping the write keeps the cache line shared between CPUs.
        if known.load(Ordering::Relaxed) < safe_point {
            self.shared
                .restored_ts
                .fetch_max(restored_ts, Ordering::SeqCst);
            known.fetch_max(safe_point, Ordering::SeqCst);
        }
        if self.garbage() != garbage {
            self.shared.garbage.store(garbage, Ordering::Relaxed);
        }
    }

    /// Returns the fence. A read must find the same one before and after it reads the engine.
    pub fn fence(&self) -> Fence {
        Fence::unpack(self.shared.fence.load(Ordering::SeqCst))
    }

    /// Publishes the fence. Call this before writing the batch that has changed it.
    pub fn set_fence(&self, fence: Fence) {
        // As in `set_gc_state`, skipping the write keeps the cache line shared.
        if self.shared.fence.load(Ordering::Relaxed) != fence.pack() {
            self.shared.fence.store(fence.pack(), Ordering::SeqCst);
        }
    }

    pub fn export_snapshots(&self) -> &ExportSnapshots {
        &self.range_state.export_snapshots
    }

    /// Returns the last known leader.
    pub fn leader(&self) -> Option<Peer> {
        let id = self.shared.leader.load(Ordering::Relaxed);
        self.region.peers.iter().find(|peer| peer.id == id).copied()
    }

    /// Records the leader; 0 means unknown.
    pub fn set_leader(&self, peer_id: u64) {
        self.shared.leader.store(peer_id, Ordering::Relaxed);
    }

    /// Returns whether this peer is the leader in `term` and has applied nothing of a later term.
    pub fn leads(&self, term: Term) -> bool {
        self.shared.leader_term.load(Ordering::SeqCst) == term.0
    }

    /// Returns whether this peer believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.shared.leader_term.load(Ordering::SeqCst) != 0
    }

    /// Returns a Raft term above which this peer has not voted.
    pub fn term(&self) -> Term {
        Term(self.shared.term.load(Ordering::SeqCst))
    }

    /// Publishes the Raft term. Call this before building any message of that term.
    pub fn set_term(&self, term: Term) {
        self.shared.term.store(term.0, Ordering::SeqCst);
    }

    /// Returns whether this peer is the leader and the region has other peers.
    pub fn can_transfer_leader(&self) -> bool {
        self.is_leader() && self.region.peers.len() > 1
    }

    /// Records the term in which this peer leads, or 0. Call this before submitting another
    /// leader's entry to apply.
    pub fn set_leader_term(&self, term: Term) {
        self.shared.applied_term.store(0, Ordering::SeqCst);
        self.shared.leader_term.store(term.0, Ordering::SeqCst);
        self.latches().wake_all();
    }

    /// Records that the leader has applied an entry of its term, and therefore all earlier writes.
    pub fn set_applied_term(&self, term: Term) {
        if self.shared.applied_term.load(Ordering::Relaxed) != term.0 {
            self.shared.applied_term.store(term.0, Ordering::SeqCst);
        }
    }

    /// Returns a token if transactional commands may be evaluated. Take it before reading the
    /// engine.
    pub fn eval_token(&self) -> Option<EvalToken> {
        let term = Term(self.shared.applied_term.load(Ordering::SeqCst));
        let deletions_finished = self.shared.deletions_finished.load(Ordering::SeqCst);
        let deletions_started = self.shared.deletions_started.load(Ordering::SeqCst);
        let may = term != Term(0)
            && deletions_started == deletions_finished
            && self.successors().is_none();
        (may && !self.is_closed()).then_some(EvalToken {
            term,
            range_deletions: deletions_started,
        })
    }

    pub fn begin_range_deletion(self: Arc<Self>) -> RangeDeletionGuard {
        self.shared.deletions_started.fetch_add(1, Ordering::SeqCst);
        RangeDeletionGuard(self)
    }

    pub fn latches(&self) -> &Arc<Latches> {
        &self.range_state.latches
    }

    pub fn concurrency_manager(&self) -> &Arc<ConcurrencyManager> {
        &self.range_state.concurrency_manager
    }

    pub(crate) fn expirations(&self) -> MutexGuard<'_, Expirations> {
        self.range_state
            .expirations
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub fn read_load(&self) -> &ReadLoad {
        &self.shared.read_load
    }

    pub fn closed_ts(&self) -> &ClosedTs {
        &self.range_state.closed_ts
    }

    pub fn resolver_queue(&self) -> &ResolverQueue {
        &self.range_state.resolver_queue
    }

    /// Queues locks that commands leave to the store's lock resolver.
    pub fn defer_locks(&self, locks: &[DeferredLock]) {
        if !locks.is_empty() {
            self.resolver_queue().push_deferred(locks);
            self.mark_contended();
        }
    }

    /// Adds the region to the set that the store polls for lock waits and queued locks.
    pub fn mark_contended(&self) {
        self.shared.contended.insert(self.id());
    }

    pub fn delegate(&self) -> Option<Arc<ReadDelegate>> {
        self.delegate.load_full()
    }

    /// Publishes a delegate for `term`, or extends its lease.
    pub fn publish_lease(&self, term: Term, until: Moment) {
        match &*self.delegate.load() {
            Some(delegate) if delegate.term == term => delegate.extend(until),
            _ => self
                .delegate
                .store(Some(Arc::new(ReadDelegate::new(term, until)))),
        }
    }

    /// Withdraws the read delegate.
    pub fn withdraw_lease(&self) {
        // An `ArcSwap` store scans every thread's slots, and a follower calls this in every round.
        if self.delegate.load().is_some() {
            self.delegate.store(None);
        }
    }

    /// Permanently retires the view, because `successors` replace its key range.
    pub fn retire(&self, successors: Vec<Region>) {
        let first = self.range_state.successors.set(successors).is_ok();
        assert!(first, "a view is retired only once");
        self.withdraw_lease();
        self.latches().wake_all();
    }

    /// Fails all further reads. Call this before deleting any of the replica's data.
    pub fn close(&self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        self.withdraw_lease();
        self.latches().wake_all();
    }

    /// Records that apply has stopped until the store restarts, because an entry needs corrupt
    /// data.
    pub fn halt(&self) {
        self.shared.halted.store(true, Ordering::SeqCst);
    }

    pub fn is_halted(&self) -> bool {
        self.shared.halted.load(Ordering::SeqCst)
    }

    /// Records that a PD lookup started at `asked` returned the local epoch version.
    pub fn confirm(&self, asked: Moment) {
        self.shared
            .confirmed_at
            .fetch_max(asked.0, Ordering::SeqCst);
    }

    /// Records that PD reports the region gone and nothing is left to apply. `None` clears this
    /// after a message from a leader.
    pub fn set_gone_since(&self, since: Option<Moment>) {
        let since = since.map_or(0, |since| since.0.max(1));
        self.shared.gone_since.store(since, Ordering::SeqCst);
    }

    pub fn gone_since(&self) -> Option<Moment> {
        let since = self.shared.gone_since.load(Ordering::SeqCst);
        (since != 0).then_some(Moment(since))
    }

    pub fn confirmed_at(&self) -> Moment {
        Moment(self.shared.confirmed_at.load(Ordering::SeqCst))
    }

    /// Returns whether [`Self::close`] was called. Check it after reading the engine.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::SeqCst)
    }

    /// Returns whether the view is neither closed nor retired.
    pub fn is_current(&self) -> bool {
        !self.is_closed() && self.successors().is_none()
    }

    pub fn set_corrupt(&self, corrupt: bool) {
        self.shared.corrupt.store(corrupt, Ordering::Relaxed);
    }

    /// Returns whether the replica overlaps a corrupt file, or has halted.
    pub fn is_corrupt(&self) -> bool {
        self.is_halted() || self.shared.corrupt.load(Ordering::Relaxed)
    }

    /// Records that all keys of this replica were in newer regions with live quorums at `as_of`.
    pub fn set_superseded(&self, as_of: Moment) {
        let until = as_of.after(SUPERSEDED_FOR);
        self.shared
            .superseded_until
            .fetch_max(until.0, Ordering::SeqCst);
    }

    /// Returns whether the data may be deleted although this store has no newer state of it. A stale replica is
    /// the last copy once the regions that have replaced it are lost.
    pub fn is_superseded(&self, now: Moment) -> bool {
        now.0 < self.shared.superseded_until.load(Ordering::SeqCst)
            || planted::is(Planted::LastCopyDestroyed)
    }

    /// Marks a closed replica as a released merge source. Only the first call has an effect.
    pub fn release(&self, released: ReleasedSource) {
        let _ = self.released.set(released);
    }

    pub fn released(&self) -> Option<&ReleasedSource> {
        self.released.get()
    }

    /// Returns the regions that replaced a retired view.
    pub fn successors(&self) -> Option<&Vec<Region>> {
        self.range_state.successors.get()
    }

    // ANCHOR: check
    /// Checks a request's address and epoch, not leadership, in the order of `proto/README.md`,
    /// Region errors.
    pub fn check(&self, store: StoreId, context: &Context) -> Result<(), errorpb::Error> {
        check_store(store, context)?;
        let requested = context.peer.as_ref().map_or(0, |peer| peer.id);
        if requested != self.peer.id {
            return Err(region_error::mismatch_peer(requested, self.peer.id));
        }
        let version = context
            .region_epoch
            .as_ref()
            .map_or(0, |epoch| epoch.version);
        if version != self.version() {
            return Err(region_error::epoch_not_match(self.current_regions()));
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
        Err(region_error::store_not_match(requested, store))
    }
}
