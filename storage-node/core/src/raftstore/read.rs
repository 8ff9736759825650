//! Linearizable reads, by leader lease or by ReadIndex (Raft thesis, section 6.4).
//!
//! A [`LeaseRead`] bypasses the Raft worker. It takes four steps:
//!
//! 1. It loads the read delegate and the region clock, in [`LeaseRead::begin`].
//! 2. It reads the engine.
//! 3. It reads the monotonic clock.
//! 4. It confirms that the same delegate is still published, and that its lease covers that time.
//!
//! If the time were read before the engine, the leader could be deposed in between and return stale
//! data. If step 4 fails, the result is discarded and the read goes to the worker, which emits a
//! [`ConfirmedRead`] once the read index is applied.
//!
//! A thread may be descheduled between any two steps. [`LeaseRead::run`] is therefore an `async` function
//! that awaits [`ReadHost::pause`] at those points, and the simulation runs other events there. The server's
//! pauses never yield, and it runs the same function [`in_one_go`].
//!
//! A stale read takes the same steps on any replica, but relies on the closed timestamp instead of a
//! lease.
//!
//! A fenced region serves only confirmed reads, so that a lagging replica never reports a fence that
//! has been lifted. Exports always use ReadIndex.

use super::read_load;
use super::task::ReadTask;
use crate::bulk::{estimate, export};
use crate::mvcc::cached_get::CachedReader;
use crate::mvcc::{reader, unresolved};
use crate::planted::{self, Planted};
use crate::raw::read;
use crate::region::concurrency_manager::MemoryLocks;
use crate::region::delegate::ReadDelegate;
use crate::region::fence::{self, Fence, data_kind};
use crate::region::view::{RegionView, check_store};
use crate::request::describe;
use crate::request::read_result::ReadError;
use crate::request::region_error;
use crate::request::responder::{Kind, Responder};
use std::pin::pin;
use std::sync::Arc;
use std::task::{self, Poll, Waker};
use yadkv_engine::{Cached, ColumnFamily, Engine, Error};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::{StoreId, Term};
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::time::Moment;
use yadkv_proto::ts::Ts;

/// With [`Planted::ClockBeforeEngine`], the time by which the cached clock is behind.
const CACHED_CLOCK_LAG_NS: u64 = 5_000_000_000;

/// The surroundings of a lease read: a server's thread, the simulation or a test.
pub trait ReadHost {
    /// Returns the data engine.
    fn engine(&self) -> &dyn Engine;

    /// Reads the monotonic clock. A cached time could precede the request, and is not safe.
    fn now(&self) -> Moment;

    /// Lets the rest of the store run between two steps. A thread has the operating system for that.
    fn pause(&self) -> impl Future<Output = ()> {
        async {}
    }

    /// Runs step 2 from the cache. The simulation also pauses between the lookups of one request.
    fn read_cache(
        &self,
        read: &LeaseRead,
        request: &StoreRequest,
    ) -> impl Future<Output = Option<StoreResponse>> {
        async { read.evaluate_cached(self.engine(), request) }
    }

    /// Counts a read whose lease was confirmed.
    fn count_served(&self, _read: &LeaseRead) {}
}

/// Runs a read to its end on the calling thread, without an executor or an allocation.
///
/// # Panics
///
/// Panics if the read's host really pauses.
#[inline]
pub fn in_one_go<T>(read: impl Future<Output = T>) -> T {
    match pin!(read).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("invariant: only the simulation pauses a read"),
    }
}

/// The way in which a lease read accesses the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// Lookups that never wait for the disk. They serve only gets that find no lock.
    Cache,
    /// A snapshot, which serves every read and may wait for the disk.
    Snapshot,
}

/// The end of a lease read, with the time of step 3.
pub(crate) enum ReadOutcome {
    /// The response may be sent.
    Confirmed(StoreResponse, Moment),
    /// The lease is not valid, so the read needs ReadIndex.
    Unconfirmed(Moment),
    /// The cache cannot answer, so the read needs a snapshot.
    CacheMiss,
}

