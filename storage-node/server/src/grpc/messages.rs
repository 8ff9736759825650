//! The messages of a call, out of the pieces in which they come. Large ones come in one at a time.
//!
//! Some clients put what waits into one frame, however large it gets: a hundred puts of some MiB each. Refused, all of
//! them would fail with their stream.
//!
//! ```text
//!   compressed? 1 · length 4 · bytes      one that lies in one piece is not copied
//! ```
//!
//! *Life of a large message*: its length comes first → the rest stays in the connection until no other large one is under
//! way → read, decoded, its commands taken in → the next one is asked for: the room is free.
//!
//! *Limits and failure*: messages up to [`SMALL_BYTES`] need no room; each call may have one. Above [`BYTES_MAX`] they are refused
//! before they are read. One of which nothing comes for [`STALL_MAX`] while it has the room ends with its call: others wait.
//!
//! *Next stop*: [`crate::service`].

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

/// Bytes of a message that comes in beside others.
pub const SMALL_BYTES: usize = 64 << 20;
/// Of the largest one, which is more than a hundred of the largest puts.
const BYTES_MAX: usize = 1 << 30;

/// How long the next piece of a large message may take.
const STALL_MAX: Duration = Duration::from_secs(10);

/// Before each message: whether it is compressed, and its length in four bytes.
const HEAD_BYTES: usize = 5;

/// A message of `length` bytes, which `encode` adds, as it travels.
pub fn framed(length: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEAD_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(length).expect("answers are bounded far below 4 GiB"));
    encode(&mut bytes);
    bytes
}

/// What a client sends in one call. The more is taken, the more it may send.
pub struct Pieces(pub(super) RecvStream);

impl Stream for Pieces {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let taken = self.0.poll_data(context).map_ok(|piece| {
            // An error means that the call has ended.
            let _ = self.0.flow_control().release_capacity(piece.len());
            piece
        });
        taken.map_err(Status::from)
    }
}

/// The room for one large message. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Room {
    free: Arc<Semaphore>,
    small_bytes: usize,
    stall_max: Duration,
}

impl Default for Room {
    fn default() -> Self {
        Self::above(SMALL_BYTES)
    }
}

impl Room {
    fn above(small_bytes: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(1)),
            small_bytes,
            stall_max: STALL_MAX,
        }
    }
}

/// What is to come of a call.
pub struct Messages<P = Pieces> {
    pieces: P,
    /// What is left of the last one.
    piece: Bytes,
    room: Room,
    taken: Option<OwnedSemaphorePermit>,
}

impl<P: Stream<Item = Result<Bytes, Status>> + Unpin> Messages<P> {
    pub(super) fn new(pieces: P, room: Room) -> Self {
        Self {
            pieces,
            piece: Bytes::new(),
            room,
            taken: None,
        }
    }

