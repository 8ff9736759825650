//! Deletes the objects that nothing needs. Nothing here writes, so all of it works on a full destination.

use super::retention::{DAY_MS, with_ancestors};
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::repository::{DATA, Repository, folder, marks, object_name};
use std::collections::BTreeSet;
use yadkv_proto::backuppb::{Backup, Garbage, Manifest, Object, ObjectList};

/// The longest grace period of the files that a merge has replaced. They would otherwise triple a day's changes.
const GARBAGE_GRACE_MS: u64 = 3_600_000;

/// The removed backups and the merges whose grace period is over, and that no pin protects.
pub(super) struct Due {
    pub(super) backups: BTreeSet<u64>,
    pub(super) garbage: Vec<Garbage>,
    pinned: BTreeSet<u64>,
    expired_pins: Vec<String>,
    now_ms: u64,
}

impl Due {
    /// Lists the pins, which must happen after the removals and merges in `catalog` were committed.
    pub(super) async fn find(
        repository: &Repository,
        catalog: &Manifest,
        grace_ms: u64,
        now_ms: u64,
    ) -> Result<Self> {
        let pins = repository.pins(now_ms).await?;
        // A restore pins one backup, but reads its whole chain.
        let pinned = with_ancestors(catalog, pins.pinned);
        let mut backups = BTreeSet::new();
        for removal in &catalog.removals {
            if !pinned.contains(&removal.backup_id)
                && now_ms.saturating_sub(removal.at_ms) >= grace_ms
            {
                backups.insert(removal.backup_id);
            }
        }
        let mut garbage = catalog.garbage.clone();
        garbage.retain(|one| {
            let is_pinned = pinned.contains(&one.list.unwrap_or_default().backup_id)
                && !planted::is(Planted::GarbageIgnoresPins);
            !is_pinned && now_ms.saturating_sub(one.at_ms) >= grace_ms.min(GARBAGE_GRACE_MS)
        });
        Ok(Self {
            backups,
            garbage,
            pinned,
            expired_pins: pins.expired,
            now_ms,
        })
    }

    /// Deletes their files, the expired pins and the unreferenced objects. Returns the size of all that.
    pub(super) async fn delete(&self, repository: &Repository, catalog: &Manifest) -> Result<u64> {
        let mut bytes = 0;
        assert!(
            self.backups.is_disjoint(&self.pinned),
            "a pinned backup keeps its files"
        );
        for name in &self.expired_pins {
            repository.storage.delete(name).await?;
        }
        for backup_id in &self.backups {
            bytes += repository.delete_backup(*backup_id).await?;
        }
        for garbage in &self.garbage {
            bytes += delete_garbage(repository, garbage.list.unwrap_or_default()).await?;
        }
        Ok(bytes + delete_unreferenced(repository, catalog, &self.pinned, self.now_ms).await?)
    }
}

/// Deletes a list and its objects, and returns their size.
async fn delete_garbage(repository: &Repository, list: Object) -> Result<u64> {
    let mut objects = match repository.get_record::<ObjectList>(&list).await {
        // An earlier run has deleted the list, or its objects will be found to be unreferenced.
        Err(Error::Corrupt(_)) => return Ok(0),
        read => read?.objects,
    };
    // Only this backup's pins were checked, so a list may not reach into another folder.
    objects.retain(|object| object.backup_id == list.backup_id);
    // The list goes last, so that the next run can finish an interrupted deletion.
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
            // The files that a merge has replaced are unreferenced too, but a restore may still
            // read them.
            _ if pinned.contains(&id) || has_garbage(id) => continue,
            Some(backup) if backup.complete => match referenced_by(repository, backup).await {
                // Verification reports the corruption, and the files may still be of use.
                Err(Error::Corrupt(problem)) => {
                    tracing::warn!(
                        backup = id,
                        problem,
                        "keeping all files of a damaged backup"
                    );
                    continue;
                }
                referenced => referenced?,
            },
            None if catalog.removals.iter().all(|one| one.backup_id != id) => BTreeSet::new(),
            // An incomplete backup may yet name its files, and a removed one may be undeleted.
            _ => continue,
        };
        for object in repository.storage.list(&folder(id)).await?.objects {
            let name = format!("{}/{}", folder(id), object.name);
            // Every file is unreferenced between its upload and its commit.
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
    Ok(objects
        .flat_map(|object| {
            [
                object_name(object),
                marks::corrupt(object),
                marks::verified(object),
            ]
        })
        .collect())
}
