//! The Lock service, for clients whose libraries do not build locks from transactions and watches themselves.

use super::front::Front;
use super::waiting_line::{deletion, without_code};
use crate::error::Result;
use crate::proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use bytes::Bytes;

impl Front {
    /// Waits for the lock. If the future is dropped, the caller leaves the line.
    pub async fn lock(&self, request: LockRequest) -> Result<LockResponse> {
        let waiting = self.wait_in_line(&request.name, request.lease, Bytes::new());
        let place = waiting.await.map_err(without_code)?;
        Ok(LockResponse {
            header: place.header,
            key: place.key,
        })
    }

    pub async fn unlock(&self, request: UnlockRequest) -> Result<UnlockResponse> {
        let deleted = self.delete_range(deletion(&request.key)).await;
        let header = deleted.map_err(without_code)?.header;
        Ok(UnlockResponse { header })
    }
}
