//! Finds the listed times whose objects are all there.
//!
//! An object can be lost, and a copy that was made while the repository was in use lacks the newest ones. A survey
//! examines a backup only when one of its times is wanted. It reads the indexes and lists the data files, but does
//! not read those.
//!
//! | lost object | lost times |
//! |---|---|
//! | a base | those that begin from it, for its keys |
//! | a change file | those from its first change until the next base, for its keys |
//! | an index | those of this and all later indexes of the backup, whose intervals may rely on its files |
//! | the metadata | all times of the backup |
//!
//! A merge replaces up to an hour of indexes with one. The newest earlier manifest whose objects are all there
//! therefore adds a second entry for a damaged continuous backup.

use super::catalog::chain;
use super::coverage::range_of;
use super::inventory::{Inventory, KeySpace, ListedBackup, Period};
use super::state::Contents;
use super::time_set::{TimeRange, TimeSet};
use super::{Repository, Sizes, object_name};
use crate::error::{Error, Result};
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use yadkv_proto::backuppb::{Backup, ClusterMetadata, Index, Object, Piece};
use yadkv_proto::key::KeyRange;
use yadkv_proto::ts::Ts;

/// The number of manifests that are searched for an intact entry, which a continuous backup writes in five hours.
const MANIFESTS_MAX: usize = 2000;
/// The number of those that are read at once.
const READS: usize = 8;

/// An object's content, or the reason why it cannot be used.
type Readable<T> = std::result::Result<Arc<T>, String>;

/// A time of a key space, and the entry that can restore it.
#[derive(Clone)]
pub struct Found {
    /// The position in [`Inventory::entries`].
    pub entry: usize,
    pub ts: Ts,
    pub metadata: Arc<ClusterMetadata>,
    pub contents: Arc<Contents>,
}

/// The result of examining an entry.
#[derive(Default)]
struct Finding {
    /// The listed times whose objects are all there.
    times: BTreeMap<KeySpace, TimeSet>,
    contents: Option<Arc<Contents>>,
    /// The first problem with a record, and with each key space's data files.
    record_problem: Option<String>,
    file_problems: BTreeMap<KeySpace, String>,
}

pub struct Survey<'a> {
    pub inventory: Inventory,
    objects: Objects<'a>,
    backups: Vec<Backup>,
    /// Only the objects with these keys count.
    range: KeyRange,
    findings: BTreeMap<usize, Finding>,
    /// The times that an entry can have at most, as the examination of a descendant has shown.
    bounds: BTreeMap<usize, BTreeMap<KeySpace, TimeSet>>,
}

impl<'a> Survey<'a> {
    /// Reads the metadata of the complete ones among some backups.
    pub async fn new(
        repository: &'a Repository,
        mut backups: Vec<Backup>,
        range: KeyRange,
    ) -> Result<Self> {
        backups.retain(|backup| backup.complete);
        let mut objects = Objects::new(repository);
        let mut entries = Vec::new();
        for backup in &backups {
            let metadata = objects.metadata(backup).await?;
            if metadata.is_err() {
                entries.extend(objects.earlier_entry(backup).await?);
            }
            entries.push(ListedBackup::new(backup.clone(), metadata));
        }
        Ok(Self {
            inventory: Inventory::new(entries),
            objects,
            backups,
            range,
            findings: BTreeMap::new(),
            bounds: BTreeMap::new(),
        })
    }

    /// Returns the entry that a search up to `latest` tries first, without examining it.
    pub fn first_candidate(
        &self,
        key_space: KeySpace,
        latest: Ts,
        is_allowed: impl Fn(&Backup) -> bool,
    ) -> Option<Period> {
        let mut candidates = Vec::new();
        for (position, entry) in self.inventory.entries.iter().enumerate() {
            let times = match (self.findings.get(&position), self.bounds.get(&position)) {
                (Some(finding), _) => &finding.times,
                (None, Some(bound)) => bound,
                (None, None) => &entry.times,
            };
            let intervals = times.get(&key_space).map_or(&[][..], TimeSet::intervals);
            if let Some(&TimeRange { from, to }) = intervals.iter().rfind(|one| one.from <= latest)
                && is_allowed(&entry.backup)
            {
                candidates.push(Period {
                    entry: position,
                    from,
                    to: to.min(latest),
                });
            }
        }
        // Among the backups with the same time, the best one has the fewest changes to apply.
        let is_full = |period: &Period| self.inventory.entries[period.entry].backup.parent == 0;
        let candidates = candidates.into_iter();
        candidates.max_by_key(|period| (period.to, is_full(period), period.from))
    }

    /// Returns the newest time of a key space within `earliest..=latest` whose objects are all there.
    pub async fn find(
        &mut self,
        key_space: KeySpace,
        earliest: Ts,
        latest: Ts,
        is_allowed: impl Fn(&Backup) -> bool,
    ) -> Result<Option<Found>> {
        // Each round examines one more entry.
        loop {
            let candidate = self.first_candidate(key_space, latest, &is_allowed);
            let Some(Period { entry, to, .. }) = candidate.filter(|one| one.to >= earliest) else {
                return Ok(None);
            };
            if let Some(finding) = self.findings.get(&entry)
                && let Some(contents) = finding.contents.clone()
                && let Ok(metadata) = self.inventory.entries[entry].metadata.clone()
            {
                return Ok(Some(Found {
                    entry,
                    ts: to,
                    metadata,
                    contents,
                }));
            }
            self.examine(entry).await?;
        }
    }

