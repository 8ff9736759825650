//! Observes local stores through proc(5) and their data directories. A file or thread that
//! disappears during a measurement counts as zero.

use crate::cpu_time;
use crate::proc_file::field;
use rustix::fs::{Advice, fadvise};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The page cache holds only what the stores have read within this time.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// A store on this machine.
#[derive(Clone, Debug)]
pub struct LocalStore {
    pub process: u32,
    pub data_dir: PathBuf,
}

#[derive(Clone)]
pub(super) struct Stores {
    stores: Arc<[LocalStore]>,
    peak_disk_bytes: Arc<AtomicU64>,
}

/// Totals over all stores since their start.
pub(super) struct Counters {
    pub(super) written_bytes: u64,
    pub(super) read_bytes: u64,
    pub(super) thread_seconds: BTreeMap<String, f64>,
}

impl Counters {
    pub(super) fn since(mut self, before: &Self) -> Self {
        self.written_bytes = self.written_bytes.saturating_sub(before.written_bytes);
        self.read_bytes = self.read_bytes.saturating_sub(before.read_bytes);
        self.thread_seconds.retain(|name, seconds| {
            *seconds -= before.thread_seconds.get(name).unwrap_or(&0.0);
            *seconds > 0.0
        });
        self
    }
}

impl Stores {
    pub(super) fn new(stores: Vec<LocalStore>) -> Self {
        Self {
            stores: stores.into(),
            peak_disk_bytes: Arc::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.stores.len()
    }

    pub(super) fn counters(&self) -> Counters {
        let mut thread_seconds = BTreeMap::new();
        for (name, seconds) in self
            .stores
            .iter()
            .flat_map(|store| cpu_time::by_thread(store.process))
        {
            *thread_seconds.entry(name).or_default() += seconds;
        }
        Counters {
            written_bytes: self.proc_values("io", "write_bytes").sum(),
            read_bytes: self.proc_values("io", "read_bytes").sum(),
            thread_seconds,
        }
    }

    pub(super) fn peak_memory_bytes(&self) -> u64 {
        self.proc_values("status", "VmHWM").max().unwrap_or(0) << 10
    }

    /// Returns the allocated size of all files, which includes preallocated space.
    pub(super) fn disk_bytes(&self) -> u64 {
        let files = self.files().into_iter().flat_map(fs::metadata);
        let bytes = files.map(|file| file.blocks() * 512).sum();
        self.peak_disk_bytes.fetch_max(bytes, Ordering::Relaxed);
        bytes
    }

    /// Returns the highest result of [`Self::disk_bytes`] since the last call.
    pub(super) fn take_peak_disk_bytes(&self) -> u64 {
        self.peak_disk_bytes.swap(0, Ordering::Relaxed)
    }

    /// Periodically samples the size of the stores' files and evicts them from the page cache, so
    /// that a machine with much memory does not serve the whole data set from it. This needs no
    /// privileges and affects no other program.
    pub(super) async fn watch(self) {
        loop {
            tokio::time::sleep(EVICTION_INTERVAL).await;
            let stores = self.clone();
            let evict = move || {
                stores.disk_bytes();
                for file in stores.files().into_iter().flat_map(File::open) {
                    // A file system that rejects the advice has no page cache to evict.
                    let _ = fadvise(&file, 0, None, Advice::DontNeed);
                }
            };
            if tokio::task::spawn_blocking(evict).await.is_err() {
                return;
            }
        }
    }

    fn proc_values(&self, file: &str, name: &str) -> impl Iterator<Item = u64> {
        self.stores.iter().filter_map(move |store| {
            let text = fs::read_to_string(format!("/proc/{}/{file}", store.process)).ok()?;
            field(&text, name).split(' ').next()?.parse().ok()
        })
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut files = Vec::new();
        for store in self.stores.iter() {
            list_files(&store.data_dir, &mut files);
        }
        files
    }
}

fn list_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => list_files(&entry.path(), files),
            _ => files.push(entry.path()),
        }
    }
}
