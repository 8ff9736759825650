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
//! or when much has been deleted. It reports the result to PD, and splits the region if it is too
//! large. One check runs at a time.
//!
//! An unmeasured size is never reported as known. After an exact check, the estimate is never more
//! than an eighth of the limit too low. Overwritten, deleted and expired values count until the
//! next exact check.

use crate::split::look::{Found, Look, Whole};
use crate::split::measure::{Amount, Contents, Limits};
use std::ops::{AddAssign, Sub};
use std::time::Duration;
use yadkv_proto::key::KeyRange;
use yadkv_proto::time::Moment;

/// The time after which an exact check counts as lost.
const LOOK_MAX: Duration = Duration::from_secs(300);
/// The same for an approximate check, including its time in the queue.
const GLANCE_MAX: Duration = Duration::from_secs(10);
/// A region is checked again after `1 / STEPS` of its limit is written, or of its keys are deleted.
const STEPS: u64 = 8;
/// Minimum interval between exact checks caused by deletions. A range deletion may delete nothing
/// and still cost a full scan.
const DELETED_PACE: Duration = Duration::from_secs(30);
/// The interval while deletions continue, as during GC. A check would scan all the tombstones and
/// soon be outdated.
const DELETING_PACE: Duration = Duration::from_secs(300);
/// The time without a deletion after which deletions count as finished.
const CALM: Duration = Duration::from_secs(3);
/// The delay before rechecking a region that has split keys but did not split, for example during a
/// leader transfer. No further write may come to trigger the check.
const UNCUT_PACE: Duration = Duration::from_secs(20);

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
pub struct Size {
    measured: Measured,
    /// Puts since the last exact check.
    written: Amount,
    /// Deletions since the last exact check.
    deleted: Deleted,
    deleting: Moment,
    /// The check in progress.
    looking: Option<Looking>,
    /// The start of the last exact check.
    read: Option<Moment>,
    /// True if that check found split keys.
    has_borders: bool,
    /// True if the limits have changed since then, so that the next check needs no writes.
    limits_changed: bool,
}

/// The result of the last check.
#[derive(Clone, Debug, Default)]
enum Measured {
    #[default]
    Never,
    /// Not checked since the split of this parent.
    Part(Whole),
    About(Amount),
    Exactly(Amount),
}

#[derive(Clone, Copy, Debug)]
struct Looking {
    since: Moment,
    /// The epoch version at the start of the check.
    version: u64,
    exact: bool,
    /// The counters at the start of the check.
    written: Amount,
    deleted: Deleted,
}

impl Looking {
    fn is_lost(&self, now: Moment) -> bool {
        let time = if self.exact { LOOK_MAX } else { GLANCE_MAX };
        now.since(self.since) >= time
    }
}

impl Size {
    pub(crate) fn nothing() -> Self {
        Self {
            measured: Measured::Exactly(Amount::default()),
            ..Self::default()
        }
    }

    pub(crate) fn is_looked_at(&self) -> bool {
        self.looking.is_some()
    }

    pub(crate) fn judge_anew(&mut self) {
        self.limits_changed = true;
    }

    pub(crate) fn changed(&mut self, written: Amount, deleted: Deleted, now: Moment) {
        self.written += written;
        self.deleted += deleted;
        if deleted.keys > 0 {
            self.deleting = now;
        }
    }

    /// Returns the estimate. Without a measurement, it counts only the writes since the replica
    /// opened.
    pub(crate) fn estimate(&self) -> Amount {
        let mut amount = match &self.measured {
            Measured::Never => Amount::default(),
            Measured::Part(whole) => whole.even_share(),
            Measured::About(amount) | Measured::Exactly(amount) => *amount,
        };
        amount += self.written;
        amount
    }

    /// Returns the estimate if it is based on a measurement.
    pub(crate) fn known(&self) -> Option<Amount> {
        let known = matches!(self.measured, Measured::About(_) | Measured::Exactly(_));
        known.then(|| self.estimate())
    }

