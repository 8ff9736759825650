//! Store lookups: `GetStore` and `GetAllStores`.

use super::QueryContext;
use yadkv_proto::id::StoreId;
use yadkv_proto::metapb::StoreState;
use yadkv_proto::pdpb::{self, ErrorType};

/// Returns a store and its last heartbeat.
pub fn get(ctx: &QueryContext<'_>, request: &pdpb::GetStoreRequest) -> pdpb::GetStoreResponse {
    let id = StoreId(request.store_id);
    let Some(store) = ctx.cluster.stores().get(&id) else {
        let header = ctx.error(ErrorType::Unknown, unknown_store(id));
        return pdpb::GetStoreResponse {
            header,
            ..Default::default()
        };
    };
    pdpb::GetStoreResponse {
        header: ctx.header(),
        store: Some(store.clone()),
        stats: ctx.reports.store(id).map(|report| report.stats.clone()),
    }
}

pub fn all(
    ctx: &QueryContext<'_>,
    request: &pdpb::GetAllStoresRequest,
) -> pdpb::GetAllStoresResponse {
    let wanted = |store: &&yadkv_proto::metapb::Store| {
        !(request.exclude_tombstone_stores && store.state() == StoreState::Tombstone)
    };
    let stores = ctx
        .cluster
        .stores()
        .values()
        .filter(wanted)
        .cloned()
        .collect();
    pdpb::GetAllStoresResponse {
        header: ctx.header(),
        stores,
    }
}

/// Returns the header error for an unregistered store. Clients match "invalid store ID" and "not
/// found"; see `proto/README.md`.
pub fn unknown_store(id: StoreId) -> String {
    format!("invalid store ID {}, not found", id.0)
}
