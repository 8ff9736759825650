//! Request fields that PD's own stores and SDK do not use are honoured or refused, as `proto/fields/pd.txt` says.

use crate::harness::Harness;
use yadkv_placement_core::RequestError;
use yadkv_proto::api::{PdRequest, PdResponse};
use yadkv_proto::apipb::KeyspaceIdentity;
use yadkv_proto::keyspacepb::get_all_keyspaces_request::StartKeyspace;
use yadkv_proto::keyspacepb::namespace_ref::Namespace;
use yadkv_proto::keyspacepb::{
    GetAllKeyspacesRequest, LoadKeyspaceByIdRequest, LoadKeyspaceRequest, NamespaceRef,
    UpdateKeyspaceStateRequest, load_keyspace_by_id_request, update_keyspace_state_request,
};
use yadkv_proto::metapb::{NodeState, Region, Store, StoreState};
use yadkv_proto::pdpb::{self, KeyspaceScope, keyspace_scope};

/// Builds a request with the rig's header and the given fields.
macro_rules! request {
    ($rig:expr, $($kind:ident)::+ $(, $field:ident: $value:expr)*) => {{
        #[allow(clippy::needless_update)]
        let request = $($kind)::+ { header: $rig.header(), $($field: $value,)* ..Default::default() };
        PdRequest::from(request)
    }};
}

fn started() -> Harness {
    let mut harness = Harness::new(1, 1);
    harness.config.bootstrap.stores = 1;
    harness.start_all();
    harness.register_stores(&["a"]);
    harness
}

fn identity(namespace_id: u32, keyspace_id: u32) -> KeyspaceIdentity {
    KeyspaceIdentity {
        namespace_id,
        keyspace_id,
    }
}

#[track_caller]
fn assert_refused(harness: &mut Harness, request: PdRequest, reason: &str) {
    let response = harness.call(1, request.clone());
    let is_refused = matches!(&response, Err(RequestError::Invalid(why)) if why.contains(reason));
    assert!(is_refused, "{request:?} got {response:?}");
}

#[test]
fn another_namespace_is_refused() {
    let mut harness = started();
    let other = identity(7, 0);
    let scope = Some(KeyspaceScope {
        keyspace: Some(keyspace_scope::Keyspace::KeyspaceIdentity(other)),
    });
    let namespace = |namespace| {
        Some(NamespaceRef {
            namespace: Some(namespace),
        })
    };
    let by_id = load_keyspace_by_id_request::Keyspace::KeyspaceIdentity(other);
    let to_update = update_keyspace_state_request::Keyspace::KeyspaceIdentity(other);
    for request in [
        request!(harness, LoadKeyspaceRequest, namespace: namespace(Namespace::NamespaceId(7))),
        request!(harness, GetAllKeyspacesRequest, namespace: namespace(Namespace::NamespaceName("other".into()))),
        request!(harness, GetAllKeyspacesRequest, start_keyspace: Some(StartKeyspace::StartKeyspaceIdentity(other))),
        request!(harness, LoadKeyspaceByIdRequest, keyspace: Some(by_id)),
        request!(harness, UpdateKeyspaceStateRequest, keyspace: Some(to_update)),
        request!(harness, pdpb::GetGcStateRequest, keyspace_scope: scope),
        request!(harness, pdpb::AdvanceGcSafePointRequest, keyspace_scope: scope),
        request!(harness, pdpb::AdvanceTxnSafePointRequest, keyspace_scope: scope),
        request!(harness, pdpb::SetGcBarrierRequest, keyspace_scope: scope),
        request!(harness, pdpb::DeleteGcBarrierRequest, keyspace_scope: scope),
    ] {
        assert_refused(&mut harness, request, "only namespace 0");
    }
}

