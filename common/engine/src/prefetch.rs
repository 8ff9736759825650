//! Hints to the processor that memory will be needed soon.
//!
//! *Place*: a store's workers and apply ask for the replicas that they handle next (`yadkv_storage_core`); memtables for
//! their entries, and the row cache for a value that it has found.
//!
//! *Why*: a line that no cache holds takes 160 ns to come; of sixteen that are asked for together each takes a tenth of that.
//!
//! *Invariants*: nothing is read or written: whatever is asked for, or left out, changes no result.

use std::collections::VecDeque;

/// Bytes of a line of the cache.
const LINE: usize = 64;

/// All of something that is read, by other threads too.
#[inline]
pub fn shared<T: ?Sized>(value: &T) {
    let lines = lines(std::ptr::from_ref(value).cast(), size_of_val(value));
    lines.for_each(branches::prefetch_read_data::<u8, 0>);
}

/// All of something that this thread alone has, and will change.
#[inline]
pub fn own<T: ?Sized>(value: &T) {
    to_write(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// The same of several, a line of each in turn: then the ways to their pages are looked up side by side too.
#[inline]
pub fn own_all<T>(values: &[&T]) {
    for offset in offsets(size_of::<T>()) {
        for value in values {
            let start = std::ptr::from_ref(*value).cast::<u8>();
            branches::prefetch_write_data::<u8, 0>(start.wrapping_add(offset));
        }
    }
}

/// The place of the next item of a list.
#[inline]
pub fn behind<T>(list: &[T]) {
    to_write(list.as_ptr_range().end.cast(), size_of::<T>());
}

/// The first item of a queue, and the place of the next one.
#[inline]
pub fn ends<T>(queue: &VecDeque<T>) {
    if let Some(front) = queue.front() {
        own(front);
    }
    next(queue);
}

/// The place of the next item of a queue.
#[inline]
pub fn next<T>(queue: &VecDeque<T>) {
    let (first, second) = queue.as_slices();
    behind(if second.is_empty() { first } else { second });
}

#[inline]
fn to_write(start: *const u8, length: usize) {
    lines(start, length).for_each(branches::prefetch_write_data::<u8, 0>);
}

/// Where the lines begin that have some of these bytes.
#[inline]
fn lines(start: *const u8, length: usize) -> impl Iterator<Item = *const u8> {
    let before = start.addr() % LINE;
    let count = (before + length).div_ceil(LINE);
    (0..count).map(move |line| start.wrapping_sub(before).wrapping_add(line * LINE))
}

/// A byte in each line of so many, wherever they begin.
#[inline]
fn offsets(length: usize) -> impl Iterator<Item = usize> {
    (0..length).step_by(LINE).chain(length.checked_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_named_once() {
        let named = |start, length| {
            let lines = lines(std::ptr::without_provenance(start), length);
            lines.map(<*const u8>::addr).collect::<Vec<_>>()
        };
        assert_eq!(named(64, 64), [64]);
        assert_eq!(named(127, 2), [64, 128]);
        assert_eq!(named(100, 128), [64, 128, 192]);
    }

    #[test]
    fn offsets_reach_every_line_wherever_a_value_begins() {
        for (start, length) in [(64, 64), (127, 2), (100, 128), (64, 130)] {
            let reached = offsets(length).map(|offset| (start + offset) / LINE * LINE);
            let mut reached: Vec<_> = reached.collect();
            reached.dedup();
            let all = lines(std::ptr::without_provenance(start), length);
            assert_eq!(reached, all.map(<*const u8>::addr).collect::<Vec<_>>());
        }
    }
}
