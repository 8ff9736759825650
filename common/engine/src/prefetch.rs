//! CPU cache prefetch hints.
//!
//! Cache misses that are issued together overlap, so each costs a fraction of the memory latency.
//! Raft and apply workers prefetch the replicas that they handle next, memtables prefetch their
//! entries, and the row cache prefetches the values that it finds.
//!
//! A hint neither reads nor writes memory, so it never affects a result.

use std::collections::VecDeque;

/// The size of a cache line in bytes.
const LINE: usize = 64;

/// Prefetches a value for reading. Other threads may share it.
#[inline]
pub fn for_read<T: ?Sized>(value: &T) {
    let lines = lines(std::ptr::from_ref(value).cast(), size_of_val(value));
    lines.for_each(branches::prefetch_read_data::<u8, 0>);
}

/// Prefetches a value that only this thread uses and is about to modify.
#[inline]
pub fn for_write<T: ?Sized>(value: &T) {
    to_write(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// Prefetches several values for writing. Their cache lines are interleaved so that the page table
/// walks overlap too.
#[inline]
pub fn all_for_write<T>(values: &[&T]) {
    for offset in offsets(size_of::<T>()) {
        for value in values {
            let start = std::ptr::from_ref(*value).cast::<u8>();
            branches::prefetch_write_data::<u8, 0>(start.wrapping_add(offset));
        }
    }
}

/// Prefetches the slot after the end of a list.
#[inline]
pub fn list_end<T>(list: &[T]) {
    to_write(list.as_ptr_range().end.cast(), size_of::<T>());
}

/// Prefetches the front of a queue and the slot for its next push.
#[inline]
pub fn queue_ends<T>(queue: &VecDeque<T>) {
    if let Some(front) = queue.front() {
        for_write(front);
    }
    queue_back(queue);
}

/// Prefetches the slot for a queue's next push.
#[inline]
pub fn queue_back<T>(queue: &VecDeque<T>) {
    let (first, second) = queue.as_slices();
    list_end(if second.is_empty() { first } else { second });
}

#[inline]
fn to_write(start: *const u8, length: usize) {
    lines(start, length).for_each(branches::prefetch_write_data::<u8, 0>);
}

/// Returns the start of each cache line that overlaps the given bytes.
#[inline]
fn lines(start: *const u8, length: usize) -> impl Iterator<Item = *const u8> {
    let before = start.addr() % LINE;
    let count = (before + length).div_ceil(LINE);
    (0..count).map(move |line| start.wrapping_sub(before).wrapping_add(line * LINE))
}

/// Returns offsets that touch every cache line of `length` bytes, whatever their alignment.
#[inline]
fn offsets(length: usize) -> impl Iterator<Item = usize> {
    (0..length).step_by(LINE).chain(length.checked_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cache_line_is_listed_once() {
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
