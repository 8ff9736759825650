//! `BatchCommands`: multiplexes commands over one stream.
//!
//! Each command reserves a response slot and then runs independently. Responses that are ready
//! together form one frame, in any order. Every id is answered once while the stream lasts; an
//! unknown command gets an empty response.
//!
//! A command that waits for memory does not delay its own frame, and delays later frames by at
//! most its patience. Reading pauses at [`IN_FLIGHT_MAX`] commands, or while the stream
//! holds a quarter of the response budget. An undecodable frame ends the stream after the earlier
//! responses.

use super::client_go::FromClientGo;
use super::pending_call::Deliver;
use super::response_budget::{Backlog, Charge, tie};
use super::{IncomingRequest, RequestHandler, unsupported};
use crate::clock;
use crate::grpc::Messages;
use crate::grpc::call::ResponseStream;
use crate::grpc::messages::framed;
use futures::future::join_all;
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::Status;
use yadkv_access_server::Principal;
use yadkv_proto::api::{StoreRequest, StoreResponse};
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use yadkv_proto::tikvpb::batch_commands_response::Response;
use yadkv_proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;
use yadkv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};

/// Maximum commands in flight per stream.
const IN_FLIGHT_MAX: usize = 16_384;
/// Maximum responses per frame.
const FRAME_MAX: usize = 256;
/// Target frame size. Larger frames cost more per byte, well before the 4 MiB that some clients
/// reject.
const FRAME_BYTES_MAX: usize = 64 << 10;

/// A finished command.
struct Completion {
    id: u64,
    /// `None` fails the command, as a transport error would.
    cmd: Option<ResponseCmd>,
    held: Charge,
}

/// Serves one stream, in two tasks.
pub fn serve(
    handler: RequestHandler,
    principal: Principal,
    requests: Messages,
    sending: ResponseStream,
) {
    let (responses, receiver) = mpsc::channel::<Completion>(IN_FLIGHT_MAX);
    let stop = handler.stop.clone();
    let backlog = Arc::new(Backlog::default());
    let frames = Frames {
        handler,
        principal,
        completions: responses,
        backlog: backlog.clone(),
    };
    let reader = tokio::spawn(async move {
        let taken = stop.run_until_cancelled(frames.read_frames(requests)).await;
        taken.unwrap_or(Ok(()))
    });
    let outgoing = Outgoing {
        receiver,
        waiting: VecDeque::new(),
    };
    tokio::spawn(async move {
        outgoing.send_all(sending, reader).await;
        backlog.close();
    });
}

/// A command in flight, which its client awaits for as long as the stream lasts.
struct Command {
    id: u64,
    slot: mpsc::OwnedPermit<Completion>,
    client: FromClientGo,
    backlog: Arc<Backlog>,
}

impl Deliver for Command {
    fn deliver(self, response: StoreResponse, held: Charge) {
        self.slot.send(Completion {
            id: self.id,
            cmd: self.client.adapt(response).ok().and_then(encode),
            held: held.on(self.backlog),
        });
    }

    fn is_awaited(&self) -> bool {
        !self.backlog.is_closed()
    }
}

/// The sending half of a stream.
struct Outgoing {
    receiver: mpsc::Receiver<Completion>,
    waiting: VecDeque<Completion>,
}

impl Outgoing {
    /// Sends responses until all commands are answered. Returns `None` if the client disconnects.
    async fn send_all(
        mut self,
        mut sending: ResponseStream,
        reader: JoinHandle<Result<(), Status>>,
    ) -> Option<()> {
        while let Some((frame, held)) = sending.unless_gone(self.next()).await? {
            let bytes = framed(frame.encoded_len(), |bytes| frame.encode_raw(bytes));
            drop(frame);
            sending.send(tie(bytes, held)).await?;
        }
        sending.end(reader.await.ok()?);
        Some(())
    }

