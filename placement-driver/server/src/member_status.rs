//! Advice for the operator of a member that does not take part in Raft, shown in its log and health
//! endpoints.

use yadkv_placement_core::{MemberAddress, MemberStatus};
use yadkv_proto::id::PeerId;
use yadkv_proto::recovery::BEFORE_ERASING_A_MEMBER;
use yadkv_util::host_and_port;

/// Returns why the member is inactive and what to do, or `None` if it is active.
pub fn advice(status: MemberStatus, own: PeerId, members: &[MemberAddress]) -> Option<String> {
    let others = members.iter().filter(|member| member.id != own);
    let urls: Vec<&str> = others.map(|member| member.client_url.as_str()).collect();
    let own = own.0;
    let url = urls.first().copied().unwrap_or_default();
    Some(match status {
        MemberStatus::Active => return None,
        MemberStatus::Waiting => format!(
            "member {own} has an empty data directory and is waiting for the leader to admit \
             it: no action is needed as long as {} have a leader",
            urls.join(" and ")
        ),
        MemberStatus::Lost => format!(
            "member {own} lost its data directory, or was started with the wrong one. It \
             cannot vote, because its earlier votes and log entries are gone. If the directory \
             still exists, restart the member with it (never with an older copy). If it is \
             permanently lost, leave the member running and readmit it: yadkv ctl --pd {} \
             member replace {own}",
            host_and_port(url)
        ),
        MemberStatus::Replaced => format!(
            "this data directory of member {own} has been replaced by a newer one, so it \
             cannot vote. Restart the member with the newer directory. If that is lost, it needs \
             an empty one. {BEFORE_ERASING_A_MEMBER}"
        ),
        MemberStatus::Removed => format!(
            "member {own} was removed from the cluster: stop it. It can return only as a new \
             member, with --join {}. {BEFORE_ERASING_A_MEMBER}",
            host_and_port(url)
        ),
        MemberStatus::RolledBack => format!(
            "member {own} belongs to a PD whose data directories are older than what the stores have seen, so it \
             would reuse ids and keyspaces. Stop all members. Start them with their newest directories, or rebuild \
             PD with `yadkv pd --recover`, which loses no data. See \"Disaster recovery\" in the manual"
        ),
        MemberStatus::Outdated => format!(
            "this data directory of member {own} is an old copy, which lacks entries that the member has \
             acknowledged, so it cannot vote. Restart the member with the newer directory. If that is lost, it needs \
             an empty one, and then `yadkv ctl member replace {own}`. {BEFORE_ERASING_A_MEMBER}"
        ),
        MemberStatus::Superseded => format!(
            "member {own} belongs to a PD that `yadkv pd --recover` has replaced: stop it. It can \
             return only as a new member, with --join. {BEFORE_ERASING_A_MEMBER}"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_lost_directory_includes_the_command() {
        let member = |id: u64| MemberAddress {
            id: PeerId(id),
            name: format!("pd-{id}"),
            client_url: format!("http://10.0.0.{id}:2379"),
            peer_url: format!("http://10.0.0.{id}:2379"),
            is_learner: false,
        };
        let members = [member(1), member(2)];
        let message = advice(MemberStatus::Lost, PeerId(1), &members).unwrap_or_default();
        let order = "yadkv ctl --pd 10.0.0.2:2379 member replace 1";
        assert!(message.ends_with(order), "{message}");
        assert_eq!(advice(MemberStatus::Active, PeerId(1), &members), None);
    }
}
