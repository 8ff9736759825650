//! A compaction filter that can be replaced while the database is open.
//!
//! A compaction with a filter reads the value of every blob, which it would otherwise leave in
//! place. Automatic compactions therefore get no filter once their column family has blob files.
//! The `rocksdb` crate's factory cannot express that, so this module uses the C API.
#![allow(unsafe_code)]

use super::{BLOB_BYTES, Rocks};
use librocksdb_sys as ffi;
use parking_lot::Mutex;
use rocksdb::AsRawPtr;
use std::ffi::{c_char, c_int, c_uchar, c_void};
use std::sync::Arc;

/// A function of a key and its value that returns true to drop the pair.
pub type CompactionFilter = Arc<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

/// The filter for the next compactions of one column family.
pub(super) type FilterSlot = Mutex<Option<Installed>>;

pub(super) struct Installed {
    filter: CompactionFilter,
    manual_only: bool,
}

impl Rocks {
    /// Sets the filter of all [`super::FamilyOptions::filtered`] column families.
    ///
    /// A filter also drops pairs from open snapshots, so this first waits until those that predate
    /// the call are released. It calls `wait` between checks, and gives up if that returns false.
    pub fn set_compaction_filter(&self, filter: &CompactionFilter, mut wait: impl FnMut() -> bool) {
        let sequence = self.db.latest_sequence_number();
        while self.has_snapshot_before(sequence) {
            if !wait() {
                return;
            }
        }
        for (family, slot) in self.families.iter().zip(&self.filters) {
            let has_blobs = self.property_of(family, BLOB_BYTES) > 0;
            let is_safe = !(has_blobs && self.has_unlocated_corruption());
            *slot.lock() = is_safe.then(|| Installed {
                filter: filter.clone(),
                manual_only: has_blobs,
            });
        }
    }

    fn has_snapshot_before(&self, sequence: u64) -> bool {
        // RocksDB reports 0 if there is none. A snapshot at 0 is empty.
        match self
            .db
            .property_int_value(c"rocksdb.oldest-snapshot-sequence")
        {
            Ok(Some(oldest)) => (1..sequence).contains(&oldest),
            _ => true,
        }
    }
}

/// Makes a column family's compactions use the filter in `slot`.
pub(super) fn attach(options: &mut rocksdb::Options, slot: Arc<FilterSlot>) {
    let state = Box::into_raw(Box::new(slot)).cast();
    // SAFETY: The callbacks expect this type of state. The options take ownership of the factory,
    // which calls `destroy` once.
    unsafe {
        let factory = ffi::rocksdb_compactionfilterfactory_create(
            state,
            Some(destroy::<Arc<FilterSlot>>),
            Some(create),
            Some(name),
        );
        ffi::rocksdb_options_set_compaction_filter_factory(options.as_raw_ptr(), factory);
    }
}

unsafe extern "C" fn create(
    state: *mut c_void,
    context: *mut ffi::rocksdb_compactionfiltercontext_t,
) -> *mut ffi::rocksdb_compactionfilter_t {
    // SAFETY: `state` comes from `attach`, and `context` is valid during this call. The compaction
    // takes ownership of the new filter.
    unsafe {
        let is_manual = ffi::rocksdb_compactionfiltercontext_is_manual_compaction(context) != 0;
        match &*(*state.cast::<Arc<FilterSlot>>()).lock() {
            Some(installed) if is_manual || !installed.manual_only => {
                let state = Box::into_raw(Box::new(installed.filter.clone())).cast();
                ffi::rocksdb_compactionfilter_create(
                    state,
                    Some(destroy::<CompactionFilter>),
                    Some(drops),
                    Some(name),
                )
            }
            _ => std::ptr::null_mut(),
        }
    }
}

unsafe extern "C" fn drops(
    state: *mut c_void,
    _level: c_int,
    key: *const c_char,
    key_length: usize,
    value: *const c_char,
    value_length: usize,
    _new_value: *mut *mut c_char,
    _new_value_length: *mut usize,
    _value_changed: *mut c_uchar,
) -> c_uchar {
    // SAFETY: `state` comes from `create`, and both slices are valid during this call.
    unsafe {
        let key = std::slice::from_raw_parts(key.cast(), key_length);
        let value = std::slice::from_raw_parts(value.cast(), value_length);
        (*state.cast::<CompactionFilter>())(key, value).into()
    }
}

unsafe extern "C" fn destroy<T>(state: *mut c_void) {
    // SAFETY: `state` is a leaked `Box<T>`, which RocksDB does not use again.
    drop(unsafe { Box::from_raw(state.cast::<T>()) });
}

extern "C" fn name(_: *mut c_void) -> *const c_char {
    c"yadkv.drop".as_ptr()
}
