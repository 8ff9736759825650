//! `GET /pd/api/v1/find?keyspace=NAME&txn=false&key=TEXT` returns the `{region_id}` of a key.
//!
//! The key has the escapes of the command line. Without a keyspace, it belongs to API V1.

use super::forward::{HttpResult, json_response, text_error};
use super::parameters::{Parameters, invalid};
use super::{Http, error_response};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use serde_json::json;
use yadkv_proto::key::KeyRange;
use yadkv_proto::space::Space;
use yadkv_util::text::unescape_bytes;

pub(super) async fn show(http: Http, headers: HeaderMap, uri: Uri) -> Response {
    let from = match routing_key(&http, &uri).await {
        Ok(key) => KeyRange::new(key, Bytes::new()),
        Err(refusal) => return *refusal,
    };
    let find = || async {
        let regions = http.dispatcher.handle.regions(&from, 1).await?;
        Ok(match regions.first() {
            Some(entry) => json_response(json!({ "region_id": entry.region.id })),
            None => *text_error(StatusCode::NOT_FOUND, "the cluster has no regions yet"),
        })
    };
    let response = http
        .serve_or_forward(&headers, (Method::GET, uri, Bytes::new()), find)
        .await;
    response.unwrap_or_else(|error| error_response(&error))
}

async fn routing_key(http: &Http, uri: &Uri) -> HttpResult<Bytes> {
    // The regions of keys of the caller's choice would reveal the boundaries bit by bit.
    if http
        .dispatcher
        .gate
        .session(&http.principal)
        .is_restricted()
    {
        return Err(text_error(
            StatusCode::FORBIDDEN,
            "only an admin may look for a key",
        ));
    }
    let parameters = Parameters::of(uri);
    let key = unescape_bytes(parameters.bytes("key")?.unwrap_or_default()).map_err(|position| {
        invalid(&format!(
            "bad escape at byte {position}: use \\t \\n \\r \\\\ or \\xNN"
        ))
    })?;
    let txn = parameters.flag("txn")?;
    let keyspace = match parameters.one::<String>("keyspace")? {
        Some(name) => Some(http.keyspace_id(&name).await?),
        None => None,
    };
    Ok(Space { keyspace, txn }.routing_key(&key))
}
