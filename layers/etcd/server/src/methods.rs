//! The calls that a front serves.

use crate::method::{Method, Response, Responses, erase};
use crate::passwords::Argon2Passwords;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use yadkv_etcd_core::proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, WatchResponse,
};
use yadkv_etcd_core::{Error, Front, Result};

/// The call with which followers send commands to the leader, and poll it for batches.
pub(crate) const FORWARD: &str = "/yadkv.etcd.Front/Forward";
/// The keep-alives of one stream that wait for the leader together. The stream then stops reading.
const KEEP_ALIVES_MAX: usize = 1024;

/// Declares a unary call that a method of the front serves.
macro_rules! unary {
    ($path:literal, $method:ident $(, $passwords:ident)?) => {
        Method::unary($path, |front: Front, request| async move {
            front.$method(request $(, &$passwords(front.client().clone()))?).await
        })
    };
}

pub(crate) fn all() -> Vec<Method> {
    [keys(), leases(), coordination(), users(), administration()]
        .into_iter()
        .flatten()
        .collect()
}

/// Explains why a path of gRPC or of the gateway has no call, if etcd has one there.
pub(crate) fn unimplemented(path: &str) -> Option<Error> {
    let path = path.to_ascii_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| path.contains(word));
    let reason = if has(&["/etcdserverpb.cluster/", "/cluster/member/"]) {
        "yadkv: member changes are not implemented: a front joins by starting, and leaves by stopping"
    } else if has(&["maintenance/moveleader", "maintenance/transfer-leadership"]) {
        "yadkv: moving the leader is not implemented: a front hands over when it stops"
    } else if has(&["maintenance/hash", "maintenance/downgrade"]) {
        "yadkv: hashes and downgrades are not implemented, because a front has no data of its own"
    } else {
        return None;
    };
    Some(Error::Unimplemented(reason))
}

fn keys() -> Vec<Method> {
    vec![
        unary!("/etcdserverpb.KV/Range", range).json(&["kv/range"]),
        unary!("/etcdserverpb.KV/Put", put).json(&["kv/put"]),
        unary!("/etcdserverpb.KV/DeleteRange", delete_range).json(&["kv/deleterange"]),
        unary!("/etcdserverpb.KV/Txn", txn).json(&["kv/txn"]),
        unary!("/etcdserverpb.KV/Compact", compact).json(&["kv/compaction"]),
        Method::streaming(
            "/etcdserverpb.KV/RangeStream",
            |front, request| async move { front.range_stream(request).await },
        ),
        Method::duplex::<_, WatchResponse>("/etcdserverpb.Watch/Watch", |front, requests| {
            front.watch(requests).map_ok(Response::of_watch).boxed()
        })
        .json(&["watch"]),
    ]
}

fn leases() -> Vec<Method> {
    vec![
        unary!("/etcdserverpb.Lease/LeaseGrant", lease_grant).json(&["lease/grant"]),
        unary!("/etcdserverpb.Lease/LeaseRevoke", lease_revoke)
            .json(&["lease/revoke", "kv/lease/revoke"]),
        unary!("/etcdserverpb.Lease/LeaseTimeToLive", lease_time_to_live)
            .json(&["lease/timetolive", "kv/lease/timetolive"]),
        unary!("/etcdserverpb.Lease/LeaseLeases", lease_leases)
            .json(&["lease/leases", "kv/lease/leases"]),
        Method::duplex::<_, LeaseKeepAliveResponse>(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            keep_alive,
        )
        .json(&["lease/keepalive"]),
    ]
}

fn keep_alive(
    front: Front,
    requests: BoxStream<'static, Result<LeaseKeepAliveRequest>>,
) -> Responses {
    let renewals = requests.map_ok(move |request| {
        let front = front.clone();
        async move { Ok(front.lease_keep_alive(request).await?.response) }
    });
    renewals.try_buffered(KEEP_ALIVES_MAX).map_ok(erase).boxed()
}

fn coordination() -> Vec<Method> {
    vec![
        unary!("/v3lockpb.Lock/Lock", lock)
            .json(&["lock/lock"])
            .open_ended(),
        unary!("/v3lockpb.Lock/Unlock", unlock).json(&["lock/unlock"]),
        unary!("/v3electionpb.Election/Campaign", campaign)
            .json(&["election/campaign"])
            .open_ended(),
        unary!("/v3electionpb.Election/Proclaim", proclaim).json(&["election/proclaim"]),
        unary!("/v3electionpb.Election/Leader", election_leader).json(&["election/leader"]),
        unary!("/v3electionpb.Election/Resign", resign_election).json(&["election/resign"]),
        Method::streaming(
            "/v3electionpb.Election/Observe",
            |front, request| async move { Ok(front.observe(request)) },
        )
        .json(&["election/observe"]),
    ]
}

