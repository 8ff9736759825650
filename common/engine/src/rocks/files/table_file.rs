//! What scans know about each open SST or blob file.

use crate::direct;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};
use std::collections::HashMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Weak};

/// Each scan has `1 / AVERAGED_SCANS` of the weight in a file's averages.
const AVERAGED_SCANS: u64 = 16;

/// The number of descriptors that are kept between scans.
static KEPT: AtomicUsize = AtomicUsize::new(0);
/// RocksDB and the connections need the other descriptors. Further files are opened for each scan.
static KEPT_MAX: LazyLock<usize> = LazyLock::new(|| {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    (limit.current.unwrap_or(u64::MAX) / 16) as usize
});

/// It lives as long as RocksDB's reader of the file, during which the path stays valid.
pub(super) struct TableFile {
    path: PathBuf,
    descriptor: Mutex<Option<Descriptor>>,
    /// A decaying sum of the bytes that scans have needed after their first block.
    further_bytes: AtomicU64,
    /// The same sum of the keys that those scans have asked for.
    keys: AtomicU64,
    /// The number of scans that have had to read the file.
    scans: AtomicU64,
}

struct Descriptor {
    file: Arc<File>,
    is_direct: bool,
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        KEPT.fetch_sub(1, Ordering::Relaxed);
    }
}

impl TableFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            descriptor: Mutex::default(),
            further_bytes: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            scans: AtomicU64::new(0),
        }
    }

    /// Returns a descriptor, since RocksDB hides its own. After an error, the ordinary read uses that one.
    pub(super) fn open(&self, is_direct: bool) -> Option<Arc<File>> {
        let mut slot = self.descriptor.lock();
        if let Some(kept) = slot.as_ref().filter(|kept| kept.is_direct == is_direct) {
            return Some(kept.file.clone());
        }
        let opened = if is_direct {
            direct::open_for_reads(&self.path)
        } else {
            File::open(&self.path)
        };
        let file = Arc::new(opened.ok()?);
        // If this fails, the kernel adds its own readahead, which is only wasteful.
        let _ = fadvise(&*file, 0, None, Advice::Random);
        let is_within_limit = KEPT.fetch_add(1, Ordering::Relaxed) < *KEPT_MAX;
        let descriptor = Descriptor {
            file: file.clone(),
            is_direct,
        };
        *slot = Some(descriptor).filter(|_| is_within_limit);
        Some(file)
    }

    /// Returns how many bytes a scan of this many keys is likely to need after its first block.
    ///
    /// This is learned from earlier scans, so it reflects the file's share of the keys, their sizes and compression,
    /// and how often the end of a range comes before the limit.
    pub(super) fn expected_bytes(&self, keys: u64) -> u64 {
        let further_bytes = self.further_bytes.load(Ordering::Relaxed);
        further_bytes * keys / self.keys.load(Ordering::Relaxed).max(1)
    }
}

/// The files that the scans of one column family have read.
#[derive(Default)]
pub(in crate::rocks) struct ScannedFiles {
    files: Mutex<Vec<Weak<TableFile>>>,
    /// True if a scan has read a file since the last call of [`Self::take_activity`].
    is_active: AtomicBool,
}

impl ScannedFiles {
    /// Records a finished scan. Concurrent ones may overwrite each other's part of the averages, which is harmless.
    pub(super) fn record(&self, file: &Arc<TableFile>, keys: u64, further_bytes: u64) {
        for (sum, sample) in [(&file.keys, keys), (&file.further_bytes, further_bytes)] {
            let old = sum.load(Ordering::Relaxed);
            sum.store(
                old - old / AVERAGED_SCANS + sample * AVERAGED_SCANS,
                Ordering::Relaxed,
            );
        }
        if file.scans.fetch_add(1, Ordering::Relaxed) == 0 {
            let mut files = self.files.lock();
            files.retain(|file| file.strong_count() > 0);
            files.push(Arc::downgrade(file));
        }
        if !self.is_active.load(Ordering::Relaxed) {
            self.is_active.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether a scan has read a file since the last call.
    pub(in crate::rocks) fn take_activity(&self) -> bool {
        self.is_active.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of scans that have read each file, by the number in its name.
    pub(in crate::rocks) fn scans_by_number(&self) -> HashMap<u64, u64> {
        let files = self.files.lock().clone();
        let entry = |file: Arc<TableFile>| {
            let number = file.path.file_stem()?.to_str()?.parse().ok()?;
            Some((number, file.scans.load(Ordering::Relaxed)))
        };
        files
            .iter()
            .filter_map(Weak::upgrade)
            .filter_map(entry)
            .collect()
    }
}
