//! Admin endpoints for regions, stores and PD members, below `/pd/api/v1`.
//!
//! | request | effect |
//! |---|---|
//! | `POST /operators` | starts a manual operator; the body is a [`Written`], tagged with its kebab-case `name` |
//! | `GET /operators` | returns `{operators: [{region_id, status, reason, steps, step}]}`, running ones first |
//! | `DELETE /operators/REGION` | cancels the region's operator |
//! | `DELETE /store/STORE` | decommissions the store |
//! | `POST /store/STORE/state?state=` | `Draining` empties the store, `Offline` decommissions it, and `Up` reverts either |
//! | `POST /members/id/MEMBER/add` | promotes a caught-up learner |
//! | `DELETE /members/id/MEMBER` | removes a member |
//! | `POST /members/id/MEMBER/replace?by=OTHER` | replaces a member with a learner (`by` is optional if there is one), or with its own empty directory |
//! | `POST /leader/transfer/NAME` | transfers PD leadership to a member, by name or id |
//!
//! An invalid command gets status 400 with the reason, and has no effect.

use super::{Http, id, refused};
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use yadkv_placement_core::schedule::operator::{Operator, Status};
use yadkv_placement_core::{Order, StoreOrder};
use yadkv_proto::id::{PeerId, RegionId, StoreId};

/// The JSON body of `POST /pd/api/v1/operators`.
#[derive(Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case", deny_unknown_fields)]
enum Written {
    AddPeer {
        region_id: u64,
        store_id: u64,
    },
    RemovePeer {
        region_id: u64,
        store_id: u64,
    },
    TransferLeader {
        region_id: u64,
        to_store_id: u64,
    },
    TransferPeer {
        region_id: u64,
        from_store_id: u64,
        to_store_id: u64,
    },
    MergeRegion {
        source_region_id: u64,
        target_region_id: u64,
    },
}

impl From<Written> for Order {
    fn from(written: Written) -> Self {
        match written {
            Written::AddPeer {
                region_id,
                store_id,
            } => Self::AddPeer(RegionId(region_id), StoreId(store_id)),
            Written::RemovePeer {
                region_id,
                store_id,
            } => Self::RemovePeer(RegionId(region_id), StoreId(store_id)),
            Written::TransferLeader {
                region_id,
                to_store_id,
            } => Self::TransferLeader(RegionId(region_id), StoreId(to_store_id)),
            Written::MergeRegion {
                source_region_id,
                target_region_id,
            } => Self::Merge(RegionId(source_region_id), RegionId(target_region_id)),
            Written::TransferPeer {
                region_id,
                from_store_id,
                to_store_id,
            } => Self::MovePeer(
                RegionId(region_id),
                StoreId(from_store_id),
                StoreId(to_store_id),
            ),
        }
    }
}

pub(super) async fn list(State(http): State<Http>, headers: HeaderMap, uri: Uri) -> Response {
    http.show(&headers, &uri, |overview| {
        let operators: Vec<_> = overview.operators.iter().map(show).collect();
        json!({ "count": operators.len(), "operators": operators })
    })
    .await
}

pub(super) async fn add(
    State(http): State<Http>,
    headers: HeaderMap,
    uri: Uri,
    body: Bytes,
) -> Response {
    match read(&body) {
        Ok(written) => {
            http.order(written.into(), &headers, (Method::POST, uri, body))
                .await
        }
        Err(error) => {
            let reason = format!("invalid operator: {error}; {EXAMPLE}\n");
            (StatusCode::BAD_REQUEST, reason).into_response()
        }
    }
}

const EXAMPLE: &str =
    r#"expected JSON like {"name": "add-peer", "region_id": 2, "store_id": 5}, ids as numbers"#;

fn read(body: &[u8]) -> Result<Written, serde_json::Error> {
    // Require an object, because serde would also accept an array for an enum.
    let object: Map<String, Value> = serde_json::from_slice(body)?;
    serde_json::from_value(Value::Object(object))
}

