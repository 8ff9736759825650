//! Copies the complete backups of one repository into another.
//!
//! The target's catalog lists a backup only after all its objects are there, so the copy is consistent at every
//! moment, even if it is interrupted. Objects never change, so one that the target has with the right size is skipped.
//! The others are checked against their hashes on the way, and are not decrypted.
//!
//! A copy never removes anything from the target, so that a mistake in the source does not reach it.

use crate::error::{Error, Result};
use crate::format::data_file::FILE_BYTES_MAX;
use crate::repository::catalog::chain;
use crate::repository::{Repository, Sizes, object_name};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use yadkv_proto::backuppb::{Backup, Manifest, Object};

/// The number of objects that are copied at once. Each is in memory meanwhile.
const TRANSFERS: usize = 4;
/// The number of times that the copy of a continuous backup goes on from a newer entry, after a merge has
/// replaced some of its files.
const ROUNDS_MAX: u32 = 8;
/// The amount after which the backups that are complete so far are committed.
const COMMIT_BYTES: u64 = 1 << 30;

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The number of backups that the target has afterwards, among those of the source.
    pub backups: usize,
    pub objects: u64,
    pub bytes: u64,
    /// The backups that cannot be copied, with the reasons.
    pub problems: Vec<String>,
}

impl Report {
    pub fn lines(&self) -> Vec<String> {
        let summary = format!(
            "backups in the copy: {}; copied {} objects with {} bytes",
            self.backups, self.objects, self.bytes
        );
        self.problems.iter().cloned().chain([summary]).collect()
    }

    /// Returns an error if any backup was not copied.
    pub fn result(&self) -> Result<()> {
        match self.problems.first() {
            Some(first) => Err(Error::Corrupt(first.clone())),
            None => Ok(()),
        }
    }
}

pub struct Transfer<'a> {
    pub source: &'a Repository,
    pub target: &'a Repository,
    /// Gets the size of each object before it is copied, and may delay it.
    pub pace: &'a (dyn Fn(u64) -> BoxFuture<'a, ()> + Send + Sync),
}

