//! Makes RocksDB write SST files from a [`Buffer`], which is backed by huge pages.
//!
//! RocksDB accepts a custom file system only as C++ classes. Those in `adapter.cc` copy each direct
//! write into a buffer. The file contents are unaffected.

#![allow(unsafe_code)]

use crate::direct::Buffer;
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
