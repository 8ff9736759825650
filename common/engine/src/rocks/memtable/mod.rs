//! A lazily sorted memtable index that replaces RocksDB's skiplist. See
//! [`super::FamilyOptions::lazy_sort`].
//!
//! Skiplist nodes are interleaved with the values, so each insertion causes a series of CPU cache
//! misses. Followers pay that cost although they never read what they write. This index defers
//! sorting and does it in batches.
//!
//! RocksDB still owns the entries, keys are ordered bytewise, and the SST files are the same as
//! with a skiplist. RocksDB accepts a custom index only as C++ classes, so `adapter.cc` forwards
//! each call to this file, which is the only one that dereferences its pointers.
//!
//! The `'static` lifetimes here stand for the lifetime of the memtable. Entries neither move nor
//! change while it exists, and no cursor outlives it.

#![allow(unsafe_code)]

mod entry;
mod index;
#[cfg(test)]
mod tests;

use crate::Direction;
use entry::Entry;
use std::sync::Once;

type Index = index::Index<'static>;
type Cursor = index::Cursor<'static>;

/// RocksDB's threads share an index across the FFI boundary, where the compiler cannot check it.
const fn assert_shared<T: Send + Sync>() {}
const _: () = assert_shared::<Index>();

/// Registers the memtable factory and returns the column family option that selects it.
pub(super) fn option() -> &'static str {
    static REGISTERED: Once = Once::new();
    // SAFETY: `adapter.cc` declares the same struct layout and only stores the pointer.
    REGISTERED.call_once(|| unsafe { yadkv_register_memtable(&CALLS) });
    "memtable_factory=yadkv"
}

#[allow(improper_ctypes, reason = "C++ treats indexes and cursors as opaque")]
unsafe extern "C" {
    fn yadkv_register_memtable(calls: &'static Calls);
}

/// The function table, whose layout must match `adapter.cc`. Entries are returned as pointers to
/// their first byte.
#[repr(C)]
struct Calls {
    entry_bytes: usize,
    new_index: extern "C" fn() -> Box<Index>,
    drop_index: extern "C" fn(Box<Index>),
    insert: unsafe extern "C" fn(&Index, *const u8, usize),
    new_cursor: extern "C" fn() -> Box<Cursor>,
    drop_cursor: extern "C" fn(Box<Cursor>),
    seek: unsafe extern "C" fn(&mut Cursor, &Index, *const u8, usize, bool) -> *const u8,
    step: extern "C" fn(&mut Cursor, &Index, bool) -> *const u8,
}

static CALLS: Calls = Calls {
    entry_bytes: index::ENTRY_BYTES,
    new_index: new,
    drop_index: drop,
    insert,
    new_cursor: new,
    drop_cursor: drop,
    seek,
    step,
};

extern "C" fn new<T: Default>() -> Box<T> {
    Box::default()
}

extern "C" fn drop<T>(_: Box<T>) {}

/// # Safety
///
/// The bytes must be an entry in the memtable that owns `index`.
unsafe extern "C" fn insert(index: &Index, entry: *const u8, length: usize) {
    // SAFETY: The entry stays valid and unchanged for as long as the index is used.
    let bytes = unsafe { std::slice::from_raw_parts(entry, length) };
    index.insert(bytes);
}

/// # Safety
///
/// `target` must be null, or valid for `length` bytes until this function returns.
unsafe extern "C" fn seek(
    cursor: &mut Cursor,
    index: &Index,
    target: *const u8,
    length: usize,
    forward: bool,
) -> *const u8 {
    // SAFETY: The target is valid during the call, and the cursor does not retain it.
    let target = (!target.is_null()).then(|| unsafe { std::slice::from_raw_parts(target, length) });
    first_byte(cursor.seek(index, target, direction(forward)))
}

extern "C" fn step(cursor: &mut Cursor, index: &Index, forward: bool) -> *const u8 {
    first_byte(cursor.step(index, direction(forward)))
}

fn direction(forward: bool) -> Direction {
    match forward {
        true => Direction::Forward,
        false => Direction::Backward,
    }
}

fn first_byte(entry: Option<Entry>) -> *const u8 {
    entry.map_or(std::ptr::null(), |entry| entry.bytes.as_ptr())
}
