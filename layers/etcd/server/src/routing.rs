//! Decides from a request's path and headers which transport and method serve it.

use crate::admission::Admission;
use crate::call::Call;
use crate::method::Method;
use crate::metrics::Metrics;
use crate::{gateway, grpc, methods, probes};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use hyper::{Request, Response, StatusCode};
use rustc_hash::FxHashMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use yadkv_etcd_core::{Code, Error, Front};
use yadkv_fair::Reservation;
use yadkv_proto::overload;
use yadkv_tls::Caller;

/// The gateway's prefixes. Clients that were written for etcd 3.3 use the second.
const JSON_PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];

pub(crate) struct Routes {
    pub(crate) front: Front,
    admission: Admission,
    metrics: Metrics,
    stopping: CancellationToken,
    by_grpc_path: FxHashMap<&'static str, Arc<Method>>,
    by_json_path: FxHashMap<&'static str, Arc<Method>>,
}

impl Routes {
    pub(crate) fn new(
        front: Front,
        admission: Admission,
        metrics: Metrics,
        stopping: CancellationToken,
    ) -> Self {
        let mut by_grpc_path = FxHashMap::default();
        let mut by_json_path = FxHashMap::default();
        for method in methods::all().into_iter().map(Arc::new) {
            for path in method.json_paths {
                by_json_path.insert(*path, method.clone());
            }
            by_grpc_path.insert(method.path, method);
        }
        Self {
            front,
            admission,
            metrics,
            stopping,
            by_grpc_path,
            by_json_path,
        }
    }

    pub(crate) async fn serve(
        &self,
        caller: &Caller,
        reservation: Reservation,
        request: Request<Incoming>,
    ) -> Response<Body> {
        let headers = request.headers();
        // Any page that an operator opens could otherwise use a front that their browser reaches. Every call is a `POST`,
        // which a browser always sends with this header.
        if headers.contains_key(ORIGIN) {
            let reason =
                "yadkv: a front refuses requests from web pages, which have an Origin header";
            return gateway::refusal(&Error::relayed(Code::PERMISSION_DENIED, reason));
        }
        let is_true = |name| headers.get(name).is_some_and(|value| value == "true");
        let timeout = headers.get(overload::TIMEOUT_HEADER);
        let call = Call {
            front: &self.front,
            stopping: &self.stopping,
            admission: &self.admission,
            metrics: &self.metrics,
            caller,
            reservation,
            token: headers.get("token").or(headers.get(AUTHORIZATION)).cloned(),
            requires_leader: is_true("hasleader") || is_true("grpc-metadata-hasleader"),
            timeout: timeout.and_then(|header| overload::parse_timeout(header.as_bytes())),
        };
        let kind = headers.get(CONTENT_TYPE);
        if kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            self.serve_grpc(&call, request).await
        } else {
            self.serve_http(&call, request).await
        }
    }

    async fn serve_grpc(&self, call: &Call<'_>, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        if let Some(method) = self.by_grpc_path.get(path) {
            return grpc::serve(call, method, request).await;
        }
        let unknown = Error::Unimplemented(
            "yadkv: this port serves only etcd's API, which has no such call: TiKV's clients connect to PD",
        );
        grpc::refusal(methods::unimplemented(path).unwrap_or(unknown))
    }

    async fn serve_http(&self, call: &Call<'_>, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path();
        let below_prefix = JSON_PREFIXES.iter().find_map(|one| path.strip_prefix(one));
        let Some(name) = below_prefix else {
            let probed = probes::serve(&self.front, &self.metrics, request.uri()).await;
            let not_found = || probes::text(StatusCode::NOT_FOUND, "404 page not found\n".into());
            return probed.unwrap_or_else(not_found);
        };
        let Some(method) = self.by_json_path.get(name) else {
            let unknown = Error::relayed(Code::NOT_FOUND, "Not Found");
            return gateway::refusal(&methods::unimplemented(path).unwrap_or(unknown));
        };
        if request.method() != hyper::Method::POST {
            return gateway::refusal(&Error::Unimplemented("Method Not Allowed"));
        }
        gateway::serve(call, method, request).await
    }
}
