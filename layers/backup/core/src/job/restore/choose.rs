//! Chooses the key spaces of a restore and a time for each, from the times that the catalog lists.
//!
//! No transaction spans two key spaces, so each can have a time of its own. A name stands for the keyspace that had
//! it at the requested time, or last.
//!
//! | the requested time of a key space | result |
//! |---|---|
//! | is absent | its newest time, which needs `or_earlier` if a later backup has found it fenced |
//! | is in a window | that time |
//! | follows some other time | a refusal, or with `or_earlier` that time |
//! | precedes its first backup | a refusal if it was named; otherwise it is left out, which needs `or_earlier` if it existed |
//!
//! With a full backup at 10, and a continuous one from 20 to 40 and from 50 to 60, a request for 30 gets 30. Requests for
//! 15, 45 and 61 are refused, or get 10, 40 and 60 with `or_earlier`.

use crate::error::{Error, Result};
use crate::job::claim::listing;
use crate::planted::{self, Planted};
use crate::repository::clock::utc;
use crate::repository::inventory::{Inventory, KeySpace, Life, ListedBackup, Period, alias};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::backuppb::{RestoreSpec, Selection};
use yadkv_proto::ts::Ts;

/// A key space to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    pub(super) key_space: KeySpace,
    /// The name by which a keyspace was selected.
    pub(super) name: String,
    pub(super) ts: Ts,
    /// The backup to read, or 0 for the best one that has the time.
    pub(super) backup_id: u64,
}

impl Wanted {
    pub(super) fn label(&self) -> String {
        label(self.key_space, &self.name)
    }
}

#[derive(Debug, Default)]
pub(super) struct Choice {
    pub(super) wanted: Vec<Wanted>,
    /// The fallbacks, and the key spaces that are left out.
    pub(super) notes: Vec<String>,
}

fn label(key_space: KeySpace, name: &str) -> String {
    match key_space {
        KeySpace::V1 => "API V1".into(),
        KeySpace::Keyspace(_) => format!("keyspace {name}"),
    }
}

struct Chooser<'a> {
    inventory: &'a Inventory,
    spec: &'a RestoreSpec,
    selection: Selection,
    /// The requested timestamp.
    at: Option<Ts>,
    /// A period that begins this many timestamps later counts as having the requested time.
    slack: u64,
    choice: Choice,
    /// The key spaces that get an earlier time than the requested one.
    earlier: Vec<String>,
    /// The deleted keyspaces that a restore of everything leaves out.
    deleted: Vec<String>,
}

pub(super) fn run(inventory: &Inventory, spec: &RestoreSpec) -> Result<Choice> {
    let mut chooser = Chooser {
        inventory,
        spec,
        selection: spec.selection.clone().unwrap_or_default(),
        at: None,
        slack: 0,
        choice: Choice::default(),
        earlier: Vec::new(),
        deleted: Vec::new(),
    };
    if spec.backup_id != 0
        && !inventory
            .entries
            .iter()
            .any(|one| one.backup.id == spec.backup_id)
    {
        return Err(Error::Refused(format!(
            "the destination has no complete backup {}: see `yadkv backup list`",
            spec.backup_id
        )));
    }
    chooser.resolve_time()?;
    if chooser.selection.is_all() {
        chooser.choose_all()?;
    } else {
        chooser.choose_named()?;
    }
    chooser.finish()
}

