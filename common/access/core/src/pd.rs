//! Classifies and authorizes PD's requests, and limits its responses to what the caller may see.
//!
//! Every certificate gets timestamps and routes, even without a grant or after its revocation. The store then
//! refuses its first request with the reason, whereas TiKV's clients retry an error of PD until they time out.

use crate::{Refusal, Requirement, Rights};
use bytes::Bytes;
use yadkv_proto::accesspb::Role;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::backuppb::Job;
use yadkv_proto::backuppb::job_spec::Kind;
use yadkv_proto::key::KeyRange;
use yadkv_proto::keyspacepb::{KeyspaceMeta, keyspace_meta};
use yadkv_proto::pdpb::{GcState, RequestHeader};
use yadkv_proto::space::Space;
use yadkv_proto::tenant::{self, BARRIER_OWNER};
use yadkv_proto::ts::Ts;

/// The longest time for which the barrier role can hold GC back.
const BARRIER_MS_MAX: u64 = 24 * 3_600_000;
/// The service id with which TiDB's GC worker asks for the lowest barrier. It sets none.
const GC_WORKER: &[u8] = b"gc_worker";

/// Returns what a request needs, apart from the checks of its content.
pub fn need(request: &PdRequest) -> Requirement {
    use PdRequest as R;
    match request {
        R::GetMembers(_)
        | R::GetClusterInfo(_)
        | R::IsBootstrapped(_)
        | R::Tso(_)
        | R::GetMinTs(_)
        | R::GetStore(_)
        | R::GetAllStores(_)
        | R::GetRegion(_)
        | R::GetRegionById(_)
        | R::GetPrevRegion(_)
        | R::ScanRegions(_)
        | R::BatchScanRegions(_)
        | R::QueryRegion(_)
        | R::LoadKeyspace(_)
        | R::LookupKeyspace(_)
        | R::GetGcSafePoint(_)
        | R::GetGcState(_) => Requirement::Certificate,
        R::LoadKeyspaceById(_) | R::GetAllKeyspaces(_) | R::GetMetadata(_) | R::GetJobs(_) => {
            Requirement::Client
        }
        // PD moves the safe point itself, so these calls only report it.
        R::UpdateGcSafePoint(_)
        | R::GetAllKeyspacesGcStates(_)
        | R::AdvanceTxnSafePoint(_)
        | R::AdvanceGcSafePoint(_) => Requirement::Client,
        R::UpdateServiceGcSafePoint(update) if update.service_id == GC_WORKER => {
            Requirement::Client
        }
        // An etcd front is a client that may write its whole keyspace.
        R::ReportFront(_) => Requirement::Client,
        // A tenant's own backups and restores need these.
        R::AllocId(_) | R::SaveJob(_) | R::SplitRegions(_) | R::SplitAndScatterRegions(_) => {
            Requirement::Client
        }
        R::UpdateServiceGcSafePoint(_) | R::SetGcBarrier(_) | R::DeleteGcBarrier(_) => {
            Requirement::Barrier
        }
        R::GetOperator(_) => Requirement::Operator,
        R::ScatterRegion(_)
        | R::MakeKeyspace(_)
        | R::UpdateKeyspaceState(_)
        | R::DeleteKeyspace(_)
        | R::ShareSettings(_)
        | R::SetRule(_)
        | R::RemoveRule(_)
        | R::SetSchedule(_)
        | R::ClaimV1(_)
        | R::SyncMetadata(_)
        | R::RemoveLostStore(_) => Requirement::Admin,
        R::GetAccess(_) | R::ChangeAccess(_) => Requirement::PolicyAdmin,
        R::Bootstrap(_)
        | R::PutStore(_)
        | R::StoreHeartbeat(_)
        | R::RegionHeartbeat(_)
        | R::AskBatchSplit(_)
        | R::ReportBatchSplit(_)
        | R::ReportWaits(_)
        | R::ReportResolved(_)
        | R::JoinMember(_) => Requirement::Node,
    }
}