fn users() -> Vec<Method> {
    vec![
        unary!("/etcdserverpb.Auth/AuthEnable", auth_enable).json(&["auth/enable"]),
        unary!("/etcdserverpb.Auth/AuthDisable", auth_disable).json(&["auth/disable"]),
        unary!("/etcdserverpb.Auth/AuthStatus", auth_status).json(&["auth/status"]),
        unary!(
            "/etcdserverpb.Auth/Authenticate",
            authenticate,
            Argon2Passwords
        )
        .json(&["auth/authenticate"]),
        unary!("/etcdserverpb.Auth/UserAdd", user_add, Argon2Passwords).json(&["auth/user/add"]),
        unary!("/etcdserverpb.Auth/UserGet", user_get).json(&["auth/user/get"]),
        unary!("/etcdserverpb.Auth/UserList", user_list).json(&["auth/user/list"]),
        unary!("/etcdserverpb.Auth/UserDelete", user_delete).json(&["auth/user/delete"]),
        unary!(
            "/etcdserverpb.Auth/UserChangePassword",
            user_change_password,
            Argon2Passwords
        )
        .json(&["auth/user/changepw"]),
        unary!("/etcdserverpb.Auth/UserGrantRole", user_grant_role).json(&["auth/user/grant"]),
        unary!("/etcdserverpb.Auth/UserRevokeRole", user_revoke_role).json(&["auth/user/revoke"]),
        unary!("/etcdserverpb.Auth/RoleAdd", role_add).json(&["auth/role/add"]),
        unary!("/etcdserverpb.Auth/RoleGet", role_get).json(&["auth/role/get"]),
        unary!("/etcdserverpb.Auth/RoleList", role_list).json(&["auth/role/list"]),
        unary!("/etcdserverpb.Auth/RoleDelete", role_delete).json(&["auth/role/delete"]),
        unary!(
            "/etcdserverpb.Auth/RoleGrantPermission",
            role_grant_permission
        )
        .json(&["auth/role/grant"]),
        unary!(
            "/etcdserverpb.Auth/RoleRevokePermission",
            role_revoke_permission
        )
        .json(&["auth/role/revoke"]),
    ]
}

fn administration() -> Vec<Method> {
    let forward = Method::foreign(FORWARD, |front, request| async move {
        Ok(front.forwarded(request).await)
    });
    vec![
        Method {
            is_for_fronts: true,
            ..forward
        },
        unary!("/etcdserverpb.Cluster/MemberList", member_list).json(&["cluster/member/list"]),
        unary!("/etcdserverpb.Maintenance/Status", status).json(&["maintenance/status"]),
        unary!("/etcdserverpb.Maintenance/Alarm", alarm).json(&["maintenance/alarm"]),
        unary!("/etcdserverpb.Maintenance/Defragment", defragment)
            .json(&["maintenance/defragment"]),
        Method::streaming(
            "/etcdserverpb.Maintenance/Snapshot",
            |front, request| async move { front.snapshot(request).await },
        )
        .json(&["maintenance/snapshot"]),
        Method::foreign("/grpc.health.v1.Health/Check", check_health),
        Method::foreign_streaming("/grpc.health.v1.Health/Watch", watch_health),
    ]
}

fn health(has_leader: bool) -> HealthCheckResponse {
    let status = if has_leader {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    };
    HealthCheckResponse {
        status: status.into(),
    }
}

async fn check_health(front: Front, _: HealthCheckRequest) -> Result<HealthCheckResponse> {
    Ok(health(front.has_leader()))
}

/// Sends the current status, and then each change.
async fn watch_health(
    front: Front,
    _: HealthCheckRequest,
) -> Result<BoxStream<'static, Result<HealthCheckResponse>>> {
    let has_leader = front.has_leader();
    let changes = stream::unfold((front, has_leader), |(front, had_leader)| async move {
        if had_leader {
            front.leader_lost().await;
        } else {
            front.leader_found().await;
        }
        Some((!had_leader, (front, !had_leader)))
    });
    Ok(stream::iter([has_leader])
        .chain(changes)
        .map(health)
        .map(Ok)
        .boxed())
}
