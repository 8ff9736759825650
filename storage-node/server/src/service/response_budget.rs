//! Bounds the bytes of responses that clients have not read yet.
//!
//! A response is charged when it is produced, until the connection writes or drops its bytes. Each connection has a
//! [fair share](yadkv_fair::Unsent), and the response that exhausts it may overshoot. Its finished reads then get
//! `ServerIsBusy`. A write's response is never replaced, because its outcome stands, so a connection without room for a
//! small response gets `ServerIsBusy` for its new requests instead.
//!
//! A client that reads more slowly than the store scans would have most of its scans built and then discarded. After one
//! such loss, its scans therefore do not start while it has no room for a response of that size.
//!
//! One response above [`RESPONSE_BYTES_MAX`] may exist at a time, with up to half of
//! `store.memory` clamped to [`LARGE_BYTES`]. A second one gets `ServerIsBusy`.
//!
//! A response that is still being built is not charged. Only a few of those may be more than small, and the others
//! [wait for their turn](ResponseBudget::wait_for_turn).

use bytes::Bytes;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use yadkv_fair::{Client, Held, Outbox, Unsent};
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

/// The response budget, as one connection uses it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ResponseBudget(Arc<Account>);

#[derive(Debug)]
struct Account {
    client: Client,
    outbox: Arc<Outbox>,
    /// The size of the last scan that was discarded, or of a smaller one since then. It is 0 before the first.
    scan_bytes: AtomicUsize,
    store: Arc<StoreWide>,
}

#[derive(Debug)]
struct StoreWide {
    unsent: Unsent,
    bytes_max: usize,
    large_bytes_max: usize,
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
    held: Held,
    backlog: Option<Arc<Backlog>>,
    _large: Option<LargePermit>,
}

impl Charge {
    fn new(held: Held) -> Self {
        Self {
            held,
            backlog: None,
            _large: None,
        }
    }

    /// Returns the encoded size of the response.
    pub fn content(&self) -> usize {
        self.held.bytes() - OVERHEAD_BYTES
    }

