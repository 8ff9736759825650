//! The **windows** of a catalog, in which every timestamp can be restored, and the **gaps** between them.
//!
//! Each key space has its own, so that a bulk import or restore of one does not affect the others.

use super::clock::Clock;
use super::coverage::{Coverage, v1_space};
use super::time_set::TimeSet;
use std::collections::BTreeMap;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Selection, Space, Window};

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
pub fn compute(coverage: &Coverage, metadata: &ClusterMetadata, within: (u64, u64)) -> Windows {
    let within = TimeSet::from_iter([within]);
    let v1 = v1_space(metadata.v1_owner()).map(|space| (None, coverage.windows(space)));
    let v2 = metadata.keyspaces.iter().map(|one| {
        let keyspace = Some(one.id);
        let [raw, txn] = [false, true].map(|txn| coverage.windows(Space { keyspace, txn }));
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
        intervals.map(move |(from, to)| (name.clone(), (*from, *to, false, false)))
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
                .push((window.from_ts, window.to_ts));
        }
    }
    let sets = intervals.into_iter();
    sets.map(|(name, own)| (name, TimeSet::from_iter(own)))
        .collect()
}

/// The timestamps of a window, whether it is a gap, and whether it is continuous.
type Period = (u64, u64, bool, bool);

/// Joins the key spaces that have the same period.
fn group(periods: impl Iterator<Item = (Name, Period)>) -> Vec<Window> {
    let mut groups = BTreeMap::<Period, Selection>::new();
    for (name, period) in periods {
        let selection = groups.entry(period).or_default();
        selection.v1 |= name.is_none();
        selection.keyspaces.extend(name);
    }
    let window = |((from_ts, to_ts, gap, continuous), selection)| Window {
        selection: Some(selection),
        from_ts,
        to_ts,
        gap,
        continuous,
        ..Window::default()
    };
    groups.into_iter().map(window).collect()
}

/// Lists the windows of the incremental and continuous backups, and the gaps between them, oldest first.
pub fn list(backups: &[Backup]) -> Vec<Window> {
    let of = |is_wanted: fn(&Backup) -> bool| {
        let wanted = backups.iter().filter(|one| one.complete && is_wanted(one));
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
        for (from, to) in set.intervals() {
            periods.push((name.clone(), (*from, *to, false, is_continuous(*to))));
        }
        for [(_, from), (to, _)] in set.intervals().array_windows() {
            periods.push((
                name.clone(),
                (*from, *to, true, is_continuous(*from) && is_continuous(*to)),
            ));
        }
    }
    let mut windows = group(periods.into_iter());
    let clock = Clock::of(backups);
    for window in &mut windows {
        (window.from_ms, window.to_ms) =
            (clock.wall_ms(window.from_ts), clock.wall_ms(window.to_ts));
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