impl Chooser<'_> {
    fn periods(&self, key_space: KeySpace) -> Vec<Period> {
        let mut periods = self.inventory.periods(key_space);
        let id = self.spec.backup_id;
        periods.retain(|period| id == 0 || self.inventory.entries[period.entry].backup.id == id);
        periods
    }

    fn with_slack(&self, ts: Ts) -> Ts {
        Ts(ts.0.saturating_add(self.slack))
    }

    fn has(&self, period: &Period, ts: Ts) -> bool {
        period.from <= self.with_slack(ts) && ts <= period.to
    }

    /// Converts the requested time to a timestamp.
    fn resolve_time(&mut self) -> Result<()> {
        let RestoreSpec { at_ts, at_ms, .. } = *self.spec;
        if at_ts != 0 || at_ms == 0 {
            self.at = (at_ts != 0).then_some(Ts(at_ts));
            return Ok(());
        }
        // A time that names a whole second must also find a backup from within that second.
        self.slack = self.spec.at_precision_ms.max(1).saturating_mul(Ts::PER_MS) - 1;
        let candidates = self.inventory.clock.timestamps(at_ms);
        let key_spaces = self.inventory.key_spaces().into_iter();
        let periods = Vec::from_iter(key_spaces.flat_map(|key_space| self.periods(key_space)));
        let mut covered = candidates.clone();
        covered.retain(|ts| periods.iter().any(|period| self.has(period, *ts)));
        // The two moments have different data, and only the operator knows which one is meant.
        if let [first, .., last] = covered[..] {
            return Err(Error::Refused(format!(
                "{} is ambiguous, because the clock was set back and has shown it twice: pass timestamp {first} \
                 for the first time, or {last} for the second",
                utc(at_ms)
            )));
        }
        self.at = covered.first().or(candidates.first()).copied();
        Ok(())
    }

    /// Returns whether a keyspace had been created by the requested time, as far as the backups show.
    fn has_begun(&self, life: &Life) -> bool {
        let Some(ts) = self.at else {
            return true;
        };
        let is_listed = life
            .first_ts
            .is_some_and(|first| first <= self.with_slack(ts));
        is_listed || (life.created_ms != 0 && life.created_ms <= self.inventory.clock.wall_ms(ts))
    }

    /// Returns the ids of the keyspaces that have had each name, oldest first.
    fn holders(&self) -> BTreeMap<String, Vec<u32>> {
        let mut known = BTreeSet::new();
        let entries = self.inventory.entries.iter();
        for entry in entries.filter(|entry| entry.backup.id == self.spec.backup_id) {
            known.extend(entry.times.keys().copied());
            let omitted = entry.metadata.iter().flat_map(|metadata| &metadata.omitted);
            known.extend(omitted.map(|keyspace| KeySpace::Keyspace(keyspace.id)));
        }
        let mut holders = BTreeMap::<String, Vec<u32>>::new();
        for (id, life) in &self.inventory.lives {
            if self.spec.backup_id == 0 || known.contains(&KeySpace::Keyspace(*id)) {
                holders.entry(life.name.clone()).or_default().push(*id);
            }
        }
        holders
    }

    fn holder(&self, ids: &[u32]) -> Option<u32> {
        let mut ids = ids.iter().copied();
        // Ids rise, so this is the last keyspace that had taken the name by then.
        ids.rfind(|id| self.has_begun(&self.inventory.lives[id]))
    }

    fn choose_all(&mut self) -> Result<()> {
        let backups = self.inventory.entries.iter().map(|entry| &entry.backup);
        let whole = backups.clone().filter(|backup| backup.is_whole());
        // Before the first backup of the whole cluster, nothing shows which keyspaces it had.
        if let Some(ts) = self.at
            && let Some(first) = whole.map(|backup| Ts(backup.ts)).min()
            && self.with_slack(ts) < first
        {
            return Err(self.nothing_fits(Some(first)));
        }
        let selected = backups.filter(|backup| backup.id == self.spec.backup_id);
        let end_ts = selected.map(|backup| Ts(backup.end_ts())).max();
        let now = self.at.or(end_ts).unwrap_or(Ts::MAX);
        let mut entries = self.inventory.entries.iter();
        let was_v1_fenced = entries.any(|entry| {
            let is_omitted = entry.metadata.as_ref().is_ok_and(|one| one.omits_v1);
            let is_allowed = [0, entry.backup.id].contains(&self.spec.backup_id);
            is_omitted && is_allowed && Ts(entry.backup.ts) <= self.with_slack(now)
        });
        if !self.add(KeySpace::V1, "")? {
            if was_v1_fenced {
                self.leave_out_existing("API V1")?;
            } else if !self.periods(KeySpace::V1).is_empty() {
                self.leave_out("API V1");
            }
        }
        for (name, ids) in self.holders() {
            let label = format!("keyspace {name}");
            let Some(id) = self.holder(&ids) else {
                if ids
                    .iter()
                    .any(|id| self.inventory.lives[id].first_ts.is_some())
                {
                    self.leave_out(&label);
                }
                continue;
            };
            let life = &self.inventory.lives[&id];
            if life.deleted_ts.is_some_and(|deleted_ts| deleted_ts <= now) {
                self.deleted.extend(life.first_ts.map(|_| label));
            } else if !self.add(KeySpace::Keyspace(id), &name)? {
                self.leave_out_existing(&label)?;
            }
        }
        Ok(())
    }

    fn leave_out_existing(&mut self, label: &str) -> Result<()> {
        if !self.spec.or_earlier {
            return Err(Error::Refused(format!(
                "{label} existed, but no backup had included it by then: select the others with --keyspace, or pass \
                 --or-earlier to leave it out"
            )));
        }
        self.leave_out(label);
        Ok(())
    }

    fn leave_out(&mut self, label: &str) {
        let note =
            format!("{label} is not restored, because the backup had not included it by then");
        self.choice.notes.push(note);
    }

    fn choose_named(&mut self) -> Result<()> {
        let which = match self.spec.backup_id {
            0 => "the destination".to_owned(),
            id => format!("backup {id}"),
        };
        if self.selection.v1 && !self.add(KeySpace::V1, "")? {
            return Err(match self.oldest(KeySpace::V1) {
                None => Error::Refused(format!("{which} has no API V1 keys")),
                oldest => self.nothing_fits(oldest),
            });
        }
        let holders = self.holders();
        for name in self.selection.keyspaces.clone() {
            let by_alias = holders.values().flatten().find(|id| alias(**id) == name);
            let ids = holders.get(&name).cloned().or(by_alias.map(|id| vec![*id]));
            let ids = ids.ok_or_else(|| {
                Error::Refused(format!("there is no keyspace {name:?} in {which}"))
            })?;
            let id = self.holder(&ids).unwrap_or(ids[0]);
            let key_space = KeySpace::Keyspace(id);
            let is_backed_up = |other: &&u32| self.inventory.lives[*other].first_ts.is_some();
            let previous = ids.iter().filter(is_backed_up).rfind(|other| **other < id);
            let hint = previous.map(|previous| {
                let alias = alias(*previous);
                format!("a deleted keyspace had the name {name} before, and `--keyspace {alias}` restores that one")
            });
            if !self.add(key_space, &name)? {
                let refusal = match self.oldest(key_space) {
                    None => format!(
                        "{which} has no data of keyspace {name}, which was fenced or did not last"
                    ),
                    oldest => self.nothing_fits(oldest).to_string(),
                };
                let hint = hint.map(|hint| format!("; {hint}"));
                return Err(Error::Refused(refusal + &hint.unwrap_or_default()));
            }
            self.choice.notes.extend(hint.filter(|_| self.at.is_none()));
            if self.at.is_none()
                && self.spec.backup_id == 0
                && self.inventory.deleted_ts(key_space).is_some()
            {
                let note = format!(
                    "keyspace {name} has been deleted, and comes back as it was last backed up"
                );
                self.choice.notes.push(note);
            }
        }
        Ok(())
    }

    fn oldest(&self, key_space: KeySpace) -> Option<Ts> {
        self.periods(key_space)
            .iter()
            .map(|period| period.from)
            .min()
    }

    /// Chooses the time of a key space. Returns false if it has none at or before the requested one.
    fn add(&mut self, key_space: KeySpace, name: &str) -> Result<bool> {
        let periods = self.periods(key_space);
        let ts = match self.at {
            None => {
                let newest = periods.iter().map(|period| period.to).max();
                if let Some(ts) = newest {
                    self.check_later_omission(key_space, name, ts)?;
                }
                newest
            }
            Some(at) => {
                let close = periods.iter().filter(|period| self.has(period, at));
                // The exact time is best.
                match close.max_by_key(|period| (period.from <= at, period.from)) {
                    Some(period) => Some(period.from.max(at)),
                    None => self.before(&periods, at, key_space, name)?,
                }
            }
        };
        self.choice.wanted.extend(ts.map(|ts| Wanted {
            key_space,
            name: name.to_owned(),
            ts,
            backup_id: self.spec.backup_id,
        }));
        Ok(ts.is_some())
    }

    /// Refuses the newest time of a key space if a later backup has found it fenced. Its unfenced keys may have changed.
    fn check_later_omission(&mut self, key_space: KeySpace, name: &str, newest: Ts) -> Result<()> {
        let omits = |entry: &&ListedBackup| {
            let is_omitted = entry
                .backup
                .omitted
                .as_ref()
                .is_some_and(|omitted| match key_space {
                    KeySpace::V1 => omitted.v1,
                    KeySpace::Keyspace(_) => omitted.keyspaces.iter().any(|one| one == name),
                });
            is_omitted && Ts(entry.backup.end_ts()) > newest
        };
        let later = self.inventory.entries.iter().rfind(omits);
        // The fence of a deleted keyspace's name belongs to its successor.
        let is_settled = self.spec.backup_id != 0 || self.inventory.deleted_ts(key_space).is_some();
        let Some(later) = later.filter(|_| !is_settled) else {
            return Ok(());
        };
        let problem = format!(
            "{} was fenced during backup {}",
            label(key_space, name),
            later.backup.id
        );
        if !self.spec.or_earlier {
            return Err(Error::Refused(format!(
                "{problem}: pass --or-earlier to take {}, or select the others with --keyspace",
                self.inventory.clock.describe(newest)
            )));
        }
        self.choice
            .notes
            .push(format!("warning: {problem}, so it gets an earlier time"));
        Ok(())
    }

    /// Returns the last time before one that no period has.
    fn before(
        &mut self,
        periods: &[Period],
        at: Ts,
        key_space: KeySpace,
        name: &str,
    ) -> Result<Option<Ts>> {
        let earlier = periods.iter().filter(|period| period.to < at);
        let Some(previous) = earlier.max_by_key(|period| period.to) else {
            return Ok(None);
        };
        let clock = &self.inventory.clock;
        let label = label(key_space, name);
        if self.spec.or_earlier {
            self.earlier.push(label);
            return Ok(Some(previous.to));
        }
        let time = utc(clock.wall_ms(at));
        let last = clock.describe(previous.to);
        let starts = periods.iter().map(|period| period.from);
        let next = starts.filter(|from| *from > at).min();
        let is_continuous = self.inventory.entries[previous.entry].backup.continuous;
        let reason = match next.map(|next| clock.describe(next)) {
            Some(next) if is_continuous => format!(
                "{time} is in a gap of the continuous backup of {label}: the nearest restorable times are {last} and {next}"
            ),
            Some(next) => format!(
                "no backup has {label} at {time}: the nearest restorable times are {last} and {next}"
            ),
            None if is_continuous => format!(
                "the continuous backup has not reached {time} for {label}: its newest restorable time is {last}"
            ),
            None => {
                format!("no backup has {label} at {time}: its newest restorable time is {last}")
            }
        };
        Err(Error::Refused(format!(
            "{reason}. Pass such a time, or --or-earlier to take the one before"
        )))
    }

    fn nothing_fits(&self, oldest: Option<Ts>) -> Error {
        let advice = match oldest {
            Some(ts) => format!(
                "the oldest restorable time is {}",
                self.inventory.clock.describe(ts)
            ),
            None => "see `yadkv backup list`".into(),
        };
        Error::Refused(format!(
            "the destination has no complete backup that fits: {advice}"
        ))
    }

    fn finish(mut self) -> Result<Choice> {
        let Some(oldest) = self.choice.wanted.iter().map(|one| one.ts).min() else {
            let key_spaces = self.inventory.key_spaces().into_iter();
            return Err(self.nothing_fits(key_spaces.filter_map(|one| self.oldest(one)).min()));
        };
        if planted::is(Planted::OldestTimeForAll) {
            for position in 0..self.choice.wanted.len() {
                let periods = self.periods(self.choice.wanted[position].key_space);
                if periods.iter().any(|period| self.has(period, oldest)) {
                    self.choice.wanted[position].ts = oldest;
                }
            }
        }
        let time = utc(self.inventory.clock.wall_ms(self.at.unwrap_or(Ts::ZERO)));
        let text = format!("warning: no backup has {time}, so these get an earlier time");
        self.choice.notes.extend(listing(&text, self.earlier));
        let text = "these had been deleted, and are restored only if --keyspace names them";
        self.choice.notes.extend(listing(text, self.deleted));
        Ok(self.choice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use yadkv_proto::backuppb::{Backup, ClockReading, ClusterMetadata, Keyspace, Object, Window};

    /// The id and the name of a keyspace, and the seconds of its window.
    type Row = (u32, &'static str, u64, u64);

    /// Returns a backup as 0.3 has written it, without the times of creations and deletions.
    fn entry(id: u64, continuous: bool, rows: &[Row]) -> ListedBackup {
        let mut backup = Backup {
            id,
            continuous,
            ts: Ts::first_of_ms(rows[0].2 * 1000).0,
            metadata: Some(Object {
                hash: id,
                ..Object::default()
            }),
            ..Backup::default()
        };
        let mut metadata = ClusterMetadata::default();
        for &(id, name, from, to) in rows {
            backup.windows.push(Window {
                selection: Some(Selection {
                    keyspaces: vec![name.into()],
                    v1: false,
                }),
                from_ts: Ts::first_of_ms(from * 1000).0,
                to_ts: Ts::first_of_ms(to * 1000).0,
                ..Window::default()
            });
            metadata.keyspaces.push(Keyspace {
                id,
                name: name.into(),
                ..Keyspace::default()
            });
        }
        metadata.keyspaces.dedup();
        ListedBackup::new(backup, Ok(Arc::new(metadata)))
    }

    /// Returns the keyspace ids and the seconds that a restore takes, or its refusal.
    fn choose(
        entries: &[ListedBackup],
        keyspaces: &[&str],
        at_ms: u64,
        or_earlier: bool,
    ) -> String {
        let spec = RestoreSpec {
            selection: Some(Selection {
                keyspaces: keyspaces.iter().map(ToString::to_string).collect(),
                v1: false,
            }),
            at_ms,
            at_precision_ms: 1000,
            or_earlier,
            ..RestoreSpec::default()
        };
        let describe = |one: &Wanted| match one.key_space {
            KeySpace::Keyspace(id) => format!("{id} at {}", one.ts.physical_ms() / 1000),
            KeySpace::V1 => "V1".into(),
        };
        match run(&Inventory::new(entries.to_vec()), &spec) {
            Ok(choice) => format!(
                "[{}]",
                Vec::from_iter(choice.wanted.iter().map(describe)).join(", ")
            ),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_time_is_restored_exactly_or_from_the_previous_backup_or_refused() {
        let entries = [
            entry(1, false, &[(1, "shop", 10, 10)]),
            entry(
                2,
                true,
                &[
                    (1, "shop", 20, 60),
                    (2, "logs", 30, 40),
                    (2, "logs", 50, 55),
                ],
            ),
        ];
        for (keyspaces, at_ms, or_earlier, expected) in [
            (&[][..], 0, false, "[2 at 55, 1 at 60]"),
            (&["shop"], 0, false, "[1 at 60]"),
            (&[], 8000, true, "no complete backup that fits"),
            (&[], 9500, false, "[1 at 10]"),
            (&[], 15_000, true, "[1 at 10]"),
            (&[], 15_000, false, "no backup has keyspace shop at"),
            (&[], 25_000, false, "[1 at 25]"),
            (&["logs"], 25_000, true, "no complete backup that fits"),
            (
                &[],
                45_000,
                false,
                "is in a gap of the continuous backup of keyspace logs",
            ),
            (&[], 45_000, true, "[2 at 40, 1 at 45]"),
            (&["shop"], 45_000, false, "[1 at 45]"),
            (&["shop"], 60_000, false, "[1 at 60]"),
            (
                &["shop"],
                61_000,
                false,
                "has not reached 1970-01-01T00:01:01.000Z",
            ),
            (&["shop"], 61_000, true, "[1 at 60]"),
            (&["blog"], 0, false, "there is no keyspace \"blog\""),
        ] {
            let found = choose(&entries, keyspaces, at_ms, or_earlier);
            assert!(
                found.contains(expected),
                "{keyspaces:?} at {at_ms}: {found}"
            );
        }
    }

    #[test]
    fn a_name_means_the_keyspace_that_had_it_also_in_backups_of_0_3() {
        let entries = [
            entry(
                1,
                false,
                &[
                    (0, "DEFAULT", 10, 10),
                    (1, "shop", 10, 10),
                    (2, "logs", 10, 10),
                ],
            ),
            entry(
                2,
                true,
                &[
                    (0, "DEFAULT", 20, 60),
                    (1, "deleted-1", 20, 60),
                    (3, "shop", 40, 60),
                ],
            ),
        ];
        for (keyspaces, at_ms, expected) in [
            (&[][..], 0, "[0 at 60, 3 at 60]"),
            (&[], 15_000, "[0 at 10, 2 at 10, 1 at 10]"),
            (&[], 30_000, "[0 at 30, 1 at 30]"),
            (&["shop"], 30_000, "[1 at 30]"),
            (&["shop"], 50_000, "[3 at 50]"),
            (&["deleted-1"], 30_000, "[1 at 30]"),
            (&["logs"], 0, "[2 at 10]"),
        ] {
            assert_eq!(
                choose(&entries, keyspaces, at_ms, true),
                expected,
                "{keyspaces:?} at {at_ms}"
            );
        }
    }

    #[test]
    fn a_later_record_of_a_deletion_ends_the_window_that_0_3_has_kept_open() {
        let mut later = entry(2, false, &[(0, "DEFAULT", 70, 70)]);
        if let Ok(metadata) = &mut later.metadata {
            Arc::make_mut(metadata).deleted.push(Keyspace {
                id: 1,
                name: "shop".into(),
                deleted_ms: 45_000,
                ..Keyspace::default()
            });
        }
        let entries = [
            entry(1, true, &[(0, "DEFAULT", 20, 60), (1, "shop", 20, 60)]),
            later,
        ];
        assert_eq!(choose(&entries, &["shop"], 0, false), "[1 at 45]");
    }

    #[test]
    fn wall_times_are_converted_and_a_repeated_one_is_refused() {
        let reading = |ts_s: u64, wall_s: u64| ClockReading {
            ts: Ts::first_of_ms(ts_s * 1000).0,
            wall_ms: wall_s * 1000,
        };
        let mut entries = [entry(1, true, &[(1, "shop", 100, 200)])];
        entries[0].backup.clock = vec![reading(100, 100), reading(150, 130)];
        assert_eq!(
            [120_000, 160_000].map(|at_ms| choose(&entries, &[], at_ms, false)),
            ["[1 at 120]", "[1 at 180]"]
        );
        assert!(choose(&entries, &[], 140_000, false).contains("is ambiguous"));
    }
}
