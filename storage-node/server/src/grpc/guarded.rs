//! The checks that every call of the gRPC port must pass: the cross-site check
//! (`yadkv_access_server::cross_site`), and the role that its path needs.
//!
//! With TLS a browser speaks HTTP/2 to this port, and may attach the client certificate that the
//! operator imported for the console.

use super::{Call, Service};
use tonic::Status;
use yadkv_access::{Requirement, routes};
use yadkv_access_server::cross_site::Guard;
use yadkv_access_server::{Gate, Principal};

/// A connection's service, which receives only the calls that pass.
#[derive(Clone)]
pub struct Guarded<S> {
    pub service: S,
    pub guard: Guard,
    pub gate: Gate,
    pub principal: Principal,
}

impl<S> Guarded<S> {
    fn authorize(&self, path: &str) -> Result<(), String> {
        match routes::grpc(path).unwrap_or(Requirement::Client) {
            Requirement::Nothing => Ok(()),
            need => self
                .gate
                .session(&self.principal)
                .require(path.rsplit('/').next().unwrap_or_default(), need),
        }
    }
}

impl<S: Service> Service for Guarded<S> {
    fn accept(&self, mut call: Call) -> Option<impl Future<Output = ()> + Send> {
        if let Err(rejection) = self.guard.check_grpc(&call.request) {
            let mut response = Status::permission_denied(rejection.to_string()).into_http::<()>();
            // The caller is probably not a gRPC client, and would take status 200 for success.
            *response.status_mut() = rejection.status();
            // An error means that the client has gone.
            let _ = call.respond.send_response(response, true);
            return None;
        }
        if let Err(reason) = self.authorize(call.path()) {
            call.reject(Status::permission_denied(reason));
            return None;
        }
        self.service.accept(call)
    }
}
