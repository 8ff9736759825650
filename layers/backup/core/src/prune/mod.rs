//! Removes old backups from the catalog, and deletes the objects that nothing refers to.
//!
//! Removal and deletion are separate steps with a grace period between them, so that a restore that
//! cannot write a pin still finds its files, and a removal can be [undone](crate::undelete).
//!
//! 1. A commit removes the backups that have expired, once the newest ones have been read back.
//! 2. A commit marks the removals whose grace period is over. From then on they cannot be undeleted.
//! 3. Their files are deleted.
//! 4. A commit forgets them.
//!
//! A full destination has no room for the first commit. Pruning then deletes first, and commits afterwards.
//!
//! Backups 1 and 2 have expired, and the grace period is a day:
//!
//! | time | event | backup 1 | backup 2 |
//! |---|---|---|---|
//! | Monday | Pruning runs. | removed, with its files | removed, with its files |
//! | Monday | An operator undeletes backup 2. | the same | listed |
//! | Tuesday | Pruning dies during step 3. | marked, with some files | listed |
//! | Tuesday | An operator tries to undelete backup 1. | refused, because of the mark | listed |
//! | Wednesday | Pruning runs. | deleted and forgotten | listed |

mod files;
mod retention;

pub use retention::{DAY_MS, Request, Schedules};

use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::repository::catalog::{MANIFESTS, manifest_name};
use crate::verify::Verifier;
use files::Due;
use futures::future::BoxFuture;
use retention::Expiry;
use std::collections::BTreeSet;
use yadkv_proto::backuppb::{Backup, Manifest, Removal};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The backups that have left the catalog.
    pub removed: Vec<u64>,
    /// The removed backups whose files remain, during the grace period or because of a pin.
    pub pending: Vec<u64>,
    /// The backups that are old enough, but that their schedules keep.
    pub kept_by_schedules: Vec<u64>,
    /// The problems of the newest backups for which older ones stay.
    pub damage: Vec<String>,
    pub deleted_bytes: u64,
    /// The backups in the catalog afterwards.
    pub backups: Vec<Backup>,
}

impl Report {
    /// Describes the result.
    pub fn lines(&self, dry_run: bool) -> Vec<String> {
        let list = |ids: &[u64]| match ids {
            [] => "none".to_owned(),
            ids => Vec::from_iter(ids.iter().map(u64::to_string)).join(", "),
        };
        let mut lines = Vec::new();
        if dry_run {
            lines.push(format!("would remove backups: {}", list(&self.removed)));
        } else {
            lines.push(format!(
                "removed backups: {}; deleted {} bytes; left for a later prune: {}",
                list(&self.removed),
                self.deleted_bytes,
                list(&self.pending)
            ));
        }
        if !self.kept_by_schedules.is_empty() {
            lines.push(format!(
                "left to their schedules, unless you pass --ignore-schedules: {}",
                list(&self.kept_by_schedules)
            ));
        }
        lines
    }

    /// Returns an error if a newest backup is damaged.
    pub fn result(&self) -> Result<()> {
        match self.damage.first() {
            None => Ok(()),
            Some(problem) => Err(Error::Incomplete(format!(
                "{problem}. The older backups stay: take a new one, or put the object back from a copy"
            ))),
        }
    }
}

