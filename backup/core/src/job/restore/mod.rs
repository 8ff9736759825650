//! The coordinator of a restore.
//!
//! It makes a [`Plan`] and checks everything that it can before it changes the cluster. It then creates
//! the keyspaces, and loads the pieces behind a fence ([`super::load`]).

mod checks;
mod keyspaces;
mod plan;
mod rules;

use super::claim::Claim;
use super::load::{self, Part, Target};
use super::until;
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::repository::Repository;
use crate::repository::pins::PIN_TTL_MS;
use crate::task::Dispatcher;
use parking_lot::Mutex;
use plan::Plan;
use std::time::Duration;
use yadkv_proto::backuppb::{Backup, Job, Phase, RestoreSpec};
use yadkv_proto::job::physical_ms;

pub(super) async fn run(claim: &Claim, tasks: &Dispatcher, spec: &RestoreSpec) -> Result<()> {
    let repository = &tasks.worker.repository;
    let backup = choose(repository, spec, &claim.job()).await?;
    claim.update(|job| job.backup_id = backup.id);
    if spec.dry_run {
        return restore(claim, tasks, spec, backup).await;
    }
    let pin = Pin {
        claim,
        repository,
        backup_id: backup.id,
        name: Mutex::default(),
    };
    if let Err(error) = pin.renew().await {
        claim.note(format!("the backup cannot be pinned, so only the grace period protects it from pruning: {error}"));
    }
    let work = async {
        // Pruning may have removed the backup before the pin was written.
        let backup = choose(repository, spec, &claim.job()).await?;
        restore(claim, tasks, spec, backup).await
    };
    let result = until(work, pin.keep()).await;
    // A job that has changed data needs its backup to resume, so it leaves the pin to expire.
    if result.is_ok() || claim.job().phase() == Phase::Starting {
        pin.replace(None).await;
    }
    result
}

async fn restore(
    claim: &Claim,
    tasks: &Dispatcher,
    spec: &RestoreSpec,
    backup: Backup,
) -> Result<()> {
    let mut plan = Plan::new(claim, &tasks.worker.repository, spec, backup).await?;
    if claim.job().phase() == Phase::Starting {
        checks::run(claim, tasks, spec, &plan).await?;
    }
    if spec.dry_run {
        plan.describe()
            .into_iter()
            .for_each(|line| claim.note(line));
        return Ok(());
    }
    keyspaces::create(&claim.client, &mut plan).await?;
    let targets: Vec<Target> = plan.targets().map(|(target, _)| target).collect();
    let token = load::begin(claim, &targets, spec.replace).await?;
    rules::apply(claim, spec, &plan).await?;
    let parts: Vec<Part> = plan
        .targets()
        .flat_map(|(target, pieces)| target.parts(pieces))
        .collect();
    let extend_ms = match spec.remaining_ttl || planted::is(Planted::TtlExtended) {
        true => physical_ms(claim.job().ts).saturating_sub(physical_ms(plan.backup.ts)),
        false => 0,
    };
    load::ingest(claim, tasks, &parts, (token, extend_ms)).await?;
    load::finish(claim).await
}

/// Finds the backup to restore, which is the same in every attempt.
async fn choose(repository: &Repository, spec: &RestoreSpec, job: &Job) -> Result<Backup> {
    let id = if job.backup_id == 0 {
        spec.backup_id
    } else {
        job.backup_id
    };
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
        catalog.backups.extend(
            catalog
                .removals
                .into_iter()
                .filter_map(|removal| removal.backup),
        );
    }
    let wanted = spec.selection.clone().unwrap_or_default();
    let fits = |backup: &Backup| match id {
        0 => {
            let has = backup.selection.clone().unwrap_or_default();
            let has_each = (has.v1 || !wanted.v1)
                && wanted
                    .keyspaces
                    .iter()
                    .all(|name| has.keyspaces.contains(name));
            (has.is_all() || has_each) && (spec.at_ms == 0 || physical_ms(backup.ts) <= spec.at_ms)
        }
        id => backup.id == id,
    };
    let complete = || {
        catalog
            .backups
            .iter()
            .filter(|backup| backup.complete && fits(backup))
    };
    // A restore of everything must not take a newer backup of one keyspace for the whole cluster's.
    let is_whole = |backup: &&Backup| backup.selection.as_ref().is_none_or(|has| has.is_all());
    let whole = complete().rfind(is_whole).filter(|_| wanted.is_all());
    whole.or(complete().next_back()).cloned().ok_or_else(|| {
        let which = if id == 0 {
            "that fits".into()
        } else {
            id.to_string()
        };
        Error::Refused(format!(
            "the destination has no complete backup {which}: see `yadkv backup list`"
        ))
    })
}

/// A pin that is renewed for as long as the restore runs.
struct Pin<'a> {
    claim: &'a Claim,
    repository: &'a Repository,
    backup_id: u64,
    name: Mutex<Option<String>>,
}

impl Pin<'_> {
    async fn renew(&self) -> Result<()> {
        let (now_ms, id) = (
            self.claim.now_ms().await?,
            self.claim.client.runtime().random(),
        );
        self.replace(Some(self.repository.pin(self.backup_id, now_ms, id).await?))
            .await;
        Ok(())
    }

    /// Deletes the previous pin. If that fails, it expires.
    async fn replace(&self, name: Option<String>) {
        let previous = std::mem::replace(&mut *self.name.lock(), name);
        if let Some(previous) = previous {
            let _ = self.repository.storage.delete(&previous).await;
        }
    }

    /// Never returns. A restore goes on without a pin, because the destination may be read-only.
    async fn keep(&self) -> Error {
        loop {
            self.claim
                .client
                .runtime()
                .sleep(Duration::from_millis(PIN_TTL_MS / 6))
                .await;
            let _ = self.renew().await;
        }
    }
}
