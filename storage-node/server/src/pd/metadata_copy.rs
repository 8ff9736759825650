//! Refreshes the store's [copy](crate::metadata_file) of PD's metadata.

use super::Pd;
use crate::clock;
use crate::metadata_file::MetadataFile;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::yadkvpb::placement_client::PlacementClient;
use yadkv_tls::LogThrottle;

/// A rebuilt PD may lack the changes of this last interval.
const INTERVAL: Duration = Duration::from_secs(1);
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Refreshes the copy until the future is dropped.
pub async fn run(file: &Arc<MetadataFile>, pd: &Pd, cluster: ClusterId, store: StoreId) {
    let follow = async {
        let mut warnings = LogThrottle::default();
        loop {
            if let Err(error) = refresh(file, pd, cluster, store).await
                && warnings.warn().is_some()
            {
                tracing::warn!(%error, "cannot save the copy of PD's metadata");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    let announce = async {
        loop {
            tokio::time::sleep(ANNOUNCE_INTERVAL).await;
            pd.announce_generation().await;
        }
    };
    tokio::join!(follow, announce);
}

async fn refresh(
    file: &Arc<MetadataFile>,
    pd: &Pd,
    cluster: ClusterId,
    store: StoreId,
) -> io::Result<()> {
    let copy = &file.copy();
    let asked = pd.call_with_channel(|channel| async move {
        let mut placement = PlacementClient::new(channel).max_decoding_message_size(usize::MAX);
        placement
            .sync_metadata(copy.request(pd.header(cluster, store)))
            .await
    });
    let response = asked.await;
    file.set_reaches_pd(response.is_ok());
    let Some(next) = response
        .ok()
        .and_then(|response| copy.refreshed(response, clock::now().wall_ms))
    else {
        return Ok(());
    };
    pd.require_generation(cluster, next.version().0);
    let file = file.clone();
    tokio::task::spawn_blocking(move || file.save(next)).await?
}