/// A lease read that has taken step 1.
#[derive(Debug)]
pub struct LeaseRead {
    view: Arc<RegionView>,
    /// `None` for a stale read.
    delegate: Option<Arc<ReadDelegate>>,
    clock_ms: u64,
    fence: Fence,
}

impl LeaseRead {
    // ANCHOR: begin
    /// Step 1. Returns `None` if no delegate is published; the read then needs ReadIndex.
    pub fn begin(view: Arc<RegionView>) -> Option<Self> {
        let delegate = view.lease().delegate()?;
        let clock_ms = view.applied().clock_ms();
        Some(Self {
            fence: view.applied().fence(),
            view,
            delegate: Some(delegate),
            clock_ms,
        })
    }
    // ANCHOR_END: begin

    /// Step 1 of a stale read. Returns `None` unless the replica has closed `ts`.
    pub fn begin_stale(view: Arc<RegionView>, ts: Ts) -> Option<Self> {
        let is_closed = ts <= view.closed_ts().get() || planted::is(Planted::StaleReadUnchecked);
        let clock_ms = view.applied().clock_ms();
        let fence = view.applied().fence();
        (is_closed && !fence.is_raised()).then_some(Self {
            view,
            delegate: None,
            clock_ms,
            fence,
        })
    }

    pub fn is_stale(&self) -> bool {
        self.delegate.is_none()
    }

    pub(crate) fn view(&self) -> &RegionView {
        &self.view
    }

    /// Takes steps 2 to 4.
    pub(crate) async fn run(
        &mut self,
        task: &ReadTask,
        source: Source,
        host: &impl ReadHost,
    ) -> ReadOutcome {
        let response = match source {
            Source::Cache => {
                let Some(response) = host.read_cache(self, &task.request).await else {
                    return ReadOutcome::CacheMiss;
                };
                host.pause().await;
                response
            }
            Source::Snapshot => {
                let (responder, request) = (&task.responder, &task.request);
                evaluate(
                    host.engine(),
                    &self.view,
                    self.clock_ms,
                    responder,
                    request,
                    host.pause(),
                )
                .await
            }
        };
        if planted::is(Planted::EngineBeforeDelegate)
            && let Some(own) = &mut self.delegate
            && let Some(current) = self.view.lease().delegate()
        {
            *own = current;
        }
        // A lease that is valid now was also valid while the engine was read.
        let now = host.now();
        let lease_time = if planted::is(Planted::ClockBeforeEngine) {
            Moment(task.arrived.0.saturating_sub(CACHED_CLOCK_LAG_NS))
        } else {
            now
        };
        host.pause().await;
        if self.confirm(lease_time) {
            ReadOutcome::Confirmed(response, now)
        } else {
            ReadOutcome::Unconfirmed(now)
        }
    }

    /// Step 2, from the cache alone. Returns `None` on a miss.
    pub fn evaluate_cached(
        &self,
        engine: &dyn Engine,
        request: &StoreRequest,
    ) -> Option<StoreResponse> {
        let response = match request {
            StoreRequest::RawGet(get) => {
                let found = read::get_cached(engine, &self.view, get, self.clock_ms);
                let found = found.map(|found| found.map(StoreResponse::RawGet));
                found.unwrap_or_else(|error| Some(error_response(Kind::RawGet, error)))
            }
            StoreRequest::KvGet(_) | StoreRequest::KvBatchGet(_) => {
                self.evaluate_with(|family, key| engine.get_cached(family, key), request)
            }
            _ => None,
        }?;
        read_load::record(self.view.read_load(), request, &response);
        Some(response)
    }

    /// Step 2 for a transactional get or batch get, with the given cache lookup.
    pub fn evaluate_with(
        &self,
        lookup: impl Fn(ColumnFamily, &[u8]) -> Result<Cached, Error>,
        request: &StoreRequest,
    ) -> Option<StoreResponse> {
        let reader = CachedReader {
            lookup,
            region: &self.view,
        };
        // The disk path reports an error.
        let response = match request {
            StoreRequest::KvGet(get) => StoreResponse::KvGet(reader.get(get).ok()??),
            StoreRequest::KvBatchGet(get) => {
                StoreResponse::KvBatchGet(reader.batch_get(get).ok()??)
            }
            _ => return None,
        };
        if reader::safe_point_error(&self.view, request).is_some() {
            return None;
        }
        Some(response)
    }

