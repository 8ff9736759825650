//! Refuses a list of PD addresses that belong to different clusters.
//!
//! A command uses the member that responds first, so such a list would send it to either cluster at
//! random. A member that does not respond within [`TIMEOUT`] is not checked.

use super::Endpoints;
use crate::error::CliResult;
use anyhow::bail;
use futures::future::join_all;
use std::time::Duration;
use yadkv_client::grpc::GrpcRuntime;
use yadkv_client::runtime::Runtime;
use yadkv_proto::api::PdResponse;
use yadkv_proto::pdpb::GetMembersRequest;
use yadkv_util::host_and_port;

/// The longest time by which a hung member delays a command.
const TIMEOUT: Duration = Duration::from_millis(500);

struct Member<'a> {
    address: &'a str,
    cluster_id: u64,
}

pub(crate) async fn check(pd: &Endpoints) -> CliResult {
    if pd.list().count() < 2 {
        return Ok(());
    }
    let runtime = GrpcRuntime::new(pd.tls.clone());
    let responses = join_all(pd.list().map(|address| identify(&runtime, address))).await;
    let mut members = responses.into_iter().flatten();
    if let Some(first) = members.next()
        && let Some(other) = members.find(|member| member.cluster_id != first.cluster_id)
    {
        bail!(
            "{} and {} belong to different clusters, {} and {}: list the PD members of only one",
            first.address,
            other.address,
            first.cluster_id,
            other.cluster_id
        );
    }
    Ok(())
}

/// Asks a member for its cluster, which needs neither a grant nor a quorum.
async fn identify<'a>(runtime: &GrpcRuntime, address: &'a str) -> Option<Member<'a>> {
    let request = GetMembersRequest::default().into();
    let response = runtime.pd(host_and_port(address), request, TIMEOUT).await;
    // The command itself reports the cause if it cannot reach any member.
    let Ok(PdResponse::GetMembers(response)) = response else {
        return None;
    };
    // A new member has no cluster id until it has heard from a leader.
    let cluster_id = response.header?.cluster_id;
    (cluster_id != 0).then_some(Member {
        address,
        cluster_id,
    })
}
