//! Store heartbeats to PD.
//!
//! A failed heartbeat is skipped, and logged if its cause is new. The node stops if PD reports that the store was removed,
//! or runs a release before the oldest that may be in a cluster.

use crate::LocalStore;
use crate::client::reason;
use crate::register::RegisterError;
use std::sync::atomic::Ordering;
use std::time::Duration;
use yadkv_proto::pdpb::{ErrorType, StoreHeartbeatRequest, StoreHeartbeatResponse, StoreStats};
use yadkv_proto::release;
use yadkv_storage_core::health::corruption;

/// The interval for refreshing PD's member list.
const MEMBERS_REFRESH: Duration = Duration::from_secs(30);

/// Times the heartbeats, and measures the machine for them.
pub trait Monitor {
    /// Completes when a heartbeat is due. The first is due at once.
    fn due(&mut self) -> impl Future<Output = ()> + Send;

    /// Returns the statistics that the store's core does not know.
    fn measure(&mut self) -> StoreStats;

    /// Records that PD has received the last measurement.
    fn on_reported(&mut self, response: &StoreHeartbeatResponse);
}

/// Runs until the store must stop, or until it is dropped.
pub async fn run(store: &LocalStore, mut monitor: impl Monitor) -> RegisterError {
    let pd = &store.pd;
    let mut refreshed = pd.now();
    let mut logged_failure: Option<String> = None;
    loop {
        monitor.due().await;
        if pd.now().since(refreshed) >= MEMBERS_REFRESH {
            refreshed = pd.now();
            // A failure is retried at the next refresh.
            let _ = pd.members().await;
        }
        let request = StoreHeartbeatRequest {
            header: store.header(),
            stats: Some(stats(store, monitor.measure())),
            ..Default::default()
        };
        let response: StoreHeartbeatResponse = match pd.call(request).await {
            Ok(response) => response,
            Err(error) => {
                let reason = reason(&error);
                if logged_failure.as_deref() != Some(reason) {
                    tracing::warn!(reason, "cannot reach the placement driver; retrying");
                    logged_failure = Some(reason.to_owned());
                }
                continue;
            }
        };
        if logged_failure.take().is_some() {
            tracing::info!("the placement driver responds again");
        }
        monitor.on_reported(&response);
        if let Some(version) = release::outdated_pd(&response.cluster_version) {
            return RegisterError::OutdatedPd(version.to_owned());
        }
        let entries = release::entries_of_cluster(&response.cluster_version);
        store
            .dispatcher
            .entry_level
            .store(entries.max(release::OLDEST_ENTRIES), Ordering::Relaxed);
        let error = response.header.and_then(|header| header.error);
        if error.is_some_and(|error| error.r#type() == ErrorType::StoreTombstone) {
            return RegisterError::Removed(store.dispatcher.store.0);
        }
    }
}

/// Adds the core's statistics to those of the machine.
fn stats(store: &LocalStore, measured: StoreStats) -> StoreStats {
    let dispatcher = &store.dispatcher;
    // The corruption watch stops the node on this error.
    let corruption = corruption::report(&*store.kv, &dispatcher.store_state).unwrap_or_default();
    StoreStats {
        damaged_regions_id: corruption.regions.iter().map(|region| region.0).collect(),
        store_id: dispatcher.store.0,
        region_count: u32::try_from(dispatcher.store_state.regions.all().len()).unwrap_or(u32::MAX),
        is_busy: measured.is_busy
            || dispatcher.log_full.load(Ordering::Relaxed)
            || dispatcher.disk_stalls.is_stalled(store.pd.now())
            || !corruption.files.is_empty(),
        ..measured
    }
}
