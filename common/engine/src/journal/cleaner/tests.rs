//! Tests of segment cleaning, recycling and deletion.

use super::super::{Journal, Keys, MARKER_DELAY};
use super::*;
use crate::{Durability, LogEngine};
use parking_lot::MutexGuard;
use std::collections::BTreeSet;
use std::mem::ManuallyDrop;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

fn put(size: usize) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(ColumnFamily(0), vec![7; 16], vec![1; size]);
    batch
}

fn wait(journal: &Journal, state: &mut MutexGuard<'_, State>, until: impl Fn(&State) -> bool) {
    let end = Instant::now() + Duration::from_secs(20);
    while !until(state) {
        assert!(Instant::now() < end, "timed out waiting for the condition");
        // Poll, because not every condition is signalled.
        let step = Duration::from_millis(10);
        journal.shared.spare_ready.wait_for(state, step);
    }
}

fn names(directory: &Path) -> BTreeSet<PathBuf> {
    let numbers = segment::numbers(directory).expect("readable");
    let path = |number| directory.join(segment::name(number));
    numbers.into_iter().map(path).collect()
}

/// Returns the segments' inodes, which distinguish recycled files from new ones.
fn inodes(journal: &Journal) -> BTreeSet<u64> {
    let _guard = journal.shared.maintenance.lock();
    let inode = |path: PathBuf| path.metadata().expect("a file").ino();
    let names = names(&journal.shared.directory);
    names.into_iter().map(inode).collect()
}

/// A segment size that holds only one record written by [`fill`].
const SMALL: u64 = 8 << 10;
const SPARE_BYTES: u64 = 256 << 20;

fn open_with(directory: &Path, segment_bytes: u64) -> Journal {
    let options = Options {
        families: vec![Keys::Any],
        segment_bytes,
        spare_bytes: SPARE_BYTES,
        marker_delay: MARKER_DELAY,
    };
    Journal::open(directory, options).expect("opens")
}

fn fill(journal: &Journal, keys: std::ops::Range<u8>) {
    for key in keys {
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(0), vec![key], vec![1; 5000]);
        let written = journal.write(batch, Durability::Synced);
        written.expect("a record");
    }
}

fn delete_all(journal: &Journal) {
    let mut batch = WriteBatch::new();
    batch.delete_range(ColumnFamily(0), vec![0], vec![255]);
    let written = journal.write(batch, Durability::Synced);
    written.expect("all deleted");
}

/// Waits until the cleaner has retired all but the newest segment, and returns the number of
/// spares.
fn spare_count(journal: &Journal) -> usize {
    let shared = &journal.shared;
    wait(journal, &mut shared.state.lock(), |state| {
        state.segments.len() == 1 && !state.spares.is_empty()
    });
    // The cleaner may still be recycling the last segment.
    let _guard = shared.maintenance.lock();
    let spare_count = shared.state.lock().spares.len();
    let files = names(&shared.directory).len();
    assert_eq!(
        files,
        spare_count + 1,
        "all segments but the active one are spares"
    );
    spare_count
}

#[test]
fn zero_fills_only_when_syncs_are_small() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), 128 << 10);
    assert!(
        journal.shared.state.lock().should_zero_fill(),
        "a new journal zero-fills"
    );
    for key in 0..3 {
        let mut batch = WriteBatch::new();
        batch.put(ColumnFamily(0), vec![key], vec![1; 120 << 10]);
        journal.write(batch, Durability::Synced).expect("a record");
    }
    assert!(!journal.shared.state.lock().should_zero_fill());
    fill(&journal, 3..60);
    assert!(journal.shared.state.lock().should_zero_fill());
}

/// The segments freed by one flush hold the records until the next flush, even across a restart.
#[test]
fn segments_freed_together_become_spares() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut journal = open_with(directory.path(), SMALL);
    for restarts in [false, true] {
        fill(&journal, 0..40);
        assert!(names(directory.path()).len() >= 40);
        delete_all(&journal);
        let mut now = spare_count(&journal);
        if restarts {
            drop(journal);
            journal = open_with(directory.path(), SMALL);
            now = spare_count(&journal);
        }
        assert!((12..=16).contains(&now), "{now} spare segments");
        let before = inodes(&journal);
        fill(&journal, 0..12);
        let after = inodes(&journal);
        assert!(before.is_superset(&after), "no other file is needed");
        assert!(journal.shared.state.lock().segments.len() >= 12);
    }
}

