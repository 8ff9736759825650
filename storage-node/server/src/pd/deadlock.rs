//! Reports wait-for edges to PD's deadlock detector and aborts its victims. Without PD, deadlocked
//! waits time out.

use super::Pd;
use crate::clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use yadkv_proto::id::ClusterId;
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_proto::yadkvpb::{ReportWaitsRequest, ReportWaitsResponse};
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::txn::deadlock;

/// The report interval, which trades detection latency against messages.
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is dropped.
pub async fn run(pd: &Pd, cluster: ClusterId, dispatcher: Arc<Dispatcher>) {
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // One empty report clears the edges in PD.
    let mut has_reported = false;
    loop {
        interval.tick().await;
        let waits = deadlock::wait_for_entries(&dispatcher.registry, clock::moment());
        if waits.is_empty() && !has_reported {
            continue;
        }
        has_reported = !waits.is_empty();
        let request = ReportWaitsRequest {
            header: pd.header(cluster, dispatcher.store),
            waits,
        };
        let asked = pd.call_with_channel(|channel| {
            let mut placement = PlacementClient::new(channel);
            let request = request.clone();
            async move { placement.report_waits(request).await }
        });
        match asked.await {
            Ok(ReportWaitsResponse { cycles }) => {
                let cycles = cycles.iter();
                cycles.for_each(|cycle| deadlock::abort_victim(&dispatcher.registry, &cycle.waits));
            }
            Err(status) => tracing::debug!(reason = status.message(), "cannot report lock waits"),
        }
    }
}
