//! The calls that describe the fronts: members, status, alarms and health.

use super::front::Front;
use crate::error::{Error, Result};
use crate::node::member_id;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, Member, MemberListRequest, MemberListResponse, ResponseHeader, StatusRequest,
    StatusResponse,
};

/// The release of etcd whose API a front serves. Kubernetes turns features off for older ones.
pub const VERSION: &str = "3.7.0";

/// The answer to a probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Health {
    Serving,
    /// Reads and deletions work, but the index is too large for puts.
    Full,
    Unavailable(String),
}

impl Front {
    /// Lists the fronts that have been running lately. Some clients replace their endpoints with these.
    pub async fn member_list(&self, request: MemberListRequest) -> Result<MemberListResponse> {
        if request.linearizable {
            self.node.barrier().await?;
        }
        self.require_user().await?;
        let mut urls = self.node.state.read().head.members.clone();
        if !urls.contains(&self.node.config.url) {
            urls.push(self.node.config.url.clone());
        }
        let mut members = Vec::with_capacity(urls.len());
        for url in urls {
            let address = url.split_once("://").map_or(&url[..], |(_, rest)| rest);
            members.push(Member {
                id: member_id(&url),
                name: address.to_owned(),
                peer_ur_ls: vec![url.clone()],
                client_ur_ls: vec![url],
            });
        }
        members.sort_by_key(|member| member.id);
        // As in etcd, this header has no revision.
        let header = self.current_header().map(|header| ResponseHeader {
            revision: 0,
            ..header
        });
        Ok(MemberListResponse { header, members })
    }

    pub async fn status(&self, _: StatusRequest) -> Result<StatusResponse> {
        self.require_user().await?;
        let has_leader = self.has_leader();
        let mut errors = Vec::new();
        if self.is_full() {
            errors.push(format!("memberID:{} alarm:NOSPACE", self.node.member_id));
        }
        let state = self.node.state.read();
        let head = &state.head;
        let leader = head.leader.as_deref().filter(|_| has_leader);
        if leader.is_none() {
            errors.push(Error::NoLeader.to_string());
        }
        // etcdctl divides by the size.
        let size = state.index.bytes().max(1) as i64;
        Ok(StatusResponse {
            header: Some(state.header(self.node.member_id)),
            version: VERSION.into(),
            storage_version: VERSION.into(),
            db_size: size,
            db_size_in_use: size,
            db_size_quota: i64::try_from(head.capacity.index_bytes).unwrap_or(i64::MAX),
            leader: leader.map_or(0, member_id),
            raft_index: head.key.position.0,
            raft_applied_index: head.key.position.0,
            raft_term: head.key.term.0,
            errors,
            downgrade_info: Some(DowngradeInfo {}),
        })
    }

    /// Reports the no-space alarm, which ends by itself once a compaction has made room.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse> {
        if request.action == AlarmAction::Get as i32 {
            self.require_user().await?;
        } else {
            self.require_root().await?;
        }
        let mut alarms = Vec::new();
        match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => {
                if self.is_full() && request.alarm() != AlarmType::Corrupt {
                    alarms.push(AlarmMember {
                        member_id: self.node.member_id,
                        alarm: AlarmType::Nospace.into(),
                    });
                }
            }
            Ok(AlarmAction::Deactivate) if self.is_full() => return Err(Error::NoSpace),
            Ok(AlarmAction::Deactivate) => {}
            Ok(AlarmAction::Activate) | Err(_) => {
                return Err(Error::Unimplemented("yadkv: clients cannot raise alarms"));
            }
        }
        let header = self.current_header();
        Ok(AlarmResponse { header, alarms })
    }

    /// Does nothing, because the stores reclaim space by themselves.
    pub async fn defragment(&self, _: DefragmentRequest) -> Result<DefragmentResponse> {
        self.require_root().await?;
        Ok(DefragmentResponse {})
    }

    /// Checks that the front can serve reads, and for linearizable ones that it has reached a leader.
    pub async fn health(&self, is_serializable: bool) -> Health {
        if !is_serializable {
            if !self.has_leader() || !self.node.flags.lock().reaches_leader {
                let mut reason = Error::NoLeader.to_string();
                if let Some(obstacle) = &*self.node.obstacle.lock() {
                    reason = format!("{reason}: {}", obstacle.reason);
                }
                return Health::Unavailable(reason);
            }
            if let Err(error) = self.node.barrier().await {
                return Health::Unavailable(error.to_string());
            }
        }
        if self.is_full() {
            return Health::Full;
        }
        Health::Serving
    }

    fn is_full(&self) -> bool {
        self.node.state.read().is_full()
    }

    pub(super) fn current_header(&self) -> Option<ResponseHeader> {
        Some(self.node.state.read().header(self.node.member_id))
    }
}
