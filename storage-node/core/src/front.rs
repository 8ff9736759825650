//! The door of a store: what a request needs, decided without the worker.
//!
//! *Place*: gRPC services (one call or one command of a frame) → [`Front::submit`] → answered at once, read
//! here under the lease, or sent to the worker of its region.
//!
//! *Life of a request*: known kind? → sizes and names → a write becomes a command, a read gets a policy.
//!
//! *Invariants*: whatever comes in is answered exactly once, by whoever holds its [`Responder`] last.
//!
//! *Limits*: a write is at most one entry; larger ones get RaftEntryTooLarge.
//!
//! *Next stop*: [`crate::raw::write`], then [`crate::store`].

use crate::config::Config;
use crate::message::Input;
use crate::options;
use crate::present::{self, Present};
use crate::raw::write;
use crate::read::{ConfirmedRead, LeaseRead, Policy, policy};
use crate::refusal;
use crate::request::{CheckTask, CutTask, NO_CONTEXT, ReadTask, WriteTask, describe, take_context};
use crate::respond::{Kind, Outcome, Prepared, Reply, Responder};
use crate::slow_disk::Writes;
use crate::txn::command::{Judges, Judging};
use crate::txn::judge::prewrite;
use crate::txn::{keys, read as txn_read};
use crate::v1::{Access, V1};
use crate::view::{Directory, RegionView};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::codec;
use yadkv_proto::errorpb;
use yadkv_proto::id::{ClusterId, RegionId, StoreId, Term};
use yadkv_proto::key::KeyRange;
use yadkv_proto::kvrpcpb::{
    ApiVersion, Context, DeleteRangeRequest, DeleteRangeResponse, GetHealthFeedbackResponse,
    HealthFeedback, SplitRegionRequest, StoreSafeTsResponse, UnsafeDestroyRangeResponse,
};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::DestroyRange;
use yadkv_proto::yadkvpb::command::Operation;

/// Lowest slow score: healthy.
const SLOW_SCORE_HEALTHY: i32 = 1;

/// What every service thread shares.
#[derive(Debug)]
pub struct Front {
    /// The cluster that this store belongs to.
    pub cluster: ClusterId,
    /// This store.
    pub store: StoreId,
    /// Its replicas.
    pub directory: Arc<Directory>,
    /// Limits, as they were at the start: of those that may change while the store runs none is read here.
    pub config: Config,
    /// Set by the server while the Raft logs are over [`Config::log_bytes_max`] or the disk is nearly full.
    pub log_full: AtomicBool,
    /// Workers that wait for their disk.
    pub writes: Writes,
    /// Who judges transactional commands.
    pub judges: Arc<dyn Judges>,
    /// The kinds of log entries that every store of the cluster can apply (`release::ENTRIES` of `proto`); 0 while the
    /// placement driver has not told.
    pub entries: AtomicU32,
    /// Who the V1 key space belongs to.
    pub v1: V1,
    /// How late it is.
    pub present: Present,
}

/// From this level on there are transactions.
const TRANSACT: u32 = 2;

// ANCHOR: next
/// What the caller of [`Front::submit`] does next.
#[derive(Debug)]
pub enum Next {
    /// Nothing: it is answered.
    Answered,
    /// Evaluate, confirm and answer; if it cannot be confirmed, [`ReadTask`] goes to the worker.
    Read(LeaseRead, ReadTask),
    /// Hand to the worker that owns the region; if its inbox is full, [`Input::refuse_busy`].
    Send(RegionId, Input),
    /// Ask the placement driver, and submit the request again.
    Ask(Box<Question>),
}
// ANCHOR_END: next

/// What only the placement driver knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum About {
    /// Who owns the V1 key space: this one is about to write there.
    V1(V1Owner),
    /// Whether a timestamp was given out already.
    Time(u64),
    /// How late it is, for a region that may commit in one round trip from then on.
    Reads(Office),
}

/// A region that this replica leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Office {
    /// Which.
    pub region: RegionId,
    /// Its borders are those of this version.
    pub version: u64,
    /// Since when.
    pub term: Term,
}

/// A request that waits until something is known.
pub struct Question {
    /// What it is.
    pub about: About,
    /// The request.
    pub request: StoreRequest,
    /// Who waits for it.
    pub reply: Reply,
}

impl fmt::Debug for Question {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "Question({:?}, {})",
            self.about,
            self.request.name()
        )
    }
}

