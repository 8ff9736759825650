//! Read-only MVCC garbage collection (GC) requests.
//!
//! A client cannot advance the safe point, because it knows neither the other clients nor the
//! current timestamp. The cluster advances it automatically, and the `Advance*` requests only
//! return its current value.

use super::QueryContext;
use yadkv_proto::pdpb::{
    AdvanceGcSafePointResponse, AdvanceTxnSafePointResponse, GcBarrierInfo, GcState,
    GetAllKeyspacesGcStatesRequest, GetAllKeyspacesGcStatesResponse, GetGcStateRequest,
    GetGcStateResponse, KeyspaceScope,
};
use yadkv_proto::placementpb::GcBarrier;

const AUTOMATIC: &str = "the safe point advances automatically";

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

pub(crate) fn barriers(ctx: &QueryContext<'_>) -> Vec<GcBarrierInfo> {
    let barriers = ctx.cluster.barriers().iter();
    barriers.map(|barrier| info(barrier, ctx.wall_ms)).collect()
}

fn scoped(ctx: &QueryContext<'_>, scope: Option<KeyspaceScope>, without_barriers: bool) -> GcState {
    let safe_point = ctx.cluster.safe_point().0;
    GcState {
        keyspace_scope: scope,
        is_keyspace_level_gc: false,
        txn_safe_point: safe_point,
        gc_safe_point: safe_point,
        gc_barriers: if without_barriers {
            Vec::new()
        } else {
            barriers(ctx)
        },
    }
}

/// Handles `GetGCState`.
pub(super) fn state(ctx: &QueryContext<'_>, request: &GetGcStateRequest) -> GetGcStateResponse {
    let scope = request.keyspace_scope;
    GetGcStateResponse {
        header: ctx.header(),
        gc_state: Some(scoped(ctx, scope, request.exclude_gc_barriers)),
        global_gc_barriers: request.include_global_gc_barriers.then(Default::default),
    }
}

/// Handles `GetAllKeyspacesGCStates`. All keyspaces share one state.
pub(super) fn all_states(
    ctx: &QueryContext<'_>,
    request: &GetAllKeyspacesGcStatesRequest,
) -> GetAllKeyspacesGcStatesResponse {
    GetAllKeyspacesGcStatesResponse {
        header: ctx.header(),
        gc_states: vec![scoped(ctx, None, request.exclude_gc_barriers)],
        global_gc_barriers: Vec::new(),
    }
}

/// Handles `AdvanceTxnSafePoint`.
pub(super) fn advance_txn(ctx: &QueryContext<'_>) -> AdvanceTxnSafePointResponse {
    let safe_point = ctx.cluster.safe_point().0;
    AdvanceTxnSafePointResponse {
        header: ctx.header(),
        old_txn_safe_point: safe_point,
        new_txn_safe_point: safe_point,
        blocker_description: AUTOMATIC.into(),
    }
}

/// Handles `AdvanceGCSafePoint`.
pub(super) fn advance_gc(ctx: &QueryContext<'_>) -> AdvanceGcSafePointResponse {
    let safe_point = ctx.cluster.safe_point().0;
    AdvanceGcSafePointResponse {
        header: ctx.header(),
        old_gc_safe_point: safe_point,
        new_gc_safe_point: safe_point,
    }
}
