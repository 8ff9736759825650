//! Flushes that begin at once.
//!
//! RocksDB's default puts a flush off while it could slow writes down: as long as compaction is behind, that is, for
//! minutes under a heavy import. A synced write of a database without log is a flush, apply waits for it, and nothing
//! would be applied meanwhile.
//!
//! *Next stop*: [`super::options`].

use librocksdb_sys as ffi;
use rocksdb::FlushOptions;

/// Options of a flush that does not wait until no slowdown is near, but until it is done.
pub(super) fn options() -> FlushOptions {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    // SAFETY: the pointer is that of living options, and the function only sets a field in them.
    #[allow(unsafe_code)]
    unsafe {
        ffi::rocksdb_flushoptions_set_allow_write_stall(inner(&options), 1);
    }
    options
}

/// What the crate `rocksdb` wraps, since it does not offer this option.
#[allow(unsafe_code)]
fn inner(options: &FlushOptions) -> *mut ffi::rocksdb_flushoptions_t {
    const { assert!(size_of::<FlushOptions>() == size_of::<*mut ffi::rocksdb_flushoptions_t>()) };
    // SAFETY: the wrapper is this one pointer and nothing else, as its size says.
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
    fn a_flush_waits_for_no_quiet_moment() {
        let options = options();
        // SAFETY: as above; it only reads fields.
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
