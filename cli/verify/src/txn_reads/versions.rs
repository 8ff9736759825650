//! The versions that the commits have given each key, and their comparison with a read.
//!
//! Its memory is bounded by folding: a key's versions up to some timestamp are replaced by their result. No read below
//! that timestamp, the **horizon**, can be checked afterwards.

use crate::digest::Digest;
use crate::query::{Found, Observation, quote};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt::{self, Write as _};
use yadkv_proto::ts::Ts;

/// The number of versions on each side of a wrong read that its report shows.
const SHOWN: usize = 3;

/// What a commit does to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    Put(Digest),
    Expiring(Digest, Expiry),
    Delete,
    /// Adds to a counter.
    Add(i64),
    /// Nobody can tell what the key holds, so it may hold anything.
    Unknown,
}

/// The bounds of the millisecond on PD's clock from which a value is absent.
///
/// The SDK chooses it during the commit. Each read between the bounds narrows them, so all reads must agree on one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry {
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

impl Write {
    /// Returns whether a read at a time may find this in a key's state, which is never an addition.
    fn admit(&mut self, found: Found, now_ms: u64) -> bool {
        match self {
            Self::Put(value) => found.fits(Some(*value)),
            Self::Delete => found.fits(None),
            Self::Expiring(_, expiry) if found == Found::Nothing => {
                let may_have_expired = expiry.earliest_ms <= now_ms;
                if may_have_expired {
                    expiry.latest_ms = expiry.latest_ms.min(now_ms);
                }
                may_have_expired
            }
            Self::Expiring(value, expiry) => {
                let may_be_live = found.fits(Some(*value)) && now_ms < expiry.latest_ms;
                if may_be_live {
                    expiry.earliest_ms = expiry.earliest_ms.max(now_ms + 1);
                }
                may_be_live
            }
            Self::Add(_) => unreachable!("a state has the sum of the additions"),
            Self::Unknown => true,
        }
    }
}

impl fmt::Display for Write {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(value) => value.fmt(formatter),
            Self::Expiring(value, expiry) => write!(
                formatter,
                "{value}, which expires between the Unix times {} and {} ms",
                expiry.earliest_ms, expiry.latest_ms
            ),
            Self::Delete => write!(formatter, "nothing"),
            Self::Add(amount) => write!(formatter, "add {amount}"),
            Self::Unknown => write!(formatter, "unknown"),
        }
    }
}

/// The point in the history that a read must show.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadTime {
    /// The snapshot at a timestamp.
    At(Ts),
    /// The state at this timestamp or at any later one, for a read that has no timestamp of its own.
    Since(Ts),
    /// A copy of the snapshot `taken`, whose values have gone on expiring until the copy was `read`.
    Copy { taken: Ts, read: Ts },
}

impl ReadTime {
    pub(super) fn timestamp(self) -> Ts {
        match self {
            Self::At(ts) | Self::Since(ts) | Self::Copy { taken: ts, .. } => ts,
        }
    }
}

impl fmt::Display for ReadTime {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(ts) => write!(formatter, "at timestamp {ts}"),
            Self::Since(ts) => write!(formatter, "after the commit at timestamp {ts}"),
            Self::Copy { taken, read } => {
                write!(
                    formatter,
                    "at timestamp {read}, in a copy of timestamp {taken},"
                )
            }
        }
    }
}

/// The versions of one key, by their commit timestamps.
#[derive(Default)]
struct Key(BTreeMap<Ts, Write>);

impl Key {
    /// Returns what the commits up to a timestamp have made of the key.
    fn state(&self, at: Ts) -> Write {
        let mut added = None;
        let mut base = Write::Delete;
        for (_, write) in self.0.range(..=at).rev() {
            let Write::Add(amount) = write else {
                base = *write;
                break;
            };
            *added.get_or_insert(0) += amount;
        }
        let Some(added) = added else {
            return base;
        };
        let number = match base {
            Write::Delete => Some(0),
            Write::Put(value) => value.number(),
            _ => None,
        };
        number.map_or(Write::Unknown, |number| {
            Write::Put(Digest::of((number + added).to_string()))
        })
    }