/// Prunes the repository of a verifier, which reads the newest backups back.
pub fn run<'a>(verifier: &'a Verifier<'_>, request: &'a Request) -> BoxFuture<'a, Result<Report>> {
    Box::pin(async move {
        let repository = verifier.repository;
        let grace_ms = request.spec.grace_ms;
        let now_ms = request.now_ms;
        let catalog = repository.catalog().await?;
        let cluster_id = catalog.cluster_id;
        let expiry = Expiry::decide(verifier, &catalog, request).await?;
        let pinned = repository.pins(now_ms).await?.pinned;
        let mut report = Report {
            kept_by_schedules: expiry.kept_by_schedules.clone(),
            damage: expiry.damage.clone(),
            ..Report::default()
        };
        if request.spec.dry_run {
            report.removed = expiry.removable(&catalog, &pinned);
            report.backups = catalog.backups;
            return Ok(report);
        }
        let first_sequence = oldest_recent_manifest(repository, &catalog, now_ms).await?;
        let mut removed = BTreeSet::new();
        let mut remove_expired = |catalog: &mut Manifest| {
            // Each round of the commit asks again, because a new backup may have chosen an expired one
            // as its parent.
            for backup_id in expiry.removable(catalog, &pinned) {
                remove(catalog, backup_id, now_ms);
                removed.insert(backup_id);
            }
            catalog.first_sequence = catalog.first_sequence.max(first_sequence);
            Ok(())
        };
        let catalog = match repository.commit(cluster_id, &mut remove_expired).await {
            // Servers report their quotas in many ways, so any failure may mean that there is no room.
            Err(error) if error.is_of_destination() => {
                tracing::warn!(%error, "pruning deletes first, because it cannot write");
                report.deleted_bytes += make_room(repository, &expiry, request).await?;
                let committed = repository.commit(cluster_id, &mut remove_expired).await;
                committed.map_err(|error| advise_no_grace(error, grace_ms))?
            }
            committed => committed?,
        };
        // A round that has lost its race may have removed more than the one that was committed.
        removed.retain(|id| catalog.backups.iter().all(|backup| backup.id != *id));
        report.removed.extend(removed);

        // This lists the pins again. A restore that has read the catalog before the removal has written
        // its pin before that, so it is found now.
        let mut due = Due::find(repository, &catalog, grace_ms, now_ms).await?;
        let mark = |catalog: &mut Manifest| {
            let removals = catalog.removals.iter_mut();
            for removal in removals.filter(|one| due.backups.contains(&one.backup_id)) {
                removal.backup = None;
            }
            Ok(())
        };
        let catalog = match repository.commit(cluster_id, mark).await {
            // An undeletion has no room for its commit either.
            Err(Error::Full(_)) => catalog,
            committed => committed?,
        };
        // The others have been undeleted since the pins were listed.
        let is_marked = |id: &u64| catalog.removals.iter().any(|one| one.backup_id == *id);
        due.backups.retain(is_marked);
        report.deleted_bytes += due.delete(repository, &catalog).await?;
        // The removals outlast their files, so that the next run finishes an interrupted deletion.
        let forget = |catalog: &mut Manifest| {
            catalog.garbage.retain(|one| !due.garbage.contains(one));
            catalog
                .removals
                .retain(|removal| !due.backups.contains(&removal.backup_id));
            Ok(())
        };
        let catalog = repository.commit(cluster_id, forget).await?;
        // `first_sequence` is committed by now, so a verification does not report these as lost.
        for sequence in repository.sequences().await? {
            if sequence < catalog.first_sequence {
                repository.storage.delete(&manifest_name(sequence)).await?;
            }
        }
        report.pending = Vec::from_iter(catalog.removals.iter().map(|one| one.backup_id));
        report.backups = catalog.backups;
        Ok(report)
    })
}

/// Deletes what the run would delete after its commit, and returns the size of that. Without a grace period
/// that includes the expired backups, which the catalog then lists without their files until the commit succeeds.
async fn make_room(repository: &Repository, expiry: &Expiry, request: &Request) -> Result<u64> {
    // A new backup may have chosen an expired one as its parent since the first reading.
    let mut catalog = repository.catalog().await?;
    let pinned = repository.pins(request.now_ms).await?.pinned;
    for backup_id in expiry.removable(&catalog, &pinned) {
        remove(&mut catalog, backup_id, request.now_ms);
    }
    let due = Due::find(repository, &catalog, request.spec.grace_ms, request.now_ms).await?;
    due.delete(repository, &catalog).await
}

fn advise_no_grace(error: Error, grace_ms: u64) -> Error {
    match error {
        Error::Full(reason) if grace_ms > 0 => Error::Full(format!(
            "{reason}: pass --grace 0s, which deletes the files of the expired backups first"
        )),
        error => error,
    }
}

/// Moves a backup from the catalog's list to its removals.
pub(crate) fn remove(catalog: &mut Manifest, backup_id: u64, at_ms: u64) {
    let backup = catalog
        .backups
        .extract_if(.., |backup| backup.id == backup_id)
        .last();
    // An incomplete backup cannot be undeleted. Its id alone stops a late coordinator.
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
