//! Each connection's share of PD's queue, and each tenant's share of that and of the timestamps. Whoever exceeds theirs
//! waits, and delays nobody else. A unary call that has waited too long is refused, as on a store.

use super::LeaderDispatcher;
use crate::clock;
use crate::handle::Permit;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use yadkv_access::quota::Bucket;
use yadkv_access_server::{PerTenant, Principal};
use yadkv_fair::{Budget, Resource};
use yadkv_placement_core::service::query::regions::regions_visited;
use yadkv_proto::api::PdRequest;
use yadkv_proto::ts::Ts;

/// The number of one tenant's requests in the driver, which is a sixteenth of its queue.
const REQUESTS_MAX: usize = 1024;
/// A sixty-fourth of what the oracle can issue. A transaction needs two.
const TIMESTAMPS_PER_SECOND: f64 = 4_096_000.0;
/// A larger request is invalid, and gets its error without a delay.
const COUNT_MAX: u32 = Ts::PER_MS as u32;

/// The number of all connections' short requests in the driver, which leaves about half of its queue to the member's own inputs.
const QUEUED_MAX: usize = 8192;
/// The amount of a request in the budget. It is too large to be granted beyond the budget.
const REQUEST_AMOUNT: usize = 16 << 10;
/// A lookup counts as one more request for each such number of regions that it may visit.
const REGIONS_PER_REQUEST: usize = 8;
/// The requests that all long lookups in the driver may count as. Timestamps wait behind those, so they must be few.
const LONG_LOOKUPS_MAX: usize = 256;

pub struct Shares {
    tenants: PerTenant<Share>,
    queue: Budget,
    long_lookups: Budget,
}

impl Default for Shares {
    fn default() -> Self {
        Self {
            tenants: PerTenant::default(),
            queue: Budget::new(QUEUED_MAX * REQUEST_AMOUNT),
            long_lookups: Budget::new(LONG_LOOKUPS_MAX * REQUEST_AMOUNT),
        }
    }
}

struct Share {
    requests: Arc<Semaphore>,
    timestamps: Mutex<Bucket>,
}

impl Share {
    fn new() -> Self {
        Self {
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            timestamps: Mutex::new(Bucket::new(TIMESTAMPS_PER_SECOND, clock::now().moment)),
        }
    }
}

impl LeaderDispatcher {
    /// As [`Self::admit`], but refuses a request that has not had its turn in time.
    pub(super) async fn admit_within(
        &self,
        principal: &Principal,
        request: &PdRequest,
        patience: Duration,
    ) -> Result<Permit, Status> {
        let admitted = tokio::time::timeout(patience, self.admit(principal, request)).await;
        admitted.unwrap_or_else(|_| {
            Err(Status::unavailable(
                "the request has waited too long for its turn: PD is overloaded, so send less",
            ))
        })
    }

    /// Waits until a request fits into its caller's shares. A stream is not read meanwhile.
    pub(super) async fn admit(
        &self,
        principal: &Principal,
        request: &PdRequest,
    ) -> Result<Permit, Status> {
        let _of_tenant = self.admit_tenant(principal, request).await?;
        let regions = regions_visited(request, self.handle.region_count());
        let budget = if regions < REGIONS_PER_REQUEST {
            &self.shares.queue
        } else {
            &self.shares.long_lookups
        };
        let share = budget.share(&principal.client);
        let amount = (1 + regions / REGIONS_PER_REQUEST) * REQUEST_AMOUNT;
        if !share.has_room_for(amount) {
            share.note_held_back(Resource::Requests);
        }
        Ok(Permit {
            _of_tenant,
            _of_connection: share.take(amount).await,
        })
    }

    /// Returns `None` if the caller is no tenant.
    async fn admit_tenant(
        &self,
        principal: &Principal,
        request: &PdRequest,
    ) -> Result<Option<OwnedSemaphorePermit>, Status> {
        if principal.is_node() {
            return Ok(None);
        }
        let session = self.gate.session(principal);
        if !session.is_restricted() {
            return Ok(None);
        }
        let share = self.shares.tenants.of(&session, Share::new);
        if let PdRequest::Tso(request) = request
            && request.count <= COUNT_MAX
        {
            let delay = share
                .timestamps
                .lock()
                .admit(request.count.into(), clock::now().moment);
            let delay = delay.ok_or_else(|| {
                Status::unavailable(format!(
                    "one principal gets at most {TIMESTAMPS_PER_SECOND} timestamps per second: request fewer"
                ))
            })?;
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        // The semaphore is never closed.
        Ok(share.requests.clone().acquire_owned().await.ok())
    }
}
