//! Checks that a stale replica is not the last copy of its keys.
//!
//! PD's map shows that newer regions have taken the keys over, but not that these still exist. The store therefore
//! asks their voters. A replica is superseded if each of those regions has a quorum that responds now.

use crate::LocalStore;
use crate::client::check as check_header;
use crate::witness;
use futures::future::join_all;
use std::collections::BTreeMap;
use yadkv_proto::epoch;
use yadkv_proto::key::{KeyRange, RangeSet};
use yadkv_proto::metapb::{Peer, Region, Store, StoreState};
use yadkv_proto::pdpb::{ScanRegionsRequest, ScanRegionsResponse};
use yadkv_proto::quorum::has_quorum;
use yadkv_proto::recoverypb::WitnessResponse;
use yadkv_storage_core::raftstore::message::RegionLookup;

/// Returns false if PD or a quorum does not respond. The worker repeats the lookup.
pub(crate) async fn check(store: &LocalStore, stale: &RegionLookup) -> bool {
    let Some(successors) = successors(store, stale).await else {
        return false;
    };
    // The store's heartbeats already log an unreachable PD.
    let Ok(mut stores) = witness::stores(store).await else {
        return false;
    };
    let own = store.dispatcher.store.0;
    let regions_on = |id: u64| -> Vec<u64> {
        let has_peer = |region: &&Region| region.peers.iter().any(|peer| peer.store_id == id);
        successors
            .iter()
            .filter(has_peer)
            .map(|region| region.id)
            .collect()
    };
    stores.retain(|one| {
        one.id != own && one.state() != StoreState::Tombstone && !regions_on(one.id).is_empty()
    });
    let ask = async |one: &Store| (one.id, witness::ask(store, one, regions_on(one.id)).await);
    let testimonies = BTreeMap::from_iter(join_all(stores.iter().map(ask)).await);
    let endangered = successors
        .iter()
        .find(|region| !is_live(region, own, &testimonies));
    if let Some(region) = endangered {
        tracing::info!(
            region = stale.region.0,
            successor = region.id,
            "keeping a stale replica, because a region that has its keys shows no quorum"
        );
    }
    endangered.is_none()
}

/// Returns the regions that have the replica's keys now, if PD has a newer one for each key.
async fn successors(store: &LocalStore, stale: &RegionLookup) -> Option<Vec<Region>> {
    let request = ScanRegionsRequest {
        header: store.header(),
        start_key: stale.range.start.clone(),
        end_key: stale.range.end.clone(),
        ..ScanRegionsRequest::default()
    };
    let response: ScanRegionsResponse = store.pd.call(request).await.ok()?;
    check_header(response.header.as_ref()).ok()?;
    let regions = Vec::from_iter(
        response
            .regions
            .into_iter()
            .filter_map(|found| found.region),
    );
    let is_newer = |region: &Region| {
        epoch::compare(&region.region_epoch.unwrap_or_default(), &stale.epoch).is_gt()
    };
    let covered = RangeSet::from_iter(regions.iter().map(KeyRange::of));
    (regions.iter().all(is_newer) && covered.gaps(&stale.range).is_empty()).then_some(regions)
}

/// Returns whether a region has a quorum of live voters, at least one of which has its data.
fn is_live(
    region: &Region,
    own: u64,
    testimonies: &BTreeMap<u64, Option<WitnessResponse>>,
) -> bool {
    let version = region.region_epoch.unwrap_or_default().version;
    let has_data = |peer: &Peer| match testimonies.get(&peer.store_id) {
        // A later version may have lost keys to a region that PD does not know yet.
        Some(Some(response)) => response
            .replicas
            .iter()
            .any(|replica| replica.peer_id == peer.id && replica.version == version),
        Some(None) | None => false,
    };
    // This store's own voter counts, because it may be the stale replica that keeps it from catching up.
    region.peers.iter().any(has_data)
        && has_quorum(region, |peer| peer.store_id == own || has_data(peer))
}
