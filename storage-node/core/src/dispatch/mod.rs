//! The request dispatcher, the entry point of a store.
//!
//! [`Dispatcher::submit`] validates a request on the service thread. It then responds directly,
//! starts a lease read, schedules a transactional command, or routes the request to its region's
//! Raft worker.
//!
//! Every request gets exactly one response, from the last owner of its [`Responder`]. A write must
//! fit into one Raft entry, or it fails with `RaftEntryTooLarge`.

mod options;
mod tenant;
pub mod v1_owner;

use crate::bulk::ingest;
use crate::config::Config;
use crate::planted::{self, Planted};
use crate::raftstore::message::Input;
use crate::request::stage::Stage;
use yadkv_proto::ts::Ts;

use crate::dispatch::v1_owner::{Access, V1Ownership};
use crate::health::disk_stall::StallDetector;
use crate::mvcc::{keys, reader as txn_read};
use crate::raftstore::read::{
    ConfirmedRead, LeaseRead, ReadHost, ReadOutcome, ReadPolicy, Source, policy,
};
use crate::raftstore::task::{CheckTask, ReadTask, SplitTask, WriteTask};
use crate::raw::write;
use crate::recovery::witness;
use crate::region::store_state::StoreState;
use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::responder::{Kind, Outcome, PreparedResponse, Reply, Responder};
use crate::request::{NO_CONTEXT, describe, take_context};
use crate::txn::blocked_read;
use crate::txn::commands::prewrite;
use crate::txn::scheduler::{Arrival, Scheduler, TxnCommand, Work};
use crate::txn::timestamp_check::{self, TsoEstimate};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use yadkv_access::store::names_v1_key;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::backuppb::{TaskFailure, TaskResponse};
use yadkv_proto::codec;
use yadkv_proto::errorpb;
use yadkv_proto::feedpb::{PollRequest, PollResponse};
use yadkv_proto::id::{ClusterId, RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    ApiVersion, Context, DeleteRangeRequest, DeleteRangeResponse, GetHealthFeedbackResponse,
    HealthFeedback, Mutation, SplitRegionRequest, StoreSafeTsResponse, UnsafeDestroyRangeResponse,
};
use yadkv_proto::recoverypb::RecoverResponse;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::command::Operation;
use yadkv_proto::yadkvpb::{DestroyRange, FenceRequest, FenceResponse};

/// Lowest slow score: healthy.
const SLOW_SCORE_HEALTHY: i32 = 1;

/// The state that all service threads share.
#[derive(Debug)]
pub struct Dispatcher {
    pub cluster: ClusterId,
    pub store: StoreId,
    pub store_state: Arc<StoreState>,
    /// The settings at startup. The dispatcher reads none that can change online.
    pub config: Config,
    /// Set by the server while the Raft logs are over [`Config::log_bytes_max`] or the disk is
    /// nearly full.
    pub log_full: AtomicBool,
    /// Set while there is no room either for the prewrites that may use the reserve.
    pub reserve_full: AtomicBool,
    /// Detects a stalled disk.
    pub disk_stalls: StallDetector,
    pub scheduler: Arc<dyn Scheduler>,
    /// The log entry level that every store can apply (`release::ENTRIES` in `proto`). It is that of the
    /// oldest release until PD has reported a higher one.
    pub entry_level: AtomicU32,
    pub v1_owner: V1Ownership,
    pub tso: TsoEstimate,
}

/// A command whose [estimated rows](estimated_row_bytes) would fill more Raft entries than this is rejected before it is
/// evaluated. A smaller one may still fit, because a one-phase commit writes no locks.
const ESTIMATED_ENTRIES_MAX: usize = 4;
/// The estimated size of a key's rows, apart from the keys in them.
const ROW_BYTES: usize = 64;

