//! Bounds the bytes of responses that clients have not read yet.
//!
//! A response is charged when it is produced, until the connection writes or drops its bytes. The
//! budget is a sixteenth of `store.memory`, and the response that exhausts it may overshoot. New
//! requests and finished reads then get `ServerIsBusy`. A write's response is never replaced,
//! because its outcome stands.
//!
//! One response above [`RESPONSE_BYTES_MAX`] may exist outside the budget, with up to half of
//! `store.memory` clamped to [`LARGE_BYTES`]. A second one gets `ServerIsBusy`.
//!
//! A response that is still being built is not charged. Only a few of those may be more than small, and the others
//! [wait for their turn](ResponseBudget::wait_for_turn).

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use yadkv_proto::api::StoreResponse;
use yadkv_proto::errorpb;
use yadkv_storage_core::config::RESPONSE_BYTES_MAX;
use yadkv_storage_core::request::region_error;
use yadkv_storage_core::request::responder::Kind;

/// The approximate fixed memory cost of a response.
const OVERHEAD_BYTES: usize = 512;

/// The range of the limit for an oversized response. Clients request pages of 10,240 pairs that
/// must not be truncated, so the upper end covers a typical region and matches client-java's
/// message limit.
const LARGE_BYTES: RangeInclusive<usize> = 2 * RESPONSE_BYTES_MAX..=512 << 20;

/// The least number of turns of each kind, so that one slow read does not hold up all others.
const TURNS_MIN: usize = 2;

/// The store-wide response budget. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ResponseBudget {
    held: Arc<AtomicUsize>,
    bytes_max: usize,
    permits: Arc<Permits>,
    large_bytes_max: usize,
}

#[derive(Debug)]
struct Permits {
    large: Arc<Semaphore>,
    /// Scans have their own turns, or the threads of point reads would wait for them.
    scan_turns: Arc<Semaphore>,
    batch_turns: Arc<Semaphore>,
}

/// The permit for the oversized response, released on drop.
#[derive(Debug)]
pub struct LargePermit {
    _permit: OwnedSemaphorePermit,
}

/// A response's share of the budget, released on drop.
#[derive(Debug)]
pub struct Charge {
    held: Arc<AtomicUsize>,
    backlog: Option<Arc<Backlog>>,
    bytes: usize,
    _large: Option<LargePermit>,
}

impl Charge {
    /// Returns the encoded size of the response.
    pub fn content(&self) -> usize {
        self.bytes - OVERHEAD_BYTES
    }

    /// Also charges the bytes to a stream's backlog.
    pub fn on(mut self, backlog: Arc<Backlog>) -> Self {
        backlog.bytes.fetch_add(self.bytes, Ordering::Relaxed);
        self.backlog = Some(backlog);
        self
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.held.fetch_sub(self.bytes, Ordering::Relaxed);
        if let Some(backlog) = &self.backlog {
            backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
            backlog.taken.notify_one();
        }
    }
}

/// The unsent response bytes of one stream.
#[derive(Debug, Default)]
pub struct Backlog {
    bytes: AtomicUsize,
    taken: Notify,
    is_closed: AtomicBool,
}

impl Backlog {
    /// Records that the stream will send nothing more.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Waits until the backlog is below `bytes_max`. Only one task may wait.
    pub async fn below(&self, bytes_max: usize) {
        while self.bytes.load(Ordering::Relaxed) >= bytes_max {
            self.taken.notified().await;
        }
    }
}

/// Returns a buffer that keeps `held` alive until its last byte is dropped.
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

impl ResponseBudget {
    /// There is a turn for each network thread, because those cannot send responses faster than that many are built.
    pub fn new(bytes_max: usize, large_bytes_max: usize, network_threads: usize) -> Self {
        let turns = || Arc::new(Semaphore::new(network_threads.max(TURNS_MIN)));
        Self {
            held: Arc::default(),
            bytes_max,
            permits: Arc::new(Permits {
                large: Arc::new(Semaphore::new(1)),
                scan_turns: turns(),
                batch_turns: turns(),
            }),
            large_bytes_max: large_bytes_max.clamp(*LARGE_BYTES.start(), *LARGE_BYTES.end()),
        }
    }

