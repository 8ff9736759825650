//! `Put`, `DeleteRange`, `Txn` and `Compact`.

use super::front::Front;
use crate::error::{Error, Result};
use crate::ids::Revision;
use crate::index::Entry;
use crate::kv::{self, Blocked, Draft, View, validate};
use crate::limits::REQUEST_TIMEOUT;
use crate::node::{self, Requester};
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::response_op::Response;
use crate::proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use crate::proto::frontpb::command::Kind;
use crate::proto::frontpb::reply::Body;
use crate::tasks::{until, within};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for the cleaner after a physical compaction. The compaction itself has succeeded by then.
const CLEANING_TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the error for a reply that does not fit its command, which may have been executed.
pub(super) fn unexpected_reply() -> Error {
    Error::Stores("the leader's reply does not fit the request".into())
}

pub(super) fn operation(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

impl Front {
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse> {
        match self.single(Request::RequestPut(request)).await? {
            (header, Response::ResponsePut(response)) => Ok(PutResponse { header, ..response }),
            _ => Err(unexpected_reply()),
        }
    }

    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        match self.single(Request::RequestDeleteRange(request)).await? {
            (header, Response::ResponseDeleteRange(response)) => {
                Ok(DeleteRangeResponse { header, ..response })
            }
            _ => Err(unexpected_reply()),
        }
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        let Some(ranges) = validate::only_ranges(&request) else {
            return self.txn_on_leader(request).await;
        };
        validate::txn(&request, self.node.config.txn_operations_max)?;
        // Comparisons have no flag of their own, so a transaction without ranges must be linearizable.
        if !ranges.iter().all(|range| range.serializable) || ranges.is_empty() {
            self.node.barrier().await?;
        } else {
            self.authorize(|rights, state| rights.check_txn(&state.index, &request))
                .await?;
        }
        let runtime = &*self.node.runtime;
        let read = within(runtime, REQUEST_TIMEOUT, self.read_only_txn(&request)).await;
        read.unwrap_or(Err(Error::Timeout))
    }

    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse> {
        let node = &*self.node;
        let reply = node::execute(
            node,
            &self.identity,
            &self.requester,
            Kind::Compact(request),
        )
        .await?;
        if request.physical {
            let revision = Revision(request.revision);
            let is_cleaned = || {
                let head = &node.state.read().head;
                // The cleaner of a full index goes one revision further.
                head.cleaning >= revision && head.cleaned >= head.cleaning.min(revision.next())
            };
            let cleaned = until(&node.applied, || is_cleaned().then_some(()));
            let ended = within(&*node.runtime, CLEANING_TIMEOUT, cleaned).await;
            ended.ok_or(Error::Timeout)?;
        }
        let header = node.header(Revision(reply.revision));
        Ok(CompactionResponse { header })
    }

    async fn single(&self, request: Request) -> Result<(Option<ResponseHeader>, Response)> {
        let txn = TxnRequest {
            success: vec![operation(request)],
            ..TxnRequest::default()
        };
        let mut done = self.txn_on_leader(txn).await?;
        let response = done.responses.pop().and_then(|only| only.response);
        Ok((done.header, response.ok_or_else(unexpected_reply)?))
    }

    async fn txn_on_leader(&self, request: TxnRequest) -> Result<TxnResponse> {
        let reply = node::execute(
            &self.node,
            &self.identity,
            &self.requester,
            Kind::Txn(request),
        )
        .await?;
        let Some(Body::Txn(response)) = reply.body else {
            return Err(unexpected_reply());
        };
        let header = self.node.header(Revision(reply.revision));
        Ok(TxnResponse { header, ..response })
    }

    async fn read_only_txn(&self, request: &TxnRequest) -> Result<TxnResponse> {
        let node = &*self.node;
        let Requester {
            client,
            reservation,
            ..
        } = &self.requester;
        let mut loaded = BTreeMap::new();
        loop {
            let turn = match validate::walks(request) {
                0 => None,
                walks => Some(node.turns.take(client, walks).await),
            };
            let (evaluated, header, timestamp) = {
                let state = node.state.read();
                state
                    .policy
                    .rights(&self.identity)?
                    .check_txn(&state.index, request)?;
                let value = |entry: &Entry| {
                    let known = loaded.get(&entry.version.position).cloned();
                    known.or_else(|| node.values.cached(entry))
                };
                let view = View {
                    index: &state.index,
                    revision: state.head.revision,
                    compacted: state.head.compacted,
                    is_full: false,
                    value: &value,
                };
                let header = state.header(node.member_id);
                (evaluate(&view, request), header, state.snapshot)
            };
            drop(turn);
            match evaluated {
                // A request that waits must not keep its keys in memory.
                Ok(draft) if !reservation.try_reserve(draft.response_bytes()) => {
                    let bytes = draft.response_bytes();
                    drop(draft);
                    reservation.reserve(bytes).await;
                }
                Ok(draft) => {
                    let values = node.read_values(timestamp, &draft.entries()).await?;
                    let _turn = node
                        .turns
                        .for_response(client, draft.response_bytes())
                        .await;
                    return Ok(TxnResponse {
                        header: Some(header),
                        ..draft.finish(&mut values.into_iter())
                    });
                }
                Err(Blocked::Failed(error)) => return Err(error),
                // Batches are applied during this read, so the whole transaction is evaluated again. Its comparisons
                // and ranges must see one revision.
                Err(Blocked::Needs(entries)) => {
                    let entries = Vec::from_iter(&entries);
                    let values = node.read_values(timestamp, &entries).await?;
                    let positions = entries.iter().map(|entry| entry.version.position);
                    loaded.extend(positions.zip(values));
                }
            }
        }
    }
}

fn evaluate(view: &View<'_>, request: &TxnRequest) -> Result<Draft, Blocked> {
    let plan = kv::plan(view, request)?;
    Ok(kv::execute::read(view.index, view.revision, &plan)?)
}
