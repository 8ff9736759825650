//! Asks PD which part of the cluster's history still holds. Watches that ask together share one request.

use super::CALL;
use crate::error::Result;
use crate::routing::retry::Effect;
use crate::routing::{Router, SafePoint};
use crate::tso::Tso;
use std::sync::Arc;
use yadkv_proto::pause;
use yadkv_proto::pdpb;
use yadkv_proto::ts::Ts;

/// The reason why a position from a lost history is too old.
pub(super) const RETURNED_TO_COPY: &str = "the cluster was returned to an earlier copy of its directories, so some delivered changes may no longer exist";

/// Returns whether the cluster has lost the history in which PD issued `earlier`. Its present PD has issued `now`.
pub(super) async fn is_lost(
    router: &Router,
    tso: &Arc<Tso>,
    earlier: u64,
    now: u64,
) -> Result<bool> {
    if earlier == 0 {
        return Ok(false);
    }
    let known = safe_point(router, tso, now).await?;
    Ok(pause::is_lost(&known.pauses, Ts(earlier)))
}

/// Returns a GC safe point and the pauses that PD had after it issued `now`.
pub(super) async fn safe_point(router: &Router, tso: &Arc<Tso>, now: u64) -> Result<SafePoint> {
    // The deadline includes the wait for other watches.
    let mut budget = router.budget(CALL, Effect::Read);
    let mut known = budget.wait_for(router.safe_point.lock()).await?;
    // A safe point from before `now` could be lower than the one by which a store has refused this position to the
    // consumer's last watch.
    if known.asked_after < now {
        let asked_after = tso.timestamp().await?.version();
        let request = |header| pdpb::GetGcSafePointRequest { header }.into();
        let response: std::result::Result<pdpb::GetGcSafePointResponse, _> =
            router.pd.call(&mut budget, request).await?;
        let response = response.map_err(|error| budget.refused(error.message))?;
        *known = SafePoint {
            ts: response.safe_point,
            pauses: response.pauses,
            asked_after,
        };
    }
    Ok(known.clone())
}
