//! The keys and ranges that a serializable transaction has read from its snapshot.
//!
//! The set records what the stores returned, without the transaction's own writes. Like the write buffer, it
//! is limited only by the client's memory. A scan takes one entry however many keys it has found.

use crate::planted::{self, Planted};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use yadkv_proto::key::KeyRange;

/// Reads, by wire key.
#[derive(Default)]
pub(super) struct ReadSet {
    /// Says for each key whether it had a value.
    pub(super) keys: BTreeMap<Bytes, bool>,
    pub(super) ranges: Vec<ScannedRange>,
}

/// A range of which every key was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ScannedRange {
    pub(super) range: KeyRange,
    /// The number of keys that had a value.
    pub(super) found: usize,
}

impl ReadSet {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    /// Adds a page of a scan, and joins it to the page before if the two are adjacent.
    fn add_page(&mut self, page: ScannedRange) {
        // An empty end is infinity, and an empty start is the first key, so those two are not adjacent.
        let precedes =
            |left: &KeyRange, right: &KeyRange| !left.end.is_empty() && left.end == right.start;
        match self.ranges.last_mut() {
            Some(last) if precedes(&last.range, &page.range) => {
                last.range.end = page.range.end;
                last.found += page.found;
            }
            Some(last) if precedes(&page.range, &last.range) => {
                last.range.start = page.range.start;
                last.found += page.found;
            }
            _ => self.ranges.push(page),
        }
    }
}

/// Collects the reads of a transaction and its scans. The default records nothing, for snapshot isolation.
#[derive(Clone, Default)]
pub(super) struct ReadRecorder(Option<Arc<Mutex<ReadSet>>>);

impl ReadRecorder {
    pub(super) fn enabled() -> Self {
        Self(Some(Arc::default()))
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn record_key(&self, key: &Bytes, is_found: bool) {
        if let Some(reads) = &self.0
            && (is_found || !planted::is(Planted::ValidatesFoundKeysOnly))
        {
            reads.lock().keys.insert(key.clone(), is_found);
        }
    }

    pub(super) fn record_page(&self, covered: &KeyRange, found: usize) {
        if let Some(reads) = &self.0
            && (found > 0 || !planted::is(Planted::ValidatesFoundKeysOnly))
        {
            // A bound may be a slice, which would keep the whole response in memory.
            let start = Bytes::copy_from_slice(&covered.start);
            let end = Bytes::copy_from_slice(&covered.end);
            let range = KeyRange::new(start, end);
            reads.lock().add_page(ScannedRange { range, found });
        }
    }

    /// Returns the keys that were read one by one, unless there are more than `count_max`.
    pub(super) fn keys_up_to(&self, count_max: usize) -> Vec<Bytes> {
        match self.0.as_ref().map(|reads| reads.lock()) {
            Some(reads) if reads.keys.len() <= count_max => reads.keys.keys().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the reads so far, and forgets them.
    pub(super) fn take(&self) -> ReadSet {
        match &self.0 {
            Some(reads) => std::mem::take(&mut *reads.lock()),
            None => ReadSet::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(start: &'static str, end: &'static str, found: usize) -> ScannedRange {
        let range = KeyRange::new(start, end);
        ScannedRange { range, found }
    }

    fn recorded(pages: &[ScannedRange]) -> Vec<ScannedRange> {
        let recorder = ReadRecorder::enabled();
        for page in pages {
            recorder.record_page(&page.range, page.found);
        }
        recorder.take().ranges
    }

    #[test]
    fn the_pages_of_a_scan_become_one_range_in_either_direction() {
        let mut pages = [page("", "c", 2), page("c", "m", 0), page("m", "", 3)];
        assert_eq!(recorded(&pages), [page("", "", 5)]);
        pages.reverse();
        assert_eq!(recorded(&pages), [page("", "", 5)]);
    }

    #[test]
    fn ranges_with_a_gap_or_an_overlap_stay_apart() {
        for pages in [
            [page("a", "c", 1), page("d", "e", 1)],
            [page("a", "c", 1), page("b", "e", 1)],
            [page("m", "", 1), page("", "c", 1)],
            [page("", "c", 1), page("m", "", 1)],
        ] {
            assert_eq!(recorded(&pages), pages);
        }
    }
}
