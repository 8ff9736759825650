//! Read load counters and key samples of a region.
//!
//! Each read adds to two counters, which the leader reports in its PD heartbeats. When PD requests
//! a load-based split, the region also samples the [`RequestKeys`] for
//! [`crate::raftstore::split::load_split`].

use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// While sampling, one span is taken per this many keys read or commands written.
pub const SAMPLE_INTERVAL: u64 = 64;
/// The sample size.
pub const SPANS_MAX: usize = 128;

/// The first and last stored key of a request, both inclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestKeys {
    pub first: Bytes,
    pub last: Bytes,
}

impl RequestKeys {
    pub fn of(key: Bytes) -> Self {
        Self {
            first: key.clone(),
            last: key,
        }
    }
}

/// The counters have their own cache line, because every read writes them and loads the
/// neighbouring fields.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ReadLoad {
    keys: AtomicU64,
    bytes: AtomicU64,
    is_sampling: AtomicBool,
    spans: Mutex<Vec<RequestKeys>>,
}

impl ReadLoad {
    /// Counts a read of `count` keys. `span` is called only if the read is sampled.
    pub fn record(&self, count: u64, bytes: u64, span: impl FnOnce() -> Option<RequestKeys>) {
        let before = self.keys.fetch_add(count, Ordering::Relaxed);
        if bytes > 0 {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        let is_sampled = before / SAMPLE_INTERVAL != (before + count) / SAMPLE_INTERVAL;
        if is_sampled && self.is_sampling.load(Ordering::Relaxed) {
            span().into_iter().for_each(|span| self.add(span));
        }
    }

    /// Returns the keys looked up and the bytes returned since the replica was opened.
    pub fn totals(&self) -> (u64, u64) {
        let keys = self.keys.load(Ordering::Relaxed);
        (keys, self.bytes.load(Ordering::Relaxed))
    }

    pub fn start_sampling(&self) {
        self.spans().clear();
        self.is_sampling.store(true, Ordering::Relaxed);
    }

    pub fn is_sample_full(&self) -> bool {
        self.spans().len() >= SPANS_MAX
    }

    /// Adds a span unless the sample is full.
    pub fn add(&self, span: RequestKeys) {
        let mut spans = self.spans();
        if spans.len() < SPANS_MAX {
            spans.push(span);
        }
    }

    /// Stops sampling and returns the sample.
    pub fn finish_sampling(&self) -> Vec<RequestKeys> {
        self.is_sampling.store(false, Ordering::Relaxed);
        std::mem::take(&mut self.spans())
    }

    fn spans(&self) -> MutexGuard<'_, Vec<RequestKeys>> {
        self.spans.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
