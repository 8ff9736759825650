//! The API V2 keyspace endpoints, compatible with TiKV's PD.
//!
//! | request | body or response |
//! |---|---|
//! | `GET /pd/api/v2/keyspaces?page_token=&limit=` | `{keyspaces: [{id, name, state, created_at, state_changed_at}], next_page_token}`, in Unix seconds |
//! | `POST /pd/api/v2/keyspaces` | `{"name": "…"}`; returns the keyspace once clients can use it |
//! | `GET /pd/api/v2/keyspaces/NAME`, `/id/ID` | one keyspace |
//! | `DELETE /pd/api/v2/keyspaces/NAME` | deletes a keyspace that is not enabled, with its keys; returns `{id, name}` |
//! | `PUT /pd/api/v2/keyspaces/NAME/state` | `{"state": "DISABLED"}`, or `ENABLED`, `ARCHIVED`, `TOMBSTONE`; returns the keyspace |
//!
//! An invalid request gets status 400, and an unknown keyspace 404.

use super::forward::{HttpResult, json_or_error, json_response, parse_json, text_error};
use super::parameters::{Parameters, invalid};
use super::{Http, parse_id};
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use std::collections::BTreeMap;
use yadkv_admin_api::keyspace::{self as api, CreateBody, DeletedKeyspace, Keyspaces, StateBody};
use yadkv_proto::keyspacepb::get_all_keyspaces_request::StartKeyspace;
use yadkv_proto::keyspacepb::keyspace_meta::Keyspace;
use yadkv_proto::keyspacepb::update_keyspace_state_request::Keyspace as Wanted;
use yadkv_proto::keyspacepb::{
    GetAllKeyspacesRequest, GetAllKeyspacesResponse, KeyspaceMeta, KeyspaceState,
    LookupKeyspaceRequest, LookupKeyspaceResponse, UpdateKeyspaceStateRequest,
    UpdateKeyspaceStateResponse,
};
use yadkv_proto::pdpb::ResponseHeader;
use yadkv_proto::yadkvpb::{
    DeleteKeyspaceRequest, DeleteKeyspaceResponse, MakeKeyspaceRequest, MakeKeyspaceResponse,
};

pub(super) async fn list(http: Http, uri: Uri) -> Response {
    let page = async {
        let parameters = Parameters::of(&uri);
        let start = parameters.one("page_token")?;
        let limit = parameters.one::<u32>("limit")?.filter(|limit| *limit > 0);
        let mut keyspaces = http
            .keyspaces_from(
                start.unwrap_or(0),
                limit.map_or(0, |limit| limit.saturating_add(1)),
            )
            .await?;
        let is_longer = limit.is_some_and(|limit| keyspaces.len() > limit as usize);
        let next = keyspaces
            .pop_if(|_| is_longer)
            .map(|next| keyspace_id(&next).to_string());
        Ok(Keyspaces {
            keyspaces: keyspaces.iter().map(|one| show(one).into()).collect(),
            next_page_token: next.unwrap_or_default(),
        })
    };
    json_or_error(page.await)
}

pub(super) async fn by_id(http: Http, Path(id): Path<String>) -> Response {
    json_or_error(
        async {
            Ok(show(
                &http.keyspace_with_id(parse_id("keyspace", &id)?).await?.1,
            ))
        }
        .await,
    )
}

pub(super) async fn one(http: Http, Path(name): Path<String>) -> Response {
    let found = http.keyspace(name).await;
    let entry = found.map(|keyspace| json_response(show(&keyspace)));
    entry.unwrap_or_else(|page| *page)
}

