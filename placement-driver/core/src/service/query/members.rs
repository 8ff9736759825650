//! `GetMembers` and `GetClusterInfo`, which every member serves immediately, even without a quorum.
//!
//! The leader is omitted when unknown, and client URLs include their scheme. Until the first leader
//! has chosen a cluster id, a member rejects both requests, and clients try another member. See the
//! start-up probes in `proto/README.md`.

use super::header;
use crate::config::MemberAddress;
use yadkv_proto::id::PeerId;
use yadkv_proto::pdpb;

pub fn get_members(
    cluster_id: u64,
    members: &[MemberAddress],
    leader: Option<PeerId>,
) -> pdpb::GetMembersResponse {
    let leader = leader
        .and_then(|leader| members.iter().find(|member| member.id == leader))
        .map(to_wire);
    pdpb::GetMembersResponse {
        header: header(cluster_id),
        members: members.iter().map(to_wire).collect(),
        etcd_leader: leader.clone(),
        leader,
        ..Default::default()
    }
}

/// Returns the service mode. An empty list of modes would crash old Go clients.
pub fn get_cluster_info(cluster_id: u64) -> pdpb::GetClusterInfoResponse {
    pdpb::GetClusterInfoResponse {
        header: header(cluster_id),
        service_modes: vec![pdpb::ServiceMode::PdSvcMode as i32],
        ..Default::default()
    }
}

fn to_wire(member: &MemberAddress) -> pdpb::Member {
    pdpb::Member {
        name: member.name.clone(),
        member_id: member.id.0,
        peer_urls: vec![member.peer_url.clone()],
        client_urls: vec![member.client_url.clone()],
        binary_version: env!("CARGO_PKG_VERSION").to_owned(),
        ..Default::default()
    }
}