    async fn next(&mut self) -> Option<(BatchCommandsResponse, Vec<Charge>)> {
        if self.waiting.is_empty() {
            let mut responses = Vec::with_capacity(FRAME_MAX);
            if self.receiver.recv_many(&mut responses, FRAME_MAX).await == 0 {
                return None;
            }
            self.waiting = responses.into();
        }
        Some(frame(&mut self.waiting))
    }
}

/// Builds a frame from the oldest responses, and returns it with their charges.
fn frame(waiting: &mut VecDeque<Completion>) -> (BatchCommandsResponse, Vec<Charge>) {
    let mut frame = BatchCommandsResponse::default();
    frame.request_ids.reserve(waiting.len());
    frame.responses.reserve(waiting.len());
    let mut held = Vec::with_capacity(waiting.len());
    let mut bytes = 0;
    while bytes < FRAME_BYTES_MAX
        && let Some(completion) = waiting.pop_front()
    {
        bytes += completion.held.content();
        frame.request_ids.push(completion.id);
        frame.responses.push(Response {
            cmd: completion.cmd,
        });
        held.push(completion.held);
    }
    (frame, held)
}

/// The receiving half of a stream.
struct Frames {
    handler: RequestHandler,
    principal: Principal,
    completions: mpsc::Sender<Completion>,
    backlog: Arc<Backlog>,
}

/// Waits until the backlog is below `bytes_max`. Returns false if the client has gone.
async fn wait_for_backlog(
    backlog: &Backlog,
    bytes_max: usize,
    responses: &mpsc::Sender<Completion>,
) -> bool {
    tokio::select! {
        () = backlog.below(bytes_max) => true,
        () = responses.closed() => false,
    }
}

