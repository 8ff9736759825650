//! Validates requests and routes them to their services.
//!
//! See the headers in `proto/README.md` for the checks that clients expect.

use super::evidence;
use super::leader::Leader;
use super::read;
use crate::error::RequestError;
use crate::replica::Replica;
use crate::service::admin::membership;
use crate::service::admin::{decommission, region, tuning};
use crate::service::call::{AdminCommand, AdminReply, Call, Reply};
use crate::service::gc::barriers;
use crate::service::query::{members, request_cluster_id, sender, unsupported};
use crate::service::split::request::Split;
use crate::service::split::{report, scatter};
use crate::service::{access, gc, jobs, keyspaces, rules, settings, stores, v1_owner};
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::id::{ClusterId, StoreId};
use yadkv_proto::time::Moment;
use yadkv_proto::yadkvpb::ReportWaitsResponse;

/// Serves the requests that need no leader.
pub(super) fn serve_locally(
    replica: &Replica,
    request: &PdRequest,
) -> Option<Result<PdResponse, RequestError>> {
    if !matches!(
        request,
        PdRequest::GetMembers(_) | PdRequest::GetClusterInfo(_)
    ) {
        return None;
    }
    let Some(ClusterId(id)) = replica.cluster().id() else {
        return Some(Err(RequestError::Unavailable(
            "the cluster has no id yet: no leader has been elected",
        )));
    };
    let leader = replica.node().leader();
    Some(Ok(match request {
        PdRequest::GetMembers(_) => {
            PdResponse::GetMembers(members::get_members(id, &replica.config().members, leader))
        }
        _ => PdResponse::GetClusterInfo(members::get_cluster_info(id)),
    }))
}

/// Dispatches a call that must be answered by `deadline`.
pub(super) fn dispatch(leader: &mut Leader<'_>, call: Call, deadline: Moment) {
    match call {
        Call::Pd(request, reply) => {
            let checked = check_request(leader.replica, &request);
            if let Err(error) = checked.and_then(|()| evidence::examine(leader, &request)) {
                reply(Err(error));
            } else if !leader.replica.is_confirmed() && evidence::needs_confirmation(&request) {
                leader.parked.park(Call::Pd(request, reply), deadline);
            } else {
                dispatch_request(leader, request, reply, deadline);
            }
        }
        Call::Admin(command, reply) => dispatch_admin(leader, command, reply, deadline),
        Call::Tune(tune, reply) => tuning::execute(&mut leader.services().1, tune, reply),
        call => read::hold(leader, call),
    }
}

/// Checks that a request is meant for this cluster and asks for nothing that PD does not support.
fn check_request(replica: &Replica, request: &PdRequest) -> Result<(), RequestError> {
    let expected = replica.cluster().id().unwrap_or_default();
    let named = request_cluster_id(request).map(ClusterId);
    if let Some(found) = named.filter(|found| *found != expected) {
        return Err(RequestError::ClusterMismatch { expected, found });
    }
    unsupported::check(request).map_err(|reason| RequestError::Invalid(reason.into()))
}

