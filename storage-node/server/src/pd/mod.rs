//! The server's side of the store's PD tasks, which are in [`yadkv_storage_node_pd`]: gRPC, the
//! node's threads, the machine's statistics and the file with PD's metadata.

pub mod host;
pub mod metadata_copy;
pub mod store_heartbeat;
pub mod transport;

use crate::transport::AddressResolver;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::pdpb::{GetStoreRequest, GetStoreResponse};
use yadkv_proto::storagepb::StoreRecord;
use yadkv_storage_node_pd::Pd;

/// Resolves store addresses through PD.
pub struct StoreAddresses {
    pd: Arc<Pd>,
    cluster: ClusterId,
    store: StoreId,
    /// The last known addresses, used while PD is unavailable.
    known: Mutex<BTreeMap<StoreId, String>>,
}

impl StoreAddresses {
    pub fn new(pd: Arc<Pd>, record: &StoreRecord) -> Self {
        Self {
            pd,
            cluster: ClusterId(record.cluster_id),
            store: StoreId(record.store_id),
            known: Mutex::default(),
        }
    }
}

impl AddressResolver for StoreAddresses {
    fn resolve(&self, store: StoreId) -> BoxFuture<'_, Option<String>> {
        async move {
            let request = GetStoreRequest {
                header: self.pd.header(self.cluster, self.store),
                store_id: store.0,
            };
            match self.pd.call::<GetStoreResponse>(request).await {
                Ok(response) => {
                    let address = response.store?.address;
                    self.known.lock().insert(store, address.clone());
                    Some(address)
                }
                Err(_) => self.known.lock().get(&store).cloned(),
            }
        }
        .boxed()
    }
}
