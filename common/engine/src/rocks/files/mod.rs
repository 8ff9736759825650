//! The file system under RocksDB, which accepts one only as C++ classes. They are in `adapter.cc`, and leave the
//! contents of files alone.
//!
//! - A direct write is copied into a [`Buffer`], which is backed by huge pages.
//! - Reads are counted for each thread ([`FileReads`]).
//! - A lookup can start its read without waiting for it ([`prefetching`]).
//! - An SST file can be checked before it belongs to a database ([`verify_table`]).

#![allow(unsafe_code)]

use crate::direct::Buffer;
use std::ffi::CStr;
use std::path::Path;
use std::sync::Once;

/// Registers the file system and returns the database option that selects it.
pub(super) fn option() -> &'static str {
    static REGISTERED: Once = Once::new();
    // SAFETY: `adapter.cc` declares the same signatures and only stores the function pointers.
    REGISTERED.call_once(|| unsafe { yadkv_register_files(allocate, release) });
    "env=yadkv"
}

#[allow(improper_ctypes, reason = "C++ treats the buffer as opaque")]
unsafe extern "C" {
    fn yadkv_register_files(
        allocate: extern "C" fn(usize, &mut *mut u8) -> Box<Buffer>,
        release: extern "C" fn(Box<Buffer>),
    );
    fn yadkv_verify_table(
        path: *const u8,
        path_bytes: usize,
        reason: *mut u8,
        reason_bytes: usize,
    ) -> bool;
    safe fn yadkv_thread_reads() -> FileReads;
    safe fn yadkv_set_prefetching(is_on: bool);
}

/// The reads of SST and blob files, which are the misses of the block cache.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct FileReads {
    pub(super) count: u64,
    pub(super) bytes: u64,
    /// The number of reads that took too long for the page cache.
    pub(super) slow: u64,
}

impl FileReads {
    /// Returns the totals of the calling thread.
    pub(super) fn of_thread() -> Self {
        yadkv_thread_reads()
    }
}

/// Runs a lookup in which a file read only asks the kernel to load the bytes, and then fails. RocksDB caches nothing
/// from a failed read, and returns the error to that lookup alone.
pub(super) fn prefetching(lookup: impl FnOnce()) {
    yadkv_set_prefetching(true);
    lookup();
    yadkv_set_prefetching(false);
}

/// Reads every block of an SST file and compares its checksum. The error is RocksDB's message.
pub(super) fn verify_table(path: &Path) -> Result<(), String> {
    let path = path.as_os_str().as_encoded_bytes();
    let mut reason = [0; 1024];
    // SAFETY: Both buffers have the lengths that are passed, and the function keeps neither.
    if unsafe { yadkv_verify_table(path.as_ptr(), path.len(), reason.as_mut_ptr(), reason.len()) } {
        return Ok(());
    }
    let reason = CStr::from_bytes_until_nul(&reason).unwrap_or_default();
    Err(reason.to_string_lossy().into_owned())
}

/// Allocates a buffer and stores its address in `start`. The address is valid until the buffer is
/// released.
extern "C" fn allocate(bytes: usize, start: &mut *mut u8) -> Box<Buffer> {
    #[cfg(test)]
    tests::ALLOCATED.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
    let mut buffer = Box::new(Buffer::new(bytes));
    *start = buffer.as_mut_ptr();
    buffer
}

extern "C" fn release(_: Box<Buffer>) {}

#[cfg(test)]
mod tests {
    use crate::rocks::{BlockCache, FamilyOptions, Options, Rocks};
    use crate::{ColumnFamily, Durability, LogEngine, WriteBatch};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// The total number of bytes allocated.
    pub(super) static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

    #[test]
    fn sst_files_are_written_through_direct_io_buffers() {
        let directory = crate::direct::test_directory();
        let families = vec![FamilyOptions::new("data")];
        let options = Options::new(families, BlockCache::new(1 << 20));
        let open = || Rocks::open(directory.path(), &options).expect("it opens");
        // Use incompressible data.
        let value = (0..300_000_u32).map(|number| crc32fast::hash(&number.to_be_bytes()));
        let value: Vec<u8> = value.flat_map(u32::to_be_bytes).collect();
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(0), "key", value.clone());
        let before = ALLOCATED.load(Ordering::Relaxed);
        open().write(batch, Durability::Synced).expect("a table");
        let allocated = ALLOCATED.load(Ordering::Relaxed) - before;
        assert!(allocated >= value.len());
        assert!(open().get(ColumnFamily(0), b"key").expect("a read") == Some(value.into()));
    }
}