#[test]
fn a_keyspace_identity_in_namespace_0_is_honoured() {
    let mut harness = started();
    let wanted = load_keyspace_by_id_request::Keyspace::KeyspaceIdentity(identity(0, 0));
    let request = request!(harness, LoadKeyspaceByIdRequest, keyspace: Some(wanted));
    let Ok(PdResponse::LoadKeyspaceById(response)) = harness.call(1, request) else {
        panic!("the leader responds");
    };
    assert_eq!(response.0.keyspace.unwrap().name, "DEFAULT");
    for (start, count) in [(0, 1), (1, 0)] {
        let start = StartKeyspace::StartKeyspaceIdentity(identity(0, start));
        let request = request!(harness, GetAllKeyspacesRequest, start_keyspace: Some(start));
        let Ok(PdResponse::GetAllKeyspaces(response)) = harness.call(1, request) else {
            panic!("the leader responds");
        };
        assert_eq!(response.keyspaces.len(), count);
    }
    let wanted = update_keyspace_state_request::Keyspace::KeyspaceIdentity(identity(0, 0));
    let request = request!(harness, UpdateKeyspaceStateRequest, keyspace: Some(wanted));
    let Ok(PdResponse::UpdateKeyspaceState(response)) = harness.call(1, request) else {
        panic!("the leader responds");
    };
    assert_eq!(response.keyspace.unwrap().name, "DEFAULT");
}

#[test]
fn values_that_would_be_misread_are_refused() {
    let mut harness = started();
    let default = Some(update_keyspace_state_request::Keyspace::Id(0));
    for (request, reason) in [
        (
            request!(harness, UpdateKeyspaceStateRequest, keyspace: default, state: 99),
            "unknown keyspace state",
        ),
        (
            request!(harness, pdpb::AskBatchSplitRequest, reason: 99),
            "unknown split reason",
        ),
        (
            request!(harness, pdpb::UpdateServiceGcSafePointRequest, service_id: vec![0xFF].into()),
            "UTF-8",
        ),
        (
            request!(harness, pdpb::BootstrapRequest, region: Some(Region::default())),
            "first regions",
        ),
        (
            request!(harness, pdpb::StoreHeartbeatRequest, store_report: Some(Default::default())),
            "unsafe recovery",
        ),
    ] {
        assert_refused(&mut harness, request, reason);
    }
}

#[test]
fn a_store_cannot_set_its_own_state() {
    let mut harness = started();
    let changes: [fn(&mut Store); 3] = [
        |store| store.set_state(StoreState::Tombstone),
        |store| store.set_node_state(NodeState::Removing),
        |store| store.physically_destroyed = true,
    ];
    for change in changes {
        let stores = harness.member(1).unwrap().cluster().stores();
        let mut store = stores.values().next().unwrap().clone();
        change(&mut store);
        let request = request!(harness, pdpb::PutStoreRequest, store: Some(store));
        assert_refused(&mut harness, request, "cannot change its state");
    }
}

#[test]
fn regions_with_unsupported_features_are_refused() {
    let mut harness = started();
    let changes: [fn(&mut Region); 4] = [
        |region| region.is_in_flashback = true,
        |region| region.flashback_start_ts = 1,
        |region| region.peers[0].is_witness = true,
        |region| region.peers[0].role = 99,
    ];
    for change in changes {
        let regions = harness.member(1).unwrap().cluster().regions();
        let mut region = Region::clone(regions.by_key(b"").unwrap());
        change(&mut region);
        for request in [
            request!(harness, pdpb::RegionHeartbeatRequest, region: Some(region.clone())),
            request!(harness, pdpb::AskBatchSplitRequest, region: Some(region.clone())),
            request!(harness, pdpb::ReportBatchSplitRequest, regions: vec![region.clone()]),
        ] {
            assert_refused(&mut harness, request, "support");
        }
    }
}

#[test]
fn global_gc_barriers_are_included_on_request() {
    let mut harness = started();
    for include in [false, true] {
        let request =
            request!(harness, pdpb::GetGcStateRequest, include_global_gc_barriers: include);
        let Ok(PdResponse::GetGcState(response)) = harness.call(1, request) else {
            panic!("the leader responds");
        };
        assert_eq!(response.global_gc_barriers, include.then(Default::default));
    }
}