fn dispatch_request(leader: &mut Leader<'_>, request: PdRequest, reply: Reply, deadline: Moment) {
    use PdRequest as Pd;
    let (services, ctx) = &mut leader.services();
    let tso = &mut services.tso;
    let regions = &mut services.regions;
    let splits = &mut services.splits;
    let scheduler = &mut services.scheduler;
    match request {
        Pd::Tso(_) | Pd::GetMinTs(_) => tso.enqueue(ctx, Call::Pd(request, reply), deadline),
        Pd::AllocId(request) => services.ids.alloc_id(ctx, request, reply, deadline),
        Pd::PutStore(request) => stores::register(ctx, request.store, reply, false),
        Pd::Bootstrap(request) => stores::register(ctx, request.store, reply, true),
        Pd::StoreHeartbeat(request) => stores::heartbeat(ctx, request, reply),
        Pd::RemoveLostStore(request) => {
            decommission::remove_lost(ctx, StoreId(request.store_id), reply)
        }
        Pd::RegionHeartbeat(request) => regions.heartbeat(ctx, scheduler, request, reply, deadline),
        Pd::AskBatchSplit(request) => report::ask_split(ctx, regions, request, reply, deadline),
        Pd::ReportBatchSplit(request) => {
            report::report_split(ctx, regions, request, reply, deadline)
        }
        Pd::ScatterRegion(request) => scatter::scatter(ctx, scheduler, request, reply),
        Pd::GetOperator(request) => {
            scatter::get_operator(ctx, scheduler.operators(), &request, reply)
        }
        Pd::SplitRegions(request) => {
            let split = Split::new(request.header.as_ref(), request.split_keys);
            splits.start(ctx, scheduler, split, reply)
        }
        Pd::SplitAndScatterRegions(request) => {
            let split = Split::new(request.header.as_ref(), request.split_keys);
            splits.start(ctx, scheduler, split.and_scatter(), reply)
        }
        Pd::MakeKeyspace(request) => keyspaces::create(ctx, request, reply),
        Pd::UpdateKeyspaceState(request) => keyspaces::set_state(ctx, &request, reply),
        Pd::DeleteKeyspace(request) => access::delete_keyspace(ctx, request.id, reply),
        Pd::ChangeAccess(request) => access::change(ctx, request.change.unwrap_or_default(), reply),
        Pd::SyncMetadata(request) => {
            services
                .quotas
                .report(ctx, sender(&request.header), &request.demand);
            read::hold(leader, Call::Pd(request.into(), reply));
        }
        Pd::ReportFront(request) => reply(Ok(PdResponse::ReportFront(
            services.fronts.report(ctx, request),
        ))),
        Pd::ShareSettings(request) => settings::share(ctx, request.settings, reply),
        Pd::SetRule(request) => rules::set(ctx, request, reply),
        Pd::RemoveRule(request) => rules::remove(ctx, request.name, reply),
        Pd::SaveJob(request) => jobs::save(ctx, &services.ids, *request, reply),
        Pd::SetSchedule(request) => jobs::set_schedule(ctx, request, reply),
        Pd::JoinMember(request) => {
            let (members, ctx) = &mut leader.members();
            members.join(ctx, request, reply);
        }
        Pd::ClaimV1(request) => v1_owner::claim(ctx, request.owner(), reply),
        Pd::ReportWaits(request) => {
            let store = sender(&request.header);
            let may_lock =
                |tenant: &str, key: &[u8]| ctx.cluster.rights(tenant).writes_txn_key(key);
            let cycles = services
                .deadlocks
                .report(store, request.waits, may_lock, ctx.now.moment);
            reply(Ok(PdResponse::ReportWaits(ReportWaitsResponse { cycles })));
        }
        Pd::ReportResolved(request) => {
            scheduler.record_split_size(&request);
            services.gc.report_resolved(ctx, tso, request, reply);
        }
        Pd::UpdateGcSafePoint(request) => gc::update_safe_point(ctx, tso, &request, reply),
        Pd::UpdateServiceGcSafePoint(request) => {
            barriers::update_service_safe_point(ctx, request, reply)
        }
        Pd::SetGcBarrier(request) => barriers::set_gc_barrier(ctx, request, reply),
        Pd::DeleteGcBarrier(request) => {
            barriers::delete_gc_barrier(ctx, &request.barrier_id, reply)
        }
        Pd::GetRegion(get) if regions.leaders().should_wait(ctx, &get, deadline) => {
            ctx.parked.park(Call::Pd(get.into(), reply), deadline)
        }
        request => read::hold(leader, Call::Pd(request, reply)),
    }
}

fn dispatch_admin(
    leader: &mut Leader<'_>,
    command: AdminCommand,
    reply: AdminReply,
    deadline: Moment,
) {
    match command {
        AdminCommand::AddPeer(id, _)
        | AdminCommand::RemovePeer(id, _)
        | AdminCommand::MovePeer(id, ..)
        | AdminCommand::TransferLeader(id, _)
        | AdminCommand::Merge(id, _)
        | AdminCommand::Cancel(id) => {
            let (services, ctx) = &mut leader.services();
            region::execute(ctx, &mut services.scheduler, id, command, reply, deadline);
        }
        AdminCommand::Store(store, command) => {
            let (_, ctx) = &mut leader.services();
            decommission::execute(ctx, store, command, reply);
        }
        AdminCommand::ReplaceMember(old, new) => {
            let (_, ctx) = &mut leader.members();
            membership::replace(ctx, old, new, reply, deadline);
        }
        AdminCommand::PromoteMember(id) => {
            let (_, ctx) = &mut leader.members();
            membership::promote(ctx, id, reply);
        }
        AdminCommand::RemoveMember(id) => {
            let (_, ctx) = &mut leader.members();
            membership::remove(ctx, id, reply, deadline);
        }
        AdminCommand::TransferPdLeader(id) => {
            let (_, ctx) = &mut leader.members();
            membership::transfer_leader(ctx, id, reply, deadline);
        }
    }
}