// ANCHOR: next
/// The next step for the caller of [`Dispatcher::submit`].
#[derive(Debug)]
pub enum Next {
    /// Nothing: the request has been answered or scheduled.
    Done,
    /// Pass the read to [`Dispatcher::serve_read`], on a thread that may block if it needs a snapshot.
    Read(LeaseRead, ReadTask),
    /// Send the input to the region's worker, or call [`Input::reject_busy`] if its inbox is full.
    Send(RegionId, Input),
    /// Query PD, then submit the request again.
    AskPd(Box<PendingLookup>),
}
// ANCHOR_END: next

/// Information that a request needs from PD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PdLookup {
    /// The owner of the V1 key space, which the request claims for this kind of client.
    V1Owner(V1Owner),
    /// Confirmation that this timestamp is not in the future.
    Timestamp(Ts),
    /// The same without any slack, for a tenant's read in a region that it shares with others.
    IssuedTimestamp(Ts),
    /// Confirmation that a tenant has an open job for the fence that it wants to raise. The request then
    /// continues with [`Dispatcher::raise_fence`].
    Job,
    /// A timestamp to sync `max_ts`, which enables 1PC and async commit.
    MaxTs(Leadership),
}

/// Leadership of one region in one term and epoch version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub region: RegionId,
    pub version: u64,
    pub term: Term,
}

/// A request that waits for a PD lookup.
pub struct PendingLookup {
    pub lookup: PdLookup,
    pub request: StoreRequest,
    pub reply: Reply,
}

impl fmt::Debug for PendingLookup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "PendingLookup({:?}, {})",
            self.lookup,
            self.request.name()
        )
    }
}

impl Dispatcher {
    /// Validates and routes a request.
    pub fn submit(&self, mut request: StoreRequest, reply: Reply, now: Now) -> Next {
        let Some((kind, context)) = describe(&request) else {
            reply.respond(self.answer_store_call(&request, now.moment));
            return Next::Done;
        };
        if now.moment >= reply.urgency().deadline {
            reply.respond(kind.rejected(region_error::too_late()));
            return Next::Done;
        }
        if let Err(invalid) = options::check(&request, context, self.cluster) {
            reply.respond(kind.invalid(invalid.to_string()));
            return Next::Done;
        }
        let doubtful = match self.check_tenant(&request, context, &reply) {
            Ok(doubtful) => doubtful,
            Err(region) => {
                reply.respond(tenant::foreign_region(kind, region));
                return Next::Done;
            }
        };
        let claim = match self.v1_owner.access(kind, &request, context) {
            Access::Granted => None,
            // The claim is permanent, so a request that writes no V1 key must not make it.
            Access::Unknown(owner) => names_v1_key(&mut request).then_some(owner),
            Access::Denied(reason) => {
                reply.respond(kind.invalid(reason.into()));
                return Next::Done;
            }
        };
        match self.choose_lookup(&request, &reply, claim, doubtful, now.moment) {
            Some(lookup) => {
                reply.enter(Stage::Pd, Some(now.moment));
                Next::AskPd(Box::new(PendingLookup {
                    lookup,
                    request,
                    reply,
                }))
            }
            None => self.route(request, kind, reply, now),
        }
    }

    /// Answers a request that concerns the store, and no region.
    fn answer_store_call(&self, request: &StoreRequest, now: Moment) -> StoreResponse {
        match request {
            StoreRequest::Witness(asked) => StoreResponse::Witness(witness::respond(
                &self.store_state,
                self.cluster,
                self.store,
                asked,
                now,
            )),
            _ => self.store_response(request),
        }
    }

    /// Returns the timestamp of a tenant that PD must confirm, if any. The error is a region that the tenant may not see.
    fn check_tenant(
        &self,
        request: &StoreRequest,
        context: &Context,
        reply: &Reply,
    ) -> Result<Option<Ts>, RegionId> {
        let Some(sender) = reply.tenant() else {
            return Ok(None);
        };
        let Some(view) = self.store_state.regions.get(RegionId(context.region_id)) else {
            return Ok(None);
        };
        if !sender.rights.sees_region(view.range()) {
            return Err(view.id());
        }
        Ok(tenant::timestamp_to_confirm(
            sender, &view, request, &self.tso,
        ))
    }

