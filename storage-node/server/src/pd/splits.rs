//! PD calls on behalf of the workers: split ids, split reports and region lookups.
//!
//! The results return through the workers' inboxes. Without PD no new split starts, but an applied
//! one takes effect, and region heartbeats report it later.

use super::{Pd, checked};
use crate::router::Router;
use futures::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::metapb::Region;
use yadkv_proto::pdpb::{
    AskBatchSplitRequest, GetRegionByIdRequest, GetRegionRequest, ReportBatchSplitRequest, SplitId,
    SplitReason,
};
use yadkv_storage_core::raftstore::message::{Input, RegionLookup, SplitReport};
use yadkv_storage_core::raftstore::task::SplitIdRequest;
use yadkv_storage_core::request::region_error;

/// Maximum queued jobs. Further split requests get `ServerIsBusy`.
pub const QUEUE: usize = 1024;
const CONCURRENCY: usize = 16;
const REPORT_TRIES: u32 = 3;
const RETRY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub enum Job {
    /// Allocate ids with `AskBatchSplit`.
    Ids(SplitIdRequest),
    /// Report a split with `ReportBatchSplit`.
    Report(SplitReport),
    /// Look up a region.
    Locate(RegionLookup),
}

impl Job {
    /// Rejects the job because the queue is full.
    pub fn reject(self) {
        if let Self::Ids(request) = self {
            reject(request, "too many splits are in progress");
        }
    }
}

/// The task that runs the jobs.
pub struct Splits {
    pub pd: Arc<Pd>,
    pub cluster: ClusterId,
    pub store: StoreId,
    pub jobs: mpsc::Receiver<Job>,
    pub router: Router,
}

impl Splits {
    /// Runs until the workers are gone or it is dropped.
    pub async fn run(mut self) {
        let (_, none) = mpsc::channel(1);
        let jobs = std::mem::replace(&mut self.jobs, none);
        let this = &self;
        ReceiverStream::new(jobs)
            .for_each_concurrent(CONCURRENCY, |job| async move {
                match job {
                    Job::Ids(request) => this.allocate_ids(request).await,
                    Job::Report(split) => {
                        this.report(split.regions).await;
                        let reported = Input::SplitReported(split.region, split.version);
                        this.router.send(split.region, reported);
                    }
                    Job::Locate(lookup) => this.locate(lookup).await,
                }
            })
            .await;
    }

    /// Looks up a region; the worker retries on failure.
    ///
    /// The lookup by key must precede the one by id. If a newer region owns the key and the id is
    /// unknown afterwards, the region was merged away rather than not yet reported.
    async fn locate(&self, lookup: RegionLookup) {
        let RegionLookup {
            region,
            start,
            asked: since,
        } = lookup;
        let request = GetRegionRequest {
            header: self.pd.header(self.cluster, self.store),
            region_key: start,
            ..Default::default()
        };
        let asked = self.pd.call(|mut pd| {
            let request = request.clone();
            async move { pd.get_region(request).await }
        });
        let Ok(owner) = asked.await else { return };
        let request = GetRegionByIdRequest {
            header: self.pd.header(self.cluster, self.store),
            region_id: region.0,
            ..Default::default()
        };
        let asked = self.pd.call(|mut pd| {
            let request = request.clone();
            async move { pd.get_region_by_id(request).await }
        });
        let Ok(known) = asked.await else { return };
        let rejected = known.header.is_none_or(|header| header.error.is_some());
        match (known.region, owner.region) {
            (Some(known), _) => self.router.send(region, Input::Located(known, since)),
            (None, Some(owner)) if !rejected => {
                self.router.send(region, Input::RegionGone(region, owner))
            }
            _ => false,
        };
    }

    async fn allocate_ids(&self, request: SplitIdRequest) {
        let region = RegionId(request.region.id);
        match self.ask_batch_split(&request).await {
            Err(status) => reject(request, status.message()),
            Ok(ids) => {
                if let Some(task) = request.with_ids(ids) {
                    self.router.send(region, Input::SplitIds(task));
                }
            }
        }
    }

    async fn ask_batch_split(&self, request: &SplitIdRequest) -> Result<Vec<SplitId>, Status> {
        let is_manual = request.responder.is_some();
        let reason = match is_manual {
            true => SplitReason::Admin,
            false => SplitReason::Size,
        };
        let ask = AskBatchSplitRequest {
            header: self.pd.header(self.cluster, self.store),
            region: Some(request.region.clone()),
            split_count: u32::try_from(request.keys.len()).unwrap_or(u32::MAX),
            reason: reason as i32,
        };
        let asked = self.pd.call(|mut pd| {
            let ask = ask.clone();
            async move { pd.ask_batch_split(ask).await }
        });
        let response = asked.await?;
        Ok(checked(response.header.clone().as_ref(), response)?.ids)
    }

    async fn report(&self, regions: Vec<Region>) {
        let report = ReportBatchSplitRequest {
            header: self.pd.header(self.cluster, self.store),
            regions,
        };
        for _ in 0..REPORT_TRIES {
            let sent = self.pd.call(|mut pd| {
                let report = report.clone();
                async move { pd.report_batch_split(report).await }
            });
            match sent.await {
                Ok(response) => {
                    if let Some(error) = response.header.and_then(|header| header.error) {
                        tracing::info!(reason = error.message, "split report was refused");
                    }
                    return;
                }
                Err(status) => {
                    tracing::debug!(reason = status.message(), "split report failed");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }
}

fn reject(request: SplitIdRequest, reason: &str) {
    let region = request.region.id;
    tracing::info!(region, reason, "cannot allocate split ids");
    if let Some(responder) = request.responder {
        let reason = format!("the placement driver did not allocate ids for the split: {reason}");
        responder.reject(region_error::busy(&reason));
    }
}
