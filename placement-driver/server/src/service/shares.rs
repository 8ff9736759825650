//! Each tenant's share of PD's queues and timestamps. A tenant that exceeds it waits, and delays nobody else.

use super::LeaderDispatcher;
use crate::clock;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;
use yadkv_access::quota::Bucket;
use yadkv_access_server::{PerTenant, Principal};
use yadkv_proto::api::PdRequest;
use yadkv_proto::ts::Ts;

/// The number of one tenant's requests in the driver, which is a sixteenth of its queue.
const REQUESTS_MAX: usize = 1024;
/// A sixty-fourth of what the oracle can issue. A transaction needs two.
const TIMESTAMPS_PER_SECOND: f64 = 4_096_000.0;
/// A larger request is invalid, and gets its error without a delay.
const COUNT_MAX: u32 = Ts::PER_MS as u32;

#[derive(Default)]
pub struct Shares(PerTenant<Share>);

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
    /// Waits until a request fits into its caller's share, and returns the permit if that is a tenant.
    pub(super) async fn admit(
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
        let share = self.shares.0.of(&session, Share::new);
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
