//! Admin endpoints for regions, stores and PD members, below `/pd/api/v1`.
//!
//! | request | effect |
//! |---|---|
//! | `POST /operators` | starts a manual operator; the body is a [`OperatorBody`], tagged with its kebab-case `name` |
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

use super::{Http, error_response, parse_id};
use axum::Json;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use yadkv_admin_api::operator::{self, OperatorBody, OperatorStatus, Operators};
use yadkv_placement_core::schedule::operator::{Operator, Status};
use yadkv_placement_core::{AdminCommand, StoreCommand};
use yadkv_proto::id::{PeerId, RegionId, StoreId};

fn command(written: OperatorBody) -> AdminCommand {
    match written {
        OperatorBody::AddPeer {
            region_id,
            store_id,
        } => AdminCommand::AddPeer(RegionId(region_id), StoreId(store_id)),
        OperatorBody::RemovePeer {
            region_id,
            store_id,
        } => AdminCommand::RemovePeer(RegionId(region_id), StoreId(store_id)),
        OperatorBody::TransferLeader {
            region_id,
            to_store_id,
        } => AdminCommand::TransferLeader(RegionId(region_id), StoreId(to_store_id)),
        OperatorBody::MergeRegion {
            source_region_id,
            target_region_id,
        } => AdminCommand::Merge(RegionId(source_region_id), RegionId(target_region_id)),
        OperatorBody::TransferPeer {
            region_id,
            from_store_id,
            to_store_id,
        } => AdminCommand::MovePeer(
            RegionId(region_id),
            StoreId(from_store_id),
            StoreId(to_store_id),
        ),
    }
}

pub(super) async fn list(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    http.render(&headers, &uri, |overview| {
        let operators: Vec<_> = overview
            .operators
            .iter()
            .map(|one| show(one).into())
            .collect();
        Operators {
            count: operators.len(),
            operators,
        }
    })
    .await
}

pub(super) async fn add(http: Http, headers: HeaderMap, uri: Uri, body: Bytes) -> Response {
    match read(&body) {
        Ok(written) => {
            http.execute(command(written), &headers, (Method::POST, uri, body))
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

fn read(body: &[u8]) -> Result<OperatorBody, serde_json::Error> {
    // Require an object, because serde would also accept an array for an enum.
    let object: Map<String, Value> = serde_json::from_slice(body)?;
    serde_json::from_value(Value::Object(object))
}

pub(super) async fn cancel(
    http: Http,
    Path(region): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let region = match parse_id("region", &region) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    let command = AdminCommand::Cancel(RegionId(region));
    http.execute(command, &headers, (Method::DELETE, uri, Bytes::new()))
        .await
}

pub(super) async fn remove_store(
    http: Http,
    Path(store): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let store = match parse_id("store", &store) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    let command = AdminCommand::Store(StoreId(store), StoreCommand::Remove);
    http.execute(command, &headers, (Method::DELETE, uri, Bytes::new()))
        .await
}

#[derive(Deserialize)]
pub(super) struct Successor {
    by: Option<u64>,
}

pub(super) async fn replace_member(
    http: Http,
    Path(member): Path<String>,
    Query(successor): Query<Successor>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let by = successor.by.map(PeerId);
    let command = |member| AdminCommand::ReplaceMember(member, by);
    http.execute_for_member(&member, command, &headers, (Method::POST, uri))
        .await
}

pub(super) async fn add_member(
    http: Http,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.execute_for_member(
        &member,
        AdminCommand::PromoteMember,
        &headers,
        (Method::POST, uri),
    )
    .await
}

pub(super) async fn remove_member(
    http: Http,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.execute_for_member(
        &member,
        AdminCommand::RemoveMember,
        &headers,
        (Method::DELETE, uri),
    )
    .await
}

pub(super) async fn transfer_leader(
    http: Http,
    Path(member): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    http.execute_for_member(
        &member,
        AdminCommand::TransferPdLeader,
        &headers,
        (Method::POST, uri),
    )
    .await
}

#[derive(Deserialize)]
pub(super) struct Params {
    #[serde(default)]
    state: String,
}

pub(super) async fn set_store_state(
    http: Http,
    Path(store): Path<String>,
    Query(wanted): Query<Params>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    let store = match parse_id("store", &store) {
        Ok(id) => id,
        Err(error) => return *error,
    };
    let command = match wanted.state.as_str() {
        "Up" => StoreCommand::Recommission,
        "Draining" => StoreCommand::Drain,
        "Offline" => StoreCommand::Remove,
        other => {
            let reason = format!(
                "invalid store state {other:?}: use ?state=Up, ?state=Offline or ?state=Draining\n"
            );
            return (StatusCode::BAD_REQUEST, reason).into_response();
        }
    };
    let command = AdminCommand::Store(StoreId(store), command);
    http.execute(command, &headers, (Method::POST, uri, Bytes::new()))
        .await
}

impl Http {
    /// Executes a command for the member with this name or id.
    async fn execute_for_member(
        &self,
        member: &str,
        command: impl FnOnce(PeerId) -> AdminCommand,
        headers: &HeaderMap,
        (method, uri): (Method, Uri),
    ) -> Response {
        let members = self.dispatcher.handle.members();
        let named = members.iter().find(|known| known.name == member);
        let member = match named.map_or_else(|| parse_id("member", member), |known| Ok(known.id.0))
        {
            Ok(id) => PeerId(id),
            Err(error) => return *error,
        };
        self.execute(command(member), headers, (method, uri, Bytes::new()))
            .await
    }

    /// Executes a command here, or forwards the original request to the leader.
    async fn execute(
        &self,
        command: AdminCommand,
        headers: &HeaderMap,
        request: (Method, Uri, Bytes),
    ) -> Response {
        self.serve_or_forward(headers, request, || async {
            self.dispatcher.handle.admin(command).await?;
            Ok(Json(json!("The command was accepted.")).into_response())
        })
        .await
        .unwrap_or_else(|error| error_response(&error))
    }
}

pub(super) fn show(operator: &Operator) -> operator::Operator {
    let status = match operator.status {
        Status::Running => OperatorStatus::Running,
        Status::Success => OperatorStatus::Success,
        Status::Cancel => OperatorStatus::Cancel,
        Status::Timeout => OperatorStatus::Timeout,
    };
    operator::Operator {
        region_id: operator.region.0,
        status,
        reason: operator.reason.clone(),
        steps: operator.steps.iter().map(ToString::to_string).collect(),
        step: operator.step().map(ToString::to_string),
    }
}
