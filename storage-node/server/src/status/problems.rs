//! `GET /problems`: the lasting faults that only the store knows of.

use super::StatusState;
use crate::clock;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use yadkv_admin_api::server::Problems;
use yadkv_engine::Engine;
use yadkv_proto::id::StoreId;
use yadkv_storage_core::dispatch::Dispatcher;
use yadkv_storage_core::region::store_liveness::{PdContact, TIMEOUT};

pub(super) async fn show(
    State(state): State<StatusState>,
) -> Result<Json<Problems>, (StatusCode, String)> {
    let unavailable = |reason| (StatusCode::SERVICE_UNAVAILABLE, reason);
    let (Some(dispatcher), Some(kv)) = (state.dispatcher.upgrade(), state.kv.upgrade()) else {
        return Err(unavailable("the store is shutting down".into()));
    };
    collect(&dispatcher, &*kv)
        .map(Json)
        .map_err(|error| unavailable(error.to_string()))
}

fn collect(dispatcher: &Dispatcher, kv: &dyn Engine) -> yadkv_engine::Result<Problems> {
    let now = clock::moment();
    let store_state = &dispatcher.store_state;
    let views = store_state.regions.all();
    let peers = views.iter().flat_map(|view| &view.region().peers);
    let mut silent_stores = BTreeSet::from_iter(peers.map(|peer| peer.store_id));
    // A store that has never been heard from may only just have started.
    silent_stores.retain(|id| {
        let heartbeat = store_state.liveness.get(StoreId(*id), now);
        *id != dispatcher.store.0 && heartbeat.is_some_and(|last| last.age >= TIMEOUT)
    });
    let descriptor = |id| {
        store_state
            .regions
            .get(id)
            .map(|view| view.region().clone())
    };
    let differing = store_state.differences.lasting(descriptor);
    Ok(Problems {
        is_unconfirmed: false,
        corrupt_files: kv
            .corrupt_files()?
            .into_iter()
            .map(|file| file.name)
            .collect(),
        differing_regions: differing.iter().map(|region| region.0).collect(),
        silent_stores: silent_stores.into_iter().collect(),
        lacks_pd: store_state.liveness.pd_contact() == PdContact::Lost,
        is_disk_full: dispatcher.log_full.load(Ordering::Relaxed),
        is_disk_stalled: dispatcher.disk_stalls.is_stalled(now),
        held_back: yadkv_access_server::held_back::report(),
    })
}
