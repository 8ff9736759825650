//! Single raw operations with routes that are newer or older than PD's.
//!
//! After a split, a new region can have a leader before the old leader has reported the split to
//! PD. A client that learns of it from another replica can use it while other clients still go to
//! the old leader. [`crate::nemesis`] sends these operations directly to either leader, and they
//! become part of the checked history.

use crate::calls::{RpcRequest, call};
use crate::event::RpcResult;
use crate::fault::DirectOperation;
use crate::history::{History, Kind, Operation, Outcome};
use crate::machine::Machine;
use crate::scheduler::Shared;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::kvrpcpb::{Context, RawCasRequest, RawGetRequest, RawPutRequest};

/// The machine that sends these operations.
pub const MACHINE: Machine = Machine::Client(3);
/// Their client number in the history.
const NUMBER: usize = 9;
const TIMEOUT: Duration = Duration::from_secs(3);

/// Sends one operation to a given store with a given region context.
pub async fn act(
    scheduler: Shared,
    history: Arc<Mutex<History>>,
    to: Machine,
    context: Context,
    (key, operation): (&'static str, DirectOperation),
) {
    let key = Bytes::from_static(key.as_bytes());
    let value = history.lock().value();
    let kind = match operation {
        DirectOperation::Put => Kind::Put(value.clone(), 0),
        DirectOperation::Get => Kind::Get,
        DirectOperation::Swap => Kind::Swap(None, Some(value.clone())),
    };
    let number = {
        let (mut scheduler, mut history) = (scheduler.lock(), history.lock());
        crate::note!(scheduler, "direct request {key:?} {kind:?} at {to}");
        history.operations.push(Operation {
            client: NUMBER,
            key: (false, key.clone()),
            kind,
            started: scheduler.now,
            ended: u64::MAX,
            outcome: Outcome::Unknown,
        });
        history.operations.len() - 1
    };
    let rpc_request = RpcRequest::Store(request(operation, context, key, value));
    let RpcResult::Store(response) = call(&scheduler, MACHINE, to, rpc_request, TIMEOUT).await
    else {
        return;
    };
    // After an error the outcome stays unknown.
    if let Some(outcome) = outcome(*response) {
        let (mut scheduler, mut history) = (scheduler.lock(), history.lock());
        crate::note!(scheduler, "direct request: {outcome:?}");
        let operation = &mut history.operations[number];
        (operation.ended, operation.outcome) = (scheduler.now, outcome);
    }
}

fn request(operation: DirectOperation, context: Context, key: Bytes, value: Bytes) -> StoreRequest {
    let context = Some(Box::new(context));
    match operation {
        DirectOperation::Put => RawPutRequest {
            context,
            key,
            value,
            ..Default::default()
        }
        .into(),
        DirectOperation::Get => RawGetRequest {
            context,
            key,
            ..Default::default()
        }
        .into(),
        DirectOperation::Swap => RawCasRequest {
            context,
            key,
            value,
            previous_not_exist: true,
            ..Default::default()
        }
        .into(),
    }
}

fn outcome(response: StoreResponse) -> Option<Outcome> {
    match response {
        StoreResponse::RawPut(put) if put.region_error.is_none() && put.error.is_empty() => {
            Some(Outcome::Done)
        }
        StoreResponse::RawGet(get) if get.region_error.is_none() && get.error.is_empty() => {
            Some(Outcome::Value((!get.not_found).then_some(get.value)))
        }
        StoreResponse::RawCompareAndSwap(swap)
            if swap.region_error.is_none() && swap.error.is_empty() =>
        {
            let previous = (!swap.previous_not_exist).then_some(swap.previous_value);
            Some(Outcome::Swapped(swap.succeed, previous))
        }
        _ => None,
    }
}
