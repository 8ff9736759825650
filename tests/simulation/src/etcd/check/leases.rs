//! Checks that no lease expires before the time that a grant or a keep-alive has promised.

use super::calls::Order;
use super::model::{Step, Timeline};
use crate::etcd::history::{Body, Response};

/// A second on the leader's monotonic clock lasts at least this long, because that drifts by at most 0.2 %.
const SECOND_NANOS_MIN: u64 = 998_000_000;

pub(super) fn check(timeline: &Timeline, order: &Order<'_>) -> Result<(), String> {
    for placed in &order.answered {
        let call = placed.call;
        let Some(Ok(Response {
            body: Body::Promise { lease, ttl },
            ..
        })) = call.end.as_ref().map(|end| &end.answer)
        else {
            continue;
        };
        let ends_lease = |point: &usize| matches!(&timeline.steps[*point], Step::Revocation { lease: ended, .. } if ended == lease);
        let Some(point) = (placed.point..timeline.steps.len()).find(ends_lease) else {
            continue;
        };
        // A client can count only from its request, because it does not know how long the response has taken.
        let promised = call.started_at + ttl.unsigned_abs() * SECOND_NANOS_MIN;
        let expired_by = timeline.committed_by[point];
        if *ttl > 0 && order.expiries.contains(&point) && expired_by < promised {
            return Err(format!(
                "lease {lease} expires early: at {} ms, although {:?} has promised {} ms",
                expired_by / 1_000_000,
                call.request,
                promised / 1_000_000
            ));
        }
    }
    Ok(())
}
