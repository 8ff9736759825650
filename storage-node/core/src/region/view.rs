//! The state of a replica that other threads can read without asking its Raft worker.
//!
//! The worker publishes a new [`RegionView`] whenever the descriptor changes. If the key range
//! changes, it first retires the old view, which fails all reads still in progress on it.
//!
//! The view's own job is the descriptor, and the lifetimes of the parts that hang on it:
//!
//! | part | is replaced by |
//! |---|---|
//! | [`DelegateSlot`] | any new descriptor |
//! | [`Latches`], [`ConcurrencyManager`], [`ClosedTs`] and the rest of [`RangeState`] | a split or merge |
//! | [`RaftStatus`], [`PublishedApplyState`] and [`Lifecycle`] | a new peer, as after a Raft snapshot |

use super::applied::PublishedApplyState;
use super::concurrency_manager::ConcurrencyManager;
use super::contended::ContendedRegions;
use super::contended_keys::Contention;
use super::delegate::DelegateSlot;
use super::expirations::Expirations;
use super::export_snapshots::ExportSnapshots;
use super::latch::Latches;
use super::lifecycle::Lifecycle;
use super::load::ReadLoad;
use super::raft_status::RaftStatus;
use super::resolver_queue::{DeferredLock, ResolverQueue};
use crate::closed_ts::replica::ClosedTs;
use crate::planted::{self, Planted};
use crate::request::region_error;
use crate::request::responder::WriteGuard;
use bytes::Bytes;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use yadkv_proto::errorpb;
use yadkv_proto::id::{RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::metapb::{Peer, Region};
use yadkv_proto::time::Moment;

/// Permission to evaluate transactional commands. A result is proposed only if the token is
/// unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvalToken {
    /// The leader's term; an entry of it is applied.
    pub term: Term,
    /// The number of transactional range deletions and fence changes that have begun so far.
    pub range_deletions: u64,
}

/// Blocks command evaluation while a transactional range deletion or a change of the fence is in progress.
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
    raft: RaftStatus,
    /// Counts of started and finished transactional range deletions and fence changes.
    deletions_started: AtomicU64,
    deletions_finished: AtomicU64,
    applied: PublishedApplyState,
    lifecycle: Lifecycle,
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
    lease: DelegateSlot,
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
            applied: PublishedApplyState::new(clock_ms),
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
        // The range state starts empty, because the old `max_ts` and closed timestamp say nothing about the keys
        // that a merge adds. A command that holds the old latches has the old epoch version, and changes nothing.
        let mut next = Self::with_shared(region, self.peer, self.shared.clone());
        next.siblings = siblings;
        next.merged = self.merged.clone();
        if planted::is(Planted::MaxTsKeptOverMerge) {
            next.concurrency_manager()
                .inherit(self.concurrency_manager());
        }
        next
    }

    /// Returns the view after a change that keeps the range: of the members, or a prepared or abandoned merge. It
    /// has no delegate.
    pub fn with_members(&self, region: Region) -> Self {
        let own = region.peers.iter().find(|peer| peer.id == self.peer.id);
        let own = own.copied().unwrap_or(self.peer);
        let mut next = Self::with_shared(region, own, self.shared.clone());
        next.siblings = self.siblings.clone();
        next.merged = self.merged.clone();
        // Commands in flight stay valid across a membership change, so later ones must find their latches and
        // in-memory locks.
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
            lease: DelegateSlot::default(),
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

    pub fn raft(&self) -> &RaftStatus {
        &self.shared.raft
    }

    pub fn applied(&self) -> &PublishedApplyState {
        &self.shared.applied
    }

    pub fn lifecycle(&self) -> &Lifecycle {
        &self.shared.lifecycle
    }

    pub fn lease(&self) -> &DelegateSlot {
        &self.lease
    }

    pub fn export_snapshots(&self) -> &ExportSnapshots {
        &self.range_state.export_snapshots
    }

    /// Returns the last known leader.
    pub fn leader(&self) -> Option<Peer> {
        let id = self.raft().leader_id();
        self.region.peers.iter().find(|peer| peer.id == id).copied()
    }

    /// Returns whether this peer is the leader and the region has other peers.
    pub fn can_transfer_leader(&self) -> bool {
        self.raft().is_leader() && self.region.peers.len() > 1
    }

    /// Records the term in which this peer leads, or 0. Call this before submitting another
    /// leader's entry to apply.
    pub fn set_leader_term(&self, term: Term) {
        self.raft().set_leader_term(term);
        // The waiters are woken after the token has ended, so that they do not wait again for a lock whose release
        // another leader will evaluate.
        self.latches().wake_all();
    }

    /// Returns a token if transactional commands may be evaluated. Take it before reading the
    /// engine.
    pub fn eval_token(&self) -> Option<EvalToken> {
        let term = self.raft().applied_term();
        // The finished count is loaded first. In the opposite order, a deletion that starts and ends between the
        // loads could be taken for an earlier one that is still running.
        let deletions_finished = self.shared.deletions_finished.load(Ordering::SeqCst);
        let deletions_started = self.shared.deletions_started.load(Ordering::SeqCst);
        let may = term != Term(0)
            && deletions_started == deletions_finished
            && self.successors().is_none();
        (may && !self.lifecycle().is_stopped()).then_some(EvalToken {
            term,
            // The count also exposes a deletion that begins and ends while the command is being evaluated.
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

    /// Counts a request that has met another one at a stored key.
    pub(crate) fn record_contention(&self, key: &Bytes, kind: Contention, now: Moment) {
        let keys = &self.shared.contended.keys;
        keys.record(self.id(), key, kind.into(), now);
    }

    /// Permanently retires the view, because `successors` replace its key range.
    pub fn retire(&self, successors: Vec<Region>) {
        // The successors are set before the waiters are woken. A command that joins the wait queue too late for the
        // wake-up then finds its token gone, and wakes the queue itself.
        let first = self.range_state.successors.set(successors).is_ok();
        assert!(first, "a view is retired only once");
        self.lease.withdraw();
        self.latches().wake_all();
    }

    /// Fails all further reads. Call this before deleting any of the replica's data.
    pub fn stop(&self) {
        self.lifecycle().set_stopped();
        self.lease.withdraw();
        self.latches().wake_all();
    }

    /// Returns whether the view is neither stopped nor retired.
    pub fn is_current(&self) -> bool {
        !self.lifecycle().is_stopped() && self.successors().is_none()
    }

    /// Marks a stopped replica as a released merge source. Only the first call has an effect.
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
