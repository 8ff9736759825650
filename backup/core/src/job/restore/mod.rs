//! The coordinator of a restore.
//!
//! It [chooses](choose) a point in time, makes a [`Plan`] and checks everything that it can before it changes the cluster. It then creates
//! the keyspaces, and loads the pieces behind a fence ([`super::load`]).

mod checks;
mod choose;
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
use choose::Point;
use parking_lot::Mutex;
use plan::Plan;
use std::time::Duration;
use yadkv_proto::backuppb::{Phase, RestoreSpec};
use yadkv_proto::job::physical_ms;

pub(super) async fn run(claim: &Claim, tasks: &Dispatcher, spec: &RestoreSpec) -> Result<()> {
    let repository = &tasks.worker.repository;
    let point = choose::run(repository, spec, &claim.job()).await?;
    claim.update(|job| (job.backup_id, job.read_ts) = (point.backup.id, point.ts));
    if spec.dry_run {
        return restore(claim, tasks, spec, point).await;
    }
    let pin = Pin {
        claim,
        repository,
        backup_id: point.backup.id,
        name: Mutex::default(),
    };
    if let Err(error) = pin.renew().await {
        claim.note(format!("the backup cannot be pinned, so only the grace period protects it from pruning: {error}"));
    }
    let work = async {
        // Pruning may have removed the backup, or a merge its files, before the pin was written.
        let point = choose::run(repository, spec, &claim.job()).await?;
        restore(claim, tasks, spec, point).await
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
    point: Point,
) -> Result<()> {
    claim.note(format!("the data is that of {}", point.description));
    let mut plan = Plan::new(claim, &tasks.worker.repository, spec, point).await?;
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
        .flat_map(|(target, state)| target.parts(state))
        .collect();
    let extend_ms = match spec.remaining_ttl || planted::is(Planted::TtlExtended) {
        true => physical_ms(claim.job().ts).saturating_sub(physical_ms(plan.ts)),
        false => 0,
    };
    load::ingest(claim, tasks, &parts, (token, extend_ms)).await?;
    load::finish(claim).await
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
