//! `BatchCommands`: multiplexes commands over one stream.
//!
//! Each command reserves a response slot and then runs independently. Responses that are ready
//! together form one frame, in any order. Every id is answered once while the stream lasts; an
//! unknown command gets an empty response.
//!
//! A command that waits for admission does not delay its own frame, and delays later frames by at
//! most [`admission::WAIT_MAX`]. Reading pauses at [`IN_FLIGHT_MAX`] commands, or while the stream
//! holds a quarter of the response budget. An undecodable frame ends the stream after the earlier
//! responses.

use super::admission;
use super::answers::{Backlog, Held, tie};
use super::client_go::FromClientGo;
use super::waiting::Deliver;
use super::{Arrived, Door, unsupported};
use crate::clock;
use crate::grpc::Messages;
use crate::grpc::call::Sending;
use crate::grpc::messages::framed;
use futures::future::join_all;
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::Status;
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
struct Answer {
    id: u64,
    /// `None` fails the command, as a transport error would.
    cmd: Option<ResponseCmd>,
    held: Held,
}

/// Serves one stream, in two tasks.
pub fn serve(door: Door, requests: Messages, sending: Sending) {
    let (answers, receiver) = mpsc::channel::<Answer>(IN_FLIGHT_MAX);
    let stop = door.stop.clone();
    let frames = Frames {
        door,
        answers,
        backlog: Arc::default(),
    };
    let taking = tokio::spawn(async move {
        let taken = stop.run_until_cancelled(frames.take_all(requests)).await;
        taken.unwrap_or(Ok(()))
    });
    let outgoing = Outgoing {
        receiver,
        waiting: VecDeque::new(),
    };
    tokio::spawn(outgoing.send_all(sending, taking));
}

/// The sending half of a stream.
struct Outgoing {
    receiver: mpsc::Receiver<Answer>,
    waiting: VecDeque<Answer>,
}

impl Outgoing {
    /// Sends responses until all commands are answered. Returns `None` if the client disconnects.
    async fn send_all(
        mut self,
        mut sending: Sending,
        taking: JoinHandle<Result<(), Status>>,
    ) -> Option<()> {
        while let Some((frame, held)) = sending.unless_gone(self.next()).await? {
            let bytes = framed(frame.encoded_len(), |bytes| frame.encode_raw(bytes));
            drop(frame);
            sending.send(tie(bytes, held)).await?;
        }
        sending.end(taking.await.ok()?);
        Some(())
    }

    async fn next(&mut self) -> Option<(BatchCommandsResponse, Vec<Held>)> {
        if self.waiting.is_empty() {
            let mut answers = Vec::with_capacity(FRAME_MAX);
            if self.receiver.recv_many(&mut answers, FRAME_MAX).await == 0 {
                return None;
            }
            self.waiting = answers.into();
        }
        Some(frame(&mut self.waiting))
    }
}

/// Builds a frame from the oldest responses, and returns it with their charges.
fn frame(waiting: &mut VecDeque<Answer>) -> (BatchCommandsResponse, Vec<Held>) {
    let mut frame = BatchCommandsResponse::default();
    frame.request_ids.reserve(waiting.len());
    frame.responses.reserve(waiting.len());
    let mut held = Vec::with_capacity(waiting.len());
    let mut bytes = 0;
    while bytes < FRAME_BYTES_MAX
        && let Some(answer) = waiting.pop_front()
    {
        bytes += answer.held.content();
        frame.request_ids.push(answer.id);
        frame.responses.push(Response { cmd: answer.cmd });
        held.push(answer.held);
    }
    (frame, held)
}

/// The receiving half of a stream.
struct Frames {
    door: Door,
    answers: mpsc::Sender<Answer>,
    backlog: Arc<Backlog>,
}

/// Waits until the backlog is below `bytes_max`. Returns false if the client has gone.
async fn may_go_on(backlog: &Backlog, bytes_max: usize, answers: &mpsc::Sender<Answer>) -> bool {
    tokio::select! {
        () = backlog.below(bytes_max) => true,
        () = answers.closed() => false,
    }
}

impl Frames {
    /// Reads frames until the stream ends. An error means invalid input.
    async fn take_all(self, mut requests: Messages) -> Result<(), Status> {
        let backlog_max = self.door.answers.bytes_max() / 4;
        while may_go_on(&self.backlog, backlog_max, &self.answers).await
            && let Some(frame) = requests.next().await?
            && self.take(super::decode(frame)?).await.is_some()
        {}
        Ok(())
    }

