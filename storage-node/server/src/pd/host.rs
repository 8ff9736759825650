//! Connects the PD tasks to the node's threads and settings.

use crate::clock;
use crate::config::Config;
use crate::service::RequestHandler;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use yadkv_proto::id::RegionId;
use yadkv_proto::yadkvpb::{SweepRequest, SweepResponse};
use yadkv_storage_core::dispatch::PendingLookup;
use yadkv_storage_core::raftstore::message::Input;
use yadkv_storage_core::raftstore::split::measure::SplitLimits;
use yadkv_storage_core::request::stage::Stage;
use yadkv_storage_node_pd::Host;

pub struct NodeHost {
    pub handler: RequestHandler,
    pub settings: watch::Receiver<Config>,
}

impl Host for NodeHost {
    fn send(&self, region: RegionId, input: Input) {
        self.handler.router.send(region, input);
    }

    fn broadcast(&self, input: &dyn Fn() -> Input) {
        self.handler.router.broadcast(input);
    }

    fn offer(&self, input: &dyn Fn() -> Input) {
        self.handler.router.offer(input);
    }

    fn resubmit(&self, pending: Box<PendingLookup>) {
        pending.reply.enter(Stage::Queue, None);
        self.handler
            .dispatch(pending.request, pending.reply, clock::now());
    }

    fn sweep(&self, request: SweepRequest) -> BoxFuture<'_, Option<SweepResponse>> {
        async move {
            // A later pass collects a region whose batch has failed.
            let done: SweepResponse = self.handler.call(request.into()).await.ok()?;
            let metrics = &self.handler.metrics.requests.transactions;
            metrics.gc_rows.inc_by(done.deleted);
            Some(done)
        }
        .boxed()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        tokio::task::spawn_blocking(work);
    }

    fn split_limits(&self) -> SplitLimits {
        let region = &self.settings.borrow().region;
        SplitLimits {
            bytes: region.split_size.as_u64(),
            keys: region.split_keys,
        }
    }
}
