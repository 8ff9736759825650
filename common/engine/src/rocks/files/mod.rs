//! Has tables written out of a [`Buffer`] instead of RocksDB's own memory.
//!
//! *Place*: RocksDB takes another way to its files only as classes of C++: `adapter.cc` has those, and copies what is written past the
//! page cache. Files are as they are without it.
//!
//! *Next stop*: [`crate::direct`].

#![allow(unsafe_code)]

use crate::direct::Buffer;
use std::sync::Once;

/// The option of a database that does so.
pub(super) fn option() -> &'static str {
    static REGISTERED: Once = Once::new();
    // SAFETY: `adapter.cc` declares the same functions, and only keeps their addresses.
    REGISTERED.call_once(|| unsafe { yadkv_register_files(lend, give_back) });
    "env=yadkv"
}

#[allow(improper_ctypes, reason = "C++ never looks into a buffer")]
unsafe extern "C" {
    fn yadkv_register_files(
        lend: extern "C" fn(usize, &mut *mut u8) -> Box<Buffer>,
        give_back: extern "C" fn(Box<Buffer>),
    );
}

/// A buffer of so many bytes, and where they are until it is given back.
extern "C" fn lend(bytes: usize, start: &mut *mut u8) -> Box<Buffer> {
    #[cfg(test)]
    tests::LENT.fetch_add(bytes, std::sync::atomic::Ordering::Relaxed);
    let mut buffer = Box::new(Buffer::new(bytes));
    *start = buffer.as_mut_ptr();
    buffer
}

extern "C" fn give_back(_: Box<Buffer>) {}

#[cfg(test)]
mod tests {
    use crate::rocks::{BlockCache, FamilyOptions, Options, Rocks};
    use crate::{Durability, Family, LogEngine, WriteBatch};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Bytes, so far.
    pub(super) static LENT: AtomicUsize = AtomicUsize::new(0);

    #[test]
    fn a_table_is_written_whole_out_of_buffers() {
        let directory = crate::direct::test_directory();
        let families = vec![FamilyOptions::new("data")];
        let options = Options::new(families, BlockCache::new(1 << 20)).unlogged();
        let open = || Rocks::open(directory.path(), &options).expect("it opens");
        // Nothing to compress.
        let value = (0..300_000_u32).map(|number| crc32fast::hash(&number.to_be_bytes()));
        let value: Vec<u8> = value.flat_map(u32::to_be_bytes).collect();
        let mut batch = WriteBatch::new();
        batch.put(Family(0), "key", value.clone());
        let before = LENT.load(Ordering::Relaxed);
        open().write(batch, Durability::Synced).expect("a table");
        let lent = LENT.load(Ordering::Relaxed) - before;
        assert!(lent >= value.len());
        assert!(open().get(Family(0), b"key").expect("a read") == Some(value.into()));
    }
}
