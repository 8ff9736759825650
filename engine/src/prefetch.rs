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

/// The place of the next item of a list.
#[inline]
pub fn behind<T>(list: &[T]) {
    to_write(list.as_ptr_range().end.cast(), size_of::<T>());
}

/// The first item of a queue, and the place of the next one.
#[inline]
pub fn ends<T>(queue: &VecDeque<T>) {
    let (first, second) = queue.as_slices();
    if let Some(front) = first.first() {
        own(front);
    }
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
}