    /// The next one; none if the client has said that there are no more. An error ends the call.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // Whoever asks for more has done with what came.
        self.taken = None;
        while self.piece.is_empty() {
            let Some(piece) = self.pieces.try_next().await? else {
                return Ok(None);
            };
            self.piece = piece;
        }
        let mut head = self.take(HEAD_BYTES).await?;
        if head.get_u8() != 0 {
            let reason = "a message is marked as compressed, and its call is not";
            return Err(Status::internal(reason));
        }
        let length = head.get_u32() as usize;
        if length > BYTES_MAX {
            return Err(Status::out_of_range(format!(
                "a message of {length} bytes is above the limit of {BYTES_MAX}: send less at once"
            )));
        }
        if length > self.room.small_bytes {
            self.taken = Box::pin(self.room.free.clone().acquire_owned()).await.ok();
        }
        self.take(length).await.map(Some)
    }

    /// The one message of a call that is whole.
    pub(super) async fn only(&mut self) -> Result<Bytes, Status> {
        match (self.next().await?, self.next().await?) {
            (Some(message), None) => Ok(message),
            _ => Err(Status::internal("this call takes exactly one message")),
        }
    }

    async fn take(&mut self, length: usize) -> Result<Bytes, Status> {
        match self.piece.len() >= length {
            true => Ok(self.piece.split_to(length)),
            // Boxed: every call would carry its timer about.
            false => Box::pin(self.join(length)).await,
        }
    }

    async fn join(&mut self, length: usize) -> Result<Bytes, Status> {
        let mut joined = BytesMut::with_capacity(length);
        loop {
            let here = self.piece.len().min(length - joined.len());
            joined.put(self.piece.split_to(here));
            if joined.len() == length {
                return Ok(joined.freeze());
            }
            let stall_max = self.room.stall_max;
            let piece = match self.taken {
                None => self.pieces.next().await,
                Some(_) => timeout(stall_max, self.pieces.next()).await.map_err(|_| {
                    self.taken = None;
                    Status::deadline_exceeded(format!(
                        "nothing came of a large message for {stall_max:?}, and others wait: send it again"
                    ))
                })?,
            };
            self.piece =
                piece.ok_or_else(|| Status::internal("the call ends inside a message"))??;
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

    type Made = Messages<BoxStream<'static, Result<Bytes, Status>>>;

    fn frame(message: &[u8]) -> Vec<u8> {
        framed(message.len(), |bytes| bytes.extend(message))
    }

    /// Of bytes that come in pieces of these lengths, and then in one more.
    fn cut(room: &Room, bytes: Vec<u8>, lengths: &[usize]) -> Made {
        let mut rest = Bytes::from(bytes);
        let piece = |length: &usize| rest.split_to(rest.len().min(*length));
        let mut pieces: Vec<_> = lengths.iter().map(piece).collect();
        pieces.push(rest);
        Messages::new(stream::iter(pieces).map(Ok).boxed(), room.clone())
    }

    /// All that are whole, and how the call ends.
    fn read(mut messages: Made) -> (Vec<Bytes>, Code) {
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
        fn messages_are_found_wherever_the_pieces_end(
            sent in vec(vec(any::<u8>(), 0..40), 0..6),
            lengths in vec(0..30_usize, 0..20),
            lacking in 0..HEAD_BYTES,
        ) {
            let mut bytes: Vec<_> = sent.iter().flat_map(|message| frame(message)).collect();
            bytes.truncate(bytes.len().saturating_sub(lacking));
            let (read, code) = read(cut(&Room::default(), bytes, &lengths));
            let (whole, expected) = match sent.split_last() {
                Some((_, whole)) if lacking > 0 => (whole, Code::Internal),
                _ => (&sent[..], Code::Ok),
            };
            prop_assert_eq!(read, whole);
            prop_assert_eq!(code, expected);
        }
    }

    #[test]
    fn a_head_that_is_wrong_is_refused_before_anything_is_read() {
        let ends = |head: [u8; HEAD_BYTES]| {
            let pieces = stream::iter([Ok(Bytes::from(head.to_vec()))]).chain(stream::pending());
            read(Messages::new(pieces.boxed(), Room::default())).1
        };
        assert_eq!(ends([1, 0, 0, 0, 9]), Code::Internal);
        assert_eq!(ends([0, 0x40, 0, 0, 1]), Code::OutOfRange);
    }

    #[tokio::test]
    async fn a_second_large_message_waits_until_the_first_is_done_with() -> Result<(), Status> {
        let room = Room::above(100);
        let call = |length| cut(&room, frame(&vec![7; length]), &[50]);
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
    async fn a_large_message_that_stalls_gives_way() {
        let room = Room {
            stall_max: Duration::from_millis(20),
            ..Room::above(100)
        };
        let begun = Bytes::from(frame(&[7; 300])).slice(..50);
        let pieces = stream::iter([Ok(begun)]).chain(stream::pending());
        let mut stalled = Messages::new(pieces, room.clone());
        let reason = stalled.next().await.expect_err("the rest does not come");
        assert!(reason.message().contains("send it again"), "{reason}");
        let (read, _) = read(cut(&room, frame(&[7; 300]), &[50]));
        assert_eq!(read.len(), 1, "the room is free");
    }
}
