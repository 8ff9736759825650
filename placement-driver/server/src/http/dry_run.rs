//! Endpoints that predict the moves of a command without making it.
//!
//! | request | predicts |
//! |---|---|
//! | `GET /pd/api/v1/store/STORE/dry-run` | draining or removing the store |
//! | `POST /pd/api/v1/rules/NAME/dry-run` | setting the rule in the body |
//!
//! They have their own paths, because a misspelt parameter would be ignored, and the command executed. A command that PD
//! would refuse gets status 400 with the same reason.

use super::forward::json_response;
use super::{Http, error_response, parse_id, rules};
use axum::extract::Path;
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use bytes::Bytes;
use yadkv_admin_api::balance::{self as api, Receiver, StuckRegion};
use yadkv_placement_core::RequestError;
use yadkv_placement_core::schedule::dry_run::{Command, DryRun};
use yadkv_proto::id::StoreId;

pub(super) async fn store(
    http: Http,
    Path(store): Path<String>,
    headers: HeaderMap,
    uri: Uri,
) -> Response {
    match parse_id("store", &store) {
        Ok(id) => {
            let command = Command::EmptyStore(StoreId(id));
            run(&http, command, &headers, (Method::GET, uri, Bytes::new())).await
        }
        Err(error) => *error,
    }
}

pub(super) async fn rule(
    http: Http,
    Path(name): Path<String>,
    headers: HeaderMap,
    uri: Uri,
    body: Bytes,
) -> Response {
    match rules::parse(name, &body) {
        Ok(request) => {
            let command = Command::SetRule {
                rule: request.rule.unwrap_or_default(),
                anyway: request.anyway,
            };
            run(&http, command, &headers, (Method::POST, uri, body)).await
        }
        Err(error) => *error,
    }
}

async fn run(
    http: &Http,
    command: Command,
    headers: &HeaderMap,
    request: (Method, Uri, Bytes),
) -> Response {
    let ask = || async {
        let run = http.dispatcher.handle.dry_run(command.clone()).await?;
        match &run.refusal {
            Some(reason) => Err(RequestError::Invalid(reason.clone())),
            None => Ok(json_response(show(&run))),
        }
    };
    let response = http.serve_or_forward(headers, request, ask).await;
    response.unwrap_or_else(|error| error_response(&error))
}

fn show(run: &DryRun) -> api::DryRun {
    let receivers = run.received.iter().map(|(store, replicas)| Receiver {
        store_id: store.0,
        replicas: replicas.count,
        bytes: replicas.bytes,
    });
    let blocked = run.blocked.iter().map(|(region, reason)| StuckRegion {
        region_id: region.0,
        reason: reason.clone(),
    });
    api::DryRun {
        replicas: run.received.values().map(|replicas| replicas.count).sum(),
        bytes: run.received.values().map(|replicas| replicas.bytes).sum(),
        unmeasured_replicas: run.unmeasured,
        removed_replicas: run.removed,
        receivers: receivers.collect(),
        blocked_count: run.blocked_count,
        blocked: blocked.collect(),
    }
}
