//! The writes of raw keys that have a single writer, and the checks of their reads and watches.
//!
//! A value can be read from the start of its write until the next write of its key has ended. A scan is not atomic
//! across regions, but it reads its keys in order. So there must be a time for each key, never earlier than that of the
//! key before it, at which the key can have had what the scan has found:
//!
//! ```text
//! writer   put a     put b     delete a
//! scan                    [ a: nothing, b: nothing ]
//! ```
//!
//! Each of these two results fits its own key. But `a` is absent only once its deletion has begun, and `b` exists by then.
//!
//! A write without a response may take effect at any later time, so it must be the last one of its key.

use crate::digest::Digest;
use crate::query::{Found, Observation, quote};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::time::Duration;
use yadkv_proto::ts::Ts;

/// A change of one key.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Put(Digest),
    /// A put with a TTL. The clock of its region decides the expiry, so a read may find the key absent at once.
    Expiring(Digest),
    Delete,
}

impl Change {
    fn value(self) -> Option<Digest> {
        match self {
            Self::Put(value) | Self::Expiring(value) => Some(value),
            Self::Delete => None,
        }
    }

    fn explains(self, found: Found) -> bool {
        found.fits(self.value()) || matches!((self, found), (Self::Expiring(_), Found::Nothing))
    }
}

struct Write {
    change: Change,
    started: Duration,
    /// `None` until the write is acknowledged.
    ended: Option<Duration>,
}

impl fmt::Display for Write {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.change {
            Change::Put(value) => write!(formatter, "put {value}"),
            Change::Expiring(value) => write!(formatter, "put {value} with a TTL"),
            Change::Delete => write!(formatter, "delete"),
        }?;
        write!(formatter, " from {:.6?}", self.started)?;
        match self.ended {
            Some(ended) => write!(formatter, " to {ended:.6?}"),
            None => write!(formatter, ", not acknowledged"),
        }
    }
}

/// The writes of some keys that were absent at first. Its user bounds their number.
#[derive(Default)]
pub(super) struct History {
    writes: BTreeMap<Bytes, Vec<Write>>,
}

impl History {
    pub(super) fn begin_write(&mut self, key: &Bytes, change: Change, now: Duration) {
        let writes = self.writes.entry(key.clone()).or_default();
        assert!(
            writes.last().is_none_or(|last| last.ended.is_some()),
            "invariant: a write without a response is the last one of its key"
        );
        writes.push(Write {
            change,
            started: now,
            ended: None,
        });
    }

    pub(super) fn acknowledge(&mut self, key: &Bytes, now: Duration) {
        let last = self.writes.get_mut(key).and_then(|all| all.last_mut());
        last.expect("invariant: the write has begun").ended = Some(now);
    }

    fn writes_of(&self, key: &Bytes) -> &[Write] {
        self.writes.get(key).map_or(&[], Vec::as_slice)
    }

    /// Checks a read that must see the writes that were acknowledged before `started`. The read must have ended just
    /// now, because every write so far counts as one that it may have seen.
    pub(super) fn check(&self, read: &Observation, started: Duration) -> Result<(), String> {
        let mut earliest = started;
        // The key whose result shows that the scan has reached the time `earliest`.
        let mut witness: Option<(Bytes, Found)> = None;
        for (key, found) in read.by_key(&self.writes) {
            let Some(time) = self.first_time(&key, found, earliest) else {
                let mut report = format!(
                    "{}, begun at {started:.6?}, has found {}",
                    read.description,
                    self.describe(&key, found)
                );
                if let Some((key, found)) = witness {
                    report += "\nbefore that, it has found ";
                    report += &self.describe(&key, found);
                }
                return Err(report);
            };
            if read.covered.is_some() && time > earliest {
                earliest = time;
                witness = Some((key, found));
            }
        }
        Ok(())
    }

    /// Returns the first time from `earliest` on at which a read can have found this.
    fn first_time(&self, key: &Bytes, found: Found, earliest: Duration) -> Option<Duration> {
        let mut change = Change::Delete;
        let mut since = Duration::ZERO;
        for next in self.writes_of(key) {
            if change.explains(found) && next.ended.is_none_or(|ended| earliest <= ended) {
                break;
            }
            change = next.change;
            since = next.started;
        }
        change.explains(found).then_some(since.max(earliest))
    }

    fn describe(&self, key: &Bytes, found: Found) -> String {
        let mut text = format!("{found} at key {}", quote(key));
        if self.writes_of(key).is_empty() {
            return text + ", which was never written";
        }
        text += ", whose writes are:";
        for write in self.writes_of(key) {
            write!(text, "\n  {write}").expect("a string takes any text");
        }
        text
    }
}

/// Checks an ordered watch that has started before the first write of a [`History`].
///
/// The watch must deliver the writes of each key once and in order, and none at or below a checkpoint that it has
/// already delivered. A consumer's copy then equals the data at each checkpoint.
#[derive(Default)]
pub(super) struct Follower {
    /// The number of changes that each key has had so far.
    delivered: BTreeMap<Bytes, usize>,
    checkpoint: Ts,
}

impl Follower {
    pub(super) fn pass_checkpoint(&mut self, checkpoint: Ts) {
        self.checkpoint = self.checkpoint.max(checkpoint);
    }

