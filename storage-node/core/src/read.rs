//! Linearizable reads, by leader lease or by ReadIndex (Raft thesis, section 6.4).
//!
//! A [`LeaseRead`] bypasses the Raft worker. Its steps must run in this order:
//!
//! 1. `begin` loads the read delegate and the region clock.
//! 2. `evaluate` reads the engine.
//! 3. `confirm` takes a fresh monotonic time, and checks that the same delegate is still published
//!    and that its lease covers that time.
//!
//! If the time were read before the engine, the leader could be deposed in between and return stale
//! data. If step 3 fails, the result is discarded and the read goes to the worker, which emits a
//! [`ConfirmedRead`] once the read index is applied.

use crate::answer::ReadError;
use crate::planted::{self, Planted};
use crate::raw::read;
use crate::refusal;
use crate::request::describe;
use crate::respond::{Kind, Responder};
use crate::txn;
use crate::txn::horizon::Coming;
use crate::view::{Delegate, RegionView, check_store};
use std::sync::Arc;
use yadkv_engine::{Cached, Engine, Error, Family};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::{StoreId, Term};
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::time::Moment;

/// A lease read in progress.
#[derive(Debug)]
pub struct LeaseRead {
    view: Arc<RegionView>,
    delegate: Arc<Delegate>,
    clock_ms: u64,
}

impl LeaseRead {
    // ANCHOR: begin
    /// Step 1. Returns `None` if no delegate is published; the read then needs ReadIndex.
    pub fn begin(view: Arc<RegionView>) -> Option<Self> {
        let delegate = view.delegate()?;
        let clock_ms = view.clock_ms();
        Some(Self {
            view,
            delegate,
            clock_ms,
        })
    }
    // ANCHOR_END: begin

    /// Step 2, from the cache alone. Returns `None` on a miss.
    pub fn evaluate_cached(
        &self,
        engine: &dyn Engine,
        request: &StoreRequest,
    ) -> Option<StoreResponse> {
        let answer = match request {
            StoreRequest::RawGet(get) => {
                let found = read::get_cached(engine, &self.view, get, self.clock_ms);
                let found = found.map(|found| found.map(StoreResponse::RawGet));
                found.unwrap_or_else(|error| Some(failed(Kind::RawGet, error)))
            }
            StoreRequest::KvGet(_) => {
                self.evaluate_by(|family, key| engine.get_cached(family, key), request)
            }
            _ => None,
        }?;
        self.view.reads().note(request, &answer);
        Some(answer)
    }

    /// Step 2 for a transactional get, with the given cache lookup.
    pub fn evaluate_by(
        &self,
        look: impl Fn(Family, &[u8]) -> Result<Cached, Error>,
        request: &StoreRequest,
    ) -> Option<StoreResponse> {
        let StoreRequest::KvGet(get) = request else {
            return None;
        };
        let found = txn::read::get_cached(look, &self.view, get);
        if txn::read::is_past(&self.view, request).is_some() {
            return None;
        }
        let found = found.map(|found| found.map(StoreResponse::KvGet));
        found.unwrap_or_else(|error| Some(failed(Kind::KvGet, error)))
    }

    /// Step 2.
    pub fn evaluate(
        &self,
        engine: &dyn Engine,
        responder: &Responder,
        request: &StoreRequest,
    ) -> StoreResponse {
        evaluate(engine, &self.view, self.clock_ms, responder, request)
    }

    // ANCHOR: confirm
    /// Step 3; `now` must have been read after step 2.
    pub fn confirm(&self, now: Moment) -> bool {
        let same = self
            .view
            .delegate()
            .is_some_and(|delegate| Arc::ptr_eq(&delegate, &self.delegate));
        same && self.delegate.covers(now) && !self.view.is_over()
    }
    // ANCHOR_END: confirm
}

/// A read whose index a quorum has confirmed and this replica has applied.
#[derive(Debug)]
pub struct ConfirmedRead {
    pub view: Arc<RegionView>,
    /// The term in which this peer must still be the leader after the read, or `None` for a replica
    /// read.
    pub office: Option<Term>,
    pub request: StoreRequest,
    pub responder: Responder,
}

impl ConfirmedRead {
    /// Returns whether this is a transactional command that only needed leadership confirmed.
    pub fn is_judged(&self) -> bool {
        self.responder.kind().is_judged()
    }

    /// Evaluates the read and responds, unless another peer may have become the leader.
    ///
    /// A deposed leader may apply an entry that its successor has committed but not yet applied. A
    /// later lease read on the successor would then miss a write that this read returned. The same
    /// holds for a range that has been split off.
    pub fn serve(self, engine: &dyn Engine) {
        let clock_ms = self.view.clock_ms();
        let response = evaluate(engine, &self.view, clock_ms, &self.responder, &self.request);
        if self.view.is_over() {
            let refused = refusal::region_not_found(self.view.id().0);
            return self.responder.refuse(refused);
        }
        if let Some(successors) = self.view.successors() {
            let refused = refusal::epoch_not_match(successors.clone());
            return self.responder.refuse(refused);
        }
        if self.office.is_some_and(|term| !self.view.leads(term)) {
            let refused = refusal::not_leader(self.view.id(), self.view.leader());
            return self.responder.refuse(refused);
        }
        self.responder.answer(response);
    }
}