#[test]
fn larger_segments_mean_fewer_spares() {
    for (mebibytes, spare_count) in [(1, 16), (8, 16), (16, 16), (32, 8), (64, 4), (1024, 1)] {
        let options = Options {
            families: Vec::new(),
            segment_bytes: mebibytes << 20,
            spare_bytes: SPARE_BYTES,
            marker_delay: MARKER_DELAY,
        };
        assert_eq!(options.spare_max(), spare_count, "{mebibytes} MiB");
    }
    // The files stay small. Only the configured segment size is large.
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 0..40);
    delete_all(&journal);
    assert!(spare_count(&journal) >= 12);
    fill(&journal, 0..10);
    drop(journal);
    let journal = open_with(directory.path(), 32 << 20);
    delete_all(&journal);
    assert_eq!(spare_count(&journal), 8);
}

#[test]
fn spare_space_is_counted_and_released() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    // An oversized record gets its own segment, which keeps its size when it is recycled.
    let mut batch = WriteBatch::new();
    batch.put(ColumnFamily(0), vec![0], vec![1; 12_000]);
    let written = journal.write(batch, Durability::Synced);
    written.expect("a record");
    fill(&journal, 1..40);
    let dead = || journal.statistics().dead_bytes;
    let before = dead();
    fill(&journal, 20..21);
    let died = dead() - before;
    assert!((5000..5500).contains(&died), "{died} of 5000");
    delete_all(&journal);
    assert!(spare_count(&journal) >= 12);
    let used = || journal.statistics().disk_bytes;
    let (newest, prepared) = {
        let mut state = journal.shared.state.lock();
        // Wait for the sync marker so that it cannot change the sizes.
        wait(&journal, &mut state, |state| state.marked == state.sequence);
        let length = |one: &Arc<Segment>| one.path().metadata().expect("a file").len();
        let prepared: Vec<u64> = state.spares.iter().map(length).collect();
        (length(state.current()), prepared)
    };
    assert!(prepared.iter().any(|bytes| *bytes > SMALL), "{prepared:?}");
    assert_eq!(used(), newest + prepared.iter().sum::<u64>());
    let kept_bytes = || journal.statistics().spare_bytes;
    assert_eq!(kept_bytes(), prepared.iter().skip(1).sum::<u64>());

    journal.release_spare_files().expect("spares are released");
    assert_eq!(kept_bytes(), 0);
    assert_eq!(journal.shared.state.lock().spares.len(), 1);
    assert_eq!(spare_count(&journal), 1);
    assert!(used() <= 2 * SMALL + 12_000, "{}", used());
    fill(&journal, 0..40);
    journal.reclaim().expect("nothing to reclaim");
    drop(journal);
    let journal = open_with(directory.path(), SMALL);
    let found = journal.get(ColumnFamily(0), &[39]).expect("readable");
    assert_eq!(found.map(|value| value.len()), Some(5000));
}

/// Such files come from oversized records, or from a store that previously had more memory.
#[test]
fn oversized_files_are_not_recycled() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), 8 * SMALL);
    fill(&journal, 0..40);
    drop(journal);
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 40..45);
    let written = journal.write(put(5 * SMALL as usize), Durability::Synced);
    written.expect("an oversized record");
    fill(&journal, 45..50);
    delete_all(&journal);
    assert!(spare_count(&journal) >= 5);
    let state = journal.shared.state.lock();
    for segment in &state.spares {
        assert!(segment.bytes_on_disk() <= 2 * SMALL);
    }
}

#[test]
fn cleaning_is_skipped_when_no_longer_needed() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 0..3);
    let oldest = || journal.shared.state.lock().segments[0].number;
    let before = oldest();
    journal.shared.clean_if_due().expect("nothing to do");
    assert_eq!(oldest(), before);
    journal.shared.clean(1, |_| true).expect("cleaned");
    assert!(oldest() > before);
}

/// The writer needs the number of the file that is being deleted.
#[test]
fn rotation_succeeds_while_spares_are_released() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 0..20);
    delete_all(&journal);
    assert!(spare_count(&journal) >= 12);
    std::thread::scope(|scope| {
        let (journal, writer) = (&journal, std::cell::Cell::new(None));
        let released = journal.shared.release_spares_with(|segment| {
            if journal.shared.state.lock().spares.len() == 1 {
                journal.shared.stop_filling.store(false, Ordering::Relaxed);
                // There is a spare segment for the first record but not for the second.
                let writes = scope.spawn(|| fill(journal, 0..2));
                wait(journal, &mut journal.shared.state.lock(), |_| {
                    journal.shared.stop_filling.load(Ordering::Relaxed) || writes.is_finished()
                });
                assert!(!writes.is_finished(), "the writer did not wait");
                writer.set(Some(writes));
            }
            journal.shared.remove(segment)
        });
        released.expect("spares are released");
        let writes = writer.take().expect("one was left");
        writes.join().expect("both are written");
    });
    fill(&journal, 2..10);
    drop(journal);
    let journal = open_with(directory.path(), SMALL);
    let found = journal.get(ColumnFamily(0), &[9]).expect("readable");
    assert!(found.is_some());
}

