//! PD calls on behalf of the workers: split ids, split reports and region lookups.
//!
//! The results return through the workers' inboxes. Without PD no new split starts, but an applied
//! one takes effect, and region heartbeats report it later.

use crate::client::{check, reason};
use crate::{LocalStore, superseded};
use futures::{Stream, StreamExt};
use yadkv_client::runtime::CallError;
use yadkv_proto::api::GetRegionById;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::RegionId;
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{
    AskBatchSplitRequest, AskBatchSplitResponse, GetRegionByIdRequest, GetRegionRequest,
    GetRegionResponse, ReportBatchSplitRequest, ReportBatchSplitResponse, SplitId, SplitReason,
};
use yadkv_storage_core::raftstore::message::{
    AdminInput, Input, LifecycleInput, RegionLookup, TaskResult,
};
use yadkv_storage_core::raftstore::route::PdJob;
use yadkv_storage_core::raftstore::task::SplitIdRequest;

/// Maximum queued jobs. Further split requests get `ServerIsBusy`.
pub const QUEUE: usize = 1024;
const CONCURRENCY: usize = 16;
const REPORT_TRIES: u32 = 3;

/// The task that runs the jobs.
pub struct Splits<'a> {
    pub store: &'a LocalStore,
}

impl Splits<'_> {
    /// Runs until the workers are gone or it is dropped.
    pub async fn run(&self, jobs: impl Stream<Item = PdJob>) {
        jobs.for_each_concurrent(CONCURRENCY, |job| self.execute(job))
            .await;
    }

    async fn execute(&self, job: PdJob) {
        match job {
            PdJob::Ids(request) => self.allocate_ids(request).await,
            PdJob::Report(split) => {
                self.report(split.regions).await;
                let reported = Input::Task(TaskResult::SplitReported(split.region, split.version));
                self.store.host.send(split.region, reported);
            }
            PdJob::Locate(lookup) => self.locate(lookup).await,
        }
    }

    /// Looks up a region; the worker retries on failure.
    ///
    /// The lookup by key must precede the one by id. If a newer region owns the key and the id is
    /// unknown afterwards, the region was merged away rather than not yet reported.
    async fn locate(&self, lookup: RegionLookup) {
        let region = lookup.region;
        let request = GetRegionRequest {
            header: self.store.header(),
            region_key: lookup.range.start.clone(),
            ..Default::default()
        };
        let Ok(owner) = self.store.pd.call::<GetRegionResponse>(request).await else {
            return;
        };
        let request = GetRegionByIdRequest {
            header: self.store.header(),
            region_id: region.0,
            ..Default::default()
        };
        let Ok(GetRegionById(known)) = self.store.pd.call(request).await else {
            return;
        };
        let rejected = known.header.is_none_or(|header| header.error.is_some());
        let is_current = known
            .region
            .as_ref()
            .is_some_and(|known| known.region_epoch == Some(lookup.epoch));
        let since = lookup.asked;
        if !is_current && superseded::check(self.store, &lookup).await {
            self.store
                .host
                .send(region, Input::Lifecycle(LifecycleInput::Superseded(lookup)));
        }
        match (known.region, owner.region) {
            (Some(known), _) => self.store.host.send(
                region,
                Input::Lifecycle(LifecycleInput::Located(known, since)),
            ),
            (None, Some(owner)) if !rejected => self.store.host.send(
                region,
                Input::Lifecycle(LifecycleInput::RegionGone(region, owner)),
            ),
            _ => {}
        }
    }

    async fn allocate_ids(&self, request: SplitIdRequest) {
        let region = RegionId(request.region.id);
        let ask = self.ask_for(&request);
        match self.ask_batch_split(ask).await {
            Err(error) => request.reject(reason(&error)),
            Ok(ids) => {
                // The split may be that of a new keyspace. This store must know of the keyspace and of the ids before
                // data depends on them, or nothing would show that PD has forgotten them.
                self.store.pd.request_sync();
                if let Some(task) = request.with_ids(ids) {
                    self.store
                        .host
                        .send(region, Input::Admin(region, AdminInput::SplitIds(task)));
                }
            }
        }
    }

    fn ask_for(&self, request: &SplitIdRequest) -> AskBatchSplitRequest {
        let is_manual = request.responder.is_some();
        let reason = if is_manual {
            SplitReason::Admin
        } else {
            SplitReason::Size
        };
        AskBatchSplitRequest {
            header: self.store.header(),
            region: Some(request.region.clone()),
            split_count: u32::try_from(request.keys.len()).unwrap_or(u32::MAX),
            reason: reason as i32,
        }
    }

    async fn ask_batch_split(&self, ask: AskBatchSplitRequest) -> Result<Vec<SplitId>, CallError> {
        let response: AskBatchSplitResponse = self.store.pd.call(ask).await?;
        check(response.header.as_ref())?;
        Ok(response.ids)
    }

    async fn report(&self, regions: Vec<Region>) {
        let report = ReportBatchSplitRequest {
            header: self.store.header(),
            regions,
        };
        let mut backoff = Backoff::USUAL;
        for _ in 0..REPORT_TRIES {
            let sent = self
                .store
                .pd
                .call::<ReportBatchSplitResponse>(report.clone());
            match sent.await {
                Ok(response) => {
                    if let Some(error) = response.header.and_then(|header| header.error) {
                        tracing::info!(reason = error.message, "split report was refused");
                    }
                    return;
                }
                Err(error) => {
                    tracing::debug!(reason = reason(&error), "split report failed");
                    self.store.pd.back_off(&mut backoff).await;
                }
            }
        }
    }
}
