//! The times that a catalog lists for each key space, and the lives of its keyspaces.
//!
//! Manifests list windows by name, but a name can pass from a deleted keyspace to a new one. An id is never used
//! again, so restores and pruning work with ids, which they get from each backup's metadata.

use super::clock::Clock;
use super::coverage::v1_space;
use super::time_set::{TimeRange, TimeSet};
use super::timeline;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Space};
use yadkv_proto::ts::Ts;

/// The API V1 key space, or a keyspace with its raw and its transactional keys. Each has its own restorable times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySpace {
    V1,
    Keyspace(u32),
}

impl KeySpace {
    pub fn of(space: Space) -> Self {
        space.keyspace.map_or(Self::V1, Self::Keyspace)
    }

    /// Returns its spaces in a backup with this metadata.
    pub fn spaces(self, metadata: &ClusterMetadata) -> Vec<Space> {
        match self {
            Self::V1 => Vec::from_iter(v1_space(metadata.v1_owner())),
            Self::Keyspace(id) => {
                let keyspace = Some(id);
                vec![
                    Space {
                        keyspace,
                        txn: false,
                    },
                    Space {
                        keyspace,
                        txn: true,
                    },
                ]
            }
        }
    }
}

/// Returns the name by which a deleted keyspace can be restored after another one has taken its own.
pub fn alias(id: u32) -> String {
    format!("deleted-{id}")
}

/// Returns whether a continuous backup has given a keyspace this name. It appends "~" if the alias is in use too.
fn is_alias(name: &str, id: u32) -> bool {
    name.trim_end_matches('~') == alias(id)
}

/// A complete backup.
#[derive(Clone)]
pub struct ListedBackup {
    pub backup: Backup,
    /// Its metadata, or the reason why that cannot be read.
    pub metadata: Result<Arc<ClusterMetadata>, String>,
    /// The times that it lists.
    pub times: BTreeMap<KeySpace, TimeSet>,
    /// The key spaces among them of which it may have only a part.
    pub parts: Vec<KeySpace>,
}

impl ListedBackup {
    /// Returns an entry whose times [`Inventory`] fills in.
    pub fn new(backup: Backup, metadata: Result<Arc<ClusterMetadata>, String>) -> Self {
        Self {
            backup,
            metadata,
            times: BTreeMap::new(),
            parts: Vec::new(),
        }
    }
}

/// What the backups know about a keyspace.
#[derive(Clone, Debug)]
pub struct Life {
    pub name: String,
    /// The wall time of its creation. It is 0 if only 0.3 has backed it up.
    pub created_ms: u64,
    /// The oldest time that any backup lists for it.
    pub first_ts: Option<Ts>,
    /// The timestamp of its deletion. If no backup has recorded that, it is the first one that shows its absence.
    pub deleted_ts: Option<Ts>,
    /// The newest timestamp at which it is known to have existed.
    seen_ts: Ts,
}

/// Some times that one entry lists for a key space, including both ends.
#[derive(Clone, Copy, Debug)]
pub struct Period {
    /// The position in [`Inventory::entries`].
    pub entry: usize,
    pub from: Ts,
    pub to: Ts,
}

pub struct Inventory {
    /// A damaged continuous backup can have a second entry, from an earlier manifest.
    pub entries: Vec<ListedBackup>,
    pub lives: BTreeMap<u32, Life>,
    pub clock: Clock,
}

impl Inventory {
    pub fn new(entries: Vec<ListedBackup>) -> Self {
        let mut inventory = Self {
            entries: Vec::new(),
            lives: BTreeMap::new(),
            clock: Clock::of(entries.iter().map(|entry| &entry.backup)),
        };
        inventory.learn_lives(&entries);
        for entry in entries {
            inventory.add(entry);
        }
        inventory.infer_deletions();
        inventory
    }

    /// Adds an entry whose keyspaces are known already.
    pub(super) fn add(&mut self, mut entry: ListedBackup) {
        entry.times = self.times(&entry);
        for (key_space, times) in &entry.times {
            if let KeySpace::Keyspace(id) = key_space
                && let Some(life) = self.lives.get_mut(id)
                && let Some(first) = times.intervals().first()
            {
                life.first_ts = Some(life.first_ts.unwrap_or(Ts::MAX).min(first.from));
                life.seen_ts = life.seen_ts.max(first.from);
            }
        }
        self.entries.push(entry);
    }

    /// Lists some keyspaces that a backup has left out, so that their unfenced parts can be restored.
    pub fn list_parts(&mut self, backup_id: u64, names: &[String]) {
        let entries = self.entries.iter_mut();
        for entry in entries.filter(|entry| entry.backup.id == backup_id) {
            let Ok(metadata) = &mut entry.metadata else {
                continue;
            };
            let metadata = Arc::make_mut(metadata);
            let ts = Ts(entry.backup.ts);
            for keyspace in metadata
                .omitted
                .extract_if(.., |one| names.contains(&one.name))
            {
                let key_space = KeySpace::Keyspace(keyspace.id);
                let times = TimeSet::from_iter([TimeRange::new(ts, ts)]);
                entry.times.insert(key_space, times);
                entry.parts.push(key_space);
                metadata.keyspaces.push(keyspace);
            }
        }
    }

