//! Numbers the writes of an engine in the order in which they begin.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Writes {
    /// The numbers in flight, in ascending order. Each thread has at most one. The two counters change under this lock.
    running: Mutex<Vec<u64>>,
    next: AtomicU64,
    finished_below: AtomicU64,
}

/// A write in flight, which ends when this is dropped.
pub(crate) struct Writing<'a> {
    writes: &'a Writes,
    number: u64,
}

impl Writes {
    pub(super) fn begin(&self) -> Writing<'_> {
        let mut running = self.running.lock();
        let number = self.next.fetch_add(1, Ordering::AcqRel);
        running.push(number);
        Writing {
            writes: self,
            number,
        }
    }

    /// Returns the number of the next write to begin.
    pub(super) fn next(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    /// Returns a number below which all writes have ended.
    pub(super) fn finished_below(&self) -> u64 {
        self.finished_below.load(Ordering::Acquire)
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut running = self.writes.running.lock();
        running.retain(|number| *number != self.number);
        let oldest = running.first().copied().unwrap_or(self.writes.next());
        self.writes.finished_below.store(oldest, Ordering::Release);
    }
}
