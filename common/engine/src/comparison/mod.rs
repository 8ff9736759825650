//! Repeats reads that took a shortcut the plain way, and panics if the results differ.
//!
//! Only test builds ask for this. A server aborts on a panic, so it never sends the result.
//!
//! | shortcut | the plain way | compared |
//! |---|---|---|
//! | gap | a scan of every row of the same snapshot | as often as the [`Pace`] allows |
//! | planned read | the same scan, or a get of each key | always |
//! | row cache | a lookup in the engine's own caches | in a sample of the hits that no write overlaps |
//! | latest version | the newest among the key's rows in the same snapshot | in a sample |
//!
//! A plain read that fails gives no verdict. Samples of lookups are taken by counting, so a simulation stays deterministic.

mod snapshot;
#[cfg(test)]
mod tests;

use crate::gaps::rows_of;
use crate::{Cached, ColumnFamily, Direction, Engine, KeyOf, Snapshot};
use bytes::Bytes;
use snapshot::ComparedSnapshot;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// One in this many lookups is compared. A wrong row stays wrong, so a later lookup finds it. The number is prime, so
/// that a loop over a few keys has each of them compared.
const LOOKUPS_PER_COMPARISON: u64 = 7;
/// The number of a key's rows among which its newest version is sought. The older versions are sorted newest first.
const VERSIONS_MAX: usize = 4;

/// A way to read that saves work, and must change no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortcut {
    Gap,
    PlannedRead,
    RowCache,
    LatestVersion,
}

impl Shortcut {
    pub const ALL: [Self; 4] = [
        Self::Gap,
        Self::PlannedRead,
        Self::RowCache,
        Self::LatestVersion,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Gap => "gap",
            Self::PlannedRead => "planned_read",
            Self::RowCache => "row_cache",
            Self::LatestVersion => "latest_version",
        }
    }
}

/// What the comparisons must know about an engine's rows.
#[derive(Clone, Copy)]
pub struct RowFormat {
    /// Returns the time from which a value counts as deleted, in the unit of [`crate::Step::Deleted`].
    pub deleted_at: fn(ColumnFamily, &[u8]) -> Option<u64>,
    /// The column family in which a key has several rows. The one without a suffix is its latest version.
    pub versions: ColumnFamily,
    /// Returns the key of a row in that column family.
    pub key_of: KeyOf,
    /// Returns the time of a version in that column family.
    pub written_at: fn(&[u8]) -> Option<u64>,
}

/// Decides which of the scans that have skipped a gap are compared. The plain scan passes every deleted row, at a cost
/// that is known only afterwards.
pub trait Pace: Send + Sync {
    fn run_if_due(&self, comparison: &mut dyn FnMut());
}

/// The pace for little data, which needs no clock.
pub struct EveryScan;

impl Pace for EveryScan {
    fn run_if_due(&self, comparison: &mut dyn FnMut()) {
        comparison();
    }
}

/// The comparisons of one engine.
pub(crate) struct Comparisons {
    format: RowFormat,
    pace: Box<dyn Pace>,
    /// The lookups that have asked whether they belong to the sample, by shortcut.
    candidates: [AtomicU64; Shortcut::ALL.len()],
    compared: [AtomicU64; Shortcut::ALL.len()],
    has_ended: AtomicBool,
}

impl Comparisons {
    pub(crate) fn new(format: RowFormat, pace: impl Pace + 'static) -> Self {
        Self {
            format,
            pace: Box::new(pace),
            candidates: Default::default(),
            compared: Default::default(),
            has_ended: AtomicBool::new(false),
        }
    }

    /// Returns the number of reads that took the shortcut and were found to be right.
    pub(crate) fn count(&self, shortcut: Shortcut) -> u64 {
        self.compared[shortcut as usize].load(Ordering::Relaxed)
    }

