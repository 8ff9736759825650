//! How many bytes of answers a store holds until its clients take them.
//!
//! *Place*: [`super::Door`] charges every answer when it is made; [`tie`] binds what it holds to the bytes that the
//! connection writes.
//!
//! *Life of a charge*: made with the answer → part of the encoded bytes → given back
//! when the connection has written them to its socket, or drops them.
//!
//! *Invariants*: a write's answer is never replaced: its outcome is true whether or not there is room.
//!
//! *Limits and failure*: a sixteenth of `store.memory`. When it is used up, a read's answer becomes ServerIsBusy and new
//! requests get that at once; the answer that uses it up may be larger than what was left, and commands that were
//! under way then are still answered. An answer above [`ANSWER_BYTES_MAX`] has room of its own, half of `store.memory`
//! within [`LARGE_BYTES`], and others go on beside it; a second one waits for it as for a busy store.
//!
//! *Next stop*: [`super::batch`].

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb;
use yadkv_storage_core::config::ANSWER_BYTES_MAX;
use yadkv_storage_core::refusal;
use yadkv_storage_core::respond::Kind;

/// Memory of an answer besides its content, about.
const OVERHEAD_BYTES: usize = 512;

/// What the largest answer may be, in bytes. Clients page by pairs, ask for 10,240 of them, and take a short page for the
/// end of the region: so as large as a region mostly gets, and as the largest message that client-java takes.
const LARGE_BYTES: RangeInclusive<usize> = 2 * ANSWER_BYTES_MAX..=512 << 20;

/// The bytes that wait to be taken. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Answers {
    held: Arc<AtomicUsize>,
    bytes_max: usize,
    large: Arc<Semaphore>,
    large_bytes_max: usize,
}

/// The room for one large answer; given back when dropped.
#[derive(Debug)]
pub struct Large {
    _room: OwnedSemaphorePermit,
}

/// An answer's bytes; given back when dropped.
#[derive(Debug)]
pub struct Held {
    held: Arc<AtomicUsize>,
    backlog: Option<Arc<Backlog>>,
    bytes: usize,
    _large: Option<Large>,
}

impl Held {
    /// Bytes of the encoded answer.
    pub fn content(&self) -> usize {
        self.bytes - OVERHEAD_BYTES
    }

    /// Counts them for a stream, too.
    pub fn on(mut self, backlog: Arc<Backlog>) -> Self {
        backlog.bytes.fetch_add(self.bytes, Ordering::Relaxed);
        self.backlog = Some(backlog);
        self
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Some(backlog) = &self.backlog {
            backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
            backlog.taken.notify_one();
        }
    }
}

/// The bytes of one stream's answers that its client has not taken.
#[derive(Debug, Default)]
pub struct Backlog {
    bytes: AtomicUsize,
    taken: Notify,
}

impl Backlog {
    /// Waits until less than `bytes_max` is left; for one task.
    pub async fn below(&self, bytes_max: usize) {
        while self.bytes.load(Ordering::Relaxed) >= bytes_max {
            self.taken.notified().await;
        }
    }
}

/// Encoded answers, which keep what they hold until the last of their bytes is gone.
pub fn tie(data: Vec<u8>, held: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Tied { data, _held: held })
}

struct Tied<H> {
    data: Vec<u8>,
    _held: H,
}

impl<H> AsRef<[u8]> for Tied<H> {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Answers {
    /// Holds up to `bytes_max` bytes of reads' answers, and beside them one of about `large_bytes_max`.
    pub fn new(bytes_max: usize, large_bytes_max: usize) -> Self {
        Self {
            held: Arc::default(),
            bytes_max,
            large: Arc::new(Semaphore::new(1)),
            large_bytes_max: large_bytes_max.clamp(*LARGE_BYTES.start(), *LARGE_BYTES.end()),
        }
    }

    /// Room for a large answer, if no other has it.
    pub fn large(&self) -> Option<Large> {
        let room = self.large.clone().try_acquire_owned();
        Some(Large { _room: room.ok()? })
    }

    /// What the largest answer may be.
    pub fn large_bytes_max(&self) -> usize {
        self.large_bytes_max
    }

