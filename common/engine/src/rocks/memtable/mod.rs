//! What finds keys in a memtable, in place of RocksDB's skiplist: see [`super::FamilyOptions::sorts_late`].
//!
//! *Place*: RocksDB keeps the entries and does all else. It takes another index only as classes of C++: `adapter.cc` has those, and
//! passes each call on to this file, which alone trusts its pointers.
//!
//! *Why*: the skiplist's nodes lie among the values, so the way to each new entry's place is a row of misses of the processor's cache.
//! That was a ninth of all that a cluster spends on a put, and followers never look for what they have written.
//!
//! *Invariants*: keys are ordered bytewise. An entry stays as and where it is while its memtable lives, and no cursor outlives that:
//! this is what `'static` means here. Files are as they are with a skiplist.
//!
//! *Next stop*: `entry`, `index`.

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

/// RocksDB's threads share an index, which the compiler does not see.
const fn assert_shared<T: Send + Sync>() {}
const _: () = assert_shared::<Index>();

/// The option of a family that has such memtables.
pub(super) fn option() -> &'static str {
    static REGISTERED: Once = Once::new();
    // SAFETY: `adapter.cc` declares the same table, and only keeps its address.
    REGISTERED.call_once(|| unsafe { yadkv_register_memtable(&CALLS) });
    "memtable_factory=yadkv"
}

#[allow(improper_ctypes, reason = "C++ never looks into an index or a cursor")]
unsafe extern "C" {
    fn yadkv_register_memtable(calls: &'static Calls);
}

/// As in `adapter.cc`. An entry is answered by its first byte.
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
/// The bytes are an entry of the index's memtable.
unsafe extern "C" fn insert(index: &Index, entry: *const u8, length: usize) {
    // SAFETY: they stay as they are for longer than the index is used.
    let bytes = unsafe { std::slice::from_raw_parts(entry, length) };
    index.insert(bytes);
}

/// # Safety
/// `target` is null, or has `length` bytes until this returns.
unsafe extern "C" fn seek(
    cursor: &mut Cursor,
    index: &Index,
    target: *const u8,
    length: usize,
    forward: bool,
) -> *const u8 {
    // SAFETY: a seek does not keep its target.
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
