//! Bounds the bytes of the requests that wait or run.
//!
//! The budget is a sixteenth of `store.memory`, halved between reads and writes so that neither
//! starves the other. Each connection has a [fair share](yadkv_fair) of each half. A request holds its bytes until it is
//! answered. Without room, it waits for as long as it would for admission, and its stream is not read further.
//!
//! Messages that are still being received or decoded are not counted. Each stream may hold one
//! ([`crate::grpc::messages`]).

use tokio::time::Instant;
use yadkv_fair::{Budget, Client, Held, Resource, Share};
use yadkv_proto::api::StoreRequest;
use yadkv_storage_core::request;
use yadkv_storage_core::request::responder::Kind;

/// The read and write budgets, and one connection's shares of them.
#[derive(Debug)]
pub struct RequestBudget {
    reads: Budget,
    writes: Budget,
    own_reads: Share,
    own_writes: Share,
}

impl RequestBudget {
    /// Holds up to `bytes_max` bytes, half of them reads. The shares are those of the store itself.
    pub fn new(bytes_max: usize) -> Self {
        let half = || Budget::new(bytes_max / 2);
        Self::of(half(), half(), &Client::default())
    }

    /// Returns the same budgets with the shares of a connection.
    pub fn open(&self, client: &Client) -> Self {
        Self::of(self.reads.clone(), self.writes.clone(), client)
    }

    fn of(reads: Budget, writes: Budget, client: &Client) -> Self {
        Self {
            own_reads: reads.share(client),
            own_writes: writes.share(client),
            reads,
            writes,
        }
    }

    /// Returns the bytes of all requests.
    pub fn held(&self) -> usize {
        self.reads.held() + self.writes.held()
    }

    fn share(&self, request: &StoreRequest) -> &Share {
        let kind = request::describe(request).map(|(kind, _)| kind);
        if kind.is_some_and(Kind::is_write) {
            &self.own_writes
        } else {
            &self.own_reads
        }
    }

    /// Takes the bytes of a request without waiting.
    pub fn try_take(&self, request: &StoreRequest) -> Option<Held> {
        self.share(request).try_take(request.encoded_len())
    }

    /// Waits for room. Returns `None` at the deadline.
    pub async fn take(&self, request: &StoreRequest, deadline: Instant) -> Option<Held> {
        let share = self.share(request);
        share.note_held_back(Resource::Requests);
        let waiting = share.take(request.encoded_len());
        tokio::time::timeout_at(deadline, waiting).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use yadkv_fair::ClientId;
    use yadkv_proto::kvrpcpb::{RawGetRequest, RawPutRequest};

    fn put(kib: usize) -> StoreRequest {
        StoreRequest::RawPut(RawPutRequest {
            value: vec![0; kib << 10].into(),
            ..Default::default()
        })
    }

    #[tokio::test]
    async fn writes_beyond_the_share_wait_and_neither_reads_nor_other_connections_do() {
        let budget = RequestBudget::new(2000 << 10);
        let first = budget.try_take(&put(900));
        assert!(first.is_some());
        let second = put(50);
        let late = budget.take(&second, Instant::now()).await;
        assert!(late.is_none(), "the deadline is over");
        let other = budget.open(&Client::new(ClientId(1)));
        assert!(other.try_take(&second).is_some(), "has its own share");
        let get = StoreRequest::RawGet(RawGetRequest {
            key: vec![0; 900 << 10].into(),
            ..Default::default()
        });
        assert!(budget.try_take(&get).is_some(), "has its own half");

        let mut waiting =
            std::pin::pin!(budget.take(&second, Instant::now() + Duration::from_secs(60)));
        assert!(futures::poll!(&mut waiting).is_pending());
        drop(first);
        assert!(waiting.await.is_some());
        assert!(budget.try_take(&put(5000)).is_some(), "runs alone");
    }
}
