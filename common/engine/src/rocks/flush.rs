//! Options for flushes that start immediately.
//!
//! By default, RocksDB delays a manual flush while it could cause a write stall, which can take
//! minutes during a heavy import. Without a WAL, a synced write is a flush, so that delay would
//! block snapshot installation and log compaction.

use librocksdb_sys as ffi;
use rocksdb::FlushOptions;

/// Returns options for a blocking flush with `allow_write_stall` set.
pub(super) fn options() -> FlushOptions {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    // SAFETY: The pointer refers to live options, and the function only sets one of their fields.
    #[allow(unsafe_code)]
    unsafe {
        ffi::rocksdb_flushoptions_set_allow_write_stall(inner(&options), 1);
    }
    options
}

/// Returns the raw pointer, because the `rocksdb` crate does not expose `allow_write_stall`.
#[allow(unsafe_code)]
fn inner(options: &FlushOptions) -> *mut ffi::rocksdb_flushoptions_t {
    const { assert!(size_of::<FlushOptions>() == size_of::<*mut ffi::rocksdb_flushoptions_t>()) };
    // SAFETY: The size assertion shows that the wrapper consists of exactly this pointer.
    unsafe {
        std::ptr::from_ref(options)
            .cast::<*mut ffi::rocksdb_flushoptions_t>()
            .read()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_allows_write_stalls() {
        let options = options();
        // SAFETY: The pointer refers to live options, and the functions only read their fields.
        #[allow(unsafe_code)]
        let set = unsafe {
            let inner = inner(&options);
            (
                ffi::rocksdb_flushoptions_get_allow_write_stall(inner),
                ffi::rocksdb_flushoptions_get_wait(inner),
            )
        };
        assert_eq!(set, (1, 1));
    }
}