    /// Returns the periods of a key space in all entries.
    pub fn periods(&self, key_space: KeySpace) -> Vec<Period> {
        let mut periods = Vec::new();
        for (position, entry) in self.entries.iter().enumerate() {
            let times = entry.times.get(&key_space);
            for &TimeRange { from, to } in times.into_iter().flat_map(TimeSet::intervals) {
                periods.push(Period {
                    entry: position,
                    from,
                    to,
                });
            }
        }
        periods
    }

    /// Returns the key spaces for which some entry lists a time.
    pub fn key_spaces(&self) -> BTreeSet<KeySpace> {
        let all = self.entries.iter().flat_map(|entry| entry.times.keys());
        all.copied().collect()
    }

    pub fn deleted_ts(&self, key_space: KeySpace) -> Option<Ts> {
        match key_space {
            KeySpace::V1 => None,
            KeySpace::Keyspace(id) => self.lives.get(&id)?.deleted_ts,
        }
    }

    fn learn_lives(&mut self, entries: &[ListedBackup]) {
        let mut hashes = BTreeSet::new();
        for entry in entries {
            let Ok(metadata) = &entry.metadata else {
                continue;
            };
            let existing = metadata.keyspaces.iter().chain(&metadata.omitted);
            // Most backups have the same metadata, with all keyspaces that were ever deleted.
            let is_new = hashes.insert(entry.backup.metadata.map(|object| object.hash));
            let deleted = if is_new { &metadata.deleted[..] } else { &[] };
            for keyspace in existing.chain(deleted) {
                let life = self.lives.entry(keyspace.id).or_insert_with(|| Life {
                    name: keyspace.name.clone(),
                    created_ms: 0,
                    first_ts: None,
                    deleted_ts: None,
                    seen_ts: Ts::ZERO,
                });
                if is_alias(&life.name, keyspace.id) {
                    life.name.clone_from(&keyspace.name);
                }
                life.created_ms = life.created_ms.max(keyspace.created_ms);
                if keyspace.deleted_ms == 0 {
                    life.seen_ts = life.seen_ts.max(Ts(entry.backup.ts));
                } else {
                    life.deleted_ts = self.clock.timestamps(keyspace.deleted_ms).pop();
                }
            }
        }
    }

    fn times(&self, entry: &ListedBackup) -> BTreeMap<KeySpace, TimeSet> {
        let backup = &entry.backup;
        let mut listed = timeline::decode(&backup.windows);
        let mut take = |name: Option<&String>| {
            if backup.windows.is_empty() {
                return Some(TimeSet::from_iter([TimeRange::new(
                    Ts(backup.ts),
                    Ts(backup.ts),
                )]));
            }
            listed.remove(&name.cloned())
        };
        let mut times = BTreeMap::new();
        let Ok(metadata) = &entry.metadata else {
            // Such a backup cannot be restored, but a restore must know that it lacks these times.
            times.extend(take(None).map(|set| (KeySpace::V1, set)));
            for (id, life) in self.lives.iter().rev() {
                let set = take(Some(&life.name));
                times.extend(set.map(|set| (KeySpace::Keyspace(*id), set)));
            }
            return times;
        };
        if v1_space(metadata.v1_owner()).is_some() {
            times.extend(take(None).map(|set| (KeySpace::V1, set)));
        }
        for keyspace in &metadata.keyspaces {
            let key_space = KeySpace::Keyspace(keyspace.id);
            let mut set = take(Some(&keyspace.name)).unwrap_or_default();
            // A continuous backup of 0.3 goes on after a deletion, and then has the keyspace without its keys.
            if backup.continuous
                && keyspace.last_ts == 0
                && let Some(deleted_ts) = self.deleted_ts(key_space)
            {
                set = set.intersect(&TimeSet::from_iter([TimeRange::new(Ts::ZERO, deleted_ts)]));
            }
            if set.last().is_some() {
                times.insert(key_space, set);
            }
        }
        times
    }

    /// Finds the deletions that no backup has recorded, because 0.3 has taken them all.
    fn infer_deletions(&mut self) {
        let whole = self.entries.iter().filter(|entry| entry.backup.is_whole());
        let whole = Vec::from_iter(whole.filter(|entry| entry.metadata.is_ok()));
        // The first timestamp of the next keyspace with each name.
        let mut successors = BTreeMap::new();
        for (id, life) in self.lives.iter_mut().rev() {
            let successor_ts = successors.get(&life.name).copied();
            successors.insert(life.name.clone(), life.first_ts.unwrap_or(life.seen_ts));
            if life.deleted_ts.is_some() {
                continue;
            }
            // A backup has the keyspaces that existed when it began, and its timestamp can be much later.
            let shows_absence = |backup: &&Backup| {
                Ts(backup.ts) > life.seen_ts
                    && life.created_ms <= self.clock.wall_ms(Ts(backup.start_ts))
            };
            let backups = whole.iter().map(|entry| &entry.backup);
            let absent_ts = backups
                .filter(shows_absence)
                .map(|backup| Ts(backup.ts))
                .min();
            life.deleted_ts = absent_ts.into_iter().chain(successor_ts).min();
            if life.deleted_ts.is_none() && is_alias(&life.name, *id) {
                let own = self.entries.iter();
                let own = own.filter_map(|entry| entry.times.get(&KeySpace::Keyspace(*id)));
                life.deleted_ts = own.filter_map(TimeSet::last).max();
            }
        }
    }
}
