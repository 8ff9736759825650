//! Refreshes the store's [copy](crate::metadata_file) of PD's metadata, which has the access policy. The same
//! request reports the demand on the quotas, and returns this store's shares.

use super::Pd;
use crate::access::Access;
use crate::clock;
use crate::metadata_file::{MetadataFile, publish};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::recoverypb::{MetadataCopy, SyncMetadataRequest, SyncMetadataResponse};
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_util::LogThrottle;

/// A rebuilt PD may lack the changes of this last interval.
const INTERVAL: Duration = Duration::from_secs(1);
/// The interval while access control is in use, which bounds the delay of a revocation.
const ACCESS_INTERVAL: Duration = Duration::from_millis(200);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Refreshes the copy until the future is dropped.
pub async fn run(
    file: &Arc<MetadataFile>,
    access: &Access,
    pd: &Pd,
    (cluster, store): (ClusterId, StoreId),
) {
    // A slow or full disk must not hold a revocation up, so saving follows at its own pace.
    let (newest, unsaved) = watch::channel(file.copy());
    let follow = async {
        access.update_quotas(&[], clock::moment());
        loop {
            let copy = newest.borrow().clone();
            let request = SyncMetadataRequest {
                demand: access.take_demand(clock::moment()),
                ..copy.request(pd.header(cluster, store))
            };
            let response = ask(pd, &request).await;
            file.set_reaches_pd(response.is_some());
            if let Some(mut response) = response {
                let usage = std::mem::take(&mut response.usage);
                if let Some(next) = copy.refreshed(response, clock::now().wall_ms) {
                    pd.require_generation(cluster, next.version().0);
                    publish(&access.gate, &next);
                    newest.send_replace(next.into());
                }
                access.update_quotas(&usage, clock::moment());
            }
            tokio::time::sleep(if access.is_in_use() {
                ACCESS_INTERVAL
            } else {
                INTERVAL
            })
            .await;
        }
    };
    let announce = async {
        loop {
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
            pd.announce_generation().await;
        }
    };
    tokio::join!(follow, save(file, unsaved), announce);
}

async fn ask(pd: &Pd, request: &SyncMetadataRequest) -> Option<SyncMetadataResponse> {
    let asked = pd.call_with_channel(|channel| async move {
        let mut placement = PlacementClient::new(channel).max_decoding_message_size(usize::MAX);
        placement.sync_metadata(request.clone()).await
    });
    asked.await.ok()
}

/// Saves the newest copy whenever it changes, and retries after a failure.
async fn save(file: &Arc<MetadataFile>, mut unsaved: watch::Receiver<Arc<MetadataCopy>>) {
    let mut warnings = LogThrottle::default();
    while unsaved.changed().await.is_ok() {
        let (file, copy) = (
            file.clone(),
            MetadataCopy::clone(&unsaved.borrow_and_update()),
        );
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || file.save(copy)).await {
            if warnings.warn().is_some() {
                tracing::warn!(%error, "cannot save the copy of PD's metadata");
            }
            tokio::time::sleep(INTERVAL).await;
            unsaved.mark_changed();
        }
    }
}
