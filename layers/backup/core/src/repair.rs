//! Replaces a damaged catalog with the newest manifest that can be read.
//!
//! Every manifest is complete, so a repair gives up only what was committed after that one. It deletes nothing.

use crate::error::{Error, Result};
use crate::repository::catalog::manifest_name;
use crate::repository::clock::Clock;
use crate::repository::{DATA, Repository};
use crate::verify::manifest_problems;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use yadkv_proto::backuppb::Manifest;
use yadkv_proto::ts::Ts;

/// Repairs the catalog, and returns the lines that say what was damaged and what is given up.
pub fn run(repository: &Repository, dry_run: bool) -> BoxFuture<'_, Result<Vec<String>>> {
    Box::pin(async move {
        let mut lines = Vec::new();
        let catalog = match repository.read_catalog().await {
            Ok(catalog) => {
                let problems = manifest_problems(repository, &catalog).await?;
                if problems.is_empty() {
                    let line =
                        "the catalog is intact; `yadkv backup verify` checks the backups in it";
                    return Ok(vec![line.into()]);
                }
                lines.extend(problems.iter().map(Error::to_string));
                lines.push("the newest manifest is intact, so no backup is given up".into());
                catalog
            }
            Err(Error::Corrupt(problem)) => {
                let mut catalog = match repository.salvage_catalog().await {
                    // An empty catalog would make pruning delete every file.
                    Err(Error::Corrupt(_)) => {
                        return Err(Error::Corrupt(format!(
                            "{problem}, and no earlier manifest can be read: put the manifests back from a copy, or use \
                         another directory or prefix for new backups"
                        )));
                    }
                    salvaged => salvaged?,
                };
                lines.push(problem);
                lines.push(format!(
                    "the catalog returns to {}",
                    manifest_name(catalog.sequence)
                ));
                lines.extend(reconcile(repository, &mut catalog).await?);
                catalog
            }
            Err(error) => return Err(error),
        };
        if dry_run {
            lines.push("nothing was changed".into());
        } else {
            repository.reinstate(catalog).await?;
            lines.push(
                "the catalog is repaired: check its backups with `yadkv backup verify`".into(),
            );
        }
        Ok(lines)
    })
}

/// Compares an earlier catalog with the folders that exist now, and returns what it lacks.
async fn reconcile(repository: &Repository, catalog: &mut Manifest) -> Result<Vec<String>> {
    let folders = repository.storage.list(DATA).await?.folders;
    let folders = BTreeSet::from_iter(folders.iter().filter_map(|name| name.parse::<u64>().ok()));
    let mut lines = Vec::new();
    for backup in catalog
        .backups
        .extract_if(.., |one| !folders.contains(&one.id))
    {
        lines.push(format!(
            "gives up backup {}, whose files are gone",
            backup.id
        ));
    }
    let complete = Vec::from_iter(catalog.backups.iter().filter(|backup| backup.complete));
    let removed = catalog.removals.iter().map(|removal| removal.backup_id);
    let known = BTreeSet::from_iter(complete.iter().map(|backup| backup.id).chain(removed));
    for id in folders.difference(&known) {
        lines.push(format!(
            "gives up backup {id}, which is not complete in that manifest; pruning deletes its files after a day"
        ));
    }
    let clock = Clock::of(&catalog.backups);
    let mut schedules = BTreeSet::new();
    for backup in complete.iter().rev().filter(|backup| backup.continuous) {
        // Only the newest backup of a schedule can have grown.
        if schedules.insert(&backup.schedule) {
            let id = backup.id;
            let end = clock.describe(Ts(backup.end_ts()));
            lines.push(format!(
                "gives up any times of the continuous backup {id} after {end}"
            ));
        }
    }
    if lines.is_empty() {
        lines.push("no backup is given up".into());
    }
    Ok(lines)
}
