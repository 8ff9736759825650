//! The region heartbeat stream to the PD leader, which returns operator steps.
//!
//! Whenever the stream opens, the workers report every region that they lead. A broken stream is
//! reopened after a backoff.

use crate::client::{CALL_TIMEOUT, address_of, reason, unavailable};
use crate::{Host, LocalStore};
use futures::channel::mpsc;
use futures::future::select;
use futures::{SinkExt, Stream, StreamExt};
use std::pin::pin;
use yadkv_client::runtime::CallError;
use yadkv_proto::backoff::Backoff;
use yadkv_proto::id::RegionId;
use yadkv_proto::pdpb::{RegionHeartbeatRequest, RegionHeartbeatResponse};
use yadkv_storage_core::raftstore::message::{
    AdminInput, ConfChangeTask, Input, LoadSplitTask, MergeTask, StoreInput,
};
use yadkv_storage_core::raftstore::task::SplitTask;

/// Maximum queued heartbeats. Beyond that, workers keep the latest one of each region.
pub const QUEUE: usize = 4096;

/// Runs until it is dropped.
pub async fn run(
    store: &LocalStore,
    mut reports: impl Stream<Item = RegionHeartbeatRequest> + Unpin,
) {
    let mut backoff = Backoff::USUAL;
    loop {
        let opened = store.pd.now();
        if let Err(error) = stream(store, &mut reports).await {
            tracing::debug!(reason = reason(&error), "region heartbeat stream ended");
        }
        backoff.reset_if_lasted(store.pd.now().since(opened));
        store.pd.back_off(&mut backoff).await;
    }
}

async fn stream(
    store: &LocalStore,
    reports: &mut (impl Stream<Item = RegionHeartbeatRequest> + Unpin),
) -> Result<(), CallError> {
    let members = store.pd.members().await?;
    let leader = members.leader.as_ref().and_then(address_of);
    let leader = leader.ok_or_else(|| unavailable("the placement driver has no leader"))?;
    let (mut sender, receiver) = mpsc::channel(QUEUE);
    let transport = &store.pd.transport;
    let mut operators = transport
        .open_region_heartbeats(&leader, receiver, CALL_TIMEOUT)
        .await?;
    store
        .host
        .broadcast(&|| Input::Store(StoreInput::ReportAll));
    let send = pin!(async {
        while let Some(mut report) = reports.next().await {
            report.header = store.header();
            sender
                .send(report)
                .await
                .map_err(|_| unavailable("the stream is gone"))?;
        }
        Ok(())
    });
    let receive = pin!(async {
        while let Some(operator) = operators.next().await {
            dispatch_operator(&*store.host, operator?);
        }
        Ok(())
    });
    select(receive, send).await.factor_first().0
}

/// Passes an operator's step to its region's worker.
pub fn dispatch_operator(host: &dyn Host, operator: RegionHeartbeatResponse) {
    let region = RegionId(operator.region_id);
    if let Some(task) = MergeTask::from_heartbeat(&operator) {
        host.send(region, Input::Admin(region, AdminInput::Merge(task)));
    }
    if let Some(task) = SplitTask::from_heartbeat(&operator) {
        host.send(region, Input::Split(task));
    }
    if let Some(task) = LoadSplitTask::from_heartbeat(&operator) {
        host.send(region, Input::Admin(region, AdminInput::LoadSplit(task)));
    }
    if let Some(task) = ConfChangeTask::from_heartbeat(&operator) {
        tracing::info!(
            region = region.0,
            changes = ?task.changes,
            "PD requested a membership change"
        );
        host.send(region, Input::Admin(region, AdminInput::ChangePeers(task)));
    }
    if let Some(to) = operator.transfer_leader.and_then(|transfer| transfer.peer) {
        tracing::info!(
            region = region.0,
            to = to.id,
            "PD requested a leader transfer"
        );
        host.send(region, Input::Admin(region, AdminInput::TransferLeader(to)));
    }
}
