//! Classifies HTTP routes and gRPC paths. An HTTP route needs the operator role to read and the admin
//! role to change anything, unless it is named here.

use crate::Requirement;

/// The gRPC services whose handlers authorize each request by its content.
const CHECKED_BY_HANDLER: [&str; 7] = [
    "tikvpb.Tikv",
    "yadkvpb.Operations",
    "feedpb.Feed",
    "watchpb.Watch",
    "pdpb.PD",
    "keyspacepb.Keyspace",
    "yadkvpb.Placement",
];

/// The endpoints of health probes and Prometheus, which are read-only and expose no user data.
const PROBES: [&str; 4] = ["/live", "/ready", "/health", "/metrics"];

/// The routes that TiKV's clients read to find PD's leader.
const DISCOVERY: [&str; 5] = [
    "/pd/api/v1/ping",
    "/pd/api/v1/members",
    "/pd/api/v1/leader",
    "/pd/api/v1/version",
    "/pd/api/v1/health",
];

/// Returns what a gRPC call needs before its handler runs, or `None` if the path is no gRPC method.
pub fn grpc(path: &str) -> Option<Requirement> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("yadkvpb.Transport", _)
        | ("yadkvpb.Operations", "Witness")
        | ("yadkvpb.Placement", "Announce")
        | ("pdpb.PD", "RegionHeartbeat") => Requirement::Node,
        ("yadkvpb.Operations", "Recover" | "RunTask") => Requirement::Admin,
        ("etcdserverpb.KV" | "etcdserverpb.Cluster", _) => Requirement::Certificate,
        ("grpc.health.v1.Health", _) => Requirement::Nothing,
        _ if CHECKED_BY_HANDLER.contains(&service) => Requirement::Nothing,
        // Clients fall back to older calls after `UNIMPLEMENTED`, but not after a refusal.
        _ if service.contains('.') => Requirement::Certificate,
        _ => return None,
    })
}

/// Returns what an HTTP request needs. `is_read` is true for `GET` and `HEAD`.
pub fn http(is_read: bool, path: &str) -> Requirement {
    match path {
        "/access" => Requirement::PolicyAdmin,
        _ if path.starts_with("/pd/api/v1/access") => Requirement::PolicyAdmin,
        _ if path.starts_with("/pd/api/v1/quotas") && !is_read => Requirement::PolicyAdmin,
        _ if !is_read || path.starts_with("/debug/") => Requirement::Admin,
        _ if PROBES.contains(&path) => Requirement::Nothing,
        _ if DISCOVERY.contains(&path) => Requirement::Certificate,
        _ => Requirement::Operator,
    }
}
