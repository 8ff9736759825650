//! The **windows** of a catalog, in which every timestamp can be restored, and the **gaps** between them.
//!
//! Each key space has its own, so that a bulk import or restore of one does not affect the others.

use super::clock::Clock;
use super::coverage::{Coverage, v1_space};
use super::time_set::{TimeRange, TimeSet};
use std::collections::BTreeMap;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Selection, Space, Window};
use yadkv_proto::ts::Ts;

/// The name of a keyspace, or `None` for API V1.
pub type Name = Option<String>;
/// The restorable timestamps of each key space.
pub type Windows = BTreeMap<Name, TimeSet>;

/// The numbers of windows and of their keyspaces that fit into a job's record.
const SUMMARY_WINDOWS_MAX: usize = 32;
const SUMMARY_KEYSPACES_MAX: usize = 8;

fn names(selection: &Selection) -> impl Iterator<Item = Name> {
    let keyspaces = selection.keyspaces.iter().cloned().map(Some);
    selection.v1.then_some(None).into_iter().chain(keyspaces)
}

/// Computes the windows of the key spaces in `metadata`, within the timestamps `within`.
pub fn compute(coverage: &Coverage, metadata: &ClusterMetadata, within: TimeRange) -> Windows {
    let within = TimeSet::from_iter([within]);
    let v1 = v1_space(metadata.v1_owner()).map(|space| (None, coverage.windows(space)));
    let v2 = metadata.keyspaces.iter().map(|one| {
        let keyspace = Some(one.id);
        let raw = coverage.windows(Space {
            keyspace,
            txn: false,
        });
        let txn = coverage.windows(Space {
            keyspace,
            txn: true,
        });
        (Some(one.name.clone()), raw.intersect(&txn))
    });
    let all = v1.into_iter().chain(v2);
    all.map(|(name, set)| (name, set.intersect(&within)))
        .collect()
}

/// Converts windows for a manifest.
pub fn encode(windows: &Windows) -> Vec<Window> {
    group(windows.iter().flat_map(|(name, set)| {
        let intervals = set.intervals().iter();
        intervals.map(move |&times| {
            let period = Period {
                times,
                is_gap: false,
                is_continuous: false,
            };
            (name.clone(), period)
        })
    }))
}

/// Reverses [`encode`].
pub fn decode<'a>(windows: impl IntoIterator<Item = &'a Window>) -> Windows {
    let mut intervals = BTreeMap::<Name, Vec<_>>::new();
    for window in windows {
        for name in window.selection.iter().flat_map(names) {
            intervals
                .entry(name)
                .or_default()
                .push(TimeRange::new(Ts(window.from_ts), Ts(window.to_ts)));
        }
    }
    let sets = intervals.into_iter();
    sets.map(|(name, own)| (name, TimeSet::from_iter(own)))
        .collect()
}

/// A window or a gap, without its key spaces. The order of the fields is that of a manifest's list.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Period {
    times: TimeRange,
    is_gap: bool,
    is_continuous: bool,
}

/// Joins the key spaces that have the same period.
fn group(periods: impl Iterator<Item = (Name, Period)>) -> Vec<Window> {
    let mut groups = BTreeMap::<Period, Selection>::new();
    for (name, period) in periods {
        let selection = groups.entry(period).or_default();
        selection.v1 |= name.is_none();
        selection.keyspaces.extend(name);
    }
    let windows = groups.into_iter().map(|(period, selection)| Window {
        selection: Some(selection),
        from_ts: period.times.from.0,
        to_ts: period.times.to.0,
        gap: period.is_gap,
        continuous: period.is_continuous,
        ..Window::default()
    });
    windows.collect()
}

/// Lists the windows of the incremental and continuous backups, and the gaps between them, oldest first.
pub fn list(backups: &[Backup]) -> Vec<Window> {
    let of = |is_wanted: fn(&Backup) -> bool| {
        let wanted = backups
            .iter()
            .filter(|one| one.complete && !one.damaged && is_wanted(one));
        decode(wanted.flat_map(|backup| &backup.windows))
    };
    let all = of(|one| one.continuous || one.parent != 0);
    let continuous = of(|one| one.continuous);
    let mut periods = Vec::new();
    for (name, set) in &all {
        let is_continuous = |ts| {
            continuous
                .get(name)
                .is_some_and(|set| set.around(ts).is_some())
        };
        for &times in set.intervals() {
            let window = Period {
                times,
                is_gap: false,
                is_continuous: is_continuous(times.to),
            };
            periods.push((name.clone(), window));
        }
        for [before, after] in set.intervals().array_windows() {
            let gap = Period {
                times: TimeRange::new(before.to, after.from),
                is_gap: true,
                is_continuous: is_continuous(before.to) && is_continuous(after.from),
            };
            periods.push((name.clone(), gap));
        }
    }
    let mut windows = group(periods.into_iter());
    let clock = Clock::of(backups);
    for window in &mut windows {
        window.from_ms = clock.wall_ms(Ts(window.from_ts));
        window.to_ms = clock.wall_ms(Ts(window.to_ts));
    }
    windows
}

/// Shortens the [`list`] for a job's record, keeping the windows that end last.
pub(crate) fn summary(backups: &[Backup]) -> Vec<Window> {
    let mut windows = list(backups);
    windows.sort_by_key(|window| std::cmp::Reverse(window.to_ts));
    windows.truncate(SUMMARY_WINDOWS_MAX);
    windows.sort_by_key(|window| (window.from_ts, window.to_ts));
    for window in &mut windows {
        let keyspaces = &mut window.selection.get_or_insert_default().keyspaces;
        window.omitted = keyspaces.len().saturating_sub(SUMMARY_KEYSPACES_MAX) as u32;
        keyspaces.truncate(SUMMARY_KEYSPACES_MAX);
    }
    windows
}
