//! Lists and merges the files of level 0, through `adapter.cc`.

#![allow(unsafe_code)]

use librocksdb_sys::{rocksdb_column_family_handle_t, rocksdb_t};
use rocksdb::{AsColumnFamilyRef, AsRawPtr, ColumnFamily, DB};
use std::ffi::CStr;

/// RocksDB stops writes long before level 0 has this many files. Older ones are not listed.
const FILES_MAX: usize = 128;

#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(super) struct Level0File {
    /// The number in its name.
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) entries: u64,
    pub(super) is_being_compacted: bool,
}

unsafe extern "C" {
    fn yadkv_list_level0(
        db: *mut rocksdb_t,
        family: *mut rocksdb_column_family_handle_t,
        files: *mut Level0File,
        capacity: usize,
    ) -> usize;
    fn yadkv_merge_level0(
        db: *mut rocksdb_t,
        family: *mut rocksdb_column_family_handle_t,
        files: *const Level0File,
        count: usize,
        reason: *mut u8,
        reason_bytes: usize,
    ) -> bool;
    fn yadkv_set_background_io(db: *mut rocksdb_t, read_bytes: u64, write_bytes: u64) -> bool;
    fn yadkv_abort_compactions(db: *mut rocksdb_t);
}

/// Returns the files, newest first. RocksDB visits those of all levels under its mutex, so call this rarely.
pub(super) fn list(db: &DB, family: &ColumnFamily) -> Vec<Level0File> {
    let mut files = vec![Level0File::default(); FILES_MAX];
    // SAFETY: The database is open, and the function writes at most this many files.
    let count = unsafe {
        yadkv_list_level0(
            db.as_raw_ptr(),
            family.inner(),
            files.as_mut_ptr(),
            files.len(),
        )
    };
    files.truncate(count);
    files
}

/// Merges adjacent files into one, unless a compaction has taken some of them. The error is RocksDB's message.
pub(super) fn merge(db: &DB, family: &ColumnFamily, files: &[Level0File]) -> Result<(), String> {
    let mut reason = [0; 1024];
    // SAFETY: The database is open, and both arrays have the lengths that are passed.
    let is_ok = unsafe {
        yadkv_merge_level0(
            db.as_raw_ptr(),
            family.inner(),
            files.as_ptr(),
            files.len(),
            reason.as_mut_ptr(),
            reason.len(),
        )
    };
    if is_ok {
        return Ok(());
    }
    let reason = CStr::from_bytes_until_nul(&reason).unwrap_or_default();
    Err(reason.to_string_lossy().into_owned())
}

/// Sets the size of each read and write for the flushes and compactions that start from now on.
pub(super) fn set_background_io(db: &DB, read_bytes: u64, write_bytes: u64) -> Result<(), String> {
    // SAFETY: The database is open, and the function is thread-safe.
    if unsafe { yadkv_set_background_io(db.as_raw_ptr(), read_bytes, write_bytes) } {
        Ok(())
    } else {
        Err("RocksDB cannot write its options file".into())
    }
}

/// Ends all running compactions, which is the only way to end a merge. RocksDB starts its own again.
pub(super) fn abort_compactions(db: &DB) {
    // SAFETY: The database is open, and the function is thread-safe.
    unsafe { yadkv_abort_compactions(db.as_raw_ptr()) };
}
