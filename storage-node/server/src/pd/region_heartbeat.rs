//! The region heartbeat stream to the PD leader, which returns operator steps.
//!
//! Whenever the stream opens, the workers report every region that they lead. A broken stream is
//! reopened after [`RETRY`].

use super::Pd;
use crate::router::Router;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_storage_core::raftstore::message::{ConfChangeTask, Input, LoadSplitTask, MergeTask};
use yadkv_storage_core::raftstore::task::SplitTask;

/// Maximum queued heartbeats. Beyond that, workers keep the latest one of each region.
pub const QUEUE: usize = 4096;
const RETRY: Duration = Duration::from_millis(200);

pub struct RegionHeartbeats {
    pub pd: Arc<Pd>,
    pub cluster: ClusterId,
    pub store: StoreId,
    pub reports: mpsc::Receiver<RegionHeartbeatRequest>,
    pub router: Router,
}

impl RegionHeartbeats {
    /// Runs until the workers are gone or it is dropped.
    pub async fn run(mut self) {
        loop {
            if let Err(status) = self.stream().await {
                tracing::debug!(reason = status.message(), "region heartbeat stream ended");
            }
            if self.reports.is_closed() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn stream(&mut self) -> Result<(), Status> {
        let members = self.pd.members().await?;
        let url = members
            .leader
            .and_then(|leader| leader.client_urls.into_iter().next());
        let url = url.ok_or_else(|| Status::unavailable("the placement driver has no leader"))?;
        let leader = self.pd.member(&url);
        let mut leader = leader.map_err(|error| Status::unavailable(error.to_string()))?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        let opened = tokio::time::timeout(
            super::CALL_TIMEOUT,
            leader.region_heartbeat(ReceiverStream::new(receiver)),
        );
        let mut operators = opened
            .await
            .map_err(|_| Status::deadline_exceeded("the leader did not answer"))??
            .into_inner();
        self.router.broadcast(|| Input::ReportAll);
        loop {
            tokio::select! {
                report = self.reports.recv() => {
                    let Some(mut report) = report else { return Ok(()) };
                    report.header = self.pd.header(self.cluster, self.store);
                    sender.send(report).await.map_err(|_| Status::unavailable("the stream is gone"))?;
                }
                operator = operators.message() => match operator? {
                    Some(operator) => self.dispatch_operator(operator),
                    None => return Ok(()),
                },
            }
        }
    }

    fn dispatch_operator(&self, operator: RegionHeartbeatResponse) {
        let region = RegionId(operator.region_id);
        if let Some(task) = MergeTask::from_heartbeat(&operator) {
            self.router.send(region, Input::Merge(region, task));
        }
        if let Some(task) = SplitTask::from_heartbeat(&operator) {
            self.router.send(region, Input::Split(task));
        }
        if let Some(task) = LoadSplitTask::from_heartbeat(&operator) {
            self.router.send(region, Input::LoadSplit(region, task));
        }
        if let Some(task) = ConfChangeTask::from_heartbeat(&operator) {
            tracing::info!(
                region = region.0,
                changes = ?task.changes,
                "PD requested a membership change"
            );
            self.router.send(region, Input::ChangePeers(region, task));
        }
        if let Some(to) = operator.transfer_leader.and_then(|transfer| transfer.peer) {
            tracing::info!(
                region = region.0,
                to = to.id,
                "PD requested a leader transfer"
            );
            self.router
                .send(region, Input::TransferLeader { region, to });
        }
    }
}
