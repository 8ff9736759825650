//! PD lookups that requests wait for: the owner of the V1 key space, fresh timestamps, and the jobs of tenants.
//!
//! The requests that are waiting form a batch, which asks PD at most once for each of these. A client that
//! sends many such requests therefore delays the others by one round trip. They fail with `ServerIsBusy` if PD
//! is unavailable.

use crate::LocalStore;
use crate::client::reason;
use futures::{FutureExt, Stream, StreamExt};
use yadkv_client::runtime::CallError;
use yadkv_proto::access::REFUSED;
use yadkv_proto::api::StoreRequest;
use yadkv_proto::backuppb::Job;
use yadkv_proto::errorpb;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::{GetJobsRequest, GetJobsResponse};
use yadkv_storage_core::dispatch::{Next, PdLookup, PendingLookup};
use yadkv_storage_core::request::region_error;

/// Maximum waiting requests.
pub const QUEUE: usize = 1024;

/// The task that performs the lookups and resubmits their requests.
pub struct Lookups<'a> {
    pub store: &'a LocalStore,
}

enum LookupError {
    /// The request is invalid.
    Invalid(String),
    /// The request gets this error.
    Rejected(Box<errorpb::Error>),
    /// The lookup failed.
    Unavailable(String),
}

/// PD's responses to a batch. They are requested after all of its requests have arrived, so they are fresh
/// for each of them.
#[derive(Default)]
struct Answers {
    timestamp: Option<Ts>,
    jobs: Option<Vec<Job>>,
}

impl Lookups<'_> {
    /// Runs until the queue ends. The queue must be ready whenever it has a request.
    pub async fn run(self, mut waiting: impl Stream<Item = Box<PendingLookup>> + Unpin) {
        while let Some(first) = waiting.next().await {
            let mut batch = vec![*first];
            while batch.len() < QUEUE
                && let Some(Some(next)) = waiting.next().now_or_never()
            {
                batch.push(*next);
            }
            self.serve(batch).await;
        }
    }

    async fn serve(&self, batch: Vec<PendingLookup>) {
        let dispatcher = &self.store.dispatcher;
        let mut answers = Answers::default();
        let mut batch = batch.into_iter();
        while let Some(mut pending) = batch.next() {
            match self.look_up(&mut pending, &mut answers).await {
                Ok(()) => self.resume(pending),
                Err(LookupError::Invalid(reason)) => {
                    dispatcher.reject_invalid(&pending.request, pending.reply, reason)
                }
                Err(LookupError::Rejected(error)) => {
                    dispatcher.reject(&pending.request, pending.reply, *error)
                }
                Err(LookupError::Unavailable(reason)) => {
                    tracing::warn!(reason, "PD lookup failed");
                    // The other requests would fail the same way.
                    let busy = region_error::busy("the placement driver is unavailable");
                    for failed in [pending].into_iter().chain(batch.by_ref()) {
                        dispatcher.reject(&failed.request, failed.reply, busy.clone());
                    }
                }
            }
        }
    }

    /// `pending` is borrowed exclusively because its reply cannot be shared between threads.
    async fn look_up(
        &self,
        pending: &mut PendingLookup,
        answers: &mut Answers,
    ) -> Result<(), LookupError> {
        let dispatcher = &self.store.dispatcher;
        match pending.lookup {
            PdLookup::V1Owner(owner) => self.claim(owner).await,
            PdLookup::Timestamp(ts) => self.check_timestamp(ts, answers).await,
            PdLookup::IssuedTimestamp(ts) => self.check_issued(ts, answers).await,
            PdLookup::MaxTs(leadership) => {
                if !dispatcher.is_synced(&leadership) {
                    dispatcher.sync(&leadership, self.fresh_timestamp(answers).await?);
                }
                Ok(())
            }
            PdLookup::Job => {
                let jobs = self.open_jobs(answers).await?;
                check_job(pending, jobs)
            }
        }
    }

    fn resume(&self, pending: PendingLookup) {
        let LocalStore {
            dispatcher,
            host,
            pd,
            ..
        } = self.store;
        if pending.lookup != PdLookup::Job {
            return host.resubmit(pending.into());
        }
        if let StoreRequest::Fence(request) = pending.request
            && let Next::Send(region, input) =
                dispatcher.raise_fence(request, pending.reply, pd.now())
        {
            host.send(region, input);
        }
    }

    async fn claim(&self, owner: V1Owner) -> Result<(), LookupError> {
        match self.store.settle_v1_owner(owner).await {
            Ok(()) => Ok(()),
            Err(CallError::Refused(reason)) => Err(LookupError::Invalid(reason)),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Rejects a timestamp that PD has not issued yet.
    async fn check_timestamp(&self, ts: Ts, answers: &mut Answers) -> Result<(), LookupError> {
        let tso = &self.store.dispatcher.tso;
        if tso.covers(ts, self.store.pd.now()) {
            return Ok(());
        }
        let now = self.fresh_timestamp(answers).await?;
        if tso.covers(ts, self.store.pd.now()) {
            return Ok(());
        }
        Err(LookupError::Invalid(format!(
            "timestamp {ts} is in the future (now {now}); get a timestamp from PD"
        )))
    }

    /// The same without slack. A timestamp within the slack will soon be valid, so its client retries.
    async fn check_issued(&self, ts: Ts, answers: &mut Answers) -> Result<(), LookupError> {
        let tso = &self.store.dispatcher.tso;
        if tso.has_reached(ts) || ts <= self.fresh_timestamp(answers).await? {
            return Ok(());
        }
        self.check_timestamp(ts, answers).await?;
        let early = region_error::busy("PD has not reached the request's timestamp yet");
        Err(LookupError::Rejected(early.into()))
    }

    async fn fresh_timestamp(&self, answers: &mut Answers) -> Result<Ts, LookupError> {
        if let Some(ts) = answers.timestamp {
            return Ok(ts);
        }
        let ts = self.store.timestamp().await.map_err(unavailable)?;
        Ok(*answers.timestamp.insert(ts))
    }

    async fn open_jobs<'a>(&self, answers: &'a mut Answers) -> Result<&'a [Job], LookupError> {
        if answers.jobs.is_none() {
            let request = GetJobsRequest {
                header: self.store.header(),
                open_only: true,
            };
            let table: GetJobsResponse = self.store.pd.call(request).await.map_err(unavailable)?;
            answers.jobs = Some(table.jobs);
        }
        Ok(answers.jobs.as_deref().unwrap_or_default())
    }
}

/// Checks that a job of the caller has registered the range of its fence. An operator can then see whose the
/// fence is, and cancel the job.
fn check_job(pending: &PendingLookup, jobs: &[Job]) -> Result<(), LookupError> {
    if let (StoreRequest::Fence(request), Some(tenant)) = (&pending.request, pending.reply.tenant())
    {
        let fence = request.fence.clone().unwrap_or_default();
        let range = KeyRange::new(fence.start, fence.end);
        let has_registered = |job: &Job| {
            let registered = RangeSet::from_iter(job.fenced.iter().cloned());
            job.principal == *tenant.name && registered.gaps(&range).is_empty()
        };
        if !range.is_empty() && jobs.iter().any(has_registered) {
            return Ok(());
        }
    }
    let refusal = region_error::non_retryable(format!(
        "{REFUSED}a fence needs an open job of its principal: use `yadkv restore`, `import --bulk` or `migrate`"
    ));
    Err(LookupError::Rejected(refusal.into()))
}

fn unavailable(error: CallError) -> LookupError {
    LookupError::Unavailable(reason(&error).to_owned())
}