/// Checks a request against a principal's rights.
pub fn authorize(rights: &Rights, request: &PdRequest, now_ms: u64) -> Result<(), Refusal> {
    rights.has(need(request))?;
    // PD stops serving if a request shows that it has been replaced.
    if request
        .header()
        .is_some_and(RequestHeader::speaks_for_a_store)
    {
        rights.has(Requirement::Admin)?;
    }
    let split = |keys: &[Bytes]| {
        if keys.is_empty() {
            rights.has(Requirement::Admin)
        } else {
            keys.iter()
                .try_for_each(|key| rights.check_split_key(key.clone()))
        }
    };
    match request {
        _ if rights.is_admin() => Ok(()),
        PdRequest::AllocId(alloc) if alloc.count > 1 || !rights.has_data() => {
            rights.has(Requirement::Admin)
        }
        PdRequest::SaveJob(save) => check_job(rights, save.job.as_ref()),
        PdRequest::ReportFront(report) => {
            let space = Space {
                txn: true,
                keyspace: Some(report.keyspace_id),
            };
            rights.check_user_range(Role::Write, space, &KeyRange::default())
        }
        PdRequest::SplitRegions(request) => split(&request.split_keys),
        PdRequest::SplitAndScatterRegions(request) => split(&request.split_keys),
        PdRequest::LoadKeyspaceById(_) => rights.has(Requirement::Operator),
        PdRequest::UpdateServiceGcSafePoint(update) if update.service_id != GC_WORKER => {
            check_barrier(
                &update.service_id,
                Ts(update.safe_point),
                update.ttl,
                now_ms,
            )
        }
        PdRequest::SetGcBarrier(set) => check_barrier(
            set.barrier_id.as_bytes(),
            Ts(set.barrier_ts),
            set.ttl_seconds,
            now_ms,
        ),
        PdRequest::DeleteGcBarrier(delete) => {
            check_barrier(delete.barrier_id.as_bytes(), Ts::ZERO, 0, now_ms)
        }
        _ => Ok(()),
    }
}

/// A store would run a job with a node's rights and the cluster's credentials. A job that the client runs
/// itself can do no more than the client.
fn check_job(rights: &Rights, job: Option<&Job>) -> Result<(), Refusal> {
    let is_local =
        |job: &&Job| job.spec.as_ref().is_some_and(|spec| spec.local) && job.schedule.is_empty();
    match job.filter(is_local).filter(|_| rights.has_data()) {
        Some(job) => job
            .fenced
            .iter()
            .try_for_each(|range| rights.check_owned(&range.clone().into())),
        None => Err(Refusal::Limit(
            "only an admin may use the stores' backup destinations, and --local needs a grant on the keys",
        )),
    }
}

fn check_barrier(name: &[u8], ts: Ts, ttl_s: i64, now_ms: u64) -> Result<(), Refusal> {
    if name.contains(&(BARRIER_OWNER as u8)) {
        return Err(Refusal::Limit(
            "the name of its GC barrier must not contain \"@\"",
        ));
    }
    let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000);
    // Renewing a barrier must not extend the limit, so the age of its timestamp counts too.
    let age_ms = now_ms.saturating_sub(ts.physical_ms());
    if ttl_ms > BARRIER_MS_MAX || (ttl_ms > 0 && age_ms > BARRIER_MS_MAX) {
        Err(Refusal::Limit(
            "the TTL and the age of its GC barriers are at most 24 hours",
        ))
    } else {
        Ok(())
    }
}

/// Confines a tenant's request to its own barriers and jobs. It also marks the requests for which PD keeps
/// a limit per tenant, or hides foreign region boundaries.
pub fn confine(principal: &str, request: &mut PdRequest) {
    use PdRequest as R;
    let owned = |name: &str| format!("{name}{BARRIER_OWNER}{principal}");
    let header = match request {
        R::UpdateServiceGcSafePoint(update) if update.service_id != GC_WORKER => {
            update.service_id = [&update.service_id[..], owned("").as_bytes()]
                .concat()
                .into();
            &mut update.header
        }
        R::SetGcBarrier(set) => {
            set.barrier_id = owned(&set.barrier_id);
            &mut set.header
        }
        R::DeleteGcBarrier(delete) => {
            delete.barrier_id = owned(&delete.barrier_id);
            &mut delete.header
        }
        R::SaveJob(save) => {
            save.job.get_or_insert_default().principal = principal.to_owned();
            &mut save.header
        }
        R::AllocId(request) => &mut request.header,
        R::GetMetadata(request) => {
            request.with_policy = false;
            &mut request.header
        }
        R::UpdateGcSafePoint(request) => &mut request.header,
        R::SplitRegions(request) => &mut request.header,
        R::SplitAndScatterRegions(request) => &mut request.header,
        R::GetRegion(request) => &mut request.header,
        R::GetPrevRegion(request) => &mut request.0.header,
        R::GetRegionById(request) => &mut request.header,
        R::ScanRegions(request) => &mut request.header,
        R::BatchScanRegions(request) => &mut request.header,
        R::QueryRegion(request) => &mut request.header,
        _ => return,
    };
    tenant::mark(header, principal);
}

