//! A simulated store's split requests to PD, size checks and consistency check digests.

use super::StoreHost;
use super::pd_client::Pd;
use crate::event::StoreEvent;
use crate::scheduler::Shared;
use crate::tasks::sleep;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::Context;
use yadkv_proto::pdpb::{
    AskBatchSplitRequest, AskBatchSplitResponse, ReportBatchSplitRequest, ReportBatchSplitResponse,
    RequestHeader,
};
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{Input, SizeCheckTask, SplitReport};
use yadkv_storage_core::raftstore::task::{SplitIdRequest, SplitTask};
use yadkv_storage_core::region::records;
use yadkv_storage_core::request::responder::{Kind, Responder};

const REPORT_TRIES: u32 = 3;
const RETRY: Duration = Duration::from_millis(100);

impl StoreHost {
    /// Submits a manual split with the current epoch and ignores the response.
    pub(super) fn request_split(&mut self, scheduler: &Shared, region: u64, key: Bytes) {
        let region = RegionId(region);
        let Some(view) = self.runs().and_then(|running| running.registry.get(region)) else {
            return;
        };
        let context = Context {
            region_id: region.0,
            region_epoch: view.region().region_epoch,
            peer: Some(*view.peer()),
            ..Default::default()
        };
        let ignored = Responder::new(Kind::SplitRegion, Box::new(|_| {}));
        let task = SplitTask {
            context: Box::new(context),
            keys: vec![key],
            responder: ignored,
        };
        self.input(scheduler, region, Input::Split(task));
    }

    pub(super) fn send_split_requests(
        &mut self,
        scheduler: &Shared,
        ids: Vec<SplitIdRequest>,
        reports: Vec<SplitReport>,
    ) {
        if ids.is_empty() && reports.is_empty() {
            return;
        }
        let machine = self.machine();
        let record = records::store_record(&self.kv).expect("a valid store record");
        let header = record.map(|record| RequestHeader {
            cluster_id: record.cluster_id,
            sender_id: record.store_id,
            ..Default::default()
        });
        let pd = Pd::new(scheduler.clone(), machine);
        let mut scheduler = scheduler.lock();
        for request in ids {
            let task = allocate_ids(pd.clone(), header.clone(), request);
            scheduler.spawned.push((machine, Box::pin(task)));
        }
        for split in reports {
            let task = report(pd.clone(), header.clone(), split);
            scheduler.spawned.push((machine, Box::pin(task)));
        }
    }

    pub(super) fn check_size(&mut self, scheduler: &Shared, task: &SizeCheckTask) {
        let region = RegionId(task.region.id);
        let kv: Arc<dyn Engine> = Arc::new(self.kv.clone());
        // The size check fails on corrupt data.
        if let Ok(found) = task.run(&kv) {
            self.input(scheduler, region, found);
        }
    }

    pub(super) fn digest(&mut self, scheduler: &Shared, task: DigestTask) {
        let answer = task
            .snapshot
            .digest(&task)
            .map_err(|error| error.to_string());
        let region = RegionId(task.snapshot.region.id);
        self.input(scheduler, region, Input::Digested(task, answer));
    }
}

async fn allocate_ids(pd: Pd, header: Option<RequestHeader>, request: SplitIdRequest) {
    let ask = AskBatchSplitRequest {
        header,
        region: Some(request.region.clone()),
        split_count: request.keys.len() as u32,
        reason: 0,
    };
    let answer: Option<AskBatchSplitResponse> = pd.call_any(ask).await;
    let ids = answer.map(|answer| answer.ids).unwrap_or_default();
    if let Some(task) = request.with_ids(ids) {
        pd.notify(StoreEvent::SplitIds(Box::new(task)));
    }
}

async fn report(pd: Pd, header: Option<RequestHeader>, split: SplitReport) {
    let regions = split.regions;
    let report = ReportBatchSplitRequest { header, regions };
    for _ in 0..REPORT_TRIES {
        let answer: Option<ReportBatchSplitResponse> = pd.call_any(report.clone()).await;
        if answer.is_some() {
            break;
        }
        sleep(&pd.scheduler, pd.machine, RETRY).await;
    }
    pd.notify(StoreEvent::SplitReported(split.region, split.version));
}