    // ANCHOR: confirm
    /// Step 4. `now` must have been read after the engine.
    pub(crate) fn confirm(&self, now: Moment) -> bool {
        let is_valid = match &self.delegate {
            // A newer delegate proves nothing, because another peer may have led between the two.
            Some(own) => {
                self.view
                    .lease()
                    .delegate()
                    .is_some_and(|current| Arc::ptr_eq(&current, own))
                    && own.covers(now)
            }
            // The closed timestamp belongs to the old key range.
            None => self.view.successors().is_none(),
        };
        // A replica is stopped or fenced before its data is deleted, so a read that saw the deletion fails
        // here.
        is_valid && !self.view.lifecycle().is_stopped() && self.view.applied().fence() == self.fence
    }
    // ANCHOR_END: confirm
}

/// A read whose index a quorum has confirmed and this replica has applied.
#[derive(Debug)]
pub struct ConfirmedRead {
    pub view: Arc<RegionView>,
    /// The term in which this peer must still be the leader after the read, or `None` for a replica
    /// read.
    pub leader_term: Option<Term>,
    pub request: StoreRequest,
    pub responder: Responder,
}

impl ConfirmedRead {
    /// Returns whether this is a transactional command that only needed leadership confirmed.
    pub fn is_txn_command(&self) -> bool {
        self.responder.kind().is_txn_command()
    }

    /// Runs [`Self::serve_with_pause`] in one go.
    pub fn serve(self, engine: &Arc<dyn Engine>) {
        in_one_go(self.serve_with_pause(engine, async {}));
    }

    /// Evaluates the read and responds, unless another peer may have become the leader. It awaits `pause`
    /// between taking its snapshot and using it.
    ///
    /// A deposed leader may apply an entry that its successor has committed but not yet applied. A
    /// later lease read on the successor would then miss a write that this read returned. The same
    /// holds for a range that has been split off.
    pub async fn serve_with_pause(self, engine: &Arc<dyn Engine>, pause: impl Future<Output = ()>) {
        let clock_ms = self.view.applied().clock_ms();
        let fence = self.view.applied().fence();
        if !self.passes(fence) {
            return self.responder.reject(region_error::fenced(self.view.id()));
        }
        let response = match &self.request {
            StoreRequest::Export(_) if !self.responder.is_awaited() => {
                error_response(Kind::Export, ReadError::Abandoned)
            }
            StoreRequest::Export(export) => export::page(
                engine,
                &self.view,
                clock_ms,
                export,
                self.responder.tenant(),
            )
            .map_or_else(
                |error| error_response(Kind::Export, error),
                StoreResponse::Export,
            ),
            request => {
                evaluate(
                    &**engine,
                    &self.view,
                    clock_ms,
                    &self.responder,
                    request,
                    pause,
                )
                .await
            }
        };
        if self.view.applied().fence() != fence {
            return self.responder.reject(region_error::fenced(self.view.id()));
        }
        if self.view.lifecycle().is_stopped() {
            let rejected = region_error::region_not_found(self.view.id().0);
            return self.responder.reject(rejected);
        }
        if let Some(successors) = self.view.successors() {
            let rejected = region_error::epoch_not_match(successors.clone());
            return self.responder.reject(rejected);
        }
        if self
            .leader_term
            .is_some_and(|term| !self.view.raft().leads(term))
        {
            let rejected = region_error::not_leader(self.view.id(), self.view.leader());
            return self.responder.reject(rejected);
        }
        self.responder.respond(response);
    }

    /// Returns whether the fence lets this read through.
    fn passes(&self, fence: Fence) -> bool {
        let Some((kind, context)) = describe(&self.request) else {
            return true;
        };
        match &self.request {
            StoreRequest::Export(export) if export.token != 0 => {
                fence.admits(export.token, data_kind(export.txn, context))
            }
            _ if planted::is(Planted::ReadsIgnoreFence) => true,
            _ => !fence::needed_by(kind, context).is_some_and(|data| fence.covers(data)),
        }
    }
}