    fn admit(&mut self, found: Found, time: ReadTime) -> bool {
        let at = time.timestamp();
        match (time, self.0.range_mut(..=at).next_back()) {
            // Only the stored version can keep what the read says about its expiry.
            (ReadTime::At(_), Some((_, write @ Write::Expiring(..)))) => {
                write.admit(found, at.physical_ms())
            }
            (ReadTime::At(_), _) => self.state(at).admit(found, at.physical_ms()),
            (ReadTime::Copy { read, .. }, _) => self.state(at).admit(found, read.physical_ms()),
            (ReadTime::Since(_), _) => {
                let later = self.0.range(at..).map(|(ts, _)| *ts);
                let mut times = std::iter::once(at).chain(later);
                times.any(|ts| self.state(ts).admit(found, ts.physical_ms()))
            }
        }
    }

    fn describe(&self, at: Ts) -> String {
        let mut text = format!("the commits give {}", self.state(at));
        let mut shown = Vec::from_iter(self.0.range(..=at).rev().take(SHOWN));
        shown.reverse();
        shown.extend(self.0.range(at.next()..).take(SHOWN));
        for (ts, write) in shown {
            write!(text, "\n  commit at {ts}: {write}").expect("a string takes any text");
        }
        text
    }
}

/// The versions of all keys. The workload bounds the number of keys.
#[derive(Default)]
pub(super) struct Versions {
    keys: BTreeMap<Bytes, Key>,
    /// The versions that have not been folded, oldest first.
    unfolded: BinaryHeap<Reverse<(Ts, Bytes)>>,
    horizon: Ts,
}

impl Versions {
    /// Returns the number of versions beyond one for each key.
    pub(super) fn unfolded(&self) -> usize {
        self.unfolded.len()
    }

    pub(super) fn horizon(&self) -> Ts {
        self.horizon
    }

    /// Returns the timestamp of a key's newest version, or zero if it has none.
    pub(super) fn newest(&self, key: &Bytes) -> Ts {
        let newest = self.keys.get(key).and_then(|key| key.0.last_key_value());
        newest.map_or(Ts::ZERO, |(ts, _)| *ts)
    }

    /// Adds a version. Commits may be added in any order, but only above the horizon.
    pub(super) fn add(&mut self, key: Bytes, at: Ts, write: Write) {
        assert!(at > self.horizon, "invariant: folded versions are complete");
        self.keys
            .entry(key.clone())
            .or_default()
            .0
            .insert(at, write);
        self.unfolded.push(Reverse((at, key)));
    }

    /// Folds the oldest versions until `kept` are left, but none above `limit`. All commits up to it must be known.
    pub(super) fn fold(&mut self, kept: usize, limit: Ts) {
        while self.unfolded.len() > kept
            && let Some(Reverse((at, name))) = self.unfolded.peek().cloned()
            && at <= limit
        {
            self.unfolded.pop();
            let key = self.keys.entry(name).or_default();
            let state = key.state(at);
            key.0 = key.0.split_off(&at);
            key.0.insert(at, state);
            self.horizon = at;
        }
    }