impl Frames {
    /// Reads frames until the stream ends. An error means invalid input.
    async fn read_frames(self, mut requests: Messages) -> Result<(), Status> {
        let backlog_max = self.handler.response_budget.bytes_max() / 4;
        while wait_for_backlog(&self.backlog, backlog_max, &self.completions).await
            && let Some(frame) = requests.next().await?
        {
            super::field_limit::check_frame(&frame)?;
            if self.submit_frame(super::decode(frame)?).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    /// Submits a frame's commands. Returns `None` if the sending half has closed.
    async fn submit_frame(&self, frame: BatchCommandsRequest) -> Option<()> {
        let now = clock::now();
        let mut waiting = Vec::new();
        let mut caller = self.handler.access.client(&self.principal);
        for (id, request) in frame.request_ids.into_iter().zip(frame.requests) {
            let slot = match self.completions.clone().try_reserve_owned() {
                Ok(slot) => slot,
                Err(_) => {
                    // Commands that wait for memory hold slots too, so finish them first to
                    // avoid a deadlock.
                    self.admit_all(std::mem::take(&mut waiting)).await;
                    let slot = self.completions.clone().reserve_owned().await.ok()?;
                    // A client that stops reading must not keep an old policy in this way.
                    caller = self.handler.access.client(&self.principal);
                    slot
                }
            };
            match request.cmd.map_or(Err(None), decode) {
                Ok(request) => {
                    let deliver = Command {
                        id,
                        slot,
                        client: FromClientGo::of(&request),
                        backlog: self.backlog.clone(),
                    };
                    waiting.extend(
                        self.handler
                            .accept(&caller, IncomingRequest::new(request, deliver, now, None)),
                    );
                }
                Err(unserved) => {
                    let cmd = unserved.and_then(|command| unsupported::batch_response(*command));
                    let held = self
                        .handler
                        .response_budget
                        .empty()
                        .on(self.backlog.clone());
                    slot.send(Completion { id, cmd, held });
                }
            }
        }
        self.admit_all(waiting).await;
        Some(())
    }

    async fn admit_all<D: Deliver>(&self, waiting: Vec<IncomingRequest<D>>) {
        let waiting = waiting.into_iter();
        join_all(waiting.map(|arrived| self.handler.wait_for_memory(arrived))).await;
    }
}

/// Converts a command to a core request, or returns it if the core does not serve it.
fn decode(cmd: RequestCmd) -> Result<StoreRequest, Option<Box<RequestCmd>>> {
    Ok(match cmd {
        RequestCmd::RawGet(request) => request.into(),
        RequestCmd::RawBatchGet(request) => request.into(),
        RequestCmd::RawPut(request) => request.into(),
        RequestCmd::RawBatchPut(request) => request.into(),
        RequestCmd::RawDelete(request) => request.into(),
        RequestCmd::RawBatchDelete(request) => request.into(),
        RequestCmd::RawDeleteRange(request) => request.into(),
        RequestCmd::RawScan(request) => request.into(),
        RequestCmd::RawBatchScan(request) => request.into(),
        RequestCmd::ScanLock(request) => request.into(),
        RequestCmd::Get(request) => request.into(),
        RequestCmd::BatchGet(request) => request.into(),
        RequestCmd::Scan(request) => request.into(),
        RequestCmd::Prewrite(request) => request.into(),
        RequestCmd::Commit(request) => request.into(),
        RequestCmd::Cleanup(request) => request.into(),
        RequestCmd::BatchRollback(request) => request.into(),
        RequestCmd::ResolveLock(request) => request.into(),
        RequestCmd::DeleteRange(request) => request.into(),
        RequestCmd::PessimisticLock(request) => request.into(),
        RequestCmd::PessimisticRollback(request) => request.into(),
        RequestCmd::CheckTxnStatus(request) => request.into(),
        RequestCmd::CheckSecondaryLocks(request) => request.into(),
        RequestCmd::TxnHeartBeat(request) => request.into(),
        RequestCmd::GetHealthFeedback(request) => request.into(),
        other => return Err(Some(Box::new(other))),
    })
}

fn encode(response: StoreResponse) -> Option<ResponseCmd> {
    Some(match response {
        StoreResponse::RawGet(response) => ResponseCmd::RawGet(response),
        StoreResponse::RawBatchGet(response) => ResponseCmd::RawBatchGet(response),
        StoreResponse::RawPut(response) => ResponseCmd::RawPut(response),
        StoreResponse::RawBatchPut(response) => ResponseCmd::RawBatchPut(response),
        StoreResponse::RawDelete(response) => ResponseCmd::RawDelete(response),
        StoreResponse::RawBatchDelete(response) => ResponseCmd::RawBatchDelete(response),
        StoreResponse::RawDeleteRange(response) => ResponseCmd::RawDeleteRange(response),
        StoreResponse::RawScan(response) => ResponseCmd::RawScan(response),
        StoreResponse::RawBatchScan(response) => ResponseCmd::RawBatchScan(response),
        StoreResponse::KvScanLock(response) => ResponseCmd::ScanLock(response),
        StoreResponse::KvGet(response) => ResponseCmd::Get(response),
        StoreResponse::KvBatchGet(response) => ResponseCmd::BatchGet(response),
        StoreResponse::KvScan(response) => ResponseCmd::Scan(response),
        StoreResponse::KvPrewrite(response) => ResponseCmd::Prewrite(response),
        StoreResponse::KvCommit(response) => ResponseCmd::Commit(response),
        StoreResponse::KvCleanup(response) => ResponseCmd::Cleanup(response),
        StoreResponse::KvBatchRollback(response) => ResponseCmd::BatchRollback(response),
        StoreResponse::KvResolveLock(response) => ResponseCmd::ResolveLock(response),
        StoreResponse::KvDeleteRange(response) => ResponseCmd::DeleteRange(response),
        StoreResponse::KvPessimisticLock(response) => ResponseCmd::PessimisticLock(response),
        StoreResponse::KvPessimisticRollback(response) => {
            ResponseCmd::PessimisticRollback(response)
        }
        StoreResponse::KvCheckTxnStatus(response) => ResponseCmd::CheckTxnStatus(response),
        StoreResponse::KvCheckSecondaryLocks(response) => {
            ResponseCmd::CheckSecondaryLocks(response)
        }
        StoreResponse::KvTxnHeartBeat(response) => ResponseCmd::TxnHeartBeat(response),
        StoreResponse::GetHealthFeedback(response) => ResponseCmd::GetHealthFeedback(response),
        // These RPCs have no batch form, so `decode` never produces them.
        StoreResponse::RawGetKeyTtl(_)
        | StoreResponse::RawCompareAndSwap(_)
        | StoreResponse::RawChecksum(_)
        | StoreResponse::SplitRegion(_)
        | StoreResponse::CheckRegion(_)
        | StoreResponse::Sweep(_)
        | StoreResponse::Export(_)
        | StoreResponse::Fence(_)
        | StoreResponse::Ingest(_)
        | StoreResponse::RunTask(_)
        | StoreResponse::Recover(_)
        | StoreResponse::Witness(_)
        | StoreResponse::PollFeed(_)
        | StoreResponse::MvccGetByKey(_)
        | StoreResponse::MvccGetByStartTs(_)
        | StoreResponse::UnsafeDestroyRange(_)
        | StoreResponse::GetStoreSafeTs(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::response_budget::ResponseBudget;
    use yadkv_proto::kvrpcpb::RawGetResponse;
    use yadkv_storage_core::request::responder::Kind;

    fn completion(
        responses: &ResponseBudget,
        backlog: &Arc<Backlog>,
        id: u64,
        bytes: usize,
    ) -> Completion {
        let response = StoreResponse::RawGet(RawGetResponse {
            value: vec![0; bytes].into(),
            ..Default::default()
        });
        let (response, held) = responses.charge(response, Some(Kind::RawGet), None);
        Completion {
            id,
            cmd: encode(response),
            held: held.on(backlog.clone()),
        }
    }

    #[tokio::test]
    async fn large_responses_span_frames() {
        let responses = ResponseBudget::new(64 << 20, 64 << 20, 1);
        let backlog = Arc::new(Backlog::default());
        let (sender, receiver) = mpsc::channel(8);
        for id in 0..5 {
            let completion = completion(&responses, &backlog, id, FRAME_BYTES_MAX / 2);
            assert!(sender.try_send(completion).is_ok());
        }
        drop(sender);
        let mut outgoing = Outgoing {
            receiver,
            waiting: VecDeque::new(),
        };
        let (mut frames, mut unsent) = (Vec::new(), Vec::new());
        while let Some((frame, held)) = outgoing.next().await {
            frames.push(frame.request_ids);
            unsent.push(held);
        }
        assert_eq!(frames, [vec![0, 1], vec![2, 3], vec![4]]);
        assert!(responses.held() > 5 * FRAME_BYTES_MAX / 2, "not sent yet");
        drop(unsent);
        assert_eq!(responses.held(), 0);
    }

    #[test]
    fn small_responses_share_a_frame() {
        let responses = ResponseBudget::new(64 << 20, 64 << 20, 1);
        let backlog = Arc::new(Backlog::default());
        let mut waiting: VecDeque<_> = (0..FRAME_MAX as u64)
            .map(|id| completion(&responses, &backlog, id, 10))
            .collect();
        let (frame, held) = frame(&mut waiting);
        assert_eq!((frame.responses.len(), held.len()), (FRAME_MAX, FRAME_MAX));
    }

    #[tokio::test]
    async fn disconnect_with_a_full_backlog_drops_late_responses() {
        let responses = ResponseBudget::new(64 << 20, 64 << 20, 1);
        let backlog = Arc::new(Backlog::default());
        let (sender, receiver) = mpsc::channel(8);
        let late = sender.clone().reserve_owned().await.expect("a slot");
        let unwritten = completion(&responses, &backlog, 1, 1000);
        {
            let mut waiting = std::pin::pin!(wait_for_backlog(&backlog, 1000, &sender));
            assert!(futures::poll!(&mut waiting).is_pending());
            drop(receiver);
            assert!(!waiting.await);
        }
        late.send(completion(&responses, &backlog, 2, 1000));
        drop((sender, unwritten));
        assert_eq!(responses.held(), 0);
    }
}
