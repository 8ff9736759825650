//! The file system under RocksDB, which accepts one only as C++ classes. They are in `adapter.cc`, and leave the
//! contents of files alone.
//!
//! - A direct write is copied into a [`Buffer`], which is backed by huge pages.
//! - Reads are counted for each thread ([`FileReads`]).
//! - A lookup can start its read without waiting for it ([`prefetching`]).
//! - A scan reads its blocks of all files together ([`plan`]).
//! - An SST file can be checked before it belongs to a database ([`verify_table`]).

#![allow(unsafe_code)]

mod plan;
mod ring;
mod table_file;

pub(super) use plan::{Plan, Reading};
pub(super) use table_file::ScannedFiles;

use crate::direct::Buffer;
use plan::Outcome;
use std::ffi::{CStr, OsStr};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Once};
use table_file::TableFile;

/// Registers the file system and returns the database option that selects it.
pub(super) fn option() -> &'static str {
    static REGISTERED: Once = Once::new();
    let callbacks = Callbacks {
        allocate,
        release,
        open,
        close,
        read,
    };
    // SAFETY: `adapter.cc` declares the same signatures and only stores the function pointers.
    REGISTERED.call_once(|| unsafe { yadkv_register_files(callbacks) });
    "env=yadkv"
}

#[repr(C)]
struct Callbacks {
    allocate: extern "C" fn(usize, &mut *mut u8) -> Box<Buffer>,
    release: extern "C" fn(Box<Buffer>),
    open: unsafe extern "C" fn(*const u8, usize) -> Box<Arc<TableFile>>,
    close: extern "C" fn(Box<Arc<TableFile>>),
    read: unsafe extern "C" fn(&Plan<'_>, &Arc<TableFile>, u64, *mut u8, usize) -> Outcome,
}

#[allow(improper_ctypes, reason = "C++ treats Rust's types as opaque")]
unsafe extern "C" {
    fn yadkv_register_files(callbacks: Callbacks);
    fn yadkv_swap_plan<'a>(next: *const Plan<'a>) -> *const Plan<'a>;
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

/// Runs a part of a scan, whose file reads go through its plan.
pub(super) fn following<T>(plan: &Plan<'_>, work: impl FnOnce() -> T) -> T {
    struct Previous<'a>(*const Plan<'a>);
    impl Drop for Previous<'_> {
        fn drop(&mut self) {
            // SAFETY: The pointer is null, or belongs to a call of this function that has not returned.
            unsafe { yadkv_swap_plan(self.0) };
        }
    }
    // SAFETY: Only this thread uses the pointer, and only until the guard is dropped, also in a panic.
    let _previous = Previous(unsafe { yadkv_swap_plan(plan) });
    work()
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

#[allow(clippy::redundant_allocation, reason = "C++ keeps an opaque pointer")]
unsafe extern "C" fn open(path: *const u8, path_bytes: usize) -> Box<Arc<TableFile>> {
    // SAFETY: The adapter passes the contents of a string.
    let path = unsafe { std::slice::from_raw_parts(path, path_bytes) };
    Box::new(Arc::new(TableFile::new(OsStr::from_bytes(path).into())))
}

#[allow(clippy::redundant_allocation, reason = "C++ keeps an opaque pointer")]
extern "C" fn close(_: Box<Arc<TableFile>>) {}

unsafe extern "C" fn read(
    plan: &Plan<'_>,
    file: &Arc<TableFile>,
    offset: u64,
    scratch: *mut u8,
    bytes: usize,
) -> Outcome {
    // SAFETY: RocksDB lends this many bytes for the result.
    let scratch =
        unsafe { std::slice::from_raw_parts_mut(scratch.cast::<MaybeUninit<u8>>(), bytes) };
    plan.read(file, offset, scratch)
}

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