/// The cleaner decides before it takes the lock, so another thread may recycle a segment in
/// between.
#[test]
fn prepare_does_nothing_if_a_spare_exists() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    assert_eq!(spare_count(&journal), 1);
    journal.shared.prepare().expect("nothing to do");
    assert_eq!(spare_count(&journal), 1);
}

/// The marker would go to the next segment, which is the one being zero-filled.
#[test]
fn sync_marker_does_not_deadlock_with_zero_filling() {
    let directory = tempfile::tempdir().expect("a directory");
    let options = Options {
        families: vec![Keys::Numbered],
        segment_bytes: 8 << 10,
        spare_bytes: SPARE_BYTES,
        marker_delay: Duration::ZERO,
    };
    // If the cleaner deadlocks, dropping the journal would hang the test.
    let journal = ManuallyDrop::new(Journal::open(directory.path(), options).expect("opens"));
    let prepared = |state: &mut MutexGuard<'_, State>| {
        wait(&journal, state, |state| !state.spares.is_empty());
    };
    let mut state = journal.shared.state.lock();
    prepared(&mut state);
    let batch = put(8030);
    let draft = Draft::new(&batch);
    let added = journal.shared.add(&mut state, draft, &batch);
    added.expect("a record");
    assert!(state.current().is_full(40, 8 << 10), "no room for a mark");
    for prepared in state.spares.drain(..) {
        std::fs::remove_file(prepared.path()).expect("a file");
    }
    prepared(&mut state);
    drop(state);
    let written = journal.write(put(100), Durability::Synced);
    written.expect("a record in the next segment");
    drop(ManuallyDrop::into_inner(journal));
}

#[test]
fn a_stalled_rotation_blocks_only_appends() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 0..1);
    std::thread::scope(|scope| {
        let mut state = journal.shared.state.lock();
        wait(&journal, &mut state, |state| !state.spares.is_empty());
        let rotated = journal.shared.rotate(&mut state, |segment| {
            assert!(
                journal
                    .shared
                    .state
                    .try_lock_for(Duration::from_secs(20))
                    .is_some()
            );
            scope.spawn(|| journal.write(put(1), Durability::Synced).expect("a record"));
            assert!(
                journal
                    .get(ColumnFamily(0), &[0])
                    .expect("readable")
                    .is_some()
            );
            journal.sync().expect("earlier records become durable");
            segment.sync()
        });
        rotated.expect("the next segment is active");
    });
    drop(journal);
    // Recovery would not find a record that followed the end record.
    let journal = open_with(directory.path(), SMALL);
    assert!(
        journal
            .get(ColumnFamily(0), &[7; 16])
            .expect("readable")
            .is_some()
    );
}

#[test]
fn recent_statistics_do_not_block_on_a_stalled_writer() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = open_with(directory.path(), SMALL);
    fill(&journal, 0..4);
    let end = Instant::now() + Duration::from_secs(20);
    while journal.recent_statistics().disk_bytes < 4 * 5000 {
        assert!(
            Instant::now() < end,
            "the statistics never reflected the writes"
        );
    }
    let last = journal.recent_statistics();
    let _stalled_append = journal.shared.state.lock();
    assert_eq!(journal.recent_statistics(), last);
}

fn open_numbered(directory: &Path, quiet: Duration) -> Journal {
    let options = Options {
        families: vec![Keys::Numbered],
        segment_bytes: SMALL,
        spare_bytes: SPARE_BYTES,
        marker_delay: quiet,
    };
    Journal::open(directory, options).expect("opens")
}

#[test]
fn dead_segments_are_retired_without_reads() {
    for (quiet, puts) in [(Duration::from_secs(3600), 3), (MARKER_DELAY, 2)] {
        let directory = tempfile::tempdir().expect("a directory");
        let journal = open_numbered(directory.path(), quiet);
        for _ in 0..puts {
            let written = journal.write(put(5000), Durability::Synced);
            written.expect("a record");
        }
        wait(&journal, &mut journal.shared.state.lock(), |state| {
            state.segments.len() < puts
        });
    }
}