fn evaluate(
    engine: &dyn Engine,
    region: &RegionView,
    clock_ms: u64,
    responder: &Responder,
    request: &StoreRequest,
) -> StoreResponse {
    let kind = responder.kind();
    let Some(caller) = responder.caller() else {
        return kind.refused(refusal::stale_command());
    };
    // Raise `max_ts` before taking the snapshot, so that later commits are above this read.
    let horizon = region.horizon();
    let late = planted::is(Planted::MarkRaisedLate);
    let reads_at = txn::read::reads_at(request);
    let coming = match reads_at.filter(|_| !late) {
        Some(ts) => horizon.show(ts),
        None => Coming::new(),
    };
    let snapshot = engine.snapshot();
    let view = read::View {
        snapshot: &*snapshot,
        region,
        clock_ms,
        caller,
    };
    let past = txn::read::View {
        coming: &coming,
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
        StoreRequest::RawChecksum(sum) => view.checksum(sum).map(StoreResponse::RawChecksum),
        StoreRequest::KvGet(get) => past.get(get).map(StoreResponse::KvGet),
        StoreRequest::KvBatchGet(get) => past.batch_get(get).map(StoreResponse::KvBatchGet),
        StoreRequest::KvScan(scan) => past.scan(scan).map(StoreResponse::KvScan),
        StoreRequest::KvScanLock(scan) => past.scan_lock(scan).map(StoreResponse::KvScanLock),
        StoreRequest::MvccGetByKey(get) => past.everything(get).map(StoreResponse::MvccGetByKey),
        StoreRequest::MvccGetByStartTs(get) => {
            let found = past.written_by(get);
            found.map(StoreResponse::MvccGetByStartTs)
        }
        other => Ok(kind.invalid(format!("{} is not a read", other.name()))),
    };
    if let Some(ts) = reads_at.filter(|_| late) {
        horizon.show(ts);
    }
    if let Some(reason) = txn::read::is_past(region, request) {
        return kind.invalid(reason);
    }
    let answer = result.unwrap_or_else(|error| failed(kind, error));
    region.reads().note(request, &answer);
    if reads_at.is_some() {
        let context = describe(request).map(|(_, context)| context);
        region.meet_all(context, &answer);
    }
    answer
}

/// Converts a read error into a response. Corruption becomes a retryable region error.
pub(crate) fn failed(kind: Kind, error: ReadError) -> StoreResponse {
    match error {
        ReadError::Region(error) => kind.refused(error),
        ReadError::Engine(error @ yadkv_engine::Error::Corrupt { .. }) => {
            tracing::error!(%error, "read found corrupt data");
            kind.refused(refusal::damaged(&error.to_string()))
        }
        ReadError::TooLarge(_) => kind.refused(refusal::not_retried(error.to_string())),
        ReadError::NoRoomNow => kind.refused(refusal::busy(&error.to_string())),
        other => kind.invalid(other.to_string()),
    }
}

/// The way in which a read is confirmed.
#[derive(Debug)]
pub enum Policy {
    Lease(LeaseRead),
    ReadIndex,
}

/// Chooses between a lease read and ReadIndex, or returns a region error.
pub fn policy(
    view: Option<Arc<RegionView>>,
    store: StoreId,
    context: &Context,
) -> Result<Policy, yadkv_proto::errorpb::Error> {
    check_store(store, context)?;
    let view = view.ok_or_else(|| refusal::region_not_found(context.region_id))?;
    if context.stale_read {
        return Err(refusal::data_is_not_ready(
            context.region_id,
            view.peer().id,
        ));
    }
    if context.replica_read || view.check(store, context).is_err() {
        // The worker checks leadership before the epoch, as clients expect.
        return Ok(Policy::ReadIndex);
    }
    Ok(LeaseRead::begin(view).map_or(Policy::ReadIndex, Policy::Lease))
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
    fn served(view: &Arc<RegionView>, office: Option<Term>) -> StoreResponse {
        let slot = Arc::new(Mutex::new(None));
        let fill = slot.clone();
        let read = ConfirmedRead {
            view: view.clone(),
            office,
            request: RawGetRequest::default().into(),
            responder: Responder::new(
                Kind::RawGet,
                Box::new(move |response| *fill.lock().unwrap() = Some(response)),
            ),
        };
        read.serve(&Memory::new(crate::layout::FAMILIES.len()));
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
    fn a_confirmed_read_is_served_in_its_term_of_office_only() {
        let view = Arc::new(RegionView::new(
            Region::default(),
            Peer::default(),
            0,
            Arc::default(),
        ));
        view.set_office(Term(7));
        assert!(!is_not_leader(&served(&view, Some(Term(7)))));
        assert!(is_not_leader(&served(&view, Some(Term(6)))));
        view.set_office(Term(0));
        assert!(is_not_leader(&served(&view, Some(Term(7)))));
        assert!(!is_not_leader(&served(&view, None)));
    }
}
