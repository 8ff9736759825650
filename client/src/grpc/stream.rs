//! The `BatchCommands` stream to one store, shared by all tasks (see `proto/README.md`, Streams).
//!
//! A sender task drains the queue into frames without waiting for them to fill, so a single command
//! is not delayed and frames grow under load. It skips cancelled commands. A receiver task matches
//! responses to callers by request id.
//!
//! Ids are unique within a stream, and a command is registered as pending before it is sent. When
//! the stream ends, pending commands fail with `Lost` and the next command opens a new stream.
//! Commands that were still queued can fail only with `NotSent` or their timeout.
//!
//! A store that stops reading moves its queue here, where it cannot see how long commands wait. This queue therefore
//! refuses them as the store would.

use super::connection::Connection;
use super::{call_error, calls, timed_out};
use crate::runtime::CallError;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use yadkv_proto::api::StoreResponse;
use yadkv_proto::tikvpb::batch_commands_request::Request;
use yadkv_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use yadkv_proto::tikvpb::tikv_client::TikvClient;
use yadkv_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};

/// Larger frames delay their first command, and smaller ones cost more per command.
const FRAME_COMMANDS_MAX: usize = 128;
/// A frame is closed once its commands reach this size.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The queue's capacity. Further callers wait within their timeout.
const QUEUE_MAX: usize = 4096;
/// Few frames are buffered, so that commands for a slow store stay in the queue, where cancelled
/// ones can be skipped.
const FRAMES_MAX: usize = 4;
/// The stream counts as broken when this many commands have no response.
const PENDING_MAX: usize = 65_536;

type Reply = oneshot::Sender<Result<StoreResponse, CallError>>;
type Answer = oneshot::Receiver<Result<StoreResponse, CallError>>;

pub(super) struct Call {
    command: Command,
    /// The end of the time for which it may wait behind others.
    refuse_at: Option<Instant>,
    reply: Reply,
}

/// The handle through which callers submit commands.
pub(super) struct BatchSender {
    queue: mpsc::Sender<Call>,
    /// Each [`PendingResponse`] has a clone, so its reference count is the number of callers that wait.
    callers: Arc<()>,
    /// True from a stream's first response until its end.
    is_responding: Arc<AtomicBool>,
}

impl BatchSender {
    pub(super) fn new(handle: &tokio::runtime::Handle, connection: Arc<Connection>) -> Self {
        let (queue, calls) = mpsc::channel(QUEUE_MAX);
        let is_responding = Arc::new(AtomicBool::new(false));
        // The task ends when the queue's sender is dropped.
        handle.spawn(send_all(connection, calls, is_responding.clone()));
        Self {
            queue,
            callers: Arc::default(),
            is_responding,
        }
    }

    pub(super) fn is_responding(&self) -> bool {
        self.is_responding.load(Ordering::Relaxed)
    }

    /// Returns the number of commands that are queued or sent, and whose callers still wait.
    pub(super) fn in_flight(&self) -> usize {
        Arc::strong_count(&self.callers) - 1
    }

    fn pending(&self, answer: Answer) -> PendingResponse {
        PendingResponse {
            answer,
            _caller: self.callers.clone(),
        }
    }

    /// Queues a command, or returns it if the queue is full.
    pub(super) fn enqueue(
        &self,
        command: Command,
        refuse_at: Option<Instant>,
    ) -> Result<PendingResponse, Box<Call>> {
        let (reply, answer) = oneshot::channel();
        match self.queue.try_send(Call {
            command,
            refuse_at,
            reply,
        }) {
            Ok(()) => Ok(self.pending(answer)),
            Err(TrySendError::Full(call) | TrySendError::Closed(call)) => Err(Box::new(call)),
        }
    }

