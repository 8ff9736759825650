//! Bounds the memory of responses that their clients do not read.
//!
//! A frame counts from the moment that it is handed to the transport until that drops it. Above the limit, the connection
//! with the most bytes is closed. Refusing new calls instead would let one stalled client stop all others.

use bytes::Bytes;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

/// Smaller frames are not worth counting, and the transport's buffers limit them.
const COUNTED_BYTES_MIN: usize = 4096;

pub(crate) struct Unsent {
    bytes_max: usize,
    next_id: AtomicU64,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    /// The open connections that hold any counted frame.
    holders: FxHashMap<u64, Holder>,
    bytes: usize,
}

struct Holder {
    bytes: usize,
    evicted: CancellationToken,
}

/// One connection's share.
pub(crate) struct Account {
    unsent: Arc<Unsent>,
    id: u64,
    /// Is cancelled when the connection must close.
    pub(crate) evicted: CancellationToken,
}

struct CountedFrame {
    data: Bytes,
    account: Arc<Account>,
}

impl Unsent {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self {
            bytes_max,
            next_id: AtomicU64::new(0),
            ledger: Mutex::default(),
        })
    }

    pub(crate) fn open(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account {
            unsent: self.clone(),
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            evicted: CancellationToken::new(),
        })
    }
}

impl Account {
    pub(crate) fn count(self: Arc<Self>, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| frame.map_data(|data| self.hold(data))))
    }

    fn hold(self: &Arc<Self>, data: Bytes) -> Bytes {
        if data.len() < COUNTED_BYTES_MIN {
            return data;
        }
        let ledger = &mut *self.unsent.ledger.lock();
        if self.evicted.is_cancelled() {
            return data;
        }
        let holder = ledger.holders.entry(self.id).or_insert_with(|| Holder {
            bytes: 0,
            evicted: self.evicted.clone(),
        });
        holder.bytes += data.len();
        ledger.bytes += data.len();
        if ledger.bytes > self.unsent.bytes_max {
            ledger.evict_largest();
        }
        let account = self.clone();
        Bytes::from_owner(CountedFrame { data, account })
    }
}

impl Ledger {
    fn evict_largest(&mut self) {
        let largest = self.holders.iter().max_by_key(|(_, holder)| holder.bytes);
        let id = largest.map(|(id, _)| *id);
        if let Some(holder) = id.and_then(|id| self.holders.remove(&id)) {
            self.bytes -= holder.bytes;
            holder.evicted.cancel();
        }
    }
}

impl AsRef<[u8]> for CountedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for CountedFrame {
    fn drop(&mut self) {
        let ledger = &mut *self.account.unsent.ledger.lock();
        // The bytes of an evicted connection are written off already.
        let Some(holder) = ledger.holders.get_mut(&self.account.id) else {
            return;
        };
        holder.bytes -= self.data.len();
        ledger.bytes -= self.data.len();
        if holder.bytes == 0 {
            ledger.holders.remove(&self.account.id);
        }
    }
}