    /// Bytes of all answers that wait.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes of reads' answers that may wait.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Whether there is no room for any answer.
    pub fn are_full(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Holds the bytes of an answer that has nothing to say.
    pub fn empty(&self) -> Held {
        self.hold(0).0
    }

    fn hold(&self, content: usize) -> (Held, usize) {
        let bytes = content + OVERHEAD_BYTES;
        let before = self.held.fetch_add(bytes, Ordering::Relaxed);
        let held = Held {
            held: self.held.clone(),
            backlog: None,
            bytes,
            _large: None,
        };
        (held, before)
    }

    /// Charges an answer. `read` is the kind of the request if it was a read: its answer becomes a refusal when
    /// there is no room. One with room of its own takes none of the others'.
    pub fn charge(
        &self,
        response: StoreResponse,
        read: Option<Kind>,
        large: Option<Large>,
    ) -> (StoreResponse, Held) {
        if large.is_some() {
            let mut held = self.empty();
            held._large = large;
            return (response, held);
        }
        let bytes = response.encoded_len();
        let (held, before) = self.hold(bytes);
        match read {
            Some(kind) if before > self.bytes_max => {
                drop((response, held));
                let refused = kind.refused(no_room());
                let (held, _) = self.hold(refused.encoded_len());
                (refused, held)
            }
            _ => (response, held),
        }
    }
}

/// What is said to whom there is no room for.
pub fn no_room() -> errorpb::Error {
    refusal::busy("too many bytes of answers wait for their clients")
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::kvrpcpb::{RawCasResponse, RawGetResponse};

    fn found(bytes: usize) -> StoreResponse {
        StoreResponse::RawGet(RawGetResponse {
            value: vec![0; bytes].into(),
            ..Default::default()
        })
    }

    fn is_busy(response: &StoreResponse) -> bool {
        match response {
            StoreResponse::RawGet(response) => response
                .region_error
                .as_ref()
                .is_some_and(|error| error.server_is_busy.is_some()),
            _ => false,
        }
    }

    #[test]
    fn answers_that_nobody_takes_turn_reads_away_and_never_writes() {
        let answers = Answers::new(1000, 0);
        let read = Some(Kind::RawGet);
        let (large, first) = answers.charge(found(5000), read, None);
        assert!(!is_busy(&large), "there was room");
        assert!(answers.are_full());
        let (refused, second) = answers.charge(found(1), read, None);
        assert!(is_busy(&refused));
        let previous = StoreResponse::RawCompareAndSwap(RawCasResponse {
            succeed: true,
            previous_value: vec![0; 600].into(),
            ..Default::default()
        });
        let (swapped, third) = answers.charge(previous.clone(), None, None);
        assert_eq!(swapped, previous);
        drop((first, second, third));
        assert_eq!(answers.held(), 0);
        let (small, _fourth) = answers.charge(found(900), read, None);
        assert!(!is_busy(&small), "all bytes were given back");
    }

    #[test]
    fn a_large_answer_takes_no_room_of_others_and_there_is_one_at_a_time() {
        let answers = Answers::new(2000, 0);
        let room = answers.large();
        assert!(room.is_some() && answers.large().is_none());
        let read = Some(Kind::RawGet);
        let (large, first) = answers.charge(found(5000), read, room);
        let (small, _second) = answers.charge(found(100), read, None);
        assert!(!is_busy(&large) && !is_busy(&small) && !answers.are_full());
        assert!(answers.large().is_none(), "nobody has taken it yet");
        drop(first);
        assert!(answers.large().is_some());
    }

    #[tokio::test]
    async fn an_answer_is_held_until_its_bytes_are_gone() {
        let answers = Answers::new(1000, 0);
        let backlog = Arc::new(Backlog::default());
        let (_, held) = answers.charge(found(900), Some(Kind::RawGet), None);
        let mut data = tie(b"sent".to_vec(), held.on(backlog.clone()));
        assert_eq!(data.split_to(3), "sen");
        let mut below = std::pin::pin!(backlog.below(1));
        assert!(answers.are_full() && futures::poll!(&mut below).is_pending());
        drop(data);
        assert_eq!(answers.held(), 0);
        below.await;
    }
}