    /// Blocks a read thread until it may build a response that is not small. Every holder of a turn is running and
    /// waits only for the disk, and turns are given in order, so the wait ends.
    pub fn wait_for_turn(&self, is_scan: bool) -> OwnedSemaphorePermit {
        let turns = if is_scan {
            &self.permits.scan_turns
        } else {
            &self.permits.batch_turns
        };
        futures::executor::block_on(turns.clone().acquire_owned())
            .expect("invariant: the semaphore is never closed")
    }

    /// Takes the permit for an oversized response, if it is free.
    pub fn large(&self) -> Option<LargePermit> {
        let permit = self.permits.large.clone().try_acquire_owned();
        Some(LargePermit {
            _permit: permit.ok()?,
        })
    }

    pub fn large_bytes_max(&self) -> usize {
        self.large_bytes_max
    }

    /// Returns the charged bytes.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn is_exhausted(&self) -> bool {
        self.held.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Charges an empty response.
    pub fn empty(&self) -> Charge {
        self.hold(0).0
    }

    fn hold(&self, content: usize) -> (Charge, usize) {
        let bytes = content + OVERHEAD_BYTES;
        let before = self.held.fetch_add(bytes, Ordering::Relaxed);
        let held = Charge {
            held: self.held.clone(),
            backlog: None,
            bytes,
            _large: None,
        };
        (held, before)
    }

    /// Charges a response. If `read` is set and the budget is exhausted, replaces it with
    /// `ServerIsBusy`. An oversized response is covered by its own permit.
    pub fn charge(
        &self,
        response: StoreResponse,
        read: Option<Kind>,
        large: Option<LargePermit>,
    ) -> (StoreResponse, Charge) {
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
                let rejected = kind.rejected(exhausted());
                let (held, _) = self.hold(rejected.encoded_len());
                (rejected, held)
            }
            _ => (response, held),
        }
    }
}

/// The error for an exhausted budget.
pub fn exhausted() -> errorpb::Error {
    region_error::busy("too many response bytes are waiting to be sent")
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
    fn exhausted_budget_replaces_only_read_responses() {
        let budget = ResponseBudget::new(1000, 0, 1);
        let read = Some(Kind::RawGet);
        let (large, first) = budget.charge(found(5000), read, None);
        assert!(!is_busy(&large), "within the budget");
        assert!(budget.is_exhausted());
        let (rejected, second) = budget.charge(found(1), read, None);
        assert!(is_busy(&rejected));
        let previous = StoreResponse::RawCompareAndSwap(RawCasResponse {
            succeed: true,
            previous_value: vec![0; 600].into(),
            ..Default::default()
        });
        let (swapped, third) = budget.charge(previous.clone(), None, None);
        assert_eq!(swapped, previous);
        drop((first, second, third));
        assert_eq!(budget.held(), 0);
        let (small, _fourth) = budget.charge(found(900), read, None);
        assert!(!is_busy(&small), "all bytes were given back");
    }

    #[test]
    fn one_large_response_is_outside_the_budget() {
        let budget = ResponseBudget::new(2000, 0, 1);
        let permit = budget.large();
        assert!(permit.is_some() && budget.large().is_none());
        let read = Some(Kind::RawGet);
        let (large, first) = budget.charge(found(5000), read, permit);
        let (small, _second) = budget.charge(found(100), read, None);
        assert!(!is_busy(&large) && !is_busy(&small) && !budget.is_exhausted());
        assert!(budget.large().is_none(), "not sent yet");
        drop(first);
        assert!(budget.large().is_some());
    }

    #[tokio::test]
    async fn charge_lasts_until_the_bytes_are_dropped() {
        let budget = ResponseBudget::new(1000, 0, 1);
        let backlog = Arc::new(Backlog::default());
        let (_, held) = budget.charge(found(900), Some(Kind::RawGet), None);
        let mut data = tie(b"sent".to_vec(), held.on(backlog.clone()));
        assert_eq!(data.split_to(3), "sen");
        let mut below = std::pin::pin!(backlog.below(1));
        assert!(budget.is_exhausted() && futures::poll!(&mut below).is_pending());
        drop(data);
        assert_eq!(budget.held(), 0);
        below.await;
    }
}
