//! Process-level HTTP endpoints, served on a store's status port and on PD's port.
//!
//! | endpoint | purpose |
//! |---|---|
//! | `GET /log` | Returns the log filter as `{"filter": "info,…"}`, in the syntax of `YADKV_LOG`. |
//! | `PUT /log` | Sets the filter, in the same format, until the process restarts. An invalid filter gets 400 with the reason. |
//! | `GET /debug/pprof/…` | Collects a profile; see [`profile`]. |

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use std::sync::Arc;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::reload::Handle;
use yadkv_access_server::loopback_only::LocalOnly;
use yadkv_admin_api::server::FilterBody;
use yadkv_process::profile;

/// The request size limit, ample for a filter that names every module.
const FILTER_BYTES_MAX: usize = 4096;

/// A handle for reading and replacing the process's log filter. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LogFilter(Arc<dyn Filter>);

trait Filter: Send + Sync {
    fn show(&self) -> Result<String, String>;
    fn set(&self, filter: EnvFilter) -> Result<(), String>;
}

impl<S: Send + Sync> Filter for Handle<EnvFilter, S> {
    fn show(&self) -> Result<String, String> {
        self.with_current(EnvFilter::to_string)
            .map_err(|error| error.to_string())
    }

    fn set(&self, filter: EnvFilter) -> Result<(), String> {
        self.reload(filter).map_err(|error| error.to_string())
    }
}

impl LogFilter {
    pub(crate) fn new<S: Send + Sync + 'static>(handle: Handle<EnvFilter, S>) -> Self {
        Self(Arc::new(handle))
    }
}

/// Returns the routes. `local_only` restricts access to the expensive ones.
pub(crate) fn routes(log: LogFilter, local_only: LocalOnly) -> Router {
    let routes = Router::new()
        .route("/log", get(show).put(set))
        .layer(DefaultBodyLimit::max(FILTER_BYTES_MAX))
        .with_state(log);
    routes.merge(local_only.guard(profile::routes()))
}

type FilterResponse = Result<Json<FilterBody>, (StatusCode, String)>;

async fn show(State(log): State<LogFilter>) -> FilterResponse {
    let shown = log.0.show();
    let filter = shown.map_err(|reason| (StatusCode::INTERNAL_SERVER_ERROR, reason))?;
    Ok(Json(FilterBody { filter }))
}

async fn set(State(log): State<LogFilter>, request: String) -> FilterResponse {
    let refused = |error: &dyn std::fmt::Display| {
        let example = r#"for example {"filter": "info,yadkv_storage_core=debug"}"#;
        (StatusCode::BAD_REQUEST, format!("{error}: {example}\n"))
    };
    let request: FilterBody = serde_json::from_str(&request).map_err(|error| refused(&error))?;
    let filter = EnvFilter::try_new(&request.filter).map_err(|error| refused(&error))?;
    let set = log.0.set(filter);
    set.map_err(|reason| (StatusCode::INTERNAL_SERVER_ERROR, reason))?;
    tracing::info!(filter = request.filter, "log filter changed");
    show(State(log)).await
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use tracing_subscriber::{Registry, reload};

    #[tokio::test]
    async fn log_filter_is_read_set_and_validated() {
        let (layer, handle) = reload::Layer::<_, Registry>::new(EnvFilter::new("info"));
        let log = LogFilter::new(handle);
        let shown = async || show(State(log.clone())).await.unwrap().0.filter;
        let put = async |body: &str| set(State(log.clone()), body.into()).await;
        assert_eq!(shown().await, "info");
        let taken = put(r#"{"filter": "warn,yadkv=debug"}"#).await.unwrap();
        assert!(taken.filter.contains("yadkv=debug"));
        for bad in [
            "info",
            "{}",
            r#"{"filter": "info,=x="}"#,
            r#"{"level": "info"}"#,
        ] {
            let (code, reason) = put(bad).await.unwrap_err();
            assert_eq!(code, StatusCode::BAD_REQUEST, "{bad}");
            assert!(reason.contains("for example"), "{reason}");
        }
        assert!(shown().await.contains("yadkv=debug"));
        drop(layer);
        assert!(show(State(log)).await.is_err(), "the subscriber is gone");
    }
}