    /// Waits for queue capacity and then for the response.
    pub(super) async fn call_when_ready(
        &self,
        call: Box<Call>,
        timeout: Duration,
    ) -> Result<StoreResponse, CallError> {
        let deadline = Instant::now() + timeout;
        let (reply, answer) = oneshot::channel();
        let Call {
            command, refuse_at, ..
        } = *call;
        let wait_end = refuse_at.map_or(deadline, |refuse_at| refuse_at.min(deadline));
        match timeout_at(wait_end, self.queue.reserve()).await {
            Ok(Ok(place)) => place.send(Call {
                command,
                refuse_at,
                reply,
            }),
            Ok(Err(_)) => return Err(CallError::NotSent("the client is shutting down".into())),
            Err(_) if wait_end < deadline => return calls::refusal(&command),
            Err(_) => return Err(CallError::NotSent("the request queue is full".into())),
        }
        let left = deadline.saturating_duration_since(Instant::now());
        self.pending(answer).within(left).await
    }
}

pub(super) struct PendingResponse {
    answer: Answer,
    _caller: Arc<()>,
}

impl PendingResponse {
    pub(super) async fn within(self, timeout: Duration) -> Result<StoreResponse, CallError> {
        match tokio::time::timeout(timeout, self.answer).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(CallError::Lost("the stream ended".into())),
            Err(_) => Err(timed_out(timeout)),
        }
    }
}

/// The waiting callers by request id, or `None` once the stream has ended.
type Pending = Arc<Mutex<Option<FxHashMap<u64, Reply>>>>;

struct Stream {
    frames: mpsc::Sender<BatchCommandsRequest>,
    pending: Pending,
    next_id: u64,
}

async fn send_all(
    connection: Arc<Connection>,
    mut calls: mpsc::Receiver<Call>,
    is_responding: Arc<AtomicBool>,
) {
    let mut stream: Option<Stream> = None;
    let mut batch = Vec::with_capacity(FRAME_COMMANDS_MAX);
    while calls.recv_many(&mut batch, FRAME_COMMANDS_MAX).await > 0 {
        // Yielding lets other runnable tasks add their commands to this frame.
        tokio::task::yield_now().await;
        while batch.len() < FRAME_COMMANDS_MAX
            && let Ok(call) = calls.try_recv()
        {
            batch.push(call);
        }
        batch.retain(|call| !call.reply.is_closed());
        if stream.as_ref().is_none_or(Stream::ended) {
            match connection.channel().await {
                Ok((channel, generation)) => {
                    let receiver = Receiver {
                        connection: connection.clone(),
                        generation,
                        pending: Arc::new(Mutex::new(Some(FxHashMap::default()))),
                        is_responding: is_responding.clone(),
                    };
                    stream = Some(Stream::open(channel, receiver));
                }
                Err(error) => {
                    fail(batch.drain(..).map(|call| call.reply), &error);
                    continue;
                }
            }
        }
        let Some(open) = &mut stream else {
            continue;
        };
        while !batch.is_empty() {
            if let Err(error) = open.send(&mut batch).await {
                // The receiver fails the pending commands. These were never sent.
                fail(batch.drain(..).map(|call| call.reply), &error);
                stream = None;
                break;
            }
        }
    }
}

fn fail(replies: impl Iterator<Item = Reply>, error: &CallError) {
    for reply in replies {
        // The caller may have been cancelled.
        let _ = reply.send(Err(error.clone()));
    }
}

impl Stream {
    fn open(channel: Channel, receiver: Receiver) -> Self {
        let (frames, outgoing) = mpsc::channel(FRAMES_MAX);
        let pending = receiver.pending.clone();
        tokio::spawn(receiver.run(channel, ReceiverStream::new(outgoing)));
        Self {
            frames,
            pending,
            next_id: 0,
        }
    }

    fn ended(&self) -> bool {
        self.frames.is_closed() || self.pending.lock().is_none()
    }