/// Removes from a response what a principal that is not an admin may not see.
pub fn filter(rights: &Rights, principal: &str, response: &mut PdResponse) {
    let is_operator = rights.has(Requirement::Operator).is_ok();
    let keep_own_barriers = |state: &mut GcState| {
        let is_own = |name: &str| tenant::of_barrier(name) == Some(principal);
        let barriers = &mut state.gc_barriers;
        barriers.retain(|barrier| is_operator || is_own(&barrier.barrier_id));
    };
    match response {
        PdResponse::GetGcState(found) => found.gc_state.iter_mut().for_each(keep_own_barriers),
        PdResponse::GetAllKeyspacesGcStates(all) => {
            all.gc_states.iter_mut().for_each(keep_own_barriers)
        }
        PdResponse::GetAllKeyspaces(all) => {
            all.keyspaces.retain(|keyspace| is_known(rights, keyspace))
        }
        PdResponse::GetMetadata(found) => {
            let metadata = found.metadata.get_or_insert_default();
            let count = metadata.keyspaces.len();
            metadata
                .keyspaces
                .retain(|keyspace| rights.knows_keyspace(keyspace.id));
            found.is_partial = metadata.keyspaces.len() < count;
            metadata
                .deleted
                .retain(|keyspace| rights.knows_keyspace(keyspace.id));
            found
                .fenced_keyspaces
                .retain(|id| rights.knows_keyspace(*id));
            found.fenced_ranges.retain(|fenced| {
                let keyspace = fenced.space.and_then(|space| space.keyspace);
                keyspace.is_some_and(|id| rights.knows_keyspace(id))
            });
            found
                .quotas
                .retain(|quota| rights.knows_keyspace(quota.keyspace));
            found
                .usage
                .retain(|usage| rights.knows_keyspace(usage.keyspace));
            metadata.rules.clear();
            metadata.settings.clear();
        }
        PdResponse::GetJobs(table) => {
            // The jobs of admins have no principal, and neither has a certificate without a name.
            let is_own = |job: &Job| job.principal == principal && !principal.is_empty();
            table.schedules.retain(|_| is_operator);
            table.has_all_schedules &= is_operator;
            table.jobs.retain(|job| is_operator || is_own(job));
            table
                .jobs
                .iter_mut()
                .filter(|job| !is_own(job))
                .for_each(redact_job);
        }
        _ => {}
    }
}

fn is_known(rights: &Rights, keyspace: &KeyspaceMeta) -> bool {
    matches!(keyspace.keyspace, Some(keyspace_meta::Keyspace::Id(id)) if rights.knows_keyspace(id))
}

/// Removes the keys from a job, and the messages that may quote some.
fn redact_job(job: &mut Job) {
    job.fenced.fill(Default::default());
    job.notes.clear();
    if !job.error.is_empty() {
        job.error = "only an admin can see the error".into();
    }
    if let Some(Kind::Restore(restore)) = job.spec.as_mut().and_then(|spec| spec.kind.as_mut()) {
        restore.range = None;
    }
}

/// Describes the arguments of an administrative action for the audit log, or returns `None` for any other
/// request. Nodes renew barriers and split regions all the time, so that is left out for them.
pub fn audited_arguments(request: &PdRequest, is_node: bool) -> Option<String> {
    use PdRequest as R;
    Some(match request {
        R::MakeKeyspace(make) => format!("name {:?}", make.name),
        R::UpdateKeyspaceState(update) => {
            format!("{:?}, {}", update.keyspace, update.state().as_str_name())
        }
        R::DeleteKeyspace(delete) => format!("id {}", delete.id),
        R::ShareSettings(share) => format!(
            "{:?}",
            Vec::from_iter(share.settings.iter().map(|one| &one.name))
        ),
        R::SetRule(set) => format!("{:?}", set.rule.as_ref()?),
        R::RemoveRule(remove) => format!("name {:?}", remove.name),
        R::SetSchedule(set) => format!("{:?}, remove {}", set.schedule.as_ref()?, set.remove),
        R::RemoveLostStore(remove) => format!("store {}", remove.store_id),
        R::JoinMember(_) | R::ChangeAccess(_) => String::new(),
        R::SaveJob(save) => {
            // The destination of a local job is a URL, which may have a secret.
            let job = save
                .job
                .as_ref()
                .filter(|job| job.revision == 1 || (job.cancel && job.is_active()))?;
            format!("job {}, cancel {}, {:?}", job.id, job.cancel, job.kind()?)
        }
        _ if is_node => return None,
        R::SplitRegions(split) => format!("{} keys", split.split_keys.len()),
        R::SplitAndScatterRegions(split) => format!("{} keys", split.split_keys.len()),
        R::ScatterRegion(scatter) => format!("regions {:?}", scatter.regions_id),
        R::SetGcBarrier(set) => format!(
            "name {:?}, ts {}, ttl {}",
            set.barrier_id, set.barrier_ts, set.ttl_seconds
        ),
        R::DeleteGcBarrier(delete) => format!("name {:?}", delete.barrier_id),
        R::UpdateServiceGcSafePoint(update) if update.service_id != GC_WORKER => {
            format!(
                "name {:?}, ts {}, ttl {}",
                update.service_id, update.safe_point, update.ttl
            )
        }
        _ => return None,
    })
}