pub(super) async fn create(http: Http, body: Bytes) -> Response {
    let made = async {
        let CreateBody { name, config } = parse_json(&body, r#"{"name": "tenant"}"#)?;
        if config.is_some_and(|config| !config.is_empty()) {
            return Err(invalid(
                "a keyspace has no config: leave it out, and see `yadkv ctl keyspace quota` for limits",
            ));
        }
        let header = http.header();
        let response: MakeKeyspaceResponse =
            http.call(MakeKeyspaceRequest { header, name }).await?;
        shown(response.header, response.keyspace)
    };
    made.await.unwrap_or_else(|page| *page)
}

pub(super) async fn set_state(http: Http, Path(name): Path<String>, body: Bytes) -> Response {
    let set = async {
        let StateBody { state } = parse_json(&body, r#"{"state": "DISABLED"}"#)?;
        let Some(state) = KeyspaceState::from_str_name(&state.to_ascii_uppercase()) else {
            let reason = format!(
                "unknown keyspace state {state:?}: use ENABLED, DISABLED, ARCHIVED or TOMBSTONE"
            );
            return Err(text_error(StatusCode::BAD_REQUEST, &reason));
        };
        let keyspace = http.keyspace(name).await?;
        let response: UpdateKeyspaceStateResponse = http
            .call(UpdateKeyspaceStateRequest {
                header: http.header(),
                state: state as i32,
                keyspace: Some(Wanted::Id(keyspace_id(&keyspace))),
            })
            .await?;
        shown(response.header, response.keyspace)
    };
    set.await.unwrap_or_else(|page| *page)
}

pub(super) async fn delete(http: Http, Path(name): Path<String>) -> Response {
    let deleted = async {
        let id = http.keyspace_id(&name).await?;
        let _: DeleteKeyspaceResponse = http
            .call(DeleteKeyspaceRequest {
                header: http.header(),
                id,
            })
            .await?;
        Ok(DeletedKeyspace { id, name })
    };
    json_or_error(deleted.await)
}

impl Http {
    pub(super) async fn keyspace_id(&self, name: &str) -> HttpResult<u32> {
        Ok(keyspace_id(&self.keyspace(name.to_owned()).await?))
    }

    /// Returns the names of the keyspaces by id.
    pub(super) async fn keyspace_names(&self) -> HttpResult<BTreeMap<u32, String>> {
        let all = self.keyspaces_from(0, 0).await?;
        Ok(all
            .into_iter()
            .map(|one| (keyspace_id(&one), one.name))
            .collect())
    }

    pub(super) async fn keyspace_with_id(&self, id: u64) -> HttpResult<(u32, KeyspaceMeta)> {
        let next = self
            .keyspaces_from(u32::try_from(id).unwrap_or(u32::MAX), 1)
            .await?
            .pop();
        let found = next
            .map(|one| (keyspace_id(&one), one))
            .filter(|(own, _)| u64::from(*own) == id);
        found
            .ok_or_else(|| text_error(StatusCode::NOT_FOUND, &format!("there is no keyspace {id}")))
    }

    /// Returns the keyspaces from an id on. The limit 0 means all.
    async fn keyspaces_from(&self, id: u32, limit: u32) -> HttpResult<Vec<KeyspaceMeta>> {
        let request = GetAllKeyspacesRequest {
            header: self.header(),
            start_keyspace: Some(StartKeyspace::StartId(id)),
            limit,
            namespace: None,
        };
        Ok(self
            .call::<_, GetAllKeyspacesResponse>(request)
            .await?
            .keyspaces)
    }

    async fn keyspace(&self, name: String) -> HttpResult<KeyspaceMeta> {
        let reason = format!("there is no keyspace {name:?}");
        let header = self.header();
        let found: LookupKeyspaceResponse =
            self.call(LookupKeyspaceRequest { header, name }).await?;
        let mut found = found.keyspaces.into_iter();
        found
            .next()
            .ok_or_else(|| text_error(StatusCode::NOT_FOUND, &reason))
    }
}

/// Converts a gRPC response into the keyspace or an HTTP error.
fn shown(header: Option<ResponseHeader>, keyspace: Option<KeyspaceMeta>) -> HttpResult<Response> {
    let error = header.and_then(|header| header.error);
    match (error, keyspace) {
        (None, Some(keyspace)) => Ok(json_response(show(&keyspace))),
        (None, None) => Err(text_error(
            StatusCode::NOT_FOUND,
            "there is no such keyspace",
        )),
        (Some(error), _) => Err(text_error(StatusCode::BAD_REQUEST, &error.message)),
    }
}

fn keyspace_id(keyspace: &KeyspaceMeta) -> u32 {
    match keyspace.keyspace {
        Some(Keyspace::Id(id)) => id,
        _ => 0,
    }
}

fn show(keyspace: &KeyspaceMeta) -> api::Keyspace {
    api::Keyspace {
        id: keyspace_id(keyspace),
        name: keyspace.name.clone(),
        state: keyspace.state().as_str_name().into(),
        created_at: keyspace.created_at,
        state_changed_at: keyspace.state_changed_at,
    }
}
