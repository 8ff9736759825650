//! Tracks a region's approximate size and decides when a size check is due.
//!
//! Every replica keeps a [`SizeTracker`], so that a new leader starts with an estimate.
//!
//! | event | effect |
//! |---|---|
//! | the replica opens | unknown until a cheap approximate check |
//! | the region starts empty | known exactly |
//! | split | each child gets an equal share, then an approximate check against the parent |
//! | merge | the sum, if both sizes are known |
//! | apply | puts are added; deletions are counted separately |
//!
//! A leader runs an exact check when enough has been written and the region may be over its limit,
//! or when much has been deleted or has expired. It reports the result to PD, and splits the region
//! if it is too large. One check runs at a time.
//!
//! An unmeasured size is never reported as known. After an exact check, the estimate is never more
//! than an eighth of the limit too low. Overwritten, deleted and expired values count until the
//! next exact check.

use super::measure::{Amount, Measurement, SplitLimits};
use super::size_check::{SizeCheck, SizeCheckResult, SplitParent};
use std::ops::{AddAssign, Sub};
use std::time::Duration;
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;

/// The time after which an exact check counts as lost.
const EXACT_TIMEOUT: Duration = Duration::from_secs(300);
/// The same for an approximate check, including its time in the queue.
const APPROXIMATE_TIMEOUT: Duration = Duration::from_secs(10);
/// A region is checked again after `1 / STEPS` of its limit is written, or of its keys are deleted.
const STEPS: u64 = 8;
/// Minimum interval between exact checks caused by deletions. A range deletion may delete nothing
/// and still cost a full scan.
const DELETED_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while deletions continue, as during GC. A check would scan all the tombstones and
/// soon be outdated.
const DELETING_INTERVAL: Duration = Duration::from_secs(300);
/// The time without a deletion after which deletions count as finished.
const DELETION_QUIET_TIME: Duration = Duration::from_secs(3);
/// The delay before rechecking a region that has split keys but did not split, for example during a
/// leader transfer. No further write may come to trigger the check.
const SPLIT_RETRY_INTERVAL: Duration = Duration::from_secs(20);

/// Counts of applied deletions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deleted {
    /// Point deletions, whether or not the key existed.
    pub keys: u64,
    /// Range deletions.
    pub ranges: u64,
}

impl AddAssign for Deleted {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.ranges += other.ranges;
    }
}

impl Sub for Deleted {
    type Output = Self;

    /// Saturates at zero.
    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys.saturating_sub(other.keys),
            ranges: self.ranges.saturating_sub(other.ranges),
        }
    }
}

/// The size estimate of one region.
#[derive(Clone, Debug, Default)]
pub struct SizeTracker {
    measured: Measured,
    /// Puts since the last exact check.
    written: Amount,
    /// Deletions since the last exact check.
    deleted: Deleted,
    last_deletion: Moment,
    /// The check in progress.
    running: Option<RunningCheck>,
    /// The start of the last exact check.
    last_scan: Option<Moment>,
    /// True if that check found split keys.
    has_split_keys: bool,
    /// True if the limits have changed since then, so that the next check needs no writes.
    limits_changed: bool,
}

/// The result of the last check.
#[derive(Clone, Debug, Default)]
enum Measured {
    #[default]
    Never,
    /// Not checked since the split of this parent.
    SplitFrom(SplitParent),
    Approximate(Amount),
    Exact(Amount),
}

#[derive(Clone, Copy, Debug)]
struct RunningCheck {
    since: Moment,
    /// The epoch version at the start of the check.
    version: u64,
    exact: bool,
    /// The counters at the start of the check.
    written: Amount,
    deleted: Deleted,
}

impl RunningCheck {
    fn is_lost(&self, now: Moment) -> bool {
        let time = if self.exact {
            EXACT_TIMEOUT
        } else {
            APPROXIMATE_TIMEOUT
        };
        now.since(self.since) >= time
    }
}

impl SizeTracker {
    pub(crate) fn empty() -> Self {
        Self {
            measured: Measured::Exact(Amount::default()),
            ..Self::default()
        }
    }

    pub(crate) fn is_checking(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) fn on_limits_changed(&mut self) {
        self.limits_changed = true;
    }

    /// Expiry frees an unknown amount, as a range deletion does.
    pub(crate) fn on_values_expired(&mut self) {
        self.deleted.ranges += 1;
    }

    pub(crate) fn record_writes(&mut self, written: Amount, deleted: Deleted, now: Moment) {
        self.written += written;
        self.deleted += deleted;
        if deleted.keys > 0 {
            self.last_deletion = now;
        }
    }

