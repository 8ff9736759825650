//! Answers a store that asks whether it may serve, or whether its stale replicas are still needed.

use crate::region::store_state::StoreState;
use yadkv_proto::id::{ClusterId, RegionId, StoreId};
use yadkv_proto::recoverypb::{IntactReplica, WitnessRequest, WitnessResponse};
use yadkv_proto::time::Moment;

/// Returns the response of a store whose workers are open.
pub fn respond(
    store_state: &StoreState,
    cluster: ClusterId,
    store: StoreId,
    request: &WitnessRequest,
    now: Moment,
) -> WitnessResponse {
    let clearance = &store_state.clearance;
    let mut response = WitnessResponse {
        cluster_id: cluster.0,
        store_id: store.0,
        ..WitnessResponse::default()
    };
    // Another cluster has the same store ids and region ids.
    let Some(origin) = clearance
        .origin()
        .filter(|_| request.cluster_id == cluster.0)
    else {
        return response;
    };
    let sender = StoreId(request.store_id);
    response.boot_id = origin.boot_id;
    response.declared_lost = origin.lost_stores.contains(&sender);
    response.yours = store_state.sequences.of(sender);
    // This store may have started first, when nobody could tell it. The sender has no clearance yet, so it learns
    // this before it can vote with the sender.
    store_state.check_own_sequence(request.yours);
    response.serves = clearance.is_valid(now);
    if response.serves {
        let views = request
            .regions
            .iter()
            .filter_map(|id| store_state.regions.get(RegionId(*id)));
        let intact = views
            .filter(|view| view.is_current() && !view.lifecycle().is_corrupt())
            .map(|view| IntactReplica {
                region_id: view.id().0,
                peer_id: view.peer().id,
                version: view.version(),
            });
        response.replicas = intact.collect();
    }
    response
}
