//! Numbers the writes of an engine in the order in which they begin.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Default)]
pub(super) struct Writes {
    numbers: Mutex<Numbers>,
    finished_below: AtomicU64,
}

#[derive(Default)]
struct Numbers {
    next: u64,
    /// Those in flight, in ascending order. Each thread has at most one.
    running: Vec<u64>,
}

/// A write in flight, which ends when this is dropped.
pub(crate) struct Writing<'a> {
    writes: &'a Writes,
    number: u64,
}

impl Writes {
    pub(super) fn begin(&self) -> Writing<'_> {
        let mut numbers = self.numbers.lock();
        let number = numbers.next;
        numbers.next += 1;
        numbers.running.push(number);
        Writing {
            writes: self,
            number,
        }
    }

    /// Returns the number of the next write to begin.
    pub(super) fn next(&self) -> u64 {
        self.numbers.lock().next
    }

    /// Returns a number below which all writes have ended.
    pub(super) fn finished_below(&self) -> u64 {
        self.finished_below.load(Ordering::Acquire)
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut numbers = self.writes.numbers.lock();
        numbers.running.retain(|number| *number != self.number);
        let oldest = numbers.running.first().copied().unwrap_or(numbers.next);
        self.writes.finished_below.store(oldest, Ordering::Release);
    }
}
