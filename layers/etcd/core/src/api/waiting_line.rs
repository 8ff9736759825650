//! The line in which the callers of `Lock` and `Campaign` wait.
//!
//! Each caller puts the key `NAME/LEASE`, with the lease in hexadecimal, and the oldest key is first in line. The
//! libraries of etcd's clients use the same keys, so they exclude these callers too.

use super::front::Front;
use super::watch::TOO_MANY_WATCHERS;
use super::write::{operation, unexpected_reply};
use crate::error::{Code, Error, Result};
use crate::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, ResponseHeader,
    TxnRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::proto::mvccpb::event::EventType;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt};
use yadkv_fair::Reservation;
use yadkv_proto::key::KeyRange;

/// The TTL in seconds of the lease for a caller that brings none, as in etcd.
const DEFAULT_TTL: i64 = 60;

/// A place at the front of a line.
pub(super) struct Place {
    pub(super) key: Bytes,
    pub(super) create_revision: i64,
    pub(super) lease: i64,
    pub(super) header: Option<ResponseHeader>,
}

/// Returns a request for the keys in a line, oldest first.
pub(super) fn line(name: &[u8]) -> RangeRequest {
    let keys = KeyRange::prefix([name, b"/"].concat());
    RangeRequest {
        key: keys.start,
        range_end: keys.end,
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..RangeRequest::default()
    }
}

/// Returns a transaction that runs an operation only if a key passes a comparison for equality.
pub(super) fn only_if(key: &Bytes, operand: TargetUnion, request: Request) -> TxnRequest {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    let compare = Compare {
        key: key.clone(),
        target: target.into(),
        target_union: Some(operand),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![operation(request)],
        failure: Vec::new(),
    }
}

pub(super) fn deletion(key: &Bytes) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    }
}

/// etcd's locks and elections report the errors of their inner calls without a code. An unavailable front keeps its own,
/// so that clients try another one.
pub(super) fn without_code(error: Error) -> Error {
    if error.code() == Code::UNAVAILABLE {
        return error;
    }
    Error::relayed(Code::UNKNOWN, error.to_string())
}

/// Takes a caller out of the line if its call ends early, such as by a timeout.
struct Withdrawal {
    front: Front,
    request: Option<TxnRequest>,
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        let Some(request) = self.request.take() else {
            return;
        };
        let front = self.front.clone();
        self.front.node.runtime.spawn(Box::pin(async move {
            if let Err(error) = front.txn(request).await {
                tracing::warn!(%error, "a caller that has gone stays in its line until its lease ends");
            }
        }));
    }
}

impl Front {
    /// Joins a line, or keeps the place that the lease has in it, and waits until that place is the first.
    pub(super) async fn wait_in_line(
        &self,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<Place> {
        let lease = self.lease_or_new(lease).await?;
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([name, suffix.as_bytes()].concat());
        let put = PutRequest {
            key: key.clone(),
            value,
            lease,
            prev_kv: true,
            ..PutRequest::default()
        };
        let joined = self.put(put).await?;
        let revision = joined.header.ok_or_else(unexpected_reply)?.revision;
        let create_revision = joined.prev_kv.map_or(revision, |old| old.create_revision);
        // A client that has given up may call again on another front, and get the lock before this deletion arrives.
        // That call puts the key again, which makes the deletion fail.
        let withdraw = Request::RequestDeleteRange(deletion(&key));
        let mut withdrawal = Withdrawal {
            front: self.clone(),
            request: Some(only_if(&key, TargetUnion::ModRevision(revision), withdraw)),
        };
        let has_waited = self.wait_for_older_keys(name, create_revision).await?;
        // The lease may have ended while older keys were still there. That is possible even without a wait, because this
        // front may have applied later batches before it first looked.
        let own = RangeRequest {
            key: key.clone(),
            keys_only: true,
            serializable: !has_waited,
            ..RangeRequest::default()
        };
        let own = self.range(own).await?;
        let found = own.kvs.first().map(|kv| kv.create_revision);
        if found != Some(create_revision) {
            return Err(Error::SessionExpired);
        }
        let header = if has_waited {
            own.header
        } else {
            joined.header
        };
        withdrawal.request = None;
        Ok(Place {
            key,
            create_revision,
            lease,
            header,
        })
    }

    async fn lease_or_new(&self, lease: i64) -> Result<i64> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest {
            ttl: DEFAULT_TTL,
            id: 0,
        };
        Ok(self.lease_grant(request).await?.id)
    }

    /// Waits until the line has no key older than `create_revision`, and returns whether it had any.
    async fn wait_for_older_keys(&self, name: &[u8], create_revision: i64) -> Result<bool> {
        // This front has applied the caller's put, and so knows all older keys. A late deletion only prolongs the wait.
        let predecessor = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: create_revision - 1,
            keys_only: true,
            serializable: true,
            ..line(name)
        };
        let mut has_waited = false;
        loop {
            let mut found = self.range(predecessor.clone()).await?;
            let Some(older) = found.kvs.pop() else {
                return Ok(has_waited);
            };
            has_waited = true;
            // The watch starts right after the read, so it cannot miss the deletion. That key may leave without ever
            // having been first, so the loop then looks for an older one.
            let mut responses = self.watch_after(older.key, Bytes::new(), found.header);
            while let Some(response) = responses.next().await.transpose()? {
                let mut events = response.events.iter();
                if events.any(|event| event.r#type() == EventType::Delete) {
                    break;
                }
            }
        }
    }

    /// Watches keys after the revision of a read. The stream ends if that is compacted or the caller may no longer read them,
    /// and the caller then reads again.
    pub(super) fn watch_after(
        &self,
        key: Bytes,
        range_end: Bytes,
        read: Option<ResponseHeader>,
    ) -> BoxStream<'static, Result<WatchResponse>> {
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: read.unwrap_or_default().revision + 1,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        // No transport settles the room for these responses.
        let mut front = self.clone();
        front.requester.reservation = Reservation::default();
        let responses = front.watch(stream::iter([Ok(request)]).boxed());
        let responses = responses.map(|message| match message.map(WatchResponse::from) {
            Ok(refusal) if refusal.cancel_reason == TOO_MANY_WATCHERS => {
                Err(Error::TooManyRequests)
            }
            other => other,
        });
        let is_open = |response: &Result<WatchResponse>| {
            std::future::ready(!response.as_ref().is_ok_and(|response| response.canceled))
        };
        responses.take_while(is_open).boxed()
    }
}
