//! Validates and dispatches requests.

use super::call::{Call, Refusal, Reply};
use super::gc::BarrierReply;
use super::write::Purpose;
use super::{Leadership, Member, Standing};
use crate::cluster::id_allocator;
use crate::cluster::{Outcome, Reject};
use crate::schedule::topology::check_labels;
use crate::service::query::{header, members, named_cluster, unsupported};
use prost::Message;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::metapb::Store;
use yadkv_proto::pdpb;
use yadkv_proto::placementpb::command::Operation;
use yadkv_proto::placementpb::{ClaimV1, PutStore};
use yadkv_proto::release;
use yadkv_proto::storagepb::V1Owner;
use yadkv_proto::time::{Moment, Now};
use yadkv_proto::yadkvpb::{ClaimV1Response, ReportWaitsRequest, ReportWaitsResponse};

/// The size limit of a store's registration.
const STORE_BYTES_MAX: usize = 16 << 10;

impl Member {
    pub(super) fn serve(&mut self, call: Call, now: Now) {
        self.serve_until(call, Self::deadline(now), now);
    }

    pub(super) fn serve_until(&mut self, call: Call, deadline: Moment, now: Now) {
        let call = match call {
            Call::Pd(request, reply) => match self.serve_anywhere(&request) {
                Some(answer) => return reply(answer),
                None => Call::Pd(request, reply),
            },
            call => call,
        };
        if matches!(self.standing(), Standing::Lost | Standing::Replaced) {
            let reason = "this member takes no part, its log says why: ask another one";
            return call.refuse(Refusal::Unavailable(reason));
        }
        match &self.leadership {
            Leadership::Follower => match self.leader_url() {
                Some(url) => call.refuse(Refusal::NotLeader { leader: Some(url) }),
                None => self.park(call, deadline),
            },
            Leadership::Elected { .. } => self.park(call, deadline),
            Leadership::Leader(_) if self.cluster.id().is_none() => self.park(call, deadline),
            Leadership::Leader(_) => self.serve_in_office(call, deadline, now),
        }
    }

    /// Serves the requests that need no leader.
    fn serve_anywhere(&self, request: &PdRequest) -> Option<Result<PdResponse, Refusal>> {
        if !matches!(
            request,
            PdRequest::GetMembers(_) | PdRequest::GetClusterInfo(_)
        ) {
            return None;
        }
        let Some(ClusterId(id)) = self.cluster.id() else {
            return Some(Err(Refusal::Unavailable(
                "the cluster has no id yet: no leader has been elected",
            )));
        };
        let leader = self.node.leader();
        Some(Ok(match request {
            PdRequest::GetMembers(_) => {
                PdResponse::GetMembers(members::get_members(id, &self.config.members, leader))
            }
            _ => PdResponse::GetClusterInfo(members::get_cluster_info(id)),
        }))
    }

    /// Checks that a request is meant for this cluster and asks for nothing that PD does not support.
    fn check_request(&self, request: &PdRequest) -> Result<(), Refusal> {
        let expected = self.cluster.id().unwrap_or_default();
        let named = named_cluster(request).map(ClusterId);
        if let Some(found) = named.filter(|found| *found != expected) {
            return Err(Refusal::ClusterMismatch { expected, found });
        }
        unsupported::check(request).map_err(|reason| Refusal::Invalid(reason.into()))
    }

    fn serve_in_office(&mut self, call: Call, deadline: Moment, now: Now) {
        let (request, reply) = match call {
            Call::Pd(request, reply) => (request, reply),
            Call::Order(order, reply) => return self.order(order, reply, deadline, now),
            overview => return self.hold_read(overview, now),
        };
        if let Err(refusal) = self.check_request(&request) {
            return reply(Err(refusal));
        }
        match request {
            PdRequest::Tso(_) | PdRequest::GetMinTs(_) => {
                self.wish_stamps(Call::Pd(request, reply), deadline, now);
            }
            PdRequest::AllocId(request) => self.alloc_id(request, reply, deadline),
            PdRequest::PutStore(request) => self.put_store(request.store, reply, false),
            PdRequest::Bootstrap(request) => self.put_store(request.store, reply, true),
            PdRequest::UpdateGcSafePoint(request) => {
                self.update_gc_safe_point(request.safe_point, reply, now);
            }
            PdRequest::StoreHeartbeat(request) => self.store_heartbeat(request, reply, now),
            PdRequest::RegionHeartbeat(request) => {
                self.region_heartbeat(request, reply, deadline, now)
            }
            PdRequest::AskBatchSplit(request) => self.ask_split(request, reply, deadline, now),
            PdRequest::ReportBatchSplit(request) => self.report_split(request, reply, deadline),
            PdRequest::ScatterRegion(request) => self.scatter(request, reply, now),
            PdRequest::GetOperator(request) => self.operator_of(&request, reply),
            PdRequest::SplitRegions(request) => self.cut(request.split_keys, false, reply, now),
            PdRequest::SplitAndScatterRegions(request) => {
                self.cut(request.split_keys, true, reply, now);
            }
            PdRequest::MakeKeyspace(request) => self.make_keyspace(request, reply, now),
            PdRequest::UpdateKeyspaceState(request) => {
                self.set_keyspace_state(&request, reply, now);
            }
            PdRequest::ShareSettings(request) => self.share_settings(request.settings, reply),
            PdRequest::SetRule(request) => self.set_rule(request, reply, now),
            PdRequest::RemoveRule(request) => self.remove_rule(request.name, reply),
            PdRequest::JoinMember(request) => self.join_member(request, reply, now),
            PdRequest::ClaimV1(request) => self.claim_v1(request.owner(), reply),
            PdRequest::ReportWaits(request) => self.report_waits(request, reply, now),
            PdRequest::ReportResolved(request) => self.report_resolved(request, reply, now),
            PdRequest::UpdateServiceGcSafePoint(request) => {
                self.update_service_safe_point(request, reply, now);
            }
            PdRequest::SetGcBarrier(request) => self.set_gc_barrier(request, reply, now),
            PdRequest::DeleteGcBarrier(request) => {
                self.delete_barrier(&request.barrier_id, now, |barrier| {
                    BarrierReply::Deleted(barrier, reply)
                });
            }
            PdRequest::GetRegion(asked) if self.awaits_leader(&asked.region_key, deadline, now) => {
                self.park(Call::Pd(asked.into(), reply), deadline);
            }
            read => self.hold_read(Call::Pd(read, reply), now),
        }
    }

