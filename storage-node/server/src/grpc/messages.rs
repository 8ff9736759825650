//! Decodes gRPC messages from HTTP/2 data frames.
//!
//! A message is a compression flag (1 byte), a length (4 bytes) and the payload. One that lies
//! within a single chunk is not copied.
//!
//! Some clients batch without a size limit, such as a hundred puts of several MiB, and rejecting
//! the message would fail their whole stream. The store therefore accepts large messages, but only
//! one at a time. The others stay in their connections until the [`LargeMessageGate`] is free.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, TryStreamExt};
use h2::RecvStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::Status;

/// The largest message that needs no permit. Each call may hold one.
pub const SMALL_BYTES: usize = 64 << 20;
/// The largest message, which fits over a hundred maximum-size puts. Larger ones are rejected
/// unread.
const BYTES_MAX: usize = 1 << 30;

/// The time without progress after which a large message fails, because others wait for its permit.
const STALL_MAX: Duration = Duration::from_secs(10);

const HEADER_BYTES: usize = 5;

/// Prepends the gRPC header to the `length` bytes that `encode` appends.
pub fn framed(length: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("responses are bounded far below 4 GiB"));
    encode(&mut bytes);
    bytes
}

/// The data chunks of a request body. Taking one releases its flow control capacity.
pub struct Chunks(pub(super) RecvStream);

impl Stream for Chunks {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let taken = self.0.poll_data(context).map_ok(|chunk| {
            // An error means that the call has ended.
            let _ = self.0.flow_control().release_capacity(chunk.len());
            chunk
        });
        taken.map_err(Status::from)
    }
}

/// Admits one large message at a time. Cheap to clone.
#[derive(Clone, Debug)]
pub struct LargeMessageGate {
    free: Arc<Semaphore>,
    small_bytes: usize,
    stall_max: Duration,
}

impl Default for LargeMessageGate {
    fn default() -> Self {
        Self::above(SMALL_BYTES)
    }
}

impl LargeMessageGate {
    fn above(small_bytes: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(1)),
            small_bytes,
            stall_max: STALL_MAX,
        }
    }
}

/// The incoming messages of a call.
pub struct Messages<P = Chunks> {
    chunks: P,
    /// The unread part of the last chunk.
    chunk: Bytes,
    gate: LargeMessageGate,
    taken: Option<OwnedSemaphorePermit>,
}

impl<P: Stream<Item = Result<Bytes, Status>> + Unpin> Messages<P> {
    pub(super) fn new(chunks: P, gate: LargeMessageGate) -> Self {
        Self {
            chunks,
            chunk: Bytes::new(),
            gate,
            taken: None,
        }
    }