impl Front {
    /// Takes a request in.
    pub fn submit(&self, request: StoreRequest, reply: Reply, now: Now) -> Next {
        let Some((kind, context)) = describe(&request) else {
            reply.answer(self.answer(&request));
            return Next::Answered;
        };
        if let Err(invalid) = options::check(&request, context, self.cluster) {
            reply.answer(kind.invalid(invalid.to_string()));
            return Next::Answered;
        }
        let latest = present::named(&request);
        let about = match self.v1.access(kind, &request, context) {
            Access::Granted if self.present.covers(latest, now.moment) => {
                self.unsynced(&request).map(About::Reads)
            }
            Access::Granted => Some(About::Time(latest)),
            Access::Denied(reason) => {
                reply.answer(kind.invalid(reason.into()));
                return Next::Answered;
            }
            Access::Unknown(owner) => Some(About::V1(owner)),
        };
        if let Some(about) = about {
            return Next::Ask(Box::new(Question {
                about,
                request,
                reply,
            }));
        }
        let responder = Responder::new(kind, reply);
        let mut request = match request {
            StoreRequest::SplitRegion(split) => return submit_split(split, responder),
            StoreRequest::CheckRegion(check) => {
                let context = check.context.unwrap_or_default();
                let region = RegionId(context.region_id);
                let task = CheckTask { context, responder };
                return Next::Send(region, Input::Check(task));
            }
            request if kind.is_judged() => return self.submit_judged(request, responder, now),
            request => request,
        };
        match take_context(&mut request) {
            Some(context) => self.submit_write(request, context, responder, now),
            None => self.submit_read(request, responder, now),
        }
    }

    /// The office in which a transaction is to be committed in one round trip, if it cannot be told yet when.
    fn unsynced(&self, request: &StoreRequest) -> Option<Office> {
        let StoreRequest::KvPrewrite(prewrite) = request else {
            return None;
        };
        if !prewrite::needs_time(prewrite) {
            return None;
        }
        let region = RegionId(prewrite.context.as_deref()?.region_id);
        let view = self.directory.get(region)?;
        let term = view.may_judge()?.term;
        let version = view.version();
        (!view.horizon().is_synced(term)).then_some(Office {
            region,
            version,
            term,
        })
    }

    /// Whether nobody has to ask for an office any more: it is over, or the answer is here.
    pub fn is_synced(&self, office: &Office) -> bool {
        self.held(office)
            .is_none_or(|view| view.horizon().is_synced(office.term))
    }

    /// A timestamp came that was asked for in an office.
    pub fn sync(&self, office: &Office, ts: u64) {
        if let Some(view) = self.held(office) {
            view.horizon().sync(office.term, ts);
        }
    }

    fn held(&self, office: &Office) -> Option<Arc<RegionView>> {
        let view = self.directory.get(office.region)?;
        (view.version() == office.version && view.leads(office.term)).then_some(view)
    }

    /// Refuses a request that there is no room for; those without a region need none.
    pub fn refuse(&self, request: &StoreRequest, reply: Reply, error: errorpb::Error) {
        reply.answer(match describe(request) {
            Some((kind, _)) => kind.refused(error),
            None => self.answer(request),
        });
    }

    /// Says what is wrong with a request.
    pub fn deny(&self, request: &StoreRequest, reply: Reply, reason: String) {
        reply.answer(match describe(request) {
            Some((kind, _)) => kind.invalid(reason),
            None => self.answer(request),
        });
    }

    fn submit_read(&self, request: StoreRequest, responder: Responder, now: Now) -> Next {
        let context = describe(&request).map_or(&*NO_CONTEXT, |(_, context)| context);
        let region = RegionId(context.region_id);
        let decided = policy(self.directory.get(region), self.store, context);
        let task = ReadTask {
            request,
            responder,
            arrived: now.moment,
        };
        match decided {
            Ok(Policy::Lease(read)) => Next::Read(read, task),
            Ok(Policy::ReadIndex) => self.read_index(task, now.moment),
            Err(error) => {
                task.responder.refuse(error);
                Next::Answered
            }
        }
    }

    /// Takes a read in that no lease confirms: the worker has to.
    pub fn read_index(&self, task: ReadTask, now: Moment) -> Next {
        let context = describe(&task.request).map_or(&*NO_CONTEXT, |(_, context)| context);
        let region = RegionId(context.region_id);
        if self.writes.hang(now) {
            // Another one leads by now, or soon.
            task.responder.refuse(refusal::not_leader(region, None));
            return Next::Answered;
        }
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
        let operation = match write::operation(request, &context) {
            Ok(Some(operation)) => operation,
            Ok(None) => {
                responder.done(Outcome::Done);
                return Next::Answered;
            }
            Err(invalid) => {
                responder.answer(kind.invalid(invalid.to_string()));
                return Next::Answered;
            }
        };
        let bytes = write::bytes(&operation);
        if bytes > self.config.entry_bytes_max {
            let (bytes, bytes_max) = (bytes as u64, self.config.entry_bytes_max as u64);
            responder.refuse(refusal::entry_too_large(
                context.region_id,
                bytes,
                bytes_max,
            ));
            return Next::Answered;
        }
        let region = RegionId(context.region_id);
        if self.writes.hang(now.moment) {
            // Another one leads by now, or soon.
            responder.refuse(refusal::not_leader(region, None));
            return Next::Answered;
        }
        if self.log_full.load(Ordering::Relaxed) {
            responder.refuse(self.full(region));
            return Next::Answered;
        }
        Next::Send(
            region,
            Input::Write(WriteTask {
                context,
                operation,
                bytes,
                responder,
                arrived: now.moment,
                judged: None,
            }),
        )
    }

