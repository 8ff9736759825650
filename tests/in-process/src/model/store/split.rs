//! A simulated store's split requests to PD, size checks and consistency check digests.

use super::StoreHost;
use crate::model::scheduler::Shared;
use bytes::Bytes;
use std::sync::Arc;
use yadkv_engine::Engine;
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::Context;
use yadkv_storage_core::raftstore::consistency_check::DigestTask;
use yadkv_storage_core::raftstore::message::{Input, SizeCheckTask, TaskResult};
use yadkv_storage_core::raftstore::task::SplitTask;
use yadkv_storage_core::request::responder::{Kind, Responder};

impl StoreHost {
    /// Submits a manual split with the current epoch and ignores the response.
    pub(super) fn request_split(&mut self, scheduler: &Shared, region: u64, key: Bytes) {
        let region = RegionId(region);
        let Some(view) = self
            .runs()
            .and_then(|running| running.store_state.regions.get(region))
        else {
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
        self.input(
            scheduler,
            region,
            Input::Task(TaskResult::Digested(task, answer)),
        );
    }
}