    /// Returns the estimate. Without a measurement, it counts only the writes since the replica
    /// opened.
    pub(crate) fn estimate(&self) -> Amount {
        let mut amount = match &self.measured {
            Measured::Never => Amount::default(),
            Measured::SplitFrom(parent) => parent.even_share(),
            Measured::Approximate(amount) | Measured::Exact(amount) => *amount,
        };
        amount += self.written;
        amount
    }

    /// Returns the estimate if it is based on a measurement.
    pub(crate) fn known(&self) -> Option<Amount> {
        let known = matches!(self.measured, Measured::Approximate(_) | Measured::Exact(_));
        known.then(|| self.estimate())
    }

    /// Returns the tracker for each of the `parts` children of a region that covered `range`.
    pub(crate) fn after_split(&self, range: &KeyRange, parts: u64) -> Self {
        let measured = match self.known() {
            None => Measured::Never,
            Some(size) if size == Amount::default() => Measured::Exact(size),
            Some(size) => Measured::SplitFrom(SplitParent {
                range: range.clone(),
                size,
                parts,
            }),
        };
        Self {
            measured,
            deleted: Deleted {
                keys: self.deleted.keys / parts.max(1),
                ranges: self.deleted.ranges,
            },
            ..Self::default()
        }
    }

    /// Returns the tracker after a merge. `source` is `None` if the source peer did not report in
    /// time.
    pub(crate) fn after_merge(&self, source: Option<&Self>) -> Self {
        let measured = match (self.known(), source.and_then(Self::known)) {
            (Some(mut size), Some(other)) => {
                size += other;
                Measured::Approximate(size)
            }
            _ => Measured::Never,
        };
        let mut deleted = self.deleted;
        // The engine's estimate includes deleted data, and merged regions have often been emptied.
        deleted += source.map_or(Deleted { keys: 0, ranges: 1 }, |source| source.deleted);
        Self {
            measured,
            deleted,
            ..Self::default()
        }
    }

    /// Returns the check that is due, if any.
    pub(crate) fn due(&self, leads: bool, limits: &SplitLimits, now: Moment) -> Option<SizeCheck> {
        let exact = match &self.measured {
            Measured::Never => return Some(SizeCheck::Approximate(None)),
            Measured::SplitFrom(parent) => {
                return Some(SizeCheck::Approximate(Some(parent.clone())));
            }
            Measured::Approximate(_) => false,
            Measured::Exact(_) => true,
        };
        let has_changed = limits.step(STEPS).are_reached(self.written) || self.limits_changed;
        let over = limits.is_over(self.estimate());
        // Require two of three conditions: over the limit, enough new writes, no exact measurement.
        let grown = if exact {
            over && has_changed
        } else {
            over || has_changed
        };
        let retries_split = self.has_split_keys
            && self
                .last_scan
                .is_some_and(|at| now.since(at) >= SPLIT_RETRY_INTERVAL);
        (leads && (grown || retries_split || self.has_shrunk(now)))
            .then_some(SizeCheck::Exact(*limits))
    }

    /// Returns whether deletions warrant an exact check.
    fn has_shrunk(&self, now: Moment) -> bool {
        let keys = self.estimate().keys;
        let much = self.deleted.ranges > 0
            || (self.deleted.keys > 0 && self.deleted.keys.saturating_mul(STEPS) >= keys);
        let interval = if now.since(self.last_deletion) >= DELETION_QUIET_TIME {
            DELETED_INTERVAL
        } else {
            DELETING_INTERVAL
        };
        let is_due = self.last_scan.is_none_or(|at| now.since(at) >= interval);
        keys > 0 && much && is_due
    }

    pub(crate) fn begin(&mut self, check: &SizeCheck, version: u64, now: Moment) {
        let exact = matches!(check, SizeCheck::Exact(_));
        if exact {
            self.last_scan = Some(now);
            self.limits_changed = false;
        }
        self.running = Some(RunningCheck {
            since: now,
            version,
            exact,
            written: self.written,
            deleted: self.deleted,
        });
    }

    pub(crate) fn expire_check(&mut self, now: Moment) {
        if let Some(lost) = self.running.take_if(|running| running.is_lost(now)) {
            // The lost check may have been the first with new limits.
            self.limits_changed |= lost.exact;
        }
    }