/// Evaluates a read on a snapshot, and awaits `pause` between taking the snapshot and using it.
async fn evaluate(
    engine: &dyn Engine,
    region: &RegionView,
    clock_ms: u64,
    responder: &Responder,
    request: &StoreRequest,
    pause: impl Future<Output = ()>,
) -> StoreResponse {
    let kind = responder.kind();
    let Some(caller) = responder.caller() else {
        return kind.rejected(region_error::stale_command());
    };
    if !caller.is_waiting() {
        return error_response(kind, ReadError::Abandoned);
    }
    // Raise `max_ts` before taking the snapshot, so that later commits are above this read.
    let manager = region.concurrency_manager();
    let late = planted::is(Planted::MaxTsRaisedLate);
    let read_ts = reader::read_ts(request);
    let memory_locks = match read_ts.filter(|_| !late) {
        Some(ts) => manager.check_read(ts),
        None => MemoryLocks::new(),
    };
    let snapshot = engine.snapshot();
    pause.await;
    let view = read::RawReader {
        snapshot: &*snapshot,
        region,
        clock_ms,
        caller,
    };
    let mvcc_reader = reader::MvccReader {
        memory_locks: &memory_locks,
        snapshot: &*snapshot,
        region,
        caller,
    };
    let result = match request {
        StoreRequest::RawGet(get) => view.get(get).map(StoreResponse::RawGet),
        StoreRequest::RawBatchGet(get) => view.batch_get(get).map(StoreResponse::RawBatchGet),
        StoreRequest::RawGetKeyTtl(get) => view.ttl(get).map(StoreResponse::RawGetKeyTtl),
        StoreRequest::RawScan(scan) => view.scan(scan).map(StoreResponse::RawScan),
        StoreRequest::RawBatchScan(scan) => view.batch_scan(scan).map(StoreResponse::RawBatchScan),
        StoreRequest::RawChecksum(sum) if sum.estimates_size => {
            estimate::raw(engine, region.range(), sum).map(StoreResponse::RawChecksum)
        }
        StoreRequest::KvScan(scan) if scan.estimates_size => {
            estimate::txn(engine, region.range(), scan).map(StoreResponse::KvScan)
        }
        StoreRequest::RawChecksum(sum) => view.checksum(sum).map(StoreResponse::RawChecksum),
        StoreRequest::KvGet(get) => mvcc_reader.get(get).map(StoreResponse::KvGet),
        StoreRequest::KvBatchGet(get) => mvcc_reader.batch_get(get).map(StoreResponse::KvBatchGet),
        StoreRequest::KvScan(scan) => mvcc_reader.scan(scan).map(StoreResponse::KvScan),
        StoreRequest::KvScanLock(scan) => {
            mvcc_reader.scan_lock(scan).map(StoreResponse::KvScanLock)
        }
        StoreRequest::MvccGetByKey(get) => mvcc_reader
            .mvcc_by_key(get)
            .map(StoreResponse::MvccGetByKey),
        StoreRequest::MvccGetByStartTs(get) => {
            let found = mvcc_reader.mvcc_by_start_ts(get);
            found.map(StoreResponse::MvccGetByStartTs)
        }
        other => Ok(kind.invalid(format!("{} is not a read", other.name()))),
    };
    if let Some(ts) = read_ts.filter(|_| late) {
        manager.check_read(ts);
    }
    if let Some(reason) = reader::safe_point_error(region, request) {
        return kind.invalid(reason);
    }
    let response = result.unwrap_or_else(|error| error_response(kind, error));
    read_load::record(region.read_load(), request, &response);
    if read_ts.is_some() {
        let context = describe(request).map(|(_, context)| context);
        unresolved::queue_async_commit_locks(region, context, &response);
    }
    response
}