    /// Also charges the bytes to a stream's backlog.
    pub fn on(mut self, backlog: Arc<Backlog>) -> Self {
        backlog
            .bytes
            .fetch_add(self.held.bytes(), Ordering::Relaxed);
        self.backlog = Some(backlog);
        self
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(backlog) = &self.backlog {
            backlog
                .bytes
                .fetch_sub(self.held.bytes(), Ordering::Relaxed);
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
        let store = StoreWide {
            unsent: Unsent::new(bytes_max),
            bytes_max,
            large_bytes_max: large_bytes_max.clamp(*LARGE_BYTES.start(), *LARGE_BYTES.end()),
            large: Arc::new(Semaphore::new(1)),
            scan_turns: turns(),
            batch_turns: turns(),
        };
        Self::of(Arc::new(store), &Client::default())
    }

    /// Returns the same budget with the share of a connection.
    pub fn open(&self, client: &Client) -> Self {
        Self::of(self.0.store.clone(), client)
    }

    fn of(store: Arc<StoreWide>, client: &Client) -> Self {
        Self(Arc::new(Account {
            client: client.clone(),
            outbox: store.unsent.open(client),
            scan_bytes: AtomicUsize::new(0),
            store,
        }))
    }

    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Closes the connections that hold on to their responses. It never returns.
    pub async fn close_slow_readers(&self) {
        loop {
            tokio::time::sleep(Unsent::SWEEP_INTERVAL).await;
            self.0.store.unsent.sweep();
        }
    }

    /// Blocks a read thread until it may build a response that is not small. Every holder of a turn is running and
    /// waits only for the disk, and turns are given in order, so the wait ends.
    pub fn wait_for_turn(&self, is_scan: bool) -> OwnedSemaphorePermit {
        let turns = if is_scan {
            &self.0.store.scan_turns
        } else {
            &self.0.store.batch_turns
        };
        futures::executor::block_on(turns.clone().acquire_owned())
            .expect("invariant: the semaphore is never closed")
    }

    /// Takes the permit for an oversized response, if it is free.
    pub fn large(&self) -> Option<LargePermit> {
        let permit = self.0.store.large.clone().try_acquire_owned();
        Some(LargePermit {
            _permit: permit.ok()?,
        })
    }

    pub fn large_bytes_max(&self) -> usize {
        self.0.store.large_bytes_max
    }

    /// Returns the charged bytes of all connections.
    pub fn held(&self) -> usize {
        self.0.store.unsent.held()
    }

    pub fn bytes_max(&self) -> usize {
        self.0.store.bytes_max
    }

    /// Returns whether the connection has room for a response of this size.
    pub fn check_room(&self, content: usize) -> bool {
        self.0.outbox.check_room(content + OVERHEAD_BYTES)
    }

    /// Returns false if the response of a scan would probably be discarded.
    pub fn may_start_scan(&self) -> bool {
        let bytes = self.0.scan_bytes.load(Ordering::Relaxed);
        bytes == 0 || self.check_room(bytes)
    }

    /// Charges an empty response.
    pub fn empty(&self) -> Charge {
        self.hold(0)
    }

    fn hold(&self, content: usize) -> Charge {
        Charge::new(self.0.outbox.hold(content + OVERHEAD_BYTES))
    }

    /// Charges a response. If `read` is set and the connection has no room, replaces it with
    /// `ServerIsBusy`. An oversized response has its own permit.
    pub fn charge(
        &self,
        response: StoreResponse,
        read: Option<Kind>,
        large: Option<LargePermit>,
    ) -> (StoreResponse, Charge) {
        let bytes = response.encoded_len();
        let Some(kind) = read.filter(|_| large.is_none()) else {
            let mut charge = self.hold(bytes);
            charge._large = large;
            return (response, charge);
        };
        if let Some(held) = self.0.outbox.try_hold(bytes + OVERHEAD_BYTES) {
            if kind.is_scan() && response.region_error().is_none() {
                self.0.scan_bytes.fetch_min(bytes, Ordering::Relaxed);
            }
            return (response, Charge::new(held));
        }
        if kind.is_scan() && response.region_error().is_none() {
            self.0.scan_bytes.store(bytes, Ordering::Relaxed);
        }
        let rejected = kind.rejected(exhausted());
        let charge = self.hold(rejected.encoded_len());
        (rejected, charge)
    }
}

/// The error for an exhausted budget.
pub fn exhausted() -> errorpb::Error {
    region_error::busy("too many response bytes are waiting to be sent")
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::kvrpcpb::{KvPair, RawCasResponse, RawGetResponse, RawScanResponse};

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
    fn an_exhausted_share_replaces_only_its_own_read_responses() {
        let budget = ResponseBudget::new(200_000, 0, 1);
        let read = Some(Kind::RawGet);
        let (large, first) = budget.charge(found(45_000), read, None);
        assert!(!is_busy(&large), "within the share");
        assert!(!budget.check_room(0));
        let (rejected, second) = budget.charge(found(1), read, None);
        assert!(is_busy(&rejected));
        let other = budget.open(&Client::new(yadkv_fair::ClientId(1)));
        assert!(!is_busy(&other.charge(found(45_000), read, None).0));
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
    fn after_a_discarded_scan_no_other_starts_until_there_is_room() {
        let budget = ResponseBudget::new(4 << 20, 0, 1);
        let scan = || {
            let pair = KvPair {
                value: vec![0; 100_000].into(),
                ..Default::default()
            };
            let response = StoreResponse::RawScan(RawScanResponse {
                kvs: vec![pair],
                ..Default::default()
            });
            let (response, charge) = budget.charge(response, Some(Kind::RawScan), None);
            response.region_error().is_none().then_some(charge)
        };
        let mut unsent = Vec::from_iter(std::iter::from_fn(scan));
        assert!(!budget.may_start_scan());
        assert!(budget.check_room(0), "small responses still pass");
        let other = budget.open(&Client::new(yadkv_fair::ClientId(1)));
        assert!(other.may_start_scan());

        // The refusal of a scan is no small scan.
        let refusal = Kind::RawScan.rejected(exhausted());
        drop(budget.charge(refusal, Some(Kind::RawScan), None));
        assert!(!budget.may_start_scan());

        unsent.pop();
        assert!(budget.may_start_scan());
        unsent.push(scan().expect("there is room for one"));
        assert!(!budget.may_start_scan());
    }

    #[test]
    fn one_oversized_response_exists_at_a_time() {
        let budget = ResponseBudget::new(2000, 0, 1);
        let permit = budget.large();
        assert!(permit.is_some() && budget.large().is_none());
        let read = Some(Kind::RawGet);
        let (large, first) = budget.charge(found(5 << 20), read, permit);
        let (small, _second) = budget.charge(found(100), read, None);
        assert!(!is_busy(&large) && !is_busy(&small));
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
        assert!(budget.held() > 900 && futures::poll!(&mut below).is_pending());
        drop(data);
        assert_eq!(budget.held(), 0);
        below.await;
    }
}
