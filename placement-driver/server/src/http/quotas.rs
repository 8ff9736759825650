//! The quotas of keyspaces. Sizes are in bytes, rates in request units per second, and null is no limit.
//!
//! | request | body or response |
//! |---|---|
//! | `GET /pd/api/v1/quotas` | `{quotas: [{keyspace, storage, storage_used, rate, rate_wanted}]}` |
//! | `PUT /pd/api/v1/quotas/KEYSPACE` | `{"storage": N, "rate": N}`, in which 0 removes a limit and an absent one stays |

use super::Http;
use super::forward::{HttpResult, json_or_error, parse_json};
use axum::Router;
use axum::extract::Path;
use axum::response::Response;
use axum::routing::{get, put};
use bytes::Bytes;
use serde_json::json;
use yadkv_access_server::Principal;
use yadkv_admin_api::Verbatim;
use yadkv_admin_api::keyspace::{self, QuotaBody, Quotas};
use yadkv_proto::accesspb::Quota;
use yadkv_proto::accesspb::change::Action;

pub(super) fn routes() -> Router<Http> {
    Router::new()
        .route(
            "/pd/api/v1/quotas",
            get(async |http: Http| json_or_error(list(http).await)),
        )
        .route("/pd/api/v1/quotas/{keyspace}", put(set))
}

async fn list(http: Http) -> HttpResult<Quotas> {
    // An operator may see this part of the policy.
    let http = Http {
        principal: Principal::own(),
        ..http
    };
    let access = http.access().await?;
    let names = http.keyspace_names().await?;
    let show = |quota: &Quota| {
        let usage = access
            .usage
            .iter()
            .find(|usage| usage.keyspace == quota.keyspace);
        Verbatim::from(keyspace::Quota {
            keyspace: names.get(&quota.keyspace).cloned(),
            storage: Some(quota.storage_bytes).filter(|limit| *limit != 0),
            storage_used: usage.map(|usage| usage.storage_bytes),
            rate: Some(quota.rate).filter(|limit| *limit != 0),
            rate_wanted: usage
                .filter(|_| quota.rate != 0)
                .map(|usage| usage.rate.round() as u64),
        })
    };
    let quotas = access.policy.iter().flat_map(|policy| &policy.quotas);
    Ok(Quotas {
        quotas: quotas.map(show).collect(),
    })
}

async fn set(http: Http, Path(name): Path<String>, body: Bytes) -> Response {
    let set = async {
        let QuotaBody { storage, rate } =
            parse_json(&body, r#"{"storage": 1073741824, "rate": 1000}"#)?;
        let keyspace = http.keyspace_id(&name).await?;
        let quotas = http.access().await?.policy.unwrap_or_default().quotas;
        let known = quotas
            .into_iter()
            .find(|quota| quota.keyspace == keyspace)
            .unwrap_or_default();
        let quota = Quota {
            keyspace,
            storage_bytes: storage.unwrap_or(known.storage_bytes),
            rate: rate.unwrap_or(known.rate),
        };
        http.change_access(Action::SetQuota(quota)).await?;
        Ok(json!({}))
    };
    json_or_error(set.await)
}