    /// Returns the first thing that a request needs from PD. `claim` is its claim of the V1 key space, and `doubtful`
    /// the result of [`Self::check_tenant`].
    fn choose_lookup(
        &self,
        request: &StoreRequest,
        reply: &Reply,
        claim: Option<V1Owner>,
        doubtful: Option<Ts>,
        now: Moment,
    ) -> Option<PdLookup> {
        if let Some(owner) = claim {
            return Some(PdLookup::V1Owner(owner));
        }
        if let Some(ts) = doubtful {
            return Some(PdLookup::IssuedTimestamp(ts));
        }
        let latest = timestamp_check::highest_ts(request);
        if !self.tso.covers(latest, now) {
            return Some(PdLookup::Timestamp(latest));
        }
        if let Some(leadership) = self.unsynced(request) {
            return Some(PdLookup::MaxTs(leadership));
        }
        // This comes last, because the request does not return to `submit` afterwards.
        (reply.tenant().is_some() && tenant::raises_fence(request)).then_some(PdLookup::Job)
    }

    /// Passes a valid request to the scheduler, a lease read or its region's worker.
    fn route(&self, request: StoreRequest, kind: Kind, reply: Reply, now: Now) -> Next {
        let responder = Responder::new(kind, reply);
        let mut request = match request {
            StoreRequest::SplitRegion(split) => return submit_split(split, responder),
            StoreRequest::CheckRegion(check) => {
                let context = check.context.unwrap_or_default();
                let region = RegionId(context.region_id);
                let task = CheckTask { context, responder };
                return Next::Send(region, Input::CheckConsistency(task));
            }
            StoreRequest::Fence(fence) => return self.submit_fence(fence, responder, now.moment),
            request if kind.is_txn_command() => {
                return self.submit_txn_command(request, responder, now);
            }
            request => request,
        };
        match take_context(&mut request) {
            Some(context) => self.submit_write(request, context, responder, now),
            None => {
                let task = ReadTask {
                    request,
                    responder,
                    arrived: now.moment,
                };
                self.resume_read(task, now.moment)
            }
        }
    }

    /// Routes a tenant's fence after PD has confirmed its job.
    pub fn raise_fence(&self, request: FenceRequest, reply: Reply, now: Moment) -> Next {
        self.submit_fence(request, Responder::new(Kind::Fence, reply), now)
    }

    /// Returns the leadership whose `max_ts` must be synced before this request can run, if any.
    fn unsynced(&self, request: &StoreRequest) -> Option<Leadership> {
        let is_read = match request {
            StoreRequest::KvPrewrite(prewrite) if prewrite::needs_min_commit_ts(prewrite) => false,
            StoreRequest::KvGet(_) | StoreRequest::KvBatchGet(_) | StoreRequest::KvScan(_)
                if txn_read::read_ts(request).is_none() =>
            {
                true
            }
            _ => return None,
        };
        let region = RegionId(describe(request)?.1.region_id);
        let view = self.store_state.regions.get(region)?;
        if is_read && !view.concurrency_manager().is_read_as_clock() {
            return None;
        }
        let term = view.eval_token()?.term;
        let version = view.version();
        (!view.concurrency_manager().is_synced(term)).then_some(Leadership {
            region,
            version,
            term,
        })
    }

    /// Returns whether `max_ts` is synced or the leadership has ended.
    pub fn is_synced(&self, leadership: &Leadership) -> bool {
        self.view_if_leading(leadership)
            .is_none_or(|view| view.concurrency_manager().is_synced(leadership.term))
    }

    /// Syncs `max_ts` with a timestamp that was requested during this leadership.
    pub fn sync(&self, leadership: &Leadership, ts: Ts) {
        if let Some(view) = self.view_if_leading(leadership) {
            view.concurrency_manager().sync(leadership.term, ts);
        }
    }