    /// Returns the tracker for each of the `parts` children of a region that covered `range`.
    pub(crate) fn cut(&self, range: &KeyRange, parts: u64) -> Self {
        let measured = match self.known() {
            None => Measured::Never,
            Some(size) if size == Amount::default() => Measured::Exactly(size),
            Some(size) => Measured::Part(Whole {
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
    pub(crate) fn joined(&self, source: Option<&Self>) -> Self {
        let measured = match (self.known(), source.and_then(Self::known)) {
            (Some(mut size), Some(other)) => {
                size += other;
                Measured::About(size)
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
    pub(crate) fn due(&self, leads: bool, limits: &Limits, now: Moment) -> Option<Look> {
        let exact = match &self.measured {
            Measured::Never => return Some(Look::About(None)),
            Measured::Part(whole) => return Some(Look::About(Some(whole.clone()))),
            Measured::About(_) => false,
            Measured::Exactly(_) => true,
        };
        let worth = limits.step(STEPS).are_reached(self.written) || self.limits_changed;
        let over = limits.is_over(self.estimate());
        // Require two of three conditions: over the limit, enough new writes, no exact measurement.
        let grown = match exact {
            true => over && worth,
            false => over || worth,
        };
        let uncut = self.has_borders && self.read.is_some_and(|at| now.since(at) >= UNCUT_PACE);
        (leads && (grown || uncut || self.has_shrunk(now))).then_some(Look::Exactly(*limits))
    }

    /// Returns whether deletions warrant an exact check.
    fn has_shrunk(&self, now: Moment) -> bool {
        let keys = self.estimate().keys;
        let much = self.deleted.ranges > 0
            || (self.deleted.keys > 0 && self.deleted.keys.saturating_mul(STEPS) >= keys);
        let pace = match now.since(self.deleting) >= CALM {
            true => DELETED_PACE,
            false => DELETING_PACE,
        };
        let paced = self.read.is_none_or(|at| now.since(at) >= pace);
        keys > 0 && much && paced
    }

    pub(crate) fn begin(&mut self, look: &Look, version: u64, now: Moment) {
        let exact = matches!(look, Look::Exactly(_));
        if exact {
            self.read = Some(now);
            self.limits_changed = false;
        }
        self.looking = Some(Looking {
            since: now,
            version,
            exact,
            written: self.written,
            deleted: self.deleted,
        });
    }

    pub(crate) fn give_up_if_lost(&mut self, now: Moment) {
        if let Some(lost) = self.looking.take_if(|looking| looking.is_lost(now)) {
            // The lost check may have been the first with new limits.
            self.limits_changed |= lost.exact;
        }
    }

    /// Records the result if it belongs to the running check. Returns the scan result of an exact
    /// check.
    pub(crate) fn take(&mut self, found: Found, version: u64) -> Option<Contents> {
        let exact = matches!(found, Found::Exactly(_));
        let own = |looking: &mut Looking| looking.version == version && looking.exact == exact;
        let before = self.looking.take_if(own)?;
        match found {
            // Keep `written`: those writes are mostly in the memtable, which the estimate excludes.
            Found::About(size) => {
                self.measured = Measured::About(size);
                None
            }
            Found::Exactly(found) => {
                self.measured = Measured::Exactly(found.size);
                self.has_borders = !found.borders.is_empty();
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

    const LIMITS: Limits = Limits {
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
    fn due(size: &Size) -> Option<Look> {
        size.due(true, &LIMITS, seconds(0))
    }

    fn reads(size: &Size) -> bool {
        due(size) == Some(Look::Exactly(LIMITS))
    }

    fn exactly(size: Amount) -> Found {
        Found::Exactly(Contents {
            size,
            ..Contents::default()
        })
    }

    /// Starts and finishes a check.
    fn look(size: &mut Size, look: &Look, found: Found) {
        size.begin(look, VERSION, seconds(0));
        size.take(found, VERSION);
        assert!(size.looking.is_none(), "the check finished");
    }

    #[test]
    fn a_region_that_began_empty_is_read_once_it_may_be_too_large() {
        let mut size = Size::nothing();
        assert_eq!(size.known(), Some(bytes(0)));
        size.changed(bytes(1200), keys(0), seconds(0));
        assert_eq!(due(&size), None);
        size.changed(bytes(1), keys(0), seconds(0));
        assert!(reads(&size));
        assert_eq!(size.known(), Some(bytes(1201)));
        // An unsplittable region is not scanned again until it grows.
        look(&mut size, &Look::Exactly(LIMITS), exactly(bytes(1201)));
        size.changed(bytes(99), keys(0), seconds(0));
        assert_eq!(due(&size), None);
        size.changed(bytes(1), keys(0), seconds(0));
        assert!(reads(&size));
    }

    #[test]
    fn what_nobody_has_looked_at_is_unknown_however_much_was_written() {
        let mut size = Size::default();
        size.changed(bytes(500), keys(0), seconds(0));
        assert_eq!((size.known(), size.estimate()), (None, bytes(500)));
        for leads in [true, false] {
            let due = size.due(leads, &LIMITS, seconds(0));
            assert_eq!(due, Some(Look::About(None)));
        }
    }

    #[test]
    fn a_size_that_is_known_about_is_read_if_it_grows_or_is_too_large() {
        let about = |found| {
            let mut size = Size::default();
            look(&mut size, &Look::About(None), Found::About(bytes(found)));
            size
        };
        let mut small = about(100);
        assert_eq!((small.known(), due(&small)), (Some(bytes(100)), None));
        small.changed(bytes(99), keys(0), seconds(0));
        assert_eq!(due(&small), None);
        small.changed(bytes(1), keys(0), seconds(0));
        assert!(reads(&small));
        let large = about(1201);
        assert!(reads(&large));
        assert_eq!(large.due(false, &LIMITS, seconds(0)), None, "leader only");
    }

    #[test]
    fn what_was_written_before_a_cheap_look_counts_beside_it() {
        let mut size = Size::default();
        size.changed(bytes(10), keys(0), seconds(0));
        look(&mut size, &Look::About(None), Found::About(bytes(70)));
        assert_eq!(size.estimate(), bytes(80));
        // An exact check includes earlier writes.
        size.begin(&Look::Exactly(LIMITS), VERSION, seconds(0));
        size.changed(bytes(5), keys(0), seconds(0));
        size.take(exactly(bytes(80)), VERSION);
        assert_eq!(size.estimate(), bytes(85));
    }

    #[test]
    fn a_region_is_read_once_an_eighth_of_its_keys_or_a_range_was_deleted() {
        let full = Amount {
            bytes: 400,
            keys: 40,
        };
        let mut size = Size::nothing();
        size.changed(full, keys(4), seconds(0));
        assert_eq!(due(&size), None);
        size.changed(bytes(0), keys(1), seconds(0));
        assert!(reads(&size));
        look(&mut size, &Look::Exactly(LIMITS), exactly(full));
        assert_eq!(due(&size), None, "they are counted");

        let range = Deleted { keys: 0, ranges: 1 };
        size.changed(bytes(0), range, seconds(0));
        let due_at = |size: &Size, at| size.due(true, &LIMITS, seconds(at));
        assert_eq!(due_at(&size, 29), None, "it was read just now");
        assert!(due_at(&size, 30).is_some());
        look(&mut size, &Look::Exactly(LIMITS), exactly(bytes(0)));
        size.changed(bytes(0), range, seconds(0));
        assert_eq!(due_at(&size, 60), None, "there is nothing left to delete");
    }

    #[test]
    fn a_region_is_seldom_read_while_deletions_go_on() {
        let full = Amount {
            bytes: 400,
            keys: 40,
        };
        let mut size = Size::nothing();
        look(&mut size, &Look::Exactly(LIMITS), exactly(full));
        let is_due = |size: &Size, at| size.due(true, &LIMITS, seconds(at)).is_some();
        size.changed(bytes(0), keys(20), seconds(100));
        assert!(!is_due(&size, 102));
        assert!(is_due(&size, 103), "they have ended");
        size.changed(bytes(0), keys(1), seconds(299));
        assert!(!is_due(&size, 299));
        assert!(is_due(&size, 300), "they may never end");
    }

    #[test]
    fn parts_have_their_share_and_are_looked_at_before_it_is_known() {
        let range = KeyRange::new("a", "z");
        let mut size = Size::nothing();
        assert_eq!(size.cut(&range, 4).known(), Some(bytes(0)));
        size.changed(bytes(400), keys(8), seconds(0));
        let part = size.cut(&range, 4);
        assert_eq!((part.known(), part.estimate()), (None, bytes(100)));
        let whole = Whole {
            range: range.clone(),
            size: bytes(400),
            parts: 4,
        };
        assert_eq!(due(&part), Some(Look::About(Some(whole))));
        assert_eq!(part.deleted, keys(2));
        let unknown = Size::default().cut(&range, 4);
        assert_eq!(due(&unknown), Some(Look::About(None)));
    }

    #[test]
    fn a_merge_adds_what_is_known_of_both() {
        let mut size = Size::nothing();
        size.changed(bytes(30), keys(1), seconds(0));
        let both = size.joined(Some(&size));
        assert_eq!((both.known(), both.deleted), (Some(bytes(60)), keys(2)));
        for unknown in [
            size.joined(Some(&Size::default())),
            Size::default().joined(Some(&size)),
        ] {
            assert_eq!((unknown.known(), unknown.estimate()), (None, bytes(0)));
        }
    }

    #[test]
    fn who_took_in_a_neighbour_unheard_of_is_read_and_so_is_who_takes_it_in() {
        let mut size = Size::nothing().joined(None);
        let estimate = Amount { bytes: 5, keys: 5 };
        look(&mut size, &Look::About(None), Found::About(estimate));
        assert!(reads(&size));
        assert!(reads(&Size::nothing().joined(Some(&size))));
        look(&mut size, &Look::Exactly(LIMITS), exactly(estimate));
        assert_eq!(size.due(true, &LIMITS, seconds(1000)), None, "once");
    }

    #[test]
    fn a_region_that_was_not_cut_at_its_borders_is_read_again() {
        let (mut size, read) = (Size::nothing(), Look::Exactly(LIMITS));
        let contents = Contents {
            size: bytes(5000),
            borders: vec!["m".into()],
            ..Contents::default()
        };
        look(&mut size, &read, Found::Exactly(contents));
        assert_eq!(size.due(true, &LIMITS, seconds(19)), None);
        assert_eq!(size.due(true, &LIMITS, seconds(20)), Some(read.clone()));
        assert_eq!(size.due(false, &LIMITS, seconds(20)), None);
        look(&mut size, &read, exactly(bytes(5000)));
        assert_eq!(
            size.due(true, &LIMITS, seconds(1000)),
            None,
            "no split keys"
        );
    }

    #[test]
    fn answers_of_other_looks_and_lost_ones_change_nothing() {
        let mut size = Size::default();
        size.begin(&Look::About(None), VERSION, seconds(0));
        assert_eq!(size.take(Found::About(bytes(9)), VERSION - 1), None);
        assert_eq!(size.take(exactly(bytes(9)), VERSION), None);
        assert_eq!(size.known(), None);
        size.give_up_if_lost(seconds(9));
        assert!(size.looking.is_some());
        size.give_up_if_lost(seconds(10));
        assert!(size.looking.is_none() && !size.limits_changed);
        size.begin(&Look::Exactly(LIMITS), VERSION, seconds(0));
        size.give_up_if_lost(seconds(299));
        assert!(size.looking.is_some());
        size.give_up_if_lost(seconds(300));
        assert!(size.looking.is_none() && size.limits_changed);
    }
}