    /// Sends one frame from the front of `batch`. After an error, the commands left in it were not
    /// sent.
    async fn send(&mut self, batch: &mut Vec<Call>) -> Result<(), CallError> {
        if batch.is_empty() {
            return Ok(());
        }
        // Reserve capacity first, so that no command is pending while this waits.
        let Ok(permit) = self.frames.reserve().await else {
            return Err(CallError::NotSent("the stream has ended".into()));
        };
        let now = Instant::now();
        let is_late = |call: &mut Call| {
            call.reply.is_closed() || call.refuse_at.is_some_and(|refuse_at| refuse_at <= now)
        };
        for call in batch.extract_if(.., is_late) {
            // The caller may have been cancelled.
            let _ = call.reply.send(calls::refusal(&call.command));
        }
        if batch.is_empty() {
            return Ok(());
        }
        let mut frame = BatchCommandsRequest::default();
        {
            let mut pending = self.pending.lock();
            let Some(waiting) = pending.as_mut() else {
                return Err(CallError::NotSent("the stream has ended".into()));
            };
            if waiting.len() >= PENDING_MAX {
                waiting.retain(|_, reply| !reply.is_closed());
            }
            if waiting.len() >= PENDING_MAX {
                return Err(CallError::NotSent("too many requests are in flight".into()));
            }
            let count = fitting(batch.iter().map(|call| call.command.encoded_len()));
            frame.request_ids.reserve(count);
            frame.requests.reserve(count);
            for call in batch.drain(..count) {
                self.next_id += 1;
                waiting.insert(self.next_id, call.reply);
                frame.request_ids.push(self.next_id);
                frame.requests.push(Request {
                    cmd: Some(call.command),
                });
            }
        }
        permit.send(frame);
        Ok(())
    }
}

/// Returns the number of commands that fit one frame, which is at least one.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let before = sizes.scan(0usize, |total, bytes| {
        let before = *total;
        *total = total.saturating_add(bytes);
        Some(before)
    });
    before.take_while(|bytes| *bytes < FRAME_BYTES_MAX).count()
}

/// The task that dispatches the responses of one stream.
struct Receiver {
    connection: Arc<Connection>,
    generation: u64,
    pending: Pending,
    is_responding: Arc<AtomicBool>,
}

impl Receiver {
    async fn run(self, channel: Channel, outgoing: ReceiverStream<BatchCommandsRequest>) {
        let error = match self.receive(channel, outgoing).await {
            Ok(()) => CallError::Lost("the store ended the stream".into()),
            // Even after a rejection, some pending commands may have been executed.
            Err(status) => match call_error(&self.connection, &status) {
                error @ (CallError::NotServed(_) | CallError::Lost(_)) => error,
                error => CallError::Lost(error.to_string()),
            },
        };
        self.is_responding.store(false, Ordering::Relaxed);
        self.connection.mark_broken(self.generation);
        let pending = self.pending.lock().take().unwrap_or_default();
        fail(pending.into_values(), &error);
    }

    async fn receive(
        &self,
        channel: Channel,
        outgoing: ReceiverStream<BatchCommandsRequest>,
    ) -> Result<(), tonic::Status> {
        let mut client = TikvClient::new(channel)
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX);
        // This must not block the sender: some servers send headers only with the first response.
        let mut frames = client.batch_commands(outgoing).await?.into_inner();
        while let Some(frame) = frames.message().await? {
            self.is_responding.store(true, Ordering::Relaxed);
            self.dispatch(frame);
        }
        Ok(())
    }

    fn dispatch(&self, frame: BatchCommandsResponse) {
        let mut pending = self.pending.lock();
        let Some(waiting) = pending.as_mut() else {
            return;
        };
        for (id, response) in frame.request_ids.iter().zip(frame.responses) {
            let Some(reply) = waiting.remove(id) else {
                continue;
            };
            let answer = response.cmd.and_then(calls::unframed);
            let _ = reply.send(answer.ok_or_else(|| {
                CallError::NotServed("the store sent a response of an unknown type".into())
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_ends_with_the_command_that_fills_it() {
        let half = FRAME_BYTES_MAX / 2;
        assert_eq!(fitting([1; 100].into_iter()), 100);
        assert_eq!(fitting([half, half, half].into_iter()), 2);
        assert_eq!(fitting([half, half - 1, half, half].into_iter()), 3);
        assert_eq!(fitting([usize::MAX, usize::MAX].into_iter()), 1);
    }
}