    fn view_if_leading(&self, leadership: &Leadership) -> Option<Arc<RegionView>> {
        let view = self.store_state.regions.get(leadership.region)?;
        (view.version() == leadership.version && view.raft().leads(leadership.term)).then_some(view)
    }

    /// Rejects a request that was not admitted. A request without a region needs no admission and
    /// is answered normally.
    pub fn reject(&self, request: &StoreRequest, reply: Reply, error: errorpb::Error) {
        reply.respond(match describe(request) {
            Some((kind, _)) => kind.rejected(error),
            None => self.store_response(request),
        });
    }

    /// Responds that the request is invalid.
    pub fn reject_invalid(&self, request: &StoreRequest, reply: Reply, reason: String) {
        reply.respond(match describe(request) {
            Some((kind, _)) => kind.invalid(reason),
            None => self.store_response(request),
        });
    }

    /// Routes a validated read, which is new or has waited for a lock.
    pub fn resume_read(&self, task: ReadTask, now: Moment) -> Next {
        let context = describe(&task.request).map_or(&*NO_CONTEXT, |(_, context)| context);
        let region = RegionId(context.region_id);
        let kind = task.responder.kind();
        let decided = policy(
            self.store_state.regions.get(region),
            self.store,
            kind,
            context,
            context
                .stale_read
                .then(|| self.stale_ts(&task.request, kind, now))
                .flatten(),
        );
        match decided {
            Ok(ReadPolicy::Lease(read)) => Next::Read(read, task),
            Ok(ReadPolicy::ReadIndex) => self.read_index(task, now),
            Err(error) => {
                task.responder.reject(error);
                Next::Done
            }
        }
    }

    /// Runs a lease read and responds, unless it first waits for a lock. Returns [`Next::Read`] if the cache
    /// cannot answer, and [`Next::Send`] if the read needs ReadIndex.
    pub async fn serve_read(
        &self,
        mut read: LeaseRead,
        task: ReadTask,
        source: Source,
        host: &impl ReadHost,
    ) -> Next {
        let (response, now) = match read.run(&task, source, host).await {
            ReadOutcome::Confirmed(response, now) => (response, now),
            ReadOutcome::Unconfirmed(now) => return self.read_index(task, now),
            ReadOutcome::CacheMiss => return Next::Read(read, task),
        };
        host.count_served(&read);
        // A response from the cache reports no lock, and only the leader learns of a lock's release.
        if source == Source::Cache || read.is_stale() {
            task.responder.respond(response);
            return Next::Done;
        }
        let leader = blocked_read::Leader {
            view: read.view(),
            engine: host.engine(),
            scheduler: &self.scheduler,
            now,
            pd_ms: self.tso.current_ms(now),
        };
        leader.respond_or_wait(task, response);
        Next::Done
    }

    /// Returns the timestamp that a replica must have closed to serve a stale read, if any suffices.
    fn stale_ts(&self, request: &StoreRequest, kind: Kind, now: Moment) -> Option<Ts> {
        match kind {
            Kind::KvGet | Kind::KvBatchGet | Kind::KvScan => txn_read::read_ts(request),
            Kind::RawGet
            | Kind::RawBatchGet
            | Kind::RawScan
            | Kind::RawBatchScan
            | Kind::RawGetKeyTtl
            | Kind::RawChecksum => self
                .store_state
                .stamps
                .issued_within(self.config.stale_max, now),
            _ => None,
        }
    }