    pub(super) fn check_change(
        &mut self,
        history: &History,
        key: &Bytes,
        found: Found,
        at: Ts,
    ) -> Result<(), String> {
        let number = self.delivered.entry(key.clone()).or_default();
        let expected = history.writes_of(key).get(*number);
        *number += 1;
        let fault = if !expected.is_some_and(|write| found.fits(write.change.value())) {
            format!("as change {number} of its key")
        } else if at <= self.checkpoint {
            format!("after the checkpoint {}", self.checkpoint)
        } else {
            return Ok(());
        };
        Err(format!(
            "{fault}, a watch has delivered with timestamp {at} {}",
            history.describe(key, found)
        ))
    }

    /// Returns whether the watch has delivered every acknowledged write.
    pub(super) fn has_caught_up(&self, history: &History) -> bool {
        history.writes.iter().all(|(key, writes)| {
            let acknowledged = writes.iter().filter(|write| write.ended.is_some());
            self.delivered.get(key).copied().unwrap_or(0) >= acknowledged.count()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::tests::{got, scanned};

    fn put(value: &str) -> Change {
        Change::Put(Digest::of(value))
    }

    /// Write number `n` lasts from second `10 n + 10` to `10 n + 15`. With `is_last_open`, the last one has no end.
    fn history(writes: &[(&'static str, Change)], is_last_open: bool) -> History {
        let mut history = History::default();
        for (number, (key, change)) in writes.iter().enumerate() {
            let key = Bytes::from(*key);
            let started = Duration::from_secs(10 * number as u64 + 10);
            history.begin_write(&key, *change, started);
            if !is_last_open || number + 1 < writes.len() {
                history.acknowledge(&key, started + Duration::from_secs(5));
            }
        }
        history
    }

    #[test]
    fn a_get_may_find_a_value_until_the_next_write_is_acknowledged() {
        for (is_last_open, started, value, is_right) in [
            (false, 14, None, true),
            (false, 16, None, false),
            (false, 24, Some("1"), true),
            (false, 24, Some("2"), true),
            (false, 26, Some("1"), false),
            (false, 26, Some("3"), false),
            (true, 900, Some("1"), true),
            (true, 900, Some("2"), true),
            (true, 900, None, false),
        ] {
            let history = history(&[("a", put("1")), ("a", put("2"))], is_last_open);
            let checked = history.check(&got("a", value), Duration::from_secs(started));
            assert_eq!(
                checked.is_ok(),
                is_right,
                "{is_last_open} {started} {value:?}"
            );
        }
    }

    #[test]
    fn a_scan_must_find_a_marker_that_moves_ahead_of_it() {
        let writes = [("a", put("1")), ("b", put("2")), ("a", Change::Delete)];
        let history = history(&writes, false);
        let check = |read| history.check(&read, Duration::from_secs(16));
        assert_eq!(check(scanned(false, &[("a", "1")])), Ok(()));
        assert_eq!(check(scanned(false, &[("a", "1"), ("b", "2")])), Ok(()));
        assert_eq!(check(scanned(false, &[("b", "2")])), Ok(()));
        // A reverse scan may pass `b` in one region before the marker arrives, and `a` in another after it has left.
        assert_eq!(check(scanned(true, &[])), Ok(()));
        assert_eq!(
            check(scanned(false, &[])).expect_err("the marker is missing"),
            "a forward scan of \"a\"..\"z\" with limit 10000, begun at 16.000000s, has found nothing at key \"b\", \
             whose writes are:\n  put \"2\" from 20.000000s to 25.000000s\n\
             before that, it has found nothing at key \"a\", whose writes are:\n  \
             put \"1\" from 10.000000s to 15.000000s\n  delete from 30.000000s to 35.000000s"
        );
    }

    #[test]
    fn a_scan_may_miss_only_expiring_keys_and_find_only_live_ones() {
        let expiring = Change::Expiring(Digest::of("2"));
        let writes = [
            ("a", put("1")),
            ("b", expiring),
            ("c", put("3")),
            ("c", Change::Delete),
        ];
        let history = history(&writes, false);
        for (found, is_right) in [
            (&[("a", "1"), ("b", "2")][..], true),
            (&[("a", "1")], true),
            (&[("b", "2")], false),
            (&[("a", "1"), ("c", "3")], false),
            (&[("a", "1"), ("d", "4")], false),
        ] {
            let checked = history.check(&scanned(false, found), Duration::from_secs(50));
            assert_eq!(checked.is_ok(), is_right, "{found:?}");
        }
    }

    #[test]
    fn a_watch_must_deliver_each_write_once_and_before_its_checkpoint() {
        let history = history(
            &[("a", put("1")), ("a", Change::Delete), ("a", put("2"))],
            true,
        );
        for (changes, expected) in [
            (&[(Some("1"), 6)][..], Ok(false)),
            (&[(Some("1"), 6), (None, 7)], Ok(true)),
            (&[(Some("1"), 6), (None, 7), (Some("2"), 8)], Ok(true)),
            (&[(Some("1"), 6), (Some("2"), 8)], Err(())),
            (&[(Some("1"), 6), (Some("1"), 6)], Err(())),
            (&[(None, 7)], Err(())),
            (&[(Some("1"), 5)], Err(())),
        ] {
            let mut follower = Follower::default();
            follower.pass_checkpoint(Ts(5));
            let checked = changes.iter().try_for_each(|(value, at)| {
                let found = Found::of(value.map(Bytes::from).as_ref());
                follower.check_change(&history, &"a".into(), found, Ts(*at))
            });
            let outcome = checked.map(|()| follower.has_caught_up(&history));
            assert_eq!(outcome.map_err(drop), expected, "{changes:?}");
        }
    }
}