    /// Ends the comparisons, before a change that also takes rows out of open snapshots.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
    }

    /// Returns a snapshot that compares its reads.
    pub(crate) fn snapshot<'a>(&'a self, inner: Box<dyn Snapshot + 'a>) -> Box<dyn Snapshot + 'a> {
        Box::new(ComparedSnapshot {
            inner,
            comparisons: self,
        })
    }

    /// Compares a hit of the row cache. `is_unwritten` tells whether no write to the row has overlapped the time from
    /// the hit until its call.
    pub(crate) fn compare_cached(
        &self,
        engine: &dyn Engine,
        family: ColumnFamily,
        key: &[u8],
        cached: &Bytes,
        is_unwritten: impl FnOnce() -> bool,
    ) {
        if !self.is_sampled(Shortcut::RowCache) {
            return;
        }
        let plain = match engine.get_cached(family, key) {
            Ok(Cached::Found(value)) => Some(value),
            // A compaction drops an expired row without a write. Its readers take it for absent in any case.
            Ok(Cached::Missing) if (self.format.deleted_at)(family, cached).is_some() => return,
            Ok(Cached::Missing) => None,
            Ok(Cached::Unknown) | Err(_) => return,
        };
        if is_unwritten() {
            self.compare_values(
                Shortcut::RowCache,
                family,
                key,
                Some(cached),
                plain.as_ref(),
            );
            self.record(Shortcut::RowCache);
        }
    }

    /// Returns whether a lookup asks for the latest version of a key, and belongs to the sample.
    pub(crate) fn samples_latest(&self, family: ColumnFamily, key: &[u8]) -> bool {
        family == self.format.versions
            && (self.format.key_of)(key) == key
            && self.is_sampled(Shortcut::LatestVersion)
    }

    /// Compares the row at the fixed position of a key's latest version with the newest of its rows.
    pub(crate) fn compare_latest(&self, snapshot: &dyn Snapshot, key: &[u8]) {
        let family = self.format.versions;
        let rows = rows_of(key, Some(self.format.key_of));
        let mut versions = Vec::new();
        let visit = &mut |row: &[u8], value: &[u8]| {
            if (self.format.key_of)(row) != key || versions.len() == VERSIONS_MAX {
                return ControlFlow::Break(());
            }
            versions.push(Bytes::copy_from_slice(value));
            ControlFlow::Continue(())
        };
        let scanned =
            snapshot.scan_plain(family, &rows.start, &rows.end, Direction::Forward, visit);
        let (Ok(()), Ok(latest)) = (scanned, snapshot.get(family, key)) else {
            return;
        };
        let time_of = |value: &Bytes| (self.format.written_at)(value);
        // Its reader reports a version that cannot be decoded.
        if versions.iter().any(|value| time_of(value).is_none()) {
            return;
        }
        let newest = versions.iter().max_by_key(|value| time_of(value));
        self.compare_values(
            Shortcut::LatestVersion,
            family,
            key,
            latest.as_ref(),
            newest,
        );
        self.record(Shortcut::LatestVersion);
    }

    fn compare_values(
        &self,
        shortcut: Shortcut,
        family: ColumnFamily,
        key: &[u8],
        found: Option<&Bytes>,
        plain: Option<&Bytes>,
    ) {
        if found != plain {
            // The log gets no values, because they are the clients' data.
            self.report(format_args!(
                "{} gives {:?} bytes for the row {} of {family:?}, and the plain read another value of {:?}",
                shortcut.name(),
                found.map(Bytes::len),
                key.escape_ascii(),
                plain.map(Bytes::len),
            ));
        }
    }

    fn is_sampled(&self, shortcut: Shortcut) -> bool {
        self.candidates[shortcut as usize]
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(LOOKUPS_PER_COMPARISON)
    }

    fn record(&self, shortcut: Shortcut) {
        self.compared[shortcut as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn report(&self, difference: fmt::Arguments<'_>) {
        assert!(
            self.has_ended.load(Ordering::SeqCst),
            "a shortcut has changed a result: {difference}"
        );
    }
}