    /// Returns the reason why the feed must not serve a request, if any.
    pub fn feed_refusal(&self, request: &PollRequest) -> Option<&'static str> {
        if request.cluster_id == self.cluster.0 {
            self.v1_owner.denies_reading(request.options?.kind())
        } else {
            Some("this store belongs to another cluster: check the PD addresses")
        }
    }

    /// Routes a read without a valid lease to the worker.
    fn read_index(&self, task: ReadTask, now: Moment) -> Next {
        let context = describe(&task.request).map_or(&*NO_CONTEXT, |(_, context)| context);
        let region = RegionId(context.region_id);
        if self.disk_stalls.is_stalled(now) {
            // Another peer is, or soon will be, the leader.
            task.responder
                .reject(region_error::not_leader(region, None));
            return Next::Done;
        }
        task.responder.enter_at(Stage::Queue, now);
        Next::Send(region, Input::Read(task))
    }

    fn submit_write(
        &self,
        request: StoreRequest,
        context: Box<Context>,
        responder: Responder,
        now: Now,
    ) -> Next {
        let kind = responder.kind();
        let operation = match request {
            StoreRequest::Ingest(rows) => ingest::ingest(rows, &context).map(Some),
            request => write::operation(request, &context),
        };
        let operation = match operation {
            Ok(Some(operation)) => operation,
            Ok(None) => {
                responder.done(Outcome::Done);
                return Next::Done;
            }
            Err(invalid) => {
                responder.respond(kind.invalid(invalid.to_string()));
                return Next::Done;
            }
        };
        let bytes = write::bytes(&operation);
        // A transaction can fill the whole Raft entry with one value, which a restore must be able to write too.
        // Raft rejects the row if it exceeds even that.
        let is_single_row = matches!(&operation, Operation::Ingest(ingest) if ingest.rows.len() == 1)
            && !planted::is(Planted::IngestLimitTooLow);
        if bytes > self.config.entry_bytes_max && !is_single_row {
            let bytes = bytes as u64;
            let bytes_max = self.config.entry_bytes_max as u64;
            responder.reject(region_error::entry_too_large(
                context.region_id,
                bytes,
                bytes_max,
            ));
            return Next::Done;
        }
        let region = RegionId(context.region_id);
        if self.disk_stalls.is_stalled(now.moment) {
            // Another peer is, or soon will be, the leader.
            responder.reject(region_error::not_leader(region, None));
            return Next::Done;
        }
        if self.log_full.load(Ordering::Relaxed) {
            responder.reject(self.disk_full_error(region));
            return Next::Done;
        }
        Next::Send(
            region,
            Input::Write(WriteTask {
                context,
                operation,
                bytes,
                responder,
                arrived: now.moment,
                token: None,
            }),
        )
    }

    /// Routes a change of the fence. A full disk does not prevent it, so that a failed restore can be
    /// cancelled.
    fn submit_fence(
        &self,
        mut request: FenceRequest,
        responder: Responder,
        arrived: Moment,
    ) -> Next {
        let context = request.context.take().unwrap_or_default();
        let Some(view) = self.store_state.regions.get(RegionId(context.region_id)) else {
            responder.reject(region_error::region_not_found(context.region_id));
            return Next::Done;
        };
        let operation = match ingest::fence(request) {
            Ok(operation) => operation,
            Err(invalid) => {
                responder.invalid(invalid.to_string());
                return Next::Done;
            }
        };
        // As with a range deletion, no transactional command that was evaluated before this entry
        // may follow it in the log.
        let response = StoreResponse::Fence(FenceResponse::default());
        let prepared = PreparedResponse::new(response, view.clone().begin_range_deletion());
        let task = WriteTask {
            context,
            bytes: write::bytes(&operation),
            operation,
            responder: responder.prepare(prepared),
            arrived,
            token: None,
        };
        Next::Send(view.id(), Input::Write(task))
    }

    fn submit_txn_command(&self, request: StoreRequest, responder: Responder, now: Now) -> Next {
        let context = describe(&request).map_or(&*NO_CONTEXT, |(_, context)| context);
        if let Err(invalid) = keys::check_api(context) {
            responder.invalid(invalid.to_string());
            return Next::Done;
        }
        let region = RegionId(context.region_id);
        // Commands that end a transaction stay allowed: they unblock others and eventually free
        // space.
        let locks = matches!(responder.kind(), Kind::KvPrewrite | Kind::KvPessimisticLock);
        let is_full = if crate::request::may_use_reserve(&request) {
            &self.reserve_full
        } else {
            &self.log_full
        };
        if locks && is_full.load(Ordering::Relaxed) {
            responder.reject(self.disk_full_error(region));
            return Next::Done;
        }
        // The latches and rows can be far larger than the request, and Raft would refuse them only once they exist.
        let bytes = estimated_row_bytes(&request);
        if bytes > ESTIMATED_ENTRIES_MAX * self.config.entry_bytes_max {
            let bytes_max = self.config.entry_bytes_max as u64;
            responder.reject(region_error::entry_too_large(
                region.0,
                bytes as u64,
                bytes_max,
            ));
            return Next::Done;
        }
        let Some(view) = self.store_state.regions.get(region) else {
            responder.reject(region_error::region_not_found(region.0));
            return Next::Done;
        };
        let is_current = view.check(self.store, context).is_ok();
        if let StoreRequest::KvDeleteRange(delete) = request {
            return destroy_range(delete, &view, responder, now.moment);
        }
        if !is_current {
            // The worker checks leadership before the epoch, as clients expect.
            let arrived = now.moment;
            let task = ReadTask {
                request,
                responder,
                arrived,
            };
            return self.read_index(task, arrived);
        }
        let arrival = self.arrival(now.moment);
        let command = TxnCommand::new(request, responder, arrival, view, self.scheduler.clone());
        match self.scheduler.try_evaluate(Box::new(command)) {
            Ok(Some((region, input))) => Next::Send(region, input),
            Ok(None) => Next::Done,
            Err(command) => {
                self.scheduler.schedule(Work::Command(command));
                Next::Done
            }
        }
    }

    /// Rebuilds a transactional command after the worker has confirmed leadership for it.
    pub fn confirmed_command(&self, read: ConfirmedRead, now: Moment) -> Box<TxnCommand> {
        let ConfirmedRead {
            view,
            request,
            responder,
            ..
        } = read;
        let arrival = self.arrival(now);
        let command = TxnCommand::new(request, responder, arrival, view, self.scheduler.clone());
        Box::new(command.confirmed())
    }

    fn arrival(&self, now: Moment) -> Arrival {
        Arrival {
            at: now,
            pd_ms: self.tso.current_ms(now),
            lock_floor: self.store_state.lock_floor(),
            entry_bytes_max: self.config.entry_bytes_max,
        }
    }

    /// Returns the error for a write to a full disk. Clients retry `DiskFull` on the same store, so
    /// only the leader returns it.
    fn disk_full_error(&self, region: RegionId) -> errorpb::Error {
        let Some(view) = self.store_state.regions.get(region) else {
            return region_error::region_not_found(region.0);
        };
        match view.leader() {
            Some(leader) if leader.id == view.peer().id => {
                region_error::disk_full(self.store, yadkv_proto::access::DISK_FULL)
            }
            leader => region_error::not_leader(region, leader),
        }
    }

    /// Answers a request that is not addressed to a region.
    fn store_response(&self, request: &StoreRequest) -> StoreResponse {
        match request {
            // The server splits this request by region before it reaches the dispatcher.
            StoreRequest::UnsafeDestroyRange(_) => {
                StoreResponse::UnsafeDestroyRange(UnsafeDestroyRangeResponse {
                    error: "a single store cannot destroy a range; use KvDeleteRange".into(),
                    ..Default::default()
                })
            }
            // The server runs these tasks itself.
            StoreRequest::RunTask(_) => StoreResponse::RunTask(TaskResponse {
                failure: TaskFailure::Refused.into(),
                error: "this store has no backup destinations".into(),
                ..Default::default()
            }),
            StoreRequest::Recover(_) => StoreResponse::Recover(RecoverResponse {
                error: "this store does not take part in recoveries".into(),
                ..Default::default()
            }),
            // The request was not admitted, and a response without a cluster counts as none.
            StoreRequest::Witness(_) => StoreResponse::Witness(Default::default()),
            StoreRequest::GetHealthFeedback(_) => {
                StoreResponse::GetHealthFeedback(GetHealthFeedbackResponse {
                    region_error: None,
                    health_feedback: Some(HealthFeedback {
                        store_id: self.store.0,
                        feedback_seq_no: 1,
                        slow_score: SLOW_SCORE_HEALTHY,
                    }),
                })
            }
            StoreRequest::GetStoreSafeTs(request) => {
                let range = request.key_range.clone().unwrap_or_default();
                let range = keys::stored_range(&range.start_key, &range.end_key);
                StoreResponse::GetStoreSafeTs(StoreSafeTsResponse {
                    safe_ts: self.store_state.safe_ts(range).0,
                })
            }
            // The server passes polls to the feed itself.
            _ => StoreResponse::PollFeed(PollResponse {
                refusal: "this store serves no watches".into(),
                ..Default::default()
            }),
        }
    }
}