    /// Compares a read at or above the horizon with the versions, which must include all that it can have seen.
    pub(super) fn check(&mut self, read: &Observation, time: ReadTime) -> Result<(), String> {
        let mut never_written = Key::default();
        for (name, found) in read.by_key(&self.keys) {
            let key = self.keys.get_mut(&name).unwrap_or(&mut never_written);
            if !key.admit(found, time) {
                return Err(format!(
                    "{} {time} has found {found} at key {}, but {}",
                    read.description,
                    quote(&name),
                    key.describe(time.timestamp())
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::tests::{got, scanned};

    fn put(value: &str) -> Write {
        Write::Put(Digest::of(value))
    }

    fn versions(writes: &[(&'static str, u64, Write)]) -> Versions {
        let mut versions = Versions::default();
        for (key, at, write) in writes {
            versions.add((*key).into(), Ts(*at), *write);
        }
        versions
    }

    fn expiring() -> Versions {
        let expiry = Expiry {
            earliest_ms: 100,
            latest_ms: 110,
        };
        versions(&[("a", 1, Write::Expiring(Digest::of("1"), expiry))])
    }

    #[test]
    fn a_scan_must_equal_the_commits_up_to_its_timestamp() {
        let mut versions = versions(&[
            ("a", 30, put("3")),
            ("a", 10, put("1")),
            ("b", 10, put("2")),
            ("b", 20, Write::Delete),
        ]);
        for (at, found, is_right) in [
            (9, &[][..], true),
            (10, &[("a", "1"), ("b", "2")], true),
            (20, &[("a", "1")], true),
            (30, &[("a", "3")], true),
            (19, &[("a", "1")], false),
            (20, &[("a", "1"), ("b", "2")], false),
            (29, &[("a", "3")], false),
            (30, &[("a", "3"), ("c", "4")], false),
        ] {
            let checked = versions.check(&scanned(false, found), ReadTime::At(Ts(at)));
            assert_eq!(checked.is_ok(), is_right, "{at} {found:?}");
        }
        let stale = versions.check(&scanned(true, &[("a", "1")]), ReadTime::At(Ts(30)));
        assert_eq!(
            stale.expect_err("the scan has missed a commit"),
            "a reverse scan of \"a\"..\"z\" with limit 10000 at timestamp 30 has found \"1\" at key \"a\", \
             but the commits give \"3\"\n  commit at 10: \"1\"\n  commit at 30: \"3\""
        );
    }

    #[test]
    fn a_counter_has_every_addition_also_after_folding() {
        let mut versions = versions(&[
            ("a", 10, Write::Add(2)),
            ("a", 20, put("7")),
            ("a", 30, Write::Add(1)),
            ("a", 40, Write::Add(-3)),
        ]);
        let is_right = |versions: &mut Versions, at, value| {
            let checked = versions.check(&got("a", Some(value)), ReadTime::At(Ts(at)));
            checked.is_ok()
        };
        assert!(is_right(&mut versions, 10, "2"));
        for horizon in [0, 30] {
            versions.fold(0, Ts(horizon));
            assert_eq!(versions.horizon(), Ts(horizon));
            assert!(is_right(&mut versions, 30, "8"));
            assert!(is_right(&mut versions, 40, "5"));
            assert!(!is_right(&mut versions, 40, "4"));
        }
        assert_eq!(versions.keys[&b"a"[..]].0.len(), 2);
    }

    #[test]
    fn all_reads_must_agree_on_one_expiry_within_its_bounds() {
        for (reads, is_right) in [
            (&[(99, Some("1")), (110, None)][..], true),
            (&[(104, Some("1")), (105, None), (104, Some("1"))], true),
            (&[(99, None)], false),
            (&[(110, Some("1"))], false),
            (&[(104, Some("2"))], false),
            (&[(104, None), (105, Some("1"))], false),
            (&[(105, Some("1")), (105, None)], false),
        ] {
            let mut versions = expiring();
            let checked = reads.iter().try_for_each(|(ms, value)| {
                versions.check(&got("a", *value), ReadTime::At(Ts::first_of_ms(*ms)))
            });
            assert_eq!(checked.is_ok(), is_right, "{reads:?}");
        }
    }

    #[test]
    fn a_copy_has_the_values_of_its_timestamp_that_have_not_expired_since() {
        let mut versions = expiring();
        versions.add("b".into(), Ts(2), put("2"));
        versions.add("b".into(), Ts(4), put("3"));
        let time = ReadTime::Copy {
            taken: Ts(3),
            read: Ts::first_of_ms(200),
        };
        for (found, is_right) in [
            (&[("b", "2")][..], true),
            (&[("b", "3")], false),
            (&[("a", "1"), ("b", "2")], false),
            (&[], false),
        ] {
            let checked = versions.check(&scanned(false, found), time);
            assert_eq!(checked.is_ok(), is_right, "{found:?}");
        }
    }

    #[test]
    fn a_read_without_a_timestamp_misses_no_commit_that_had_returned() {
        let writes = [
            ("a", 10, put("1")),
            ("a", 20, put("2")),
            ("a", 30, put("3")),
        ];
        let mut versions = versions(&writes);
        for (value, is_right) in [
            (Some("2"), true),
            (Some("3"), true),
            (Some("1"), false),
            (None, false),
        ] {
            let checked = versions.check(&got("a", value), ReadTime::Since(Ts(20)));
            assert_eq!(checked.is_ok(), is_right, "{value:?}");
        }
    }
}