/// Converts a read error into a response. Corruption becomes a retryable region error.
pub(crate) fn error_response(kind: Kind, error: ReadError) -> StoreResponse {
    match error {
        ReadError::Region(error) => kind.rejected(error),
        ReadError::Engine(error @ yadkv_engine::Error::Corrupt { .. }) => {
            tracing::error!(%error, "read found corrupt data");
            kind.rejected(region_error::corrupt(&error.to_string()))
        }
        ReadError::TooLarge(_) => kind.rejected(region_error::non_retryable(error.to_string())),
        ReadError::Busy => kind.rejected(region_error::busy(&error.to_string())),
        ReadError::Abandoned => kind.rejected(region_error::too_late()),
        other => kind.invalid(other.to_string()),
    }
}

/// The way in which a read is confirmed.
#[derive(Debug)]
pub enum ReadPolicy {
    Lease(LeaseRead),
    ReadIndex,
}

/// Chooses between a lease read and ReadIndex, or returns a region error. A stale read needs
/// neither if the replica has closed `stale_ts`.
pub fn policy(
    view: Option<Arc<RegionView>>,
    store: StoreId,
    kind: Kind,
    context: &Context,
    stale_ts: Option<Ts>,
) -> Result<ReadPolicy, yadkv_proto::errorpb::Error> {
    check_store(store, context)?;
    let view = view.ok_or_else(|| region_error::region_not_found(context.region_id))?;
    if context.stale_read {
        view.check(store, context)?;
        if let Some(read) = stale_ts.and_then(|ts| LeaseRead::begin_stale(view.clone(), ts)) {
            return Ok(ReadPolicy::Lease(read));
        }
        if !view.raft().is_leader() {
            return Err(region_error::data_is_not_ready(
                context.region_id,
                view.peer().id,
                view.closed_ts().get(),
            ));
        }
    }
    if context.replica_read || kind == Kind::Export || view.check(store, context).is_err() {
        // The worker checks leadership before the epoch, as clients expect.
        return Ok(ReadPolicy::ReadIndex);
    }
    if planted::is(Planted::EngineBeforeDelegate) && !view.applied().fence().is_raised() {
        // This delegate was never published. It stands in until the read loads the real one.
        return Ok(ReadPolicy::Lease(LeaseRead {
            delegate: Some(Arc::new(ReadDelegate::new(Term(0), Moment(0)))),
            clock_ms: view.applied().clock_ms(),
            fence: view.applied().fence(),
            view,
        }));
    }
    let lease = LeaseRead::begin(view).filter(|lease| !lease.fence.is_raised());
    Ok(lease.map_or(ReadPolicy::ReadIndex, ReadPolicy::Lease))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::Mutex;
    use yadkv_engine::memory::Memory;
    use yadkv_proto::kvrpcpb::RawGetRequest;
    use yadkv_proto::metapb::{Peer, Region};

    /// Serves a confirmed read and returns its response.
    fn served(view: &Arc<RegionView>, leader_term: Option<Term>) -> StoreResponse {
        let slot = Arc::new(Mutex::new(None));
        let fill = slot.clone();
        let read = ConfirmedRead {
            view: view.clone(),
            leader_term,
            request: RawGetRequest::default().into(),
            responder: Responder::new(
                Kind::RawGet,
                Box::new(move |response| *fill.lock().unwrap() = Some(response)),
            ),
        };
        let engine: Arc<dyn Engine> = Arc::new(Memory::new(crate::region::layout::FAMILIES.len()));
        read.serve(&engine);
        slot.lock().unwrap().take().unwrap()
    }

    fn is_not_leader(response: &StoreResponse) -> bool {
        let StoreResponse::RawGet(response) = response else {
            return false;
        };
        let error = response.region_error.as_ref();
        error.is_some_and(|error| error.not_leader.is_some())
    }

    #[test]
    fn confirmed_read_requires_the_same_leader_term() {
        let view = Arc::new(RegionView::new(
            Region::default(),
            Peer::default(),
            0,
            Arc::default(),
        ));
        view.set_leader_term(Term(7));
        assert!(!is_not_leader(&served(&view, Some(Term(7)))));
        assert!(is_not_leader(&served(&view, Some(Term(6)))));
        view.set_leader_term(Term(0));
        assert!(is_not_leader(&served(&view, Some(Term(7)))));
        assert!(!is_not_leader(&served(&view, None)));
    }
}