/// Estimates a command's rows without their values. Every lock repeats the primary key.
fn estimated_row_bytes(request: &StoreRequest) -> usize {
    let of_locks = |mutations: &[Mutation], primary: &[u8]| {
        let keys = mutations.iter().map(|mutation| &mutation.key);
        keys.map(|key| ROW_BYTES + key.len() + primary.len()).sum()
    };
    let keys = match request {
        StoreRequest::KvPrewrite(one) => return of_locks(&one.mutations, &one.primary_lock),
        StoreRequest::KvPessimisticLock(one) => return of_locks(&one.mutations, &one.primary_lock),
        StoreRequest::KvCommit(one) => &one.keys,
        StoreRequest::KvBatchRollback(one) => &one.keys,
        StoreRequest::KvPessimisticRollback(one) => &one.keys,
        StoreRequest::KvResolveLock(one) => &one.keys,
        StoreRequest::KvCheckSecondaryLocks(one) => &one.keys,
        _ => return 0,
    };
    keys.iter().map(|key| ROW_BYTES + key.len()).sum()
}

/// Deletes all versions and locks in a range. Commands that are evaluated meanwhile could depend on
/// the deleted data, so they are rejected.
fn destroy_range(
    mut delete: DeleteRangeRequest,
    view: &Arc<RegionView>,
    responder: Responder,
    arrived: Moment,
) -> Next {
    let context = delete.context.take().unwrap_or_default();
    let v2 = !keys::is_v1(Some(&context));
    let range = match txn_read::checked_range(&delete.start_key, &delete.end_key) {
        Ok(range) => range,
        Err(invalid) => {
            responder.invalid(invalid.to_string());
            return Next::Done;
        }
    };
    let response = StoreResponse::KvDeleteRange(DeleteRangeResponse::default());
    if delete.notify_only {
        responder.respond(response);
        return Next::Done;
    }
    let KeyRange { start, end } = range;
    let task = WriteTask {
        context,
        bytes: start.len() + end.len(),
        operation: Operation::DestroyRange(DestroyRange { start, end, v2 }),
        responder: responder.prepare(PreparedResponse::new(
            response,
            view.clone().begin_range_deletion(),
        )),
        arrived,
        token: None,
    };
    Next::Send(view.id(), Input::Write(task))
}

/// Converts split keys to stored form: raw V1 keys stay as they are, all others are encoded. The
/// worker validates them.
#[allow(deprecated, reason = "old clients name one key")]
fn submit_split(mut split: SplitRegionRequest, responder: Responder) -> Next {
    let keys = if split.split_keys.is_empty() {
        vec![split.split_key]
    } else {
        split.split_keys
    };
    let context = split.context.take().unwrap_or_default();
    let keys = if split.is_raw_kv && context.api_version() != ApiVersion::V2 {
        keys
    } else {
        keys.iter().map(|key| codec::encode(key)).collect()
    };
    let region = RegionId(context.region_id);
    Next::Send(
        region,
        Input::Split(SplitTask {
            context,
            keys,
            responder,
        }),
    )
}