    /// Returns the reason why a listed time of a key space was not found.
    pub fn problem(&self, key_space: KeySpace, ts: Ts) -> String {
        let mut problems = self.findings.iter().rev().filter_map(|(entry, finding)| {
            let listed = self.inventory.entries[*entry].times.get(&key_space)?;
            listed.around(ts)?;
            let problem = finding.file_problems.get(&key_space);
            problem.or(finding.record_problem.as_ref())
        });
        // The damage of an ancestor is known from the examination of its descendant.
        let mut others = self.findings.values().filter_map(|finding| {
            let problem = finding.file_problems.get(&key_space);
            problem.or(finding.record_problem.as_ref())
        });
        let problem = problems.next().or(others.next()).cloned();
        problem.unwrap_or_else(|| format!("the backup's indexes do not cover timestamp {ts}"))
    }

    async fn examine(&mut self, position: usize) -> Result<()> {
        let entry = self.inventory.entries[position].clone();
        let mut finding = Finding::default();
        // Another backup's copy of the metadata may have stood in so far.
        let own_metadata = entry.backup.metadata.unwrap_or_default();
        let lineage = match self.objects.check_metadata(&own_metadata).await? {
            Some(problem) => Err(problem),
            None => chain(&self.backups, &entry.backup).map_err(|error| error.to_string()),
        };
        match entry
            .metadata
            .clone()
            .and_then(|found| Ok((found, lineage?)))
        {
            Err(problem) => finding.record_problem = Some(problem),
            Ok((metadata, lineage)) => {
                let contents = self.objects.contents(&lineage, &self.range, &mut finding);
                let mut contents = contents.await?;
                for key_space in &entry.parts {
                    let spaces = key_space.spaces(&metadata);
                    if !contents.fill_with_missing(&spaces, &self.range, Ts(entry.backup.ts)) {
                        let problem = format!(
                            "backup {} has none of these keys, which were fenced",
                            entry.backup.id
                        );
                        finding.file_problems.entry(*key_space).or_insert(problem);
                    }
                }
                let ancestors = BTreeSet::from_iter(lineage.iter().map(|backup| backup.parent));
                finding.times = self.covered(&entry, &metadata, &contents);
                if finding.times != entry.times {
                    self.bound_ancestors(&ancestors, &contents);
                }
                finding.contents = Some(Arc::new(contents));
            }
        }
        let problem = finding.record_problem.as_ref();
        if let Some(problem) = problem.or(finding.file_problems.values().next()) {
            tracing::warn!(backup = entry.backup.id, problem, "a backup is damaged");
            let is_it = |other: &&ListedBackup| other.backup.id == entry.backup.id;
            if self.inventory.entries.iter().filter(is_it).count() == 1
                && let Some(earlier) = self.objects.earlier_entry(&entry.backup).await?
            {
                self.inventory.add(earlier);
            }
        }
        self.findings.insert(position, finding);
        Ok(())
    }

    /// Returns the listed times of an entry that some contents can restore.
    fn covered(
        &self,
        entry: &ListedBackup,
        metadata: &ClusterMetadata,
        contents: &Contents,
    ) -> BTreeMap<KeySpace, TimeSet> {
        let mut times = entry.times.clone();
        for (key_space, set) in &mut times {
            for space in key_space.spaces(metadata) {
                *set = set.intersect(&contents.coverage().windows_of_range(space, &self.range));
            }
        }
        times
    }

    /// Spares the examination of a whole chain, one backup after another, if the damage is at its start.
    fn bound_ancestors(&mut self, ancestors: &BTreeSet<u64>, contents: &Contents) {
        for (position, entry) in self.inventory.entries.iter().enumerate() {
            if let Ok(metadata) = &entry.metadata
                && ancestors.contains(&entry.backup.id)
            {
                let bound = self.covered(entry, metadata, contents);
                self.bounds.insert(position, bound);
            }
        }
    }
}

/// Reads each object at most once.
struct Objects<'a> {
    repository: &'a Repository,
    sizes: Sizes<'a>,
    /// The metadata by its hash, which most backups have in common.
    metadata: BTreeMap<u64, Arc<ClusterMetadata>>,
    indexes: BTreeMap<String, Readable<Index>>,
}

/// Separates the corruption of an object from the failures that end the survey.
fn readable<T>(read: Result<T>) -> Result<Readable<T>> {
    match read {
        Ok(content) => Ok(Ok(Arc::new(content))),
        Err(Error::Corrupt(problem)) => Ok(Err(problem)),
        Err(error) => Err(error),
    }
}

