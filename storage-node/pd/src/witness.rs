//! Asks another store what it knows of this one, and of some regions.

use crate::LocalStore;
use crate::client::check;
use std::time::Duration;
use yadkv_client::runtime::CallError;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb::{GetAllStoresRequest, GetAllStoresResponse};
use yadkv_proto::recoverypb::{WitnessRequest, WitnessResponse};

/// The longest wait for PD or for one store.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns PD's list of the stores, including the removed ones. The response may also end the store's clearance.
pub(crate) async fn stores(store: &LocalStore) -> Result<Vec<Store>, CallError> {
    let request = GetAllStoresRequest {
        header: store.header(),
        ..GetAllStoresRequest::default()
    };
    let response = store.pd.call_any(request.into(), TIMEOUT).await?;
    let response = GetAllStoresResponse::try_from(response)
        .map_err(|other| CallError::Lost(format!("unexpected response {}", other.name())))?;
    check(response.header.as_ref())?;
    store
        .dispatcher
        .store_state
        .check_own_sequence(response.yours);
    Ok(response.stores)
}

/// Returns the response of a store of this cluster, which need not be the one that has registered the address.
pub(crate) async fn ask(
    store: &LocalStore,
    witness: &Store,
    regions: Vec<u64>,
) -> Option<WitnessResponse> {
    let dispatcher = &store.dispatcher;
    let request = WitnessRequest {
        cluster_id: dispatcher.cluster.0,
        store_id: dispatcher.store.0,
        yours: dispatcher.store_state.sequences.of(StoreId(witness.id)),
        regions,
    };
    let response = store
        .pd
        .transport
        .store(&witness.address, request.into(), TIMEOUT)
        .await;
    match response.map(WitnessResponse::try_from) {
        Ok(Ok(response)) if response.cluster_id == dispatcher.cluster.0 => Some(response),
        // The callers ask again.
        _ => None,
    }
}