    /// A transactional command: judged by what is stored, then written.
    fn submit_judged(&self, request: StoreRequest, responder: Responder, now: Now) -> Next {
        let context = describe(&request).map_or(&*NO_CONTEXT, |(_, context)| context);
        if let Err(invalid) = keys::check_api(context) {
            responder.invalid(invalid.to_string());
            return Next::Answered;
        }
        let region = RegionId(context.region_id);
        if self.entries.load(Ordering::Relaxed) < TRANSACT {
            let reason = "transactions wait until every store of the cluster runs this release";
            responder.refuse(refusal::busy(reason));
            return Next::Answered;
        }
        // What ends a transaction lets others go on, and frees room later.
        let locks = matches!(responder.kind(), Kind::KvPrewrite | Kind::KvPessimisticLock);
        if locks && self.log_full.load(Ordering::Relaxed) {
            responder.refuse(self.full(region));
            return Next::Answered;
        }
        let Some(view) = self.directory.get(region) else {
            responder.refuse(refusal::region_not_found(region.0));
            return Next::Answered;
        };
        let is_right = view.check(self.store, context).is_ok();
        if let StoreRequest::KvDeleteRange(delete) = request {
            return destroy_range(delete, &view, responder, now.moment);
        }
        if !is_right {
            // The worker checks leadership before the epoch, as callers expect.
            let arrived = now.moment;
            let task = ReadTask {
                request,
                responder,
                arrived,
            };
            return self.read_index(task, arrived);
        }
        let judging = Judging::new(request, responder, now.moment, view, self.judges.clone());
        match self.judges.judge_now(Box::new(judging)) {
            Ok(Some((region, input))) => Next::Send(region, input),
            Ok(None) => Next::Answered,
            Err(judging) => {
                self.judges.take(judging);
                Next::Answered
            }
        }
    }

    /// A command of which the worker has found out that it is to be judged here.
    pub fn judging(&self, read: ConfirmedRead, now: Moment) -> Box<Judging> {
        let ConfirmedRead {
            view,
            request,
            responder,
            ..
        } = read;
        let judging = Judging::new(request, responder, now, view, self.judges.clone());
        Box::new(judging.confirmed())
    }

    /// What a write is told while there is no room: callers stay with a store that is full, so only the leader is.
    fn full(&self, region: RegionId) -> errorpb::Error {
        let Some(view) = self.directory.get(region) else {
            return refusal::region_not_found(region.0);
        };
        match view.leader() {
            Some(leader) if leader.id == view.peer().id => {
                refusal::disk_full(self.store, "the disk or store.log_size is used up")
            }
            leader => refusal::not_leader(region, leader),
        }
    }

    /// Requests without a region.
    fn answer(&self, request: &StoreRequest) -> StoreResponse {
        match request {
            // Servers do it region by region, before they come here.
            StoreRequest::UnsafeDestroyRange(_) => {
                StoreResponse::UnsafeDestroyRange(UnsafeDestroyRangeResponse {
                    error: "a store alone cannot destroy a range: delete it".into(),
                    ..Default::default()
                })
            }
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
            // No resolved timestamp is kept: 0 tells the caller to read from the leader.
            _ => StoreResponse::GetStoreSafeTs(StoreSafeTsResponse { safe_ts: 0 }),
        }
    }
}

/// Everything in a range of transactional keys goes, whatever its time. What is judged meanwhile may rest on what goes: it is
/// refused.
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
            return Next::Answered;
        }
    };
    let answer = StoreResponse::KvDeleteRange(DeleteRangeResponse::default());
    if delete.notify_only {
        responder.answer(answer);
        return Next::Answered;
    }
    let KeyRange { start, end } = range;
    let task = WriteTask {
        context,
        bytes: start.len() + end.len(),
        operation: Operation::DestroyRange(DestroyRange { start, end, v2 }),
        responder: responder.prepare(Prepared::new(answer, view.clone().begin_wipe())),
        arrived,
        judged: None,
    };
    Next::Send(view.id(), Input::Write(task))
}

/// Keys become borders: raw V1 keys are stored as they are, all others encoded. The rest is for the worker.
#[allow(deprecated, reason = "old clients name one key")]
fn submit_split(mut split: SplitRegionRequest, responder: Responder) -> Next {
    let keys = match split.split_keys.is_empty() {
        false => split.split_keys,
        true => vec![split.split_key],
    };
    let context = split.context.take().unwrap_or_default();
    let keys = match split.is_raw_kv && context.api_version() != ApiVersion::V2 {
        true => keys,
        false => keys.iter().map(|key| codec::encode(key)).collect(),
    };
    let region = RegionId(context.region_id);
    Next::Send(
        region,
        Input::Cut(CutTask {
            context,
            keys,
            responder,
        }),
    )
}
