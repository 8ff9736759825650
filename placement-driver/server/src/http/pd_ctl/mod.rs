//! The routes of TiKV's PD for everyday operations, in its request and response shapes. pd-ctl and PD's Go client
//! use them, and `docs/reference/pd-ctl.md` lists what they support.
//!
//! The handlers act as if this member were the leader. If it is not, the request is forwarded.

mod config;
mod gc;
mod hot;
mod regions;
mod reply;
mod rule_groups;
mod rules;
mod schedulers;
mod stores;

pub(super) use schedulers::paused_schedulers;

use super::Http;
use axum::Router;
use axum::middleware::from_fn_with_state;
use axum::routing::{delete, get, post};

pub(super) fn routes(http: &Http) -> Router<Http> {
    Router::new()
        .route("/pd/api/v1/ping", get(async || ()))
        .route("/pd/api/v1/config", get(config::show).post(config::set))
        .route(
            "/pd/api/v1/config/schedule",
            get(config::show_schedule).post(config::set),
        )
        .route(
            "/pd/api/v1/config/replicate",
            get(config::show_replication).post(config::set),
        )
        .route("/pd/api/v1/gc/safepoint", get(gc::list))
        .route("/pd/api/v1/gc/safepoint/{service}", delete(gc::remove))
        .route("/pd/api/v1/hotspot/regions/{kind}", get(hot::regions))
        .route("/pd/api/v1/hotspot/stores", get(hot::stores))
        .route(
            "/pd/api/v1/store/{store}/label",
            post(stores::set_labels).delete(stores::remove_label),
        )
        .route("/pd/api/v1/store/{store}/weight", post(stores::set_weights))
        .route("/pd/api/v1/store/{store}/limit", post(stores::set_limit))
        .route(
            "/pd/api/v1/stores/limit",
            get(stores::limits).post(stores::set_limits),
        )
        .merge(regions::routes())
        .merge(rules::routes())
        .merge(schedulers::routes())
        .route_layer(from_fn_with_state(http.clone(), reply::at_leader))
}
