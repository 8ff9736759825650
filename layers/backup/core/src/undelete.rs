//! Brings back a backup that pruning has removed, while its files still exist.
//!
//! Pruning marks a removal in the catalog before it deletes the files. Both that and an undeletion are commits, so
//! only one of them succeeds.

use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::repository::catalog::{chain, removed};
use yadkv_proto::backuppb::Manifest;

/// Lists a removed backup again, with the backups that it continues. Returns a line for the operator.
pub async fn run(repository: &Repository, backup_id: u64, now_ms: u64) -> Result<String> {
    let catalog = repository.catalog().await?;
    if is_listed(&catalog, backup_id) {
        return Ok(format!("backup {backup_id} is in the list"));
    }
    let backup = removed(&catalog).find(|backup| backup.id == backup_id);
    let backup = backup.ok_or_else(|| gone(backup_id))?;
    let all = Vec::from_iter(catalog.backups.iter().chain(removed(&catalog)).cloned());
    let lineage = chain(&all, backup)?;
    // The pruning of 0.3 deletes without a mark.
    repository.check_present(&lineage).await?;
    let undelete = |catalog: &mut Manifest| {
        for id in lineage.iter().map(|backup| backup.id) {
            if is_listed(catalog, id) {
                continue;
            }
            let removal = catalog
                .removals
                .extract_if(.., |one| one.backup_id == id)
                .last();
            let mut backup = removal.and_then(|one| one.backup).ok_or_else(|| gone(id))?;
            if id == backup_id {
                // The next run of its schedule would otherwise remove it again.
                backup.undeleted_ms = now_ms;
            }
            catalog.backups.push(backup);
        }
        catalog.backups.sort_by_key(|backup| backup.ts);
        Ok(())
    };
    repository.commit(catalog.cluster_id, undelete).await?;
    Ok(format!(
        "backup {backup_id} is in the list again, and its age for pruning counts from now"
    ))
}

fn is_listed(catalog: &Manifest, backup_id: u64) -> bool {
    let mut backups = catalog.backups.iter();
    backups.any(|backup| backup.id == backup_id && backup.complete)
}

fn gone(backup_id: u64) -> Error {
    Error::Refused(format!(
        "there is no removed backup {backup_id} whose files still exist: see `yadkv backup list --removed`"
    ))
}