impl<'a> Objects<'a> {
    fn new(repository: &'a Repository) -> Self {
        Self {
            repository,
            sizes: Sizes::new(repository),
            metadata: BTreeMap::new(),
            indexes: BTreeMap::new(),
        }
    }

    async fn metadata(&mut self, backup: &Backup) -> Result<Readable<ClusterMetadata>> {
        let hash = backup.metadata.unwrap_or_default().hash;
        if let Some(known) = self.metadata.get(&hash) {
            return Ok(Ok(known.clone()));
        }
        let read = readable(self.repository.metadata(backup).await)?;
        self.metadata
            .extend(read.clone().map(|found| (hash, found)));
        Ok(read)
    }

    async fn check_metadata(&self, object: &Object) -> Result<Option<String>> {
        let read = self.repository.get_record::<ClusterMetadata>(object).await;
        Ok(readable(read)?.err())
    }

    async fn index(&mut self, object: &Object) -> Result<Readable<Index>> {
        let name = object_name(object);
        if let Some(known) = self.indexes.get(&name) {
            return Ok(known.clone());
        }
        let read = readable(self.repository.read_indexes(&[*object]).await)?;
        self.indexes.insert(name, read.clone());
        Ok(read)
    }

    async fn file_problem(&mut self, piece: &Piece) -> Result<Option<Error>> {
        match &piece.file {
            Some(file) => self.sizes.problem(file).await,
            None => Ok(None),
        }
    }

    /// Returns what is there of a backup and its ancestors, and records the problems.
    async fn contents(
        &mut self,
        lineage: &[&Backup],
        range: &KeyRange,
        finding: &mut Finding,
    ) -> Result<Contents> {
        let mut all = Index::default();
        let mut seen = BTreeSet::new();
        for backup in lineage {
            for object in backup.all_indexes() {
                let mut read = self.index(object).await?;
                // This keeps the memory in proportion to the size of the repository.
                if !seen.insert(object.id) {
                    read =
                        Err(Error::corrupt(&object_name(object), "it is listed twice").to_string());
                }
                match read {
                    Ok(index) => all.append(Index::clone(&index)),
                    Err(problem) => {
                        // The intervals of the later indexes may rely on this one's files.
                        finding.record_problem.get_or_insert(problem);
                        break;
                    }
                }
            }
        }
        let mut present = Index {
            intervals: all.intervals,
            ..Index::default()
        };
        let mut lost = Vec::new();
        for piece in all.pieces.into_iter().chain(all.change_files) {
            let is_base = piece.first_ts == 0;
            let Some(problem) = self.file_problem(&piece).await? else {
                let list = if is_base {
                    &mut present.pieces
                } else {
                    &mut present.change_files
                };
                list.push(piece);
                continue;
            };
            if range.overlaps(&range_of(&piece)) {
                let key_space = KeySpace::of(piece.space.unwrap_or_default());
                let known = finding.file_problems.entry(key_space);
                known.or_insert(problem.to_string());
            }
            // Leaving out a base takes its times away. The intervals would still vouch for a lost
            // change file, so they must be cut.
            if !is_base {
                lost.push(piece);
            }
        }
        Ok(Contents::without(present, &lost))
    }

    /// Returns the newest earlier entry of a continuous backup whose objects are all there.
    async fn earlier_entry(&mut self, backup: &Backup) -> Result<Option<ListedBackup>> {
        // Every entry has the first index.
        let first = backup.indexes.first().filter(|_| backup.continuous);
        let Some(first) = first else {
            return Ok(None);
        };
        if !self.is_intact(first).await? {
            return Ok(None);
        }
        let repository = self.repository;
        let sequences = repository.sequences().await?.into_iter().rev();
        let manifests = stream::iter(sequences.take(MANIFESTS_MAX));
        let mut manifests = manifests
            .map(|sequence| repository.read_manifest(sequence))
            .buffered(READS)
            .boxed();
        'manifests: while let Some(manifest) = manifests.next().await {
            // Each manifest stands alone, so an older one can serve in place of a corrupt one.
            let Ok(manifest) = readable(manifest)? else {
                continue;
            };
            let is_it = |one: &&Backup| one.id == backup.id && one.complete;
            let Some(earlier) = manifest.backups.iter().find(is_it) else {
                break;
            };
            // The job may have committed since the survey began, and the listing would lack those objects.
            if earlier.updated_ms >= backup.updated_ms {
                continue;
            }
            // The newest index is the most likely one to be lost.
            for object in Vec::from_iter(earlier.all_indexes()).into_iter().rev() {
                if !self.is_intact(object).await? {
                    continue 'manifests;
                }
            }
            let metadata = self.metadata(earlier).await?;
            if metadata.is_ok() {
                return Ok(Some(ListedBackup::new(earlier.clone(), metadata)));
            }
        }
        Ok(None)
    }

    /// Returns whether an index and all its files are there.
    async fn is_intact(&mut self, object: &Object) -> Result<bool> {
        if self.sizes.problem(object).await?.is_some() {
            return Ok(false);
        }
        let Ok(index) = self.index(object).await? else {
            return Ok(false);
        };
        for piece in index.all_pieces() {
            if self.file_problem(piece).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
