//! Reports wait-for edges to PD's deadlock detector and aborts its victims. Without PD, deadlocked
//! waits time out.

use crate::LocalStore;
use crate::client::reason;
use std::time::Duration;
use yadkv_proto::yadkvpb::{ReportWaitsRequest, ReportWaitsResponse};
use yadkv_storage_core::txn::deadlock;

/// The report interval, which trades detection latency against messages.
const INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is dropped.
pub async fn run(store: &LocalStore) {
    let LocalStore { pd, dispatcher, .. } = store;
    let mut next = pd.now();
    // One empty report clears the edges in PD.
    let mut has_reported = false;
    loop {
        pd.sleep_until(next).await;
        next = pd.now().after(INTERVAL);
        let waits = deadlock::wait_for_entries(&dispatcher.store_state.regions, pd.now());
        if waits.is_empty() && !has_reported {
            continue;
        }
        has_reported = !waits.is_empty();
        let request = ReportWaitsRequest {
            header: store.header(),
            waits,
        };
        match pd.call(request).await {
            Ok(ReportWaitsResponse { cycles }) => {
                let cycles = cycles.iter();
                cycles.for_each(|cycle| {
                    deadlock::abort_victim(&dispatcher.store_state.regions, &cycle.waits)
                });
            }
            Err(error) => tracing::debug!(reason = reason(&error), "cannot report lock waits"),
        }
    }
}
