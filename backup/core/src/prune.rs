//! Removes old backups from the catalog, and deletes the objects that nothing refers to.
//!
//! Removal and deletion are separate steps with a grace period between them, so that a restore that
//! cannot write a pin still finds its files. The newest backup of each key space is never removed, nor
//! is a backup that a remaining one continues. A continuous backup ages from the end of its last window.

use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::repository::catalog::{MANIFESTS, manifest_name};
use crate::repository::{DATA, Repository, folder, object_name};
use std::collections::{BTreeMap, BTreeSet};
use yadkv_proto::backuppb::{Backup, Manifest, Object, ObjectList, PruneSpec, Removal};
use yadkv_proto::job::physical_ms;

/// The default grace period. It is also the age at which an incomplete backup counts as abandoned, and
/// at which an unreferenced object or a replaced manifest can no longer belong to a running job.
pub const DAY_MS: u64 = 86_400_000;
/// The longest grace period of the files that a merge has replaced. They would otherwise triple a day's changes.
const GARBAGE_GRACE_MS: u64 = 3_600_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The backups that have left the catalog.
    pub removed: Vec<u64>,
    /// The removed backups whose files remain, during the grace period or because of a pin.
    pub pending: Vec<u64>,
    pub deleted_bytes: u64,
    /// The backups in the catalog afterwards.
    pub backups: Vec<Backup>,
}