    /// Returns the next message, or `None` at the end of the stream. An error ends the call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // The caller has finished with the previous message.
        self.taken = None;
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.try_next().await? else {
                return Ok(None);
            };
            self.chunk = chunk;
        }
        let mut header = self.take(HEADER_BYTES).await?;
        if header.get_u8() != 0 {
            let reason = "a message is marked as compressed, and its call is not";
            return Err(Status::internal(reason));
        }
        let length = header.get_u32() as usize;
        if length > BYTES_MAX {
            return Err(Status::out_of_range(format!(
                "a message of {length} bytes is above the limit of {BYTES_MAX}: send less at once"
            )));
        }
        if length > self.gate.small_bytes {
            self.taken = Box::pin(self.gate.free.clone().acquire_owned()).await.ok();
        }
        self.take(length).await.map(Some)
    }

    /// Returns the single message of a unary call.
    pub(super) async fn only(&mut self) -> Result<Bytes, Status> {
        match (self.next().await?, self.next().await?) {
            (Some(message), None) => Ok(message),
            _ => Err(Status::internal("this call takes exactly one message")),
        }
    }

    async fn take(&mut self, length: usize) -> Result<Bytes, Status> {
        if self.chunk.len() >= length {
            Ok(self.chunk.split_to(length))
        } else {
            // Boxed, so that the timer does not enlarge every call's future.
            Box::pin(self.join(length)).await
        }
    }

    async fn join(&mut self, length: usize) -> Result<Bytes, Status> {
        let mut joined = BytesMut::with_capacity(length);
        loop {
            let here = self.chunk.len().min(length - joined.len());
            joined.put(self.chunk.split_to(here));
            if joined.len() == length {
                return Ok(joined.freeze());
            }
            let stall_max = self.gate.stall_max;
            let chunk = match self.taken {
                None => self.chunks.next().await,
                Some(_) => timeout(stall_max, self.chunks.next()).await.map_err(|_| {
                    self.taken = None;
                    Status::deadline_exceeded(format!(
                        "a large message stalled for {stall_max:?} and blocks others: send it again"
                    ))
                })?,
            };
            self.chunk =
                chunk.ok_or_else(|| Status::internal("the call ends inside a message"))??;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream::{self, BoxStream};
    use futures::{FutureExt, poll};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::pin::pin;
    use tonic::Code;

    type TestMessages = Messages<BoxStream<'static, Result<Bytes, Status>>>;

    fn frame(message: &[u8]) -> Vec<u8> {
        framed(message.len(), |bytes| bytes.extend(message))
    }

    /// Delivers `bytes` in chunks of these lengths, followed by the remainder.
    fn chunked(gate: &LargeMessageGate, bytes: Vec<u8>, lengths: &[usize]) -> TestMessages {
        let mut rest = Bytes::from(bytes);
        let chunk = |length: &usize| rest.split_to(rest.len().min(*length));
        let mut chunks: Vec<_> = lengths.iter().map(chunk).collect();
        chunks.push(rest);
        Messages::new(stream::iter(chunks).map(Ok).boxed(), gate.clone())
    }

    /// Returns the complete messages and the final status.
    fn read(mut messages: TestMessages) -> (Vec<Bytes>, Code) {
        let mut read = Vec::new();
        loop {
            match messages.next().now_or_never().expect("all is there") {
                Ok(Some(message)) => read.push(message),
                Ok(None) => return (read, Code::Ok),
                Err(status) => return (read, status.code()),
            }
        }
    }

    proptest! {
        #[test]
        fn decoding_is_independent_of_chunking(
            sent in vec(vec(any::<u8>(), 0..40), 0..6),
            lengths in vec(0..30_usize, 0..20),
            lacking in 0..HEADER_BYTES,
        ) {
            let mut bytes: Vec<_> = sent.iter().flat_map(|message| frame(message)).collect();
            bytes.truncate(bytes.len().saturating_sub(lacking));
            let (read, code) = read(chunked(&LargeMessageGate::default(), bytes, &lengths));
            let (whole, expected) = match sent.split_last() {
                Some((_, whole)) if lacking > 0 => (whole, Code::Internal),
                _ => (&sent[..], Code::Ok),
            };
            prop_assert_eq!(read, whole);
            prop_assert_eq!(code, expected);
        }
    }

    #[test]
    fn invalid_header_is_rejected_before_the_payload() {
        let ends = |header: [u8; HEADER_BYTES]| {
            let chunks = stream::iter([Ok(Bytes::from(header.to_vec()))]).chain(stream::pending());
            read(Messages::new(chunks.boxed(), LargeMessageGate::default())).1
        };
        assert_eq!(ends([1, 0, 0, 0, 9]), Code::Internal);
        assert_eq!(ends([0, 0x40, 0, 0, 1]), Code::OutOfRange);
    }

    #[tokio::test]
    async fn a_second_large_message_waits_until_the_first_is_done_with() -> Result<(), Status> {
        let gate = LargeMessageGate::above(100);
        let call = |length| chunked(&gate, frame(&vec![7; length]), &[50]);
        let (mut first, mut second) = (call(300), call(300));
        assert!(first.next().await?.is_some());
        let mut waiting = pin!(second.next());
        assert!(poll!(&mut waiting).is_pending());
        assert_eq!(read(call(100)).0, [vec![7; 100]], "small ones do not wait");
        assert!(first.next().await?.is_none());
        assert_eq!(waiting.await?, Some(vec![7; 300].into()));
        Ok(())
    }

    #[tokio::test]
    async fn stalled_large_message_releases_its_permit() {
        let gate = LargeMessageGate {
            stall_max: Duration::from_millis(20),
            ..LargeMessageGate::above(100)
        };
        let begun = Bytes::from(frame(&[7; 300])).slice(..50);
        let chunks = stream::iter([Ok(begun)]).chain(stream::pending());
        let mut stalled = Messages::new(chunks, gate.clone());
        let reason = stalled.next().await.expect_err("the rest does not come");
        assert!(reason.message().contains("send it again"), "{reason}");
        let (read, _) = read(chunked(&gate, frame(&[7; 300]), &[50]));
        assert_eq!(read.len(), 1, "the permit was released");
    }
}
