//! Keeps foreign keys out of the responses to a tenant.

use super::region_error;
use super::responder::{Caller, Kind};
use yadkv_access::{Rights, Tenant, responses};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb;

/// A closure that gets the response to a tenant's request.
pub struct TenantCaller<F> {
    pub tenant: Option<Tenant>,
    pub respond: F,
}

impl<F: FnOnce(StoreResponse) + Send> Caller for TenantCaller<F> {
    fn respond(self: Box<Self>, response: StoreResponse) {
        (self.respond)(response);
    }

    fn tenant(&self) -> Option<&Tenant> {
        self.tenant.as_ref()
    }
}

/// Returns the error for a request that another principal's lock keeps from running.
pub fn foreign_lock() -> errorpb::Error {
    region_error::busy("a transaction of another principal holds a lock")
}

/// Returns a region error without foreign boundaries. The client asks PD for the route instead.
pub fn conceal_region(rights: &Rights, region: u64, error: errorpb::Error) -> errorpb::Error {
    if responses::reveals_region(rights, &error) {
        region_error::region_not_found(region)
    } else {
        error
    }
}

/// Returns the response that a tenant may see.
pub fn conceal(
    rights: &Rights,
    kind: Kind,
    region: u64,
    mut response: StoreResponse,
) -> StoreResponse {
    if let Some(error) = response.region_error() {
        return kind.rejected(conceal_region(rights, region, error.clone()));
    }
    // A response that describes a lock means that the command has not taken effect, so the client may retry.
    if responses::reveals_lock(rights, &response) {
        return kind.rejected(foreign_lock());
    }
    responses::remove_foreign_waits(rights, &mut response);
    response
}
