//! The cross-site check of the gRPC port (`yadkv_settings::cross_site`).
//!
//! With TLS a browser speaks HTTP/2 to this port, and may attach the client certificate that the
//! operator imported for the console.

use super::{Call, Service};
use tonic::Status;
use yadkv_settings::cross_site::Guard;

/// A service that receives only the calls that the guard admits.
#[derive(Clone)]
pub struct Guarded<S> {
    service: S,
    guard: Guard,
}

impl<S> Guarded<S> {
    pub fn new(service: S, guard: Guard) -> Self {
        Self { service, guard }
    }
}

impl<S: Service> Service for Guarded<S> {
    fn accept(&self, mut call: Call) -> Option<impl Future<Output = ()> + Send> {
        let Err(rejection) = self.guard.check_grpc(&call.request) else {
            return self.service.accept(call);
        };
        let mut response = Status::permission_denied(rejection.to_string()).into_http::<()>();
        // The caller is probably not a gRPC client, and would take status 200 for success.
        *response.status_mut() = rejection.status();
        // An error means that the client has gone.
        let _ = call.respond.send_response(response, true);
        None
    }
}
