//! The checks of a tenant's request that depend on its region. The server has authorized its keys.
//!
//! A request names its region apart from its keys, and acts on the region's latches and `max_ts` before the
//! keys are compared with its range. A tenant may therefore address only the regions that have its keys.

use crate::region::view::RegionView;
use crate::request::region_error;
use crate::request::responder::Kind;
use crate::txn::timestamp_check::{self, TsoEstimate};
use yadkv_access::Tenant;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::id::RegionId;
use yadkv_proto::kvrpcpb::ScanLockResponse;
use yadkv_proto::ts::Ts;
use yadkv_proto::yadkvpb::FenceAction;

/// Returns the response to a request for a region that has none of the tenant's keys.
pub(super) fn foreign_region(kind: Kind, region: RegionId) -> StoreResponse {
    if kind == Kind::KvScanLock {
        // client-go's GC visits every region of the API V1 key space.
        return StoreResponse::KvScanLock(ScanLockResponse {
            is_incomplete: true,
            ..ScanLockResponse::default()
        });
    }
    kind.rejected(region_error::region_not_found(region.0))
}

/// Returns the timestamp of a read if it could move another tenant's commits into the future.
pub(super) fn timestamp_to_confirm(
    tenant: &Tenant,
    view: &RegionView,
    request: &StoreRequest,
    tso: &TsoEstimate,
) -> Option<Ts> {
    let ts = timestamp_check::read_ts(request)?;
    let is_doubtful = !tso.has_reached(ts) && tenant.rights.shares_region(view.range());
    is_doubtful.then_some(ts)
}

pub(super) fn raises_fence(request: &StoreRequest) -> bool {
    let StoreRequest::Fence(request) = request else {
        return false;
    };
    let fence = request.fence.as_ref();
    fence.is_none_or(|fence| fence.action() == FenceAction::Raise)
}