impl Transfer<'_> {
    pub fn run(&self) -> BoxFuture<'_, Result<Report>> {
        Box::pin(async move {
            let source = self.source.catalog().await?;
            let cluster_id = source.cluster_id;
            self.target.initialize(cluster_id).await?;
            let target = self.target.commit(cluster_id, |_| Ok(())).await?;
            let mut report = Report::default();
            let mut copied_ids = BTreeSet::new();
            let mut uncommitted = Vec::new();
            let mut committed_bytes = 0;
            // The catalog is in the order of time, so parents come first.
            for backup in source.backups.iter().filter(|backup| backup.complete) {
                let id = backup.id;
                let parent = backup.parent;
                // The target's own pruning may be deleting these files.
                if is_removed(&target, id) || is_removed(&target, parent) {
                    tracing::info!(
                        backup = id,
                        "not copying a backup that the target has pruned"
                    );
                    continue;
                }
                if parent != 0 && !copied_ids.contains(&parent) {
                    tracing::warn!(
                        backup = id,
                        parent,
                        "not copying a backup without its parent"
                    );
                    continue;
                }
                if self.target.encrypt.is_some() && !backup.encrypted {
                    report.problems.push(format!(
                    "backup {id} is not copied, because it is not encrypted although the target has recipients, and a \
                     copy cannot encrypt: give the source recipients too, or remove those of the target"
                ));
                    continue;
                }
                match self.copy_backup(backup.clone(), &mut report).await {
                    Ok(Some(entry)) => {
                        copied_ids.insert(id);
                        uncommitted.push(entry);
                    }
                    Ok(None) => tracing::info!(
                        backup = id,
                        "the source has pruned a backup during the copy"
                    ),
                    Err(Error::Corrupt(problem)) => report.problems.push(format!(
                        "backup {id} and those that continue it are not copied, because {problem}"
                    )),
                    Err(error) => return Err(error),
                }
                if report.bytes - committed_bytes >= COMMIT_BYTES {
                    self.commit(cluster_id, &std::mem::take(&mut uncommitted))
                        .await?;
                    committed_bytes = report.bytes;
                }
            }
            self.commit(cluster_id, &uncommitted).await?;
            report.backups = copied_ids.len();
            Ok(report)
        })
    }

    /// Returns the entry whose objects the target now has, or `None` if the source no longer has the backup.
    async fn copy_backup(&self, mut backup: Backup, report: &mut Report) -> Result<Option<Backup>> {
        let mut rounds = 1;
        loop {
            let problem = match self.copy_objects(&backup, report).await {
                Err(problem @ Error::Corrupt(_)) => problem,
                copied => return copied.map(|()| Some(backup)),
            };
            let backups = self.source.catalog().await?.backups;
            match backups.into_iter().find(|one| one.id == backup.id) {
                None => return Ok(None),
                Some(newer) if newer != backup && rounds < ROUNDS_MAX => {
                    tracing::info!(backup = backup.id, %problem, "copying a newer state of the backup");
                    backup = newer;
                    rounds += 1;
                }
                Some(_) => return Err(problem),
            }
        }
    }

    async fn copy_objects(&self, backup: &Backup, report: &mut Report) -> Result<()> {
        let index = self.source.index(&[backup]).await?;
        let files = index.all_pieces().filter_map(|piece| piece.file.as_ref());
        let objects = Vec::from_iter(
            files
                .chain(backup.all_indexes())
                .chain(&backup.metadata)
                .copied(),
        );
        let lacking = self.lacking(&objects).await?;
        if lacking.is_empty() {
            return Ok(());
        }
        let copies = stream::iter(lacking).map(|object| self.copy_object(object));
        let mut copies = copies.buffer_unordered(TRANSFERS).boxed();
        while let Some(size) = copies.try_next().await? {
            report.objects += 1;
            report.bytes += size;
        }
        // The target's pruning takes the objects of an unlisted backup for leftovers once they are a day old.
        match self.lacking(&objects).await?.first() {
            None => Ok(()),
            Some(object) => Err(Error::Unavailable(format!(
                "{} has disappeared from the copy: try again, and do not prune it meanwhile",
                object_name(object)
            ))),
        }
    }

    async fn lacking(&self, objects: &[Object]) -> Result<Vec<Object>> {
        let mut sizes = Sizes::new(self.target);
        let mut lacking = Vec::new();
        for object in objects {
            if sizes.problem(object).await?.is_some() {
                lacking.push(*object);
            }
        }
        Ok(lacking)
    }

    async fn copy_object(&self, object: Object) -> Result<u64> {
        (self.pace)(object.size).await;
        let bytes = self.source.get_object(&object, FILE_BYTES_MAX).await?;
        self.target
            .storage
            .put(&object_name(&object), bytes)
            .await?;
        Ok(object.size)
    }

    async fn commit(&self, cluster_id: u64, entries: &[Backup]) -> Result<()> {
        let add = |catalog: &mut Manifest| {
            for entry in entries {
                if is_removed(catalog, entry.id) || chain(&catalog.backups, entry).is_err() {
                    let reason = "the copy has been pruned meanwhile: try again";
                    return Err(Error::Unavailable(reason.into()));
                }
                match catalog.backups.iter_mut().find(|one| one.id == entry.id) {
                    None => catalog.backups.push(entry.clone()),
                    // The source may itself be an older copy.
                    Some(known) if known.complete && known.updated_ms >= entry.updated_ms => {}
                    Some(known) => known.clone_from(entry),
                }
            }
            catalog.backups.sort_by_key(|backup| backup.ts);
            Ok(())
        };
        self.target.commit(cluster_id, add).await?;
        Ok(())
    }
}

fn is_removed(catalog: &Manifest, backup_id: u64) -> bool {
    catalog
        .removals
        .iter()
        .any(|one| one.backup_id == backup_id)
}