    pub(super) fn write(&mut self, operation: Operation, purpose: Purpose) {
        match self.office() {
            Some(office) => office.writing.queue(operation, purpose),
            None => purpose.refuse(Refusal::NotLeader { leader: None }),
        }
    }

    /// Handles `ClaimV1`. Only a claim that changes the owner needs a log entry.
    fn claim_v1(&mut self, owner: V1Owner, reply: Reply) {
        if !self.cluster.is_bootstrapped() {
            return reply(Err(Refusal::Unavailable("there are no regions yet")));
        }
        if let Err(reject) = self.cluster.check_claim(owner) {
            return self.answer_claim(reply, Err(reject));
        }
        let claim = ClaimV1 {
            owner: owner as i32,
        };
        self.write(Operation::ClaimV1(claim), Purpose::V1(reply));
    }

    /// Responds with the current owner.
    pub(super) fn answer_claim(&self, reply: Reply, outcome: Outcome) {
        let refused = match outcome {
            Ok(()) | Err(Reject::Done) => String::new(),
            Err(reject) => reject.to_string(),
        };
        reply(Ok(PdResponse::ClaimV1(ClaimV1Response {
            owner: self.cluster.v1_owner() as i32,
            refused,
        })));
    }

    fn report_waits(&mut self, request: ReportWaitsRequest, reply: Reply, now: Now) {
        let Some(office) = self.office() else { return };
        let store = StoreId(request.header.map_or(0, |header| header.sender_id));
        let cycles = office.waits.report(store, request.waits, now.moment);
        reply(Ok(PdResponse::ReportWaits(ReportWaitsResponse { cycles })));
    }

    /// Handles `AllocID`. The response has the first of `count` consecutive ids.
    fn alloc_id(&mut self, request: pdpb::AllocIdRequest, reply: Reply, deadline: Moment) {
        let count = u64::from(request.count.max(1));
        if count > id_allocator::COUNT_MAX {
            return reply(Err(Refusal::Invalid(format!(
                "{count} ids requested, but the limit is {}",
                id_allocator::COUNT_MAX
            ))));
        }
        let header = header(self.cluster_id_on_wire());
        let Some(office) = self.office() else { return };
        let Some(ids) = office.ids.take(count) else {
            office.raise_ids(count);
            return self.park(Call::Pd(PdRequest::AllocId(request), reply), deadline);
        };
        let response = pdpb::AllocIdResponse {
            header,
            id: ids.start,
            count: count as u32,
        };
        reply(Ok(PdResponse::AllocId(response)));
    }

    /// Handles `PutStore`, and `Bootstrap`, which only registers the store because PD creates the
    /// initial regions itself.
    fn put_store(&mut self, store: Option<Store>, reply: Reply, bootstrap: bool) {
        let store = store.unwrap_or_default();
        let labels = check_labels(&store, &self.config.schedule.levels);
        if let Err(reason) = check_store(&store).and(labels) {
            return reply(Err(Refusal::Invalid(reason)));
        }
        // A log or snapshot may contain entries that this store cannot apply.
        let wanted = self.cluster.entries().unwrap_or(0);
        if release::entries(&store) < wanted {
            return reply(Err(Refusal::Invalid(format!(
                "store {} runs release {}, which cannot apply this cluster's log entries: run \
                 the same release as the other stores",
                store.id,
                release::own(&store)
            ))));
        }
        let put = Operation::PutStore(PutStore { store: Some(store) });
        self.write(put, Purpose::PutStore(reply, bootstrap));
    }
}

fn check_store(store: &Store) -> Result<(), String> {
    if store.id == 0 {
        return Err("invalid store ID 0: request one with AllocID".to_owned());
    }
    if store.encoded_len() > STORE_BYTES_MAX {
        return Err(format!(
            "a store's registration has at most {STORE_BYTES_MAX} bytes"
        ));
    }
    let address = &store.address;
    let port = address
        .rsplit_once(':')
        .map(|(_, port)| port.parse::<u16>());
    if address.contains("://") || !matches!(port, Some(Ok(1..))) {
        return Err(format!("store address {address:?} is not host:port"));
    }
    Ok(())
}
