//! Read-only MVCC garbage collection (GC) requests.
//!
//! A client cannot advance the safe point, because it knows neither the other clients nor the
//! current timestamp. The cluster advances it automatically, and the `Advance*` requests only
//! return its current value.

use super::Known;
use yadkv_proto::pdpb::{
    AdvanceGcSafePointResponse, AdvanceTxnSafePointResponse, GcBarrierInfo, GcState,
    GetAllKeyspacesGcStatesRequest, GetAllKeyspacesGcStatesResponse, GetGcStateRequest,
    GetGcStateResponse, KeyspaceScope,
};
use yadkv_proto::placementpb::GcBarrier;

const BY_ITSELF: &str = "the safe point advances automatically";

/// Converts a barrier to its wire form.
pub(crate) fn info(barrier: &GcBarrier, now_ms: u64) -> GcBarrierInfo {
    let left_s = barrier.expires_ms.saturating_sub(now_ms).div_ceil(1000);
    GcBarrierInfo {
        barrier_id: barrier.name.clone(),
        barrier_ts: barrier.ts,
        ttl_seconds: match barrier.expires_ms {
            u64::MAX => i64::MAX,
            _ => left_s as i64,
        },
    }
}

pub(crate) fn barriers(known: &Known<'_>) -> Vec<GcBarrierInfo> {
    let barriers = known.cluster.barriers().iter();
    barriers
        .map(|barrier| info(barrier, known.wall_ms))
        .collect()
}

fn scoped(known: &Known<'_>, scope: Option<KeyspaceScope>, without_barriers: bool) -> GcState {
    let safe_point = known.cluster.safe_point();
    GcState {
        keyspace_scope: scope,
        is_keyspace_level_gc: false,
        txn_safe_point: safe_point,
        gc_safe_point: safe_point,
        gc_barriers: match without_barriers {
            true => Vec::new(),
            false => barriers(known),
        },
    }
}

/// Handles `GetGCState`.
pub(super) fn state(known: &Known<'_>, request: &GetGcStateRequest) -> GetGcStateResponse {
    let scope = request.keyspace_scope;
    GetGcStateResponse {
        header: known.header(),
        gc_state: Some(scoped(known, scope, request.exclude_gc_barriers)),
        global_gc_barriers: request.include_global_gc_barriers.then(Default::default),
    }
}

/// Handles `GetAllKeyspacesGCStates`. All keyspaces share one state.
pub(super) fn all_states(
    known: &Known<'_>,
    request: &GetAllKeyspacesGcStatesRequest,
) -> GetAllKeyspacesGcStatesResponse {
    GetAllKeyspacesGcStatesResponse {
        header: known.header(),
        gc_states: vec![scoped(known, None, request.exclude_gc_barriers)],
        global_gc_barriers: Vec::new(),
    }
}

/// Handles `AdvanceTxnSafePoint`.
pub(super) fn advance_txn(known: &Known<'_>) -> AdvanceTxnSafePointResponse {
    let safe_point = known.cluster.safe_point();
    AdvanceTxnSafePointResponse {
        header: known.header(),
        old_txn_safe_point: safe_point,
        new_txn_safe_point: safe_point,
        blocker_description: BY_ITSELF.into(),
    }
}

/// Handles `AdvanceGCSafePoint`.
pub(super) fn advance_gc(known: &Known<'_>) -> AdvanceGcSafePointResponse {
    let safe_point = known.cluster.safe_point();
    AdvanceGcSafePointResponse {
        header: known.header(),
        old_gc_safe_point: safe_point,
        new_gc_safe_point: safe_point,
    }
}