    /// Submits a frame's commands. Returns `None` if the sending half has closed.
    async fn take(&self, frame: BatchCommandsRequest) -> Option<()> {
        let (now, deadline) = (clock::now(), Instant::now() + admission::WAIT_MAX);
        let mut waiting = Vec::new();
        for (id, request) in frame.request_ids.into_iter().zip(frame.requests) {
            let place = match self.answers.clone().try_reserve_owned() {
                Ok(place) => place,
                Err(_) => {
                    // Commands that wait for admission hold slots too, so finish them first to
                    // avoid a deadlock.
                    self.take_until(std::mem::take(&mut waiting), deadline)
                        .await;
                    self.answers.clone().reserve_owned().await.ok()?
                }
            };
            match request.cmd.map_or(Err(None), decode) {
                Ok(request) => {
                    let (backlog, client) = (self.backlog.clone(), FromClientGo::of(&request));
                    let deliver = move |response: StoreResponse, held: Held| {
                        let cmd = client.adapt(response).ok().and_then(encode);
                        let held = held.on(backlog);
                        place.send(Answer { id, cmd, held });
                    };
                    waiting.extend(self.door.take(Arrived::new(request, deliver, now)));
                }
                Err(unserved) => {
                    let cmd = unserved.and_then(|command| unsupported::batch_response(*command));
                    let held = self.door.answers.empty().on(self.backlog.clone());
                    place.send(Answer { id, cmd, held });
                }
            }
        }
        self.take_until(waiting, deadline).await;
        Some(())
    }

    async fn take_until<D: Deliver>(&self, waiting: Vec<Arrived<D>>, deadline: Instant) {
        let waiting = waiting.into_iter();
        join_all(waiting.map(|arrived| self.door.take_until(arrived, deadline))).await;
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
        | StoreResponse::MvccGetByKey(_)
        | StoreResponse::MvccGetByStartTs(_)
        | StoreResponse::UnsafeDestroyRange(_)
        | StoreResponse::GetStoreSafeTs(_) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::answers::Answers;
    use yadkv_proto::kvrpcpb::RawGetResponse;
    use yadkv_storage_core::respond::Kind;

    fn answer(answers: &Answers, backlog: &Arc<Backlog>, id: u64, bytes: usize) -> Answer {
        let response = StoreResponse::RawGet(RawGetResponse {
            value: vec![0; bytes].into(),
            ..Default::default()
        });
        let (response, held) = answers.charge(response, Some(Kind::RawGet), None);
        Answer {
            id,
            cmd: encode(response),
            held: held.on(backlog.clone()),
        }
    }

    #[tokio::test]
    async fn large_answers_become_several_frames() {
        let answers = Answers::new(64 << 20, 64 << 20);
        let backlog = Arc::new(Backlog::default());
        let (sender, receiver) = mpsc::channel(8);
        for id in 0..5 {
            let answer = answer(&answers, &backlog, id, FRAME_BYTES_MAX / 2);
            assert!(sender.try_send(answer).is_ok());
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
        assert!(answers.held() > 5 * FRAME_BYTES_MAX / 2, "not sent yet");
        drop(unsent);
        assert_eq!(answers.held(), 0);
    }

    #[test]
    fn small_answers_share_frames() {
        let answers = Answers::new(64 << 20, 64 << 20);
        let backlog = Arc::new(Backlog::default());
        let mut waiting: VecDeque<_> = (0..FRAME_MAX as u64)
            .map(|id| answer(&answers, &backlog, id, 10))
            .collect();
        let (frame, held) = frame(&mut waiting);
        assert_eq!((frame.responses.len(), held.len()), (FRAME_MAX, FRAME_MAX));
    }

    #[tokio::test]
    async fn a_client_that_goes_with_a_full_backlog_is_noticed_and_late_answers_are_dropped() {
        let answers = Answers::new(64 << 20, 64 << 20);
        let backlog = Arc::new(Backlog::default());
        let (sender, receiver) = mpsc::channel(8);
        let late = sender.clone().reserve_owned().await.expect("a slot");
        let unwritten = answer(&answers, &backlog, 1, 1000);
        {
            let mut waiting = std::pin::pin!(may_go_on(&backlog, 1000, &sender));
            assert!(futures::poll!(&mut waiting).is_pending());
            drop(receiver);
            assert!(!waiting.await);
        }
        late.send(answer(&answers, &backlog, 2, 1000));
        drop((sender, unwritten));
        assert_eq!(answers.held(), 0);
    }
}