    /// Records the result if it belongs to the running check. Returns the scan result of an exact
    /// check.
    pub(crate) fn finish(&mut self, found: SizeCheckResult, version: u64) -> Option<Measurement> {
        let exact = matches!(found, SizeCheckResult::Exact(_));
        let own = |running: &mut RunningCheck| running.version == version && running.exact == exact;
        let before = self.running.take_if(own)?;
        match found {
            // Keep `written`: those writes are mostly in the memtable, which the estimate excludes.
            SizeCheckResult::Approximate(size) => {
                self.measured = Measured::Approximate(size);
                None
            }
            SizeCheckResult::Exact(found) => {
                self.measured = Measured::Exact(found.size);
                self.has_split_keys = !found.split_keys.is_empty();
                self.written = self.written - before.written;
                self.deleted = self.deleted - before.deleted;
                Some(found)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: SplitLimits = SplitLimits {
        bytes: 800,
        keys: 80,
    };
    const VERSION: u64 = 7;

    fn bytes(bytes: u64) -> Amount {
        Amount { bytes, keys: 0 }
    }

    fn seconds(seconds: u64) -> Moment {
        Moment::default().after(Duration::from_secs(seconds))
    }

    fn keys(keys: u64) -> Deleted {
        Deleted { keys, ranges: 0 }
    }

    /// Returns the check that is due on a leader.
    fn due(size: &SizeTracker) -> Option<SizeCheck> {
        size.due(true, &LIMITS, seconds(0))
    }

    fn reads(size: &SizeTracker) -> bool {
        due(size) == Some(SizeCheck::Exact(LIMITS))
    }

    fn exactly(size: Amount) -> SizeCheckResult {
        SizeCheckResult::Exact(Measurement {
            size,
            ..Measurement::default()
        })
    }

    /// Starts and finishes a check.
    fn check(size: &mut SizeTracker, check: &SizeCheck, found: SizeCheckResult) {
        size.begin(check, VERSION, seconds(0));
        size.finish(found, VERSION);
        assert!(size.running.is_none(), "the check finished");
    }

    #[test]
    fn a_region_that_began_empty_is_read_once_it_may_be_too_large() {
        let mut size = SizeTracker::empty();
        assert_eq!(size.known(), Some(bytes(0)));
        size.record_writes(bytes(1200), keys(0), seconds(0));
        assert_eq!(due(&size), None);
        size.record_writes(bytes(1), keys(0), seconds(0));
        assert!(reads(&size));
        assert_eq!(size.known(), Some(bytes(1201)));
        // An unsplittable region is not scanned again until it grows.
        check(&mut size, &SizeCheck::Exact(LIMITS), exactly(bytes(1201)));
        size.record_writes(bytes(99), keys(0), seconds(0));
        assert_eq!(due(&size), None);
        size.record_writes(bytes(1), keys(0), seconds(0));
        assert!(reads(&size));
    }

    #[test]
    fn unmeasured_size_is_unknown() {
        let mut size = SizeTracker::default();
        size.record_writes(bytes(500), keys(0), seconds(0));
        assert_eq!((size.known(), size.estimate()), (None, bytes(500)));
        for leads in [true, false] {
            let due = size.due(leads, &LIMITS, seconds(0));
            assert_eq!(due, Some(SizeCheck::Approximate(None)));
        }
    }

    #[test]
    fn approximate_size_is_scanned_if_it_grows_or_is_too_large() {
        let about = |found| {
            let mut size = SizeTracker::default();
            check(
                &mut size,
                &SizeCheck::Approximate(None),
                SizeCheckResult::Approximate(bytes(found)),
            );
            size
        };
        let mut small = about(100);
        assert_eq!((small.known(), due(&small)), (Some(bytes(100)), None));
        small.record_writes(bytes(99), keys(0), seconds(0));
        assert_eq!(due(&small), None);
        small.record_writes(bytes(1), keys(0), seconds(0));
        assert!(reads(&small));
        let large = about(1201);
        assert!(reads(&large));
        assert_eq!(large.due(false, &LIMITS, seconds(0)), None, "leader only");
    }

    #[test]
    fn earlier_writes_add_to_an_approximate_size() {
        let mut size = SizeTracker::default();
        size.record_writes(bytes(10), keys(0), seconds(0));
        check(
            &mut size,
            &SizeCheck::Approximate(None),
            SizeCheckResult::Approximate(bytes(70)),
        );
        assert_eq!(size.estimate(), bytes(80));
        // An exact check includes earlier writes.
        size.begin(&SizeCheck::Exact(LIMITS), VERSION, seconds(0));
        size.record_writes(bytes(5), keys(0), seconds(0));
        size.finish(exactly(bytes(80)), VERSION);
        assert_eq!(size.estimate(), bytes(85));
    }

    #[test]
    fn a_region_is_read_once_an_eighth_of_its_keys_or_a_range_was_deleted() {
        let full = Amount {
            bytes: 400,
            keys: 40,
        };
        let mut size = SizeTracker::empty();
        size.record_writes(full, keys(4), seconds(0));
        assert_eq!(due(&size), None);
        size.record_writes(bytes(0), keys(1), seconds(0));
        assert!(reads(&size));
        check(&mut size, &SizeCheck::Exact(LIMITS), exactly(full));
        assert_eq!(due(&size), None, "they are counted");

        let range = Deleted { keys: 0, ranges: 1 };
        size.record_writes(bytes(0), range, seconds(0));
        let due_at = |size: &SizeTracker, at| size.due(true, &LIMITS, seconds(at));
        assert_eq!(due_at(&size, 29), None, "it was read just now");
        assert!(due_at(&size, 30).is_some());
        check(&mut size, &SizeCheck::Exact(LIMITS), exactly(bytes(0)));
        size.record_writes(bytes(0), range, seconds(0));
        assert_eq!(due_at(&size, 60), None, "there is nothing left to delete");
    }

    #[test]
    fn a_region_is_seldom_read_while_deletions_go_on() {
        let full = Amount {
            bytes: 400,
            keys: 40,
        };
        let mut size = SizeTracker::empty();
        check(&mut size, &SizeCheck::Exact(LIMITS), exactly(full));
        let is_due = |size: &SizeTracker, at| size.due(true, &LIMITS, seconds(at)).is_some();
        size.record_writes(bytes(0), keys(20), seconds(100));
        assert!(!is_due(&size, 102));
        assert!(is_due(&size, 103), "they have ended");
        size.record_writes(bytes(0), keys(1), seconds(299));
        assert!(!is_due(&size, 299));
        assert!(is_due(&size, 300), "they may never end");
    }

    #[test]
    fn split_children_get_a_share_and_need_a_check() {
        let range = KeyRange::new("a", "z");
        let mut size = SizeTracker::empty();
        assert_eq!(size.after_split(&range, 4).known(), Some(bytes(0)));
        size.record_writes(bytes(400), keys(8), seconds(0));
        let part = size.after_split(&range, 4);
        assert_eq!((part.known(), part.estimate()), (None, bytes(100)));
        let parent = SplitParent {
            range: range.clone(),
            size: bytes(400),
            parts: 4,
        };
        assert_eq!(due(&part), Some(SizeCheck::Approximate(Some(parent))));
        assert_eq!(part.deleted, keys(2));
        let unknown = SizeTracker::default().after_split(&range, 4);
        assert_eq!(due(&unknown), Some(SizeCheck::Approximate(None)));
    }

    #[test]
    fn merge_adds_known_sizes() {
        let mut size = SizeTracker::empty();
        size.record_writes(bytes(30), keys(1), seconds(0));
        let both = size.after_merge(Some(&size));
        assert_eq!((both.known(), both.deleted), (Some(bytes(60)), keys(2)));
        for unknown in [
            size.after_merge(Some(&SizeTracker::default())),
            SizeTracker::default().after_merge(Some(&size)),
        ] {
            assert_eq!((unknown.known(), unknown.estimate()), (None, bytes(0)));
        }
    }

    #[test]
    fn merging_a_source_of_unknown_size_forces_a_scan() {
        let mut size = SizeTracker::empty().after_merge(None);
        let estimate = Amount { bytes: 5, keys: 5 };
        check(
            &mut size,
            &SizeCheck::Approximate(None),
            SizeCheckResult::Approximate(estimate),
        );
        assert!(reads(&size));
        assert!(reads(&SizeTracker::empty().after_merge(Some(&size))));
        check(&mut size, &SizeCheck::Exact(LIMITS), exactly(estimate));
        assert_eq!(size.due(true, &LIMITS, seconds(1000)), None, "once");
    }

    #[test]
    fn missed_split_is_checked_again() {
        let (mut size, read) = (SizeTracker::empty(), SizeCheck::Exact(LIMITS));
        let contents = Measurement {
            size: bytes(5000),
            split_keys: vec!["m".into()],
            ..Measurement::default()
        };
        check(&mut size, &read, SizeCheckResult::Exact(contents));
        assert_eq!(size.due(true, &LIMITS, seconds(19)), None);
        assert_eq!(size.due(true, &LIMITS, seconds(20)), Some(read.clone()));
        assert_eq!(size.due(false, &LIMITS, seconds(20)), None);
        check(&mut size, &read, exactly(bytes(5000)));
        assert_eq!(
            size.due(true, &LIMITS, seconds(1000)),
            None,
            "no split keys"
        );
    }

    #[test]
    fn stale_and_lost_checks_change_nothing() {
        let mut size = SizeTracker::default();
        size.begin(&SizeCheck::Approximate(None), VERSION, seconds(0));
        assert_eq!(
            size.finish(SizeCheckResult::Approximate(bytes(9)), VERSION - 1),
            None
        );
        assert_eq!(size.finish(exactly(bytes(9)), VERSION), None);
        assert_eq!(size.known(), None);
        size.expire_check(seconds(9));
        assert!(size.running.is_some());
        size.expire_check(seconds(10));
        assert!(size.running.is_none() && !size.limits_changed);
        size.begin(&SizeCheck::Exact(LIMITS), VERSION, seconds(0));
        size.expire_check(seconds(299));
        assert!(size.running.is_some());
        size.expire_check(seconds(300));
        assert!(size.running.is_none() && size.limits_changed);
    }
}
