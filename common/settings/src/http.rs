//! The `/config` HTTP endpoint, which `yadkv ctl config` uses.
//!
//! `GET` returns the effective settings. `PUT` and `POST` change them atomically, given a JSON
//! object or `NAME=VALUE` pairs separated by newlines or `&`. A change fails without effect with
//! 400 if it is invalid, 403 if the server's guard refuses the client, and 503 if the server is
//! busy.

use crate::live::{ChangeError, Live};
use crate::parse::Assignment;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use yadkv_admin_api::server::{Setting, Settings};

/// The request size limit, which is far above the size of all settings.
const BODY_BYTES_MAX: usize = 16 << 10;

type Answer = Result<Json<Value>, (StatusCode, String)>;

/// Returns the endpoint's routes. `guard` wraps the routes that change settings, but not the one
/// that reads them.
pub fn routes<C, S>(
    live: Arc<Live<C>>,
    guard: impl FnOnce(Router<Arc<Live<C>>>) -> Router<Arc<Live<C>>>,
) -> Router<S>
where
    C: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    S: Clone + Send + Sync + 'static,
{
    let changes = Router::new()
        .route("/config", put(change::<C>).post(change::<C>))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX));
    guard(changes)
        .route("/config", get(show::<C>))
        .with_state(live)
}

async fn show<C>(State(live): State<Arc<Live<C>>>) -> Answer
where
    C: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let rows = live.show();
    let rows = rows.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    Ok(response(rows, None))
}

async fn change<C>(State(live): State<Arc<Live<C>>>, body: String) -> Answer
where
    C: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let wanted = settings(&body).map_err(|reason| (StatusCode::BAD_REQUEST, reason + "\n"))?;
    let changing = async move {
        let lasts = live.change(&wanted).await?;
        let rows = live.show().unwrap_or_default();
        let is_wanted = |row: &Setting| wanted.iter().any(|one| one.name == row.name);
        let rows: Vec<Setting> = rows.into_iter().filter(is_wanted).collect();
        for row in &rows {
            tracing::info!(name = row.name, value = %row.value, "a setting has changed");
        }
        Ok((rows, lasts))
    };
    // A separate task completes the change even if the client disconnects.
    let changed = tokio::spawn(changing).await;
    let changed =
        changed.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))?;
    let (rows, lasts) = changed.map_err(|refusal: ChangeError| {
        let code = match refusal {
            ChangeError::Busy(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        (code, format!("{refusal}\n"))
    })?;
    Ok(response(rows, Some(lasts)))
}

fn response(rows: Vec<Setting>, lasts: Option<&str>) -> Json<Value> {
    Json(json!(Settings {
        settings: rows.into_iter().map(Into::into).collect(),
        lasts: lasts.map(str::to_owned),
    }))
}

/// Parses a request body.
fn settings(body: &str) -> Result<Vec<Assignment>, String> {
    let body = body.trim();
    let wanted: Vec<Assignment> = if body.starts_with('{') {
        let table: toml::Table = serde_json::from_str(body).map_err(|error| error.to_string())?;
        let written = |(name, value)| Assignment { name, value };
        table.into_iter().map(written).collect()
    } else {
        body.split(['\n', '&'])
            .filter(|part| !part.trim().is_empty())
            .map(|part| Assignment::parse(part).map_err(|error| error.to_string()))
            .collect::<Result<_, _>>()?
    };
    if wanted.is_empty() {
        Err("no setting is given: NAME=VALUE, or {\"NAME\": VALUE}".into())
    } else {
        Ok(wanted)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::live::tests::{accept_all, live};
    use axum::body::{Body, to_bytes};
    use axum::extract::ConnectInfo;
    use axum::http::{Method, Request};
    use axum::middleware::map_request;
    use std::net::SocketAddr;
    use tower::ServiceExt;

    async fn ask(app: &Router, method: Method, from: [u8; 4], body: &str) -> (u16, String) {
        let mut request = Request::builder()
            .method(method)
            .uri("/config")
            .body(Body::from(body.to_owned()))
            .unwrap();
        let address = ConnectInfo(SocketAddr::from((from, 1)));
        request.extensions_mut().insert(address);
        let answer = app.clone().oneshot(request).await.unwrap();
        let code = answer.status().as_u16();
        let body = to_bytes(answer.into_body(), usize::MAX).await.unwrap();
        (code, String::from_utf8(body.into()).unwrap())
    }

    async fn refuse_remote_clients(
        ConnectInfo(client): ConnectInfo<SocketAddr>,
        request: Request<Body>,
    ) -> Result<Request<Body>, StatusCode> {
        if client.ip().is_loopback() {
            Ok(request)
        } else {
            Err(StatusCode::FORBIDDEN)
        }
    }

    #[tokio::test]
    async fn any_client_reads_but_only_a_local_one_writes() {
        let app: Router = routes(Arc::new(live(accept_all())), |changes| {
            changes.route_layer(map_request(refuse_remote_clients))
        });
        let (here, away) = ([127, 0, 0, 1], [10, 0, 0, 1]);
        let (code, shown) = ask(&app, Method::GET, away, "").await;
        assert_eq!(code, 200);
        assert!(shown.contains(r#"{"name":"region.lag","online":true,"start":null,"value":0}"#));
        let (code, reason) = ask(&app, Method::PUT, away, "region.lag=1").await;
        assert_eq!(code, 403, "{reason}");
        for (body, lag) in [
            (r#"{"region.lag": 7, "region.log": "7"}"#, "400"),
            (r#"{"region.lag": 7, "region.log": 7}"#, "7"),
            ("region.lag=8&region.log=8", "8"),
            ("region.lag=9\nregion.log=9\n", "9"),
            ("region.lag=1", "400"),
            ("region.lag", "400"),
            ("lag=1", "400"),
            ("{", "400"),
            ("", "400"),
            (r#"{"region.lag": [1]}"#, "400"),
            (r#"{"region.lag": null}"#, "400"),
        ] {
            let (code, response) = ask(&app, Method::PUT, here, body).await;
            if lag == "400" {
                assert_eq!(code, 400, "{body}: {response}");
                continue;
            }
            assert_eq!(code, 200, "{body}: {response}");
            assert!(
                response.contains(&format!(r#""value":{lag}"#)),
                "{response}"
            );
            assert!(
                response.contains("add it to the configuration file"),
                "{response}"
            );
        }
        let (_, shown) = ask(&app, Method::GET, here, "").await;
        assert!(shown.contains(r#""start":0,"value":9"#), "{shown}");
        let large = "x".repeat(BODY_BYTES_MAX + 1);
        assert_eq!(ask(&app, Method::POST, here, &large).await.0, 413);
    }
}