pub(super) async fn cancel(
    State(http): State<Http>,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let region = match id("region", &region) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    let order = Order::Cancel(RegionId(region));
    http.order(order, &headers, (Method::DELETE, uri, Bytes::new()))
        .await
}

pub(super) async fn remove_store(
    State(http): State<Http>,
    Path(store): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let store = match id("store", &store) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    let order = Order::Store(StoreId(store), StoreOrder::Remove);
    http.order(order, &headers, (Method::DELETE, uri, Bytes::new()))
        .await
}

#[derive(Deserialize)]
pub(super) struct Successor {
    by: Option<u64>,
}

pub(super) async fn replace_member(
    State(http): State<Http>,
    Path(member): Path<String>,
    Query(successor): Query<Successor>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let by = successor.by.map(PeerId);
    let order = |member| Order::ReplaceMember(member, by);
    http.order_member(&member, order, &headers, (Method::POST, uri))
        .await
}

pub(super) async fn add_member(
    State(http): State<Http>,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.order_member(&member, Order::AddMember, &headers, (Method::POST, uri))
        .await
}

pub(super) async fn remove_member(
    State(http): State<Http>,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.order_member(
        &member,
        Order::RemoveMember,
        &headers,
        (Method::DELETE, uri),
    )
    .await
}

pub(super) async fn transfer_leader(
    State(http): State<Http>,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.order_member(&member, Order::LeadMember, &headers, (Method::POST, uri))
        .await
}

#[derive(Deserialize)]
pub(super) struct Wanted {
    #[serde(default)]
    state: String,
}

pub(super) async fn set_store_state(
    State(http): State<Http>,
    Path(store): Path<String>,
    Query(wanted): Query<Wanted>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let store = match id("store", &store) {
        Ok(id) => id,
        Err(refusal) => return *refusal,
    };
    let order = match wanted.state.as_str() {
        "Up" => StoreOrder::Keep,
        "Draining" => StoreOrder::Drain,
        "Offline" => StoreOrder::Remove,
        other => {
            let reason = format!(
                "invalid store state {other:?}: use ?state=Up, ?state=Offline or ?state=Draining\n"
            );
            return (StatusCode::BAD_REQUEST, reason).into_response();
        }
    };
    let order = Order::Store(StoreId(store), order);
    http.order(order, &headers, (Method::POST, uri, Bytes::new()))
        .await
}

impl Http {
    /// Executes a command for the member with this name or id.
    async fn order_member(
        &self,
        member: &str,
        order: impl FnOnce(PeerId) -> Order,
        headers: &HeaderMap,
        (method, uri): (Method, Uri),
    ) -> Response {
        let members = self.door.handle.members();
        let named = members.iter().find(|known| known.name == member);
        let member = match named.map_or_else(|| id("member", member), |known| Ok(known.id.0)) {
            Ok(id) => PeerId(id),
            Err(refusal) => return *refusal,
        };
        self.order(order(member), headers, (method, uri, Bytes::new()))
            .await
    }

    /// Executes a command here, or forwards the original request to the leader.
    async fn order(
        &self,
        order: Order,
        headers: &HeaderMap,
        request: (Method, Uri, Bytes),
    ) -> Response {
        self.at_the_leader(headers, request, || async {
            self.door.handle.order(order).await?;
            Ok(Json(json!("The command was accepted.")).into_response())
        })
        .await
        .unwrap_or_else(|refusal| refused(&refusal))
    }
}

pub(super) fn show(operator: &Operator) -> Value {
    let status = match operator.status {
        Status::Running => "RUNNING",
        Status::Success => "SUCCESS",
        Status::Cancel => "CANCEL",
        Status::Timeout => "TIMEOUT",
    };
    json!({
        "region_id": operator.region.0,
        "status": status,
        "reason": operator.reason,
        "steps": operator.steps.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "step": operator.step().map(ToString::to_string),
    })
}