impl Report {
    /// Describes the result in one line.
    pub fn summary(&self, dry_run: bool) -> String {
        let list = |ids: &[u64]| match ids {
            [] => "none".to_owned(),
            ids => ids
                .iter()
                .map(u64::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        };
        match dry_run {
            true => format!("would remove backups: {}", list(&self.removed)),
            false => format!(
                "removed backups: {}; deleted {} bytes; left for a later prune: {}",
                list(&self.removed),
                self.deleted_bytes,
                list(&self.pending)
            ),
        }
    }
}

/// Prunes a repository. With `schedule`, only that schedule's backups expire.
pub async fn run(
    repository: &Repository,
    spec: PruneSpec,
    schedule: Option<&str>,
    now_ms: u64,
) -> Result<Report> {
    let catalog = repository.catalog().await?;
    let (pinned, _) = repository.pins(now_ms).await?;
    let expired = |catalog: &Manifest| {
        let is_expired = |backup: &Backup| match backup.complete {
            true => {
                physical_ms(backup.end_ts()).saturating_add(spec.keep_ms) <= now_ms
                    && schedule.is_none_or(|name| backup.schedule == name)
                    && catalog.backups.iter().any(|newer| replaces(newer, backup))
            }
            false => backup.updated_ms.saturating_add(DAY_MS) <= now_ms,
        };
        let ids = || catalog.backups.iter().map(|backup| backup.id);
        let retained = catalog.backups.iter().filter(|backup| !is_expired(backup));
        let needed = with_ancestors(
            catalog,
            retained.map(|backup| backup.id).chain(pinned.clone()),
        );
        Vec::from_iter(ids().filter(|id| !needed.contains(id)))
    };
    let mut report = Report::default();
    if spec.dry_run {
        (report.removed, report.backups) = (expired(&catalog), catalog.backups);
        return Ok(report);
    }
    let first_sequence = oldest_recent_manifest(repository, &catalog, now_ms).await?;
    let mut removed = BTreeSet::new();
    let remove_expired = |catalog: &mut Manifest| {
        for backup_id in expired(catalog) {
            remove(catalog, backup_id, now_ms);
            removed.insert(backup_id);
        }
        catalog.first_sequence = catalog.first_sequence.max(first_sequence);
        Ok(())
    };
    let catalog = repository
        .commit(catalog.cluster_id, remove_expired)
        .await?;
    removed.retain(|id| catalog.backups.iter().all(|backup| backup.id != *id));
    report.removed.extend(removed);
    // The pins must be listed after the removals and merges that they protect against are committed.
    let (pinned, expired_pins) = repository.pins(now_ms).await?;
    let pinned = with_ancestors(&catalog, pinned);
    for name in expired_pins {
        repository.storage.delete(&name).await?;
    }
    delete_removed(
        repository,
        &catalog,
        &pinned,
        (spec.grace_ms, now_ms),
        &mut report,
    )
    .await?;
    report.deleted_bytes += delete_unreferenced(repository, &catalog, &pinned, now_ms).await?;
    for sequence in repository.sequences().await? {
        if sequence < catalog.first_sequence {
            repository.storage.delete(&manifest_name(sequence)).await?;
        }
    }
    report.backups = catalog.backups;
    Ok(report)
}

/// Adds the backups that some others continue, whether or not they have been removed.
fn with_ancestors(catalog: &Manifest, ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    let removed = catalog
        .removals
        .iter()
        .filter_map(|one| one.backup.as_ref());
    let backups = catalog.backups.iter().chain(removed);
    let parents = BTreeMap::from_iter(backups.map(|backup| (backup.id, backup.parent)));
    let mut all = BTreeSet::new();
    for mut id in ids {
        while id != 0 && all.insert(id) && !planted::is(Planted::ParentPruned) {
            id = parents.get(&id).copied().unwrap_or(0);
        }
    }
    all
}

/// Moves a backup from the catalog's list to its removals.
pub(crate) fn remove(catalog: &mut Manifest, backup_id: u64, at_ms: u64) {
    let backup = catalog
        .backups
        .extract_if(.., |backup| backup.id == backup_id)
        .last();
    let backup = backup.filter(|backup| backup.complete);
    if catalog
        .removals
        .iter()
        .all(|removal| removal.backup_id != backup_id)
    {
        catalog.removals.push(Removal {
            backup_id,
            at_ms,
            backup,
        });
    }
}

/// Returns whether `newer` is a later complete backup of all the key spaces of `older`.
fn replaces(newer: &Backup, older: &Backup) -> bool {
    let [has, needs] = [newer, older].map(|backup| backup.selection.clone().unwrap_or_default());
    let has_each = has.is_all() || (!needs.is_all() && has.includes(&needs));
    newer.complete && newer.ts > older.ts && newer.end_ts() > older.end_ts() && has_each
}

/// Returns the first sequence number to keep. A paused writer must find the number after its own view
/// taken, so no recent manifest is deleted.
async fn oldest_recent_manifest(
    repository: &Repository,
    catalog: &Manifest,
    now_ms: u64,
) -> Result<u64> {
    let objects = repository.storage.list(MANIFESTS).await?.objects;
    let recent = objects
        .iter()
        .filter(|one| now_ms < one.modified_ms.saturating_add(DAY_MS));
    let sequences = recent.filter_map(|one| one.name.parse().ok());
    Ok(sequences.fold(catalog.sequence, u64::min))
}

/// Deletes the files of the removed backups and of the merges whose grace period is over.
async fn delete_removed(
    repository: &Repository,
    catalog: &Manifest,
    pinned: &BTreeSet<u64>,
    (grace_ms, now_ms): (u64, u64),
    report: &mut Report,
) -> Result<()> {
    let mut deleted = BTreeSet::new();
    for Removal {
        backup_id, at_ms, ..
    } in &catalog.removals
    {
        if pinned.contains(backup_id) || now_ms.saturating_sub(*at_ms) < grace_ms {
            report.pending.push(*backup_id);
        } else {
            report.deleted_bytes += repository.delete_backup(*backup_id).await?;
            deleted.insert(*backup_id);
        }
    }
    let mut collected = Vec::new();
    for garbage in &catalog.garbage {
        let list = garbage.list.unwrap_or_default();
        let is_pinned =
            pinned.contains(&list.backup_id) && !planted::is(Planted::GarbageIgnoresPins);
        if !is_pinned && now_ms.saturating_sub(garbage.at_ms) >= grace_ms.min(GARBAGE_GRACE_MS) {
            report.deleted_bytes += delete_garbage(repository, list).await?;
            collected.push(*garbage);
        }
    }
    let forget = |catalog: &mut Manifest| {
        catalog.garbage.retain(|one| !collected.contains(one));
        catalog
            .removals
            .retain(|removal| !deleted.contains(&removal.backup_id));
        Ok(())
    };
    repository
        .commit(catalog.cluster_id, forget)
        .await
        .map(drop)
}

/// Deletes a list and its objects, and returns their size.
async fn delete_garbage(repository: &Repository, list: Object) -> Result<u64> {
    let mut objects = match repository.get_record::<ObjectList>(&list).await {
        // An earlier run has deleted the list, or its objects will be found to be unreferenced.
        Err(Error::Corrupt(_)) => return Ok(0),
        read => read?.objects,
    };
    objects.retain(|object| object.backup_id == list.backup_id);
    for object in objects.iter().chain([&list]) {
        repository.storage.delete(&object_name(object)).await?;
    }
    Ok(objects
        .iter()
        .fold(list.size, |sum, object| object.size.saturating_add(sum)))
}

/// Deletes the old objects that failed tasks and deposed coordinators have left behind.
async fn delete_unreferenced(
    repository: &Repository,
    catalog: &Manifest,
    pinned: &BTreeSet<u64>,
    now_ms: u64,
) -> Result<u64> {
    let mut bytes = 0;
    let has_garbage = |id| {
        catalog
            .garbage
            .iter()
            .any(|one| one.list.is_some_and(|list| list.backup_id == id))
    };
    let folders = repository.storage.list(DATA).await?.folders;
    for id in folders.iter().filter_map(|name| name.parse::<u64>().ok()) {
        let referenced = match catalog.backups.iter().find(|backup| backup.id == id) {
            _ if pinned.contains(&id) || has_garbage(id) => continue,
            Some(backup) if backup.complete => match referenced_by(repository, backup).await {
                // Verification reports the corruption, and the files may still be of use.
                Err(Error::Corrupt(_)) => continue,
                referenced => referenced?,
            },
            None if catalog.removals.iter().all(|one| one.backup_id != id) => BTreeSet::new(),
            _ => continue,
        };
        for object in repository.storage.list(&folder(id)).await?.objects {
            let name = format!("{}/{}", folder(id), object.name);
            if object.modified_ms.saturating_add(DAY_MS) <= now_ms && !referenced.contains(&name) {
                repository.storage.delete(&name).await?;
                bytes += object.size;
            }
        }
    }
    Ok(bytes)
}

async fn referenced_by(repository: &Repository, backup: &Backup) -> Result<BTreeSet<String>> {
    let index = repository.index(&[backup]).await?;
    let files = index.all_pieces().filter_map(|piece| piece.file.as_ref());
    let objects = files.chain(backup.all_indexes()).chain(&backup.metadata);
    Ok(objects.map(object_name).collect())
}
