//! Chooses the backup and the timestamp of a restore.

use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::repository::catalog::chain;
use crate::repository::clock::{Clock, utc};
use crate::repository::timeline;
use yadkv_proto::backuppb::{Backup, Job, RestoreSpec, Selection};
use yadkv_proto::job::first_ts;

/// The point in time that a restore writes.
pub(super) struct Point {
    pub(super) backup: Backup,
    /// The backups that it continues, oldest first.
    pub(super) ancestors: Vec<Backup>,
    pub(super) ts: u64,
    /// The point's wall time and timestamp, for the operator.
    pub(super) description: String,
}

/// A period in which a backup can restore the wanted key spaces.
#[derive(Clone, Copy)]
struct Period<'a> {
    backup: &'a Backup,
    from: u64,
    to: u64,
}

/// Finds the point to restore. Once the job has recorded it, it is the same in every attempt.
pub(super) async fn run(repository: &Repository, spec: &RestoreSpec, job: &Job) -> Result<Point> {
    let id = if job.backup_id == 0 {
        spec.backup_id
    } else {
        job.backup_id
    };
    let backups = read_backups(repository, id, job).await?;
    let (wanted, clock) = (
        spec.selection.clone().unwrap_or_default(),
        Clock::of(&backups),
    );
    let periods = periods(&backups, id, &wanted);
    let found = match job.read_ts {
        0 => find(&periods, spec, &clock)?,
        ts => periods.first().map(|period| (period.backup, ts)),
    };
    let (backup, ts) = found.ok_or_else(|| {
        let which = if id == 0 {
            "that fits".into()
        } else {
            id.to_string()
        };
        let oldest = periods.iter().map(|period| period.from).min();
        Error::Refused(match oldest.filter(|_| id == 0) {
            Some(ts) => format!(
                "the destination has no complete backup {which}: the oldest restorable time is {}",
                clock.describe(ts)
            ),
            None => {
                format!("the destination has no complete backup {which}: see `yadkv backup list`")
            }
        })
    })?;
    let mut ancestors = Vec::from_iter(chain(&backups, backup)?.into_iter().cloned());
    ancestors.pop();
    Ok(Point {
        backup: backup.clone(),
        ancestors,
        ts,
        description: clock.describe(ts),
    })
}

/// Returns the complete backups. `id` is the one to restore, or 0 if it is not known.
async fn read_backups(repository: &Repository, id: u64, job: &Job) -> Result<Vec<Backup>> {
    let mut catalog = match repository.catalog().await {
        Err(Error::Corrupt(_)) if id != 0 => repository.salvage_catalog().await?,
        Err(Error::Corrupt(problem)) => {
            let newest = repository.salvage_catalog().await.ok();
            let newest =
                newest.and_then(|catalog| catalog.backups.into_iter().rfind(|one| one.complete));
            let advice = newest.map(|Backup { id, .. }| {
                format!(
                    "; the newest backup that is still listed can be restored with --backup {id}"
                )
            });
            return Err(Error::Corrupt(problem + &advice.unwrap_or_default()));
        }
        catalog => catalog?,
    };
    if !job.fenced.is_empty() {
        let removed = catalog.removals.into_iter();
        catalog
            .backups
            .extend(removed.filter_map(|removal| removal.backup));
    }
    catalog.backups.retain(|backup| backup.complete);
    Ok(catalog.backups)
}

fn periods<'a>(backups: &'a [Backup], id: u64, wanted: &Selection) -> Vec<Period<'a>> {
    let mut periods = Vec::new();
    for backup in backups {
        let mut times = timeline::restorable(backup, wanted);
        if id == backup.id && times.intervals().is_empty() {
            // The plan names the key space that the backup lacks.
            times.insert((backup.ts, backup.ts));
        }
        if id == backup.id
            || (id == 0
                && backup
                    .selection
                    .clone()
                    .unwrap_or_default()
                    .includes(wanted))
        {
            periods.extend(
                times
                    .intervals()
                    .iter()
                    .map(|&(from, to)| Period { backup, from, to }),
            );
        }
    }
    // A restore of everything must not take a newer backup of one keyspace for the whole cluster's.
    let is_whole = |one: &Period<'_>| one.backup.selection.as_ref().is_none_or(Selection::is_all);
    if wanted.is_all() && periods.iter().any(is_whole) {
        periods.retain(is_whole);
    }
    periods
}

