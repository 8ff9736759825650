//! Access control in a running server, which PD and the stores share.
//!
//! Each server has one [`Gate`] with the current policy. A request first gets its [`Principal`], from the
//! connection's certificate, a token, or the node that has forwarded it. A [`Session`] then authorizes it by one
//! version of the policy, so a change reaches an open connection with its next request.
//!
//! Two guards apply even without a policy: [`cross_site`] refuses the requests of foreign web pages, and
//! [`loopback_only`] keeps some endpoints for clients on the server's host.

mod audit;
pub mod certificates;
pub mod cross_site;
mod gate;
pub mod held_back;
pub mod http;
pub mod loopback_only;
mod per_tenant;
mod principal;
mod refusals;
pub mod token;

pub use gate::{CannotEnforce, Gate, Session};
pub use per_tenant::PerTenant;
pub use principal::{FORWARDED_FOR, Principal};

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the wall clock in milliseconds since the Unix epoch.
pub fn now_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
