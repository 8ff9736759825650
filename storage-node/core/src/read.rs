//! Reads: under the leader's lease without its worker, or confirmed by ReadIndex.
//!
//! *Place*: [`crate::front`] begins a [`LeaseRead`]; the worker emits a [`ConfirmedRead`] once its index is
//! applied; service threads, the read pool or the simulation evaluate both.
//!
//! *Life of a lease read*, in this order and no other:
//! ```text
//! 1 begin    load the delegate (its term is applied) and the region clock
//! 2 evaluate read the engine
//! 3 confirm  read the monotonic clock, then: same delegate still published, lease covers that clock
//! ```
//! If 3 fails the answer is thrown away and the worker is asked. With the clock read before the engine, a
//! leader could be deposed in between and the read be stale.
//!
//! *Invariants*: an answer leaves only after `confirm` said yes.
//!
//! *Limits and failure*: a damaged value is refused with its key, never served.
//!
//! *Source*: Raft thesis 6.4.
//!
//! *Next stop*: [`crate::raw::read`].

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

/// A read under the lease, begun.
#[derive(Debug)]
pub struct LeaseRead {
    view: Arc<RegionView>,
    delegate: Arc<Delegate>,
    clock_ms: u64,
}

impl LeaseRead {
    // ANCHOR: begin
    /// Step 1; `None` if there is no delegate: ask the worker.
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

    /// Step 2 without touching the disk; `None` if the disk must be asked.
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

    /// The same for a transactional get, by what is known of a key at each look.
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

/// A read whose index was confirmed by a majority and is applied here.
#[derive(Debug)]
pub struct ConfirmedRead {
    /// The replica that serves it.
    pub view: Arc<RegionView>,
    /// Term in which this replica has to lead still when it was read; `None` for a read of any replica.
    pub office: Option<Term>,
    /// What to read.
    pub request: StoreRequest,
    /// Who waits.
    pub responder: Responder,
}

impl ConfirmedRead {
    /// Whether it is a command to be judged, for which the worker was asked whether this replica leads.
    pub fn is_judged(&self) -> bool {
        self.responder.kind().is_judged()
    }

    /// Reads and answers, or refuses if another replica may lead by now.
    ///
    /// A deposed leader may apply what the next one has committed but not applied. Shown here, it would be missing
    /// from a lease read there, later. So it is with a part of the region that was cut off meanwhile: others may
    /// lead it.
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
    // Before the engine is looked at: whatever is committed from here on is later than the read.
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
        other => Ok(kind.invalid(format!("{} is no read", other.name()))),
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

/// The answer of a read that failed.
pub(crate) fn failed(kind: Kind, error: ReadError) -> StoreResponse {
    match error {
        ReadError::Region(error) => kind.refused(error),
        ReadError::Engine(error @ yadkv_engine::Error::Corrupt { .. }) => {
            tracing::error!(%error, "a read meets damaged data");
            kind.refused(refusal::damaged(&error.to_string()))
        }
        ReadError::TooLarge(_) => kind.refused(refusal::not_retried(error.to_string())),
        ReadError::NoRoomNow => kind.refused(refusal::busy(&error.to_string())),
        other => kind.invalid(other.to_string()),
    }
}

/// How a read may be served.
#[derive(Debug)]
pub enum Policy {
    /// By this lease, if it can be confirmed afterwards.
    Lease(LeaseRead),
    /// By the worker, through ReadIndex.
    ReadIndex,
}

/// Decides how a read is served, or why not here.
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
        // The worker checks leadership before the epoch, as callers expect.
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

    /// What a read confirmed in term 7 answers when it is served.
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
