//! Merges files of level 0 with each other when that is cheaper than the scans of them.
//!
//! No filter helps a scan, so it reads a block of every level 0 file, even for a few rows. RocksDB compacts only for
//! writes, and into the next level, which rewrites and compresses that level too. Here scans run up a debt on each file
//! that they have to read, and adjacent files are merged once their debt equals the cost. A database without such scans
//! therefore merges nothing, and the additional work of any other is proportional to what its scans have wasted.

mod calls;

use super::options::{COMPACTION_READ_BYTES, TABLE_WRITE_BYTES};
use super::{FamilyOptions, Rocks};
use crate::{Error, Result};
use calls::Level0File;
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// The CPU time of a scan's read of one more file. It counts twice, because a client waits for it and a disk allows few
/// such reads. Like the following costs, it matters only in relation to the others.
const READ_NANOSECONDS: u64 = 2 * 24_000;
/// The CPU time of a merge.
const MERGE_NANOSECONDS_PER_KIB: u64 = 1000;
const MERGE_NANOSECONDS_PER_ENTRY: u64 = 500;
/// The cost of a merge of any size, which creates a file and syncs the manifest.
const MERGE_NANOSECONDS_MIN: u64 = 10_000_000;
/// No ordinary compaction of level 0 starts during a merge, so a merge takes at most this many full flushes.
const MERGE_FLUSHES_MAX: u64 = 16;
/// The size of a merge's reads and writes. It has one of them in flight, which queues behind those of all scans, so with
/// the small ones of a compaction it would hardly advance.
const MERGE_IO_BYTES: u64 = 1 << 20;
/// A merge may take this part of the spare space, because compactions need theirs too.
const SPARE_SPACE_DIVISOR: u64 = 2;

impl Rocks {
    /// Merges the files on which scans have wasted enough, and returns when that is done. Call this about every second.
    ///
    /// `spare_bytes` is the free disk space that merges may use.
    pub fn merge_for_scans(&self, spare_bytes: u64) -> Result<()> {
        // A merge that fills the disk stops the store, which reads must never cause.
        let bytes_max =
            (MERGE_FLUSHES_MAX * self.options.flush_bytes()).min(spare_bytes / SPARE_SPACE_DIVISOR);
        for (name, counters) in self.families.iter().zip(&self.scans) {
            // A merge that read a corrupt file would make RocksDB reject all writes.
            if !counters.files.take_activity()
                || self.level0_files_of(name) < 2
                || !self.corrupt_list.is_empty()
            {
                continue;
            }
            let family = self.handle(name);
            let files = calls::list(&self.db, family);
            if let Some(chosen) = choose(&files, &counters.files.scans_by_number(), bytes_max) {
                self.merge(family, chosen).map_err(|reason| {
                    Error::Read(format!("merging level 0 of {name}: {reason}"))
                })?;
            }
        }
        Ok(())
    }

    fn merge(
        &self,
        family: &rocksdb::ColumnFamily,
        files: &[Level0File],
    ) -> std::result::Result<(), String> {
        // RocksDB changes the sizes even if it then fails to record them.
        let merged =
            calls::set_background_io(&self.db, MERGE_IO_BYTES, MERGE_IO_BYTES).and_then(|()| {
                self.is_merging.store(true, Ordering::SeqCst);
                calls::merge(&self.db, family, files)
            });
        self.is_merging.store(false, Ordering::SeqCst);
        let restored =
            calls::set_background_io(&self.db, COMPACTION_READ_BYTES as u64, TABLE_WRITE_BYTES);
        merged.and(restored)
    }

    /// Ends a running merge.
    pub(super) fn abort_merge(&self) {
        if self.is_merging.load(Ordering::SeqCst) {
            calls::abort_compactions(&self.db);
        }
    }

    /// Returns by how many files the merges have reduced level 0. RocksDB must compact that much earlier, or else level 0
    /// and the space for its compaction would grow.
    pub(super) fn merged_files(&self, family: &FamilyOptions, level0_bytes: u64) -> u64 {
        let flushes = |bytes| bytes / self.options.flush_bytes();
        if flushes(level0_bytes) <= self.level0_files_of(&family.name) {
            return 0;
        }
        let mut files = calls::list(&self.db, self.handle(&family.name));
        files.retain(|file| !file.is_being_compacted);
        flushes(files.iter().map(|file| file.bytes).sum()).saturating_sub(files.len() as u64)
    }
}

/// Returns the longest run of adjacent files whose merge would have saved their scans more than it costs.
fn choose<'a>(
    files: &'a [Level0File],
    scans: &HashMap<u64, u64>,
    bytes_max: u64,
) -> Option<&'a [Level0File]> {
    let is_due = |run: &&[Level0File]| {
        let bytes: u64 = run.iter().map(|file| file.bytes).sum();
        let entries: u64 = run.iter().map(|file| file.entries).sum();
        let cost = MERGE_NANOSECONDS_MIN
            + bytes / 1024 * MERGE_NANOSECONDS_PER_KIB
            + entries * MERGE_NANOSECONDS_PER_ENTRY;
        let reads = run
            .iter()
            .map(|file| scans.get(&file.number).copied().unwrap_or(0));
        // The merged file would have had to be read too.
        let wasted_reads = reads.clone().sum::<u64>() - reads.max().unwrap_or(0);
        bytes <= bytes_max
            && wasted_reads * READ_NANOSECONDS >= cost
            && !run.iter().any(|file| file.is_being_compacted)
    };
    (2..=files.len())
        .rev()
        .find_map(|length| files.windows(length).find(is_due))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes the MiB and the scans of each file, and returns the positions of the chosen files.
    fn chosen(level0: &[(u64, u64)], compacting_from: u64, mib_max: u64) -> Vec<u64> {
        let mut files = Vec::new();
        let mut scans = HashMap::new();
        for (number, (mib, count)) in (0..).zip(level0) {
            files.push(Level0File {
                number,
                bytes: mib << 20,
                entries: mib << 10,
                is_being_compacted: number >= compacting_from,
            });
            scans.insert(number, *count);
        }
        let run = choose(&files, &scans, mib_max << 20).unwrap_or_default();
        run.iter().map(|file| file.number).collect()
    }

    #[test]
    fn files_are_merged_once_their_scans_have_paid_for_it() {
        assert_eq!(chosen(&[(100, 1000); 4], 9, 1000), []);
        assert_eq!(chosen(&[(100, 5000); 4], 9, 1000), [0, 1, 2, 3]);
        // Scans that read only one file gain nothing.
        assert_eq!(chosen(&[(100, 0), (100, 1_000_000), (100, 0)], 9, 1000), []);
    }

    #[test]
    fn a_large_file_is_not_rewritten_for_a_few_new_rows() {
        assert_eq!(
            chosen(&[(1, 1000), (1, 2000), (900, 1_000_000)], 9, 1000),
            [0, 1]
        );
    }

    #[test]
    fn a_merge_keeps_to_its_size_and_avoids_running_compactions() {
        assert_eq!(chosen(&[(100, 9000); 4], 9, 300), [0, 1, 2]);
        assert_eq!(chosen(&[(100, 9000); 4], 2, 1000), [0, 1]);
    }
}