fn find<'a>(
    periods: &[Period<'a>],
    spec: &RestoreSpec,
    clock: &Clock,
) -> Result<Option<(&'a Backup, u64)>> {
    let (candidates, slack) = match (spec.at_ts, spec.at_ms) {
        (0, 0) => {
            let newest = periods.iter().max_by_key(|period| period.to);
            return Ok(newest.map(|period| (period.backup, period.to)));
        }
        (0, at_ms) => (
            clock.timestamps(at_ms),
            first_ts(spec.at_precision_ms.max(1)) - 1,
        ),
        (at_ts, _) => (vec![at_ts], 0),
    };
    let covering = |ts: &u64| {
        let is_close = |one: &&Period<'_>| one.from <= ts.saturating_add(slack) && *ts <= one.to;
        // The exact time is best, and then the backup with the fewest changes to apply.
        let rank = |one: &&Period<'_>| (one.from <= *ts, one.backup.parent == 0, one.from);
        let period = periods.iter().filter(is_close).max_by_key(rank)?;
        Some((period.backup, period.from.max(*ts)))
    };
    match Vec::from_iter(candidates.iter().filter_map(covering))[..] {
        [] => before(periods, candidates[0], clock),
        [found] => Ok(Some(found)),
        [(_, first), .., (_, last)] => Err(Error::Refused(format!(
            "{} is ambiguous, because the clock was set back and has shown it twice: pass timestamp {first} \
             for the first time, or {last} for the second",
            utc(spec.at_ms)
        ))),
    }
}

/// Returns the last backup before a timestamp that no period has. A continuous backup promises the exact
/// time, so its end is not taken instead.
fn before<'a>(periods: &[Period<'a>], ts: u64, clock: &Clock) -> Result<Option<(&'a Backup, u64)>> {
    let earlier = periods.iter().filter(|period| period.to < ts);
    let Some(previous) = earlier.max_by_key(|period| period.to) else {
        return Ok(None);
    };
    if !previous.backup.continuous {
        return Ok(Some((previous.backup, previous.to)));
    }
    let (time, last) = (utc(clock.wall_ms(ts)), clock.describe(previous.to));
    let next = periods
        .iter()
        .map(|period| period.from)
        .filter(|from| *from > ts)
        .min();
    Err(Error::Refused(match next {
        Some(next) => format!(
            "{time} is in a gap of the continuous backup: the nearest restorable times are {last} and {}. \
             `yadkv backup list` shows the key spaces that have the gap",
            clock.describe(next)
        ),
        None => format!(
            "the continuous backup has not reached {time}: its newest restorable time is {last}"
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use yadkv_proto::backuppb::{ClockReading, Window};

    /// Takes the keyspace and the seconds of each window.
    fn backup(id: u64, continuous: bool, windows: &[(&str, u64, u64)]) -> Backup {
        let window = |&(name, from, to): &(&str, u64, u64)| Window {
            selection: Some(Selection {
                keyspaces: vec![name.into()],
                v1: false,
            }),
            from_ts: first_ts(from * 1000),
            to_ts: first_ts(to * 1000),
            ..Window::default()
        };
        Backup {
            id,
            continuous,
            ts: first_ts(windows[0].1 * 1000),
            windows: windows.iter().map(window).collect(),
            ..Backup::default()
        }
    }

    /// Returns the backup and the second that a restore takes, or its refusal.
    fn choose(backups: &[Backup], keyspaces: &[&str], at_ms: u64) -> String {
        let keyspaces = keyspaces.iter().map(ToString::to_string).collect();
        let periods = periods(
            backups,
            0,
            &Selection {
                keyspaces,
                v1: false,
            },
        );
        let spec = RestoreSpec {
            at_ms,
            at_precision_ms: 1000,
            ..RestoreSpec::default()
        };
        match find(&periods, &spec, &Clock::of(backups)) {
            Ok(Some((backup, ts))) => format!("{} at {}", backup.id, ts / first_ts(1000)),
            Ok(None) => "none".into(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_time_is_restored_exactly_or_from_the_previous_backup_or_refused() {
        let backups = [
            backup(1, false, &[("shop", 10, 10)]),
            backup(
                2,
                true,
                &[("shop", 20, 60), ("logs", 30, 40), ("logs", 50, 55)],
            ),
        ];
        for (keyspaces, at_ms, expected) in [
            (&[][..], 0, "2 at 55"),
            (&["shop"], 0, "2 at 60"),
            (&[], 8000, "none"),
            (&[], 9500, "1 at 10"),
            (&[], 15_000, "1 at 10"),
            (&[], 25_000, "2 at 25"),
            (&["logs"], 25_000, "none"),
            (&[], 45_000, "is in a gap"),
            (&["shop"], 45_000, "2 at 45"),
            (&["shop"], 60_000, "2 at 60"),
            (
                &["shop"],
                61_000,
                "has not reached 1970-01-01T00:01:01.000Z",
            ),
        ] {
            let found = choose(&backups, keyspaces, at_ms);
            assert!(
                found.contains(expected),
                "{keyspaces:?} at {at_ms}: {found}"
            );
        }
    }

    #[test]
    fn wall_times_are_converted_and_a_repeated_one_is_refused() {
        let reading = |ts_s: u64, wall_s: u64| ClockReading {
            ts: first_ts(ts_s * 1000),
            wall_ms: wall_s * 1000,
        };
        let backups = [Backup {
            clock: vec![reading(100, 100), reading(150, 130)],
            ..backup(1, true, &[("shop", 100, 200)])
        }];
        assert_eq!(
            [120_000, 160_000].map(|at_ms| choose(&backups, &[], at_ms)),
            ["1 at 120", "1 at 180"]
        );
        assert!(choose(&backups, &[], 140_000).contains("is ambiguous"));
    }
}
