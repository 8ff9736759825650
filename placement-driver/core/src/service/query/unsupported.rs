//! Request fields that ask for something that PD does not do.
//!
//! PD refuses such a request with `INVALID_ARGUMENT` before it has any effect, because ignoring the field would change what the
//! request means. `proto/fields/pd.txt` lists how every field is treated.

use yadkv_proto::api::PdRequest;
use yadkv_proto::apipb::KeyspaceIdentity;
use yadkv_proto::keyspacepb::get_all_keyspaces_request::StartKeyspace;
use yadkv_proto::keyspacepb::namespace_ref::Namespace;
use yadkv_proto::keyspacepb::{
    KeyspaceState, NamespaceRef, load_keyspace_by_id_request, update_keyspace_state_request,
};
use yadkv_proto::metapb::{NodeState, PeerRole, Region, Store, StoreState};
use yadkv_proto::pdpb::{KeyspaceScope, SplitReason, keyspace_scope};

/// The reason for refusing a request, if there is one.
type Checked = Result<(), &'static str>;

const ONE_NAMESPACE: &str = "this cluster has only namespace 0: leave the namespace out";

/// Checks that a request uses no field that PD would have to ignore.
pub(crate) fn check(request: &PdRequest) -> Checked {
    match request {
        PdRequest::Bootstrap(request) => {
            let reason = "PD creates the first regions itself: leave the region out, or register with PutStore";
            require(request.region.is_none(), reason)?;
            request.store.iter().try_for_each(store)
        }
        PdRequest::PutStore(request) => request.store.iter().try_for_each(store),
        PdRequest::StoreHeartbeat(request) => require(
            request.store_report.is_none(),
            "PD does not support unsafe recovery: leave store_report out",
        ),
        PdRequest::RegionHeartbeat(request) => request.region.iter().try_for_each(region),
        PdRequest::AskBatchSplit(request) => {
            let is_known = SplitReason::try_from(request.reason).is_ok();
            require(is_known, "unknown split reason: use ADMIN, SIZE or LOAD")?;
            request.region.iter().try_for_each(region)
        }
        PdRequest::ReportBatchSplit(request) => request.regions.iter().try_for_each(region),
        PdRequest::UpdateServiceGcSafePoint(request) => require(
            str::from_utf8(&request.service_id).is_ok(),
            "service_id becomes the name of a GC barrier: use UTF-8 text",
        ),
        PdRequest::GetGcState(request) => scope(request.keyspace_scope),
        PdRequest::AdvanceGcSafePoint(request) => scope(request.keyspace_scope),
        PdRequest::AdvanceTxnSafePoint(request) => scope(request.keyspace_scope),
        PdRequest::SetGcBarrier(request) => scope(request.keyspace_scope),
        PdRequest::DeleteGcBarrier(request) => scope(request.keyspace_scope),
        PdRequest::LoadKeyspace(request) => namespace(request.namespace.as_ref()),
        PdRequest::LoadKeyspaceById(request) => match request.keyspace {
            Some(load_keyspace_by_id_request::Keyspace::KeyspaceIdentity(one)) => identity(one),
            _ => Ok(()),
        },
        PdRequest::GetAllKeyspaces(request) => {
            namespace(request.namespace.as_ref())?;
            match request.start_keyspace {
                Some(StartKeyspace::StartKeyspaceIdentity(one)) => identity(one),
                _ => Ok(()),
            }
        }
        PdRequest::UpdateKeyspaceState(request) => {
            let reason = "unknown keyspace state: use ENABLED, DISABLED, ARCHIVED or TOMBSTONE";
            require(KeyspaceState::try_from(request.state).is_ok(), reason)?;
            match request.keyspace {
                Some(update_keyspace_state_request::Keyspace::KeyspaceIdentity(one)) => {
                    identity(one)
                }
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn require(holds: bool, reason: &'static str) -> Checked {
    holds.then_some(()).ok_or(reason)
}

fn store(store: &Store) -> Checked {
    let joins = [NodeState::Preparing as i32, NodeState::Serving as i32];
    require(
        store.state == StoreState::Up as i32
            && joins.contains(&store.node_state)
            && !store.physically_destroyed,
        "a store cannot change its state by registering: use `yadkv ctl store remove` or `yadkv ctl store drain`",
    )
}

fn region(region: &Region) -> Checked {
    require(
        !region.is_in_flashback && region.flashback_start_ts == 0,
        "PD does not support flashback: leave is_in_flashback and flashback_start_ts unset",
    )?;
    let mut peers = region.peers.iter();
    require(
        peers.all(|peer| !peer.is_witness && PeerRole::try_from(peer.role).is_ok()),
        "PD supports neither witnesses nor unknown peer roles: report voters and learners only",
    )
}

fn scope(scope: Option<KeyspaceScope>) -> Checked {
    match scope.and_then(|scope| scope.keyspace) {
        Some(keyspace_scope::Keyspace::KeyspaceIdentity(one)) => identity(one),
        _ => Ok(()),
    }
}

fn identity(identity: KeyspaceIdentity) -> Checked {
    require(identity.namespace_id == 0, ONE_NAMESPACE)
}

fn namespace(reference: Option<&NamespaceRef>) -> Checked {
    let is_default = match reference.and_then(|reference| reference.namespace.as_ref()) {
        None => true,
        Some(Namespace::NamespaceId(id)) => *id == 0,
        Some(Namespace::NamespaceName(name)) => name.is_empty(),
    };
    require(is_default, ONE_NAMESPACE)
}
