//! Restricts endpoints that change a server or are expensive to loopback clients.
//!
//! A client with an unknown address counts as remote. A request with an `Origin` header comes from
//! a web page and is always rejected. Behind a local proxy, every client appears to be local.

use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use std::net::SocketAddr;

#[derive(Clone, Copy, Debug)]
pub struct LocalOnly {
    /// Allows remote clients too.
    pub open: bool,
    /// The setting that controls `open`, for error messages.
    pub setting: &'static str,
}

impl LocalOnly {
    /// Applies the restriction to routes, which need the client's address as
    /// `ConnectInfo<SocketAddr>`.
    pub fn guard<S: Clone + Send + Sync + 'static>(self, routes: Router<S>) -> Router<S> {
        routes.route_layer(middleware::from_fn_with_state(self, check))
    }

    /// Checks one request, for a route on which only some are restricted.
    pub fn authorize(self, request: &Request) -> Result<(), String> {
        if request.headers().contains_key(header::ORIGIN) {
            return Err("web pages may not use this endpoint\n".into());
        }
        let caller = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let local_only = caller.is_some_and(|caller| caller.0.ip().to_canonical().is_loopback());
        if self.open || local_only {
            Ok(())
        } else {
            Err(format!(
                "this endpoint accepts only loopback clients: call it on the server's host, or set {} = true\n",
                self.setting
            ))
        }
    }
}

async fn check(State(local_only): State<LocalOnly>, request: Request, next: Next) -> Response {
    match local_only.authorize(&request) {
        Ok(()) => next.run(request).await,
        Err(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use axum::body::Body;
    use axum::routing::get;
    use tower::ServiceExt;

    fn request(from: Option<&str>, origin: bool) -> Request {
        let mut request = Request::new(Body::empty());
        if let Some(from) = from {
            let address = ConnectInfo(SocketAddr::new(from.parse().unwrap(), 1));
            request.extensions_mut().insert(address);
        }
        if origin {
            let site = "http://evil.example".parse().unwrap();
            request.headers_mut().insert(header::ORIGIN, site);
        }
        request
    }

    #[test]
    fn only_loopback_clients_are_local() {
        let setting = "pd.open_pages";
        let (local_only, open) = ([false, true])
            .map(|open| LocalOnly { open, setting })
            .into();
        for (from, origin, is_local) in [
            (Some("127.0.0.1"), false, true),
            (Some("127.3.2.1"), false, true),
            (Some("::1"), false, true),
            (Some("::ffff:127.0.0.1"), false, true),
            (Some("127.0.0.1"), true, false),
            (Some("10.0.0.1"), false, false),
            (Some("::ffff:10.0.0.1"), false, false),
            (None, false, false),
        ] {
            let request = request(from, origin);
            assert_eq!(
                LocalOnly::authorize(local_only, &request).is_ok(),
                is_local,
                "{from:?}"
            );
            assert_eq!(
                LocalOnly::authorize(open, &request).is_ok(),
                !origin,
                "{from:?}"
            );
        }
        let refusal = local_only
            .authorize(&request(Some("10.0.0.1"), false))
            .unwrap_err();
        assert!(refusal.contains("set pd.open_pages = true"), "{refusal}");
    }

    #[tokio::test]
    async fn a_guarded_route_refuses_remote_clients() {
        let local_only = LocalOnly {
            open: false,
            setting: "pd.open_pages",
        };
        let routes = local_only.guard(Router::new().route("/", get(async || "served")));
        for (from, status) in [
            ("127.0.0.1", StatusCode::OK),
            ("10.0.0.1", StatusCode::FORBIDDEN),
        ] {
            let response = routes.clone().oneshot(request(Some(from), false)).await;
            assert_eq!(response.unwrap().status(), status, "{from}");
        }
    }
}
