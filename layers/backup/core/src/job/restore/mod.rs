//! The coordinator of a restore.
//!
//! 1. It [chooses](choose) a time for each key space, and [finds](select) the backups that have all its objects.
//! 2. It makes a [`Plan`], announces it, and [checks] everything that could stop it. A dry run ends here.
//! 3. It creates the keyspaces, and applies the access [policy] and loads the pieces behind a fence ([`super::ingest`]).
//!
//! For example, `--keyspace shop --replace` finds backup 7, whose window ends at 200. The job pins it and
//! records "backup 7 at 200". It then reads every file that it needs, and a corrupt one ends it while the
//! cluster still has its keys. Only then does it fence and clear `shop`. If a successor takes over after the
//! window has grown to 230, it still loads 200, or the keyspace would be a mix of two times.

mod checks;
mod choose;
mod keyspaces;
mod pins;
mod plan;
mod points;
mod policy;
mod rules;
mod select;

use super::claim::Claim;
use super::ingest::{self, Part, Target};
use super::until;
use crate::error::{Error, Result};
use crate::planted::{self, Planted};
use crate::task::TaskDispatcher;
use pins::Pins;
use plan::Plan;
use select::Selected;
use yadkv_proto::backuppb::{Phase, RestoreSpec};

pub(super) async fn run(claim: &Claim, tasks: &TaskDispatcher, spec: &RestoreSpec) -> Result<()> {
    plan::check_spec(spec)?;
    if spec.dry_run {
        let selected = select::run(claim, &tasks.repository, spec).await?;
        return restore(claim, tasks, spec, selected)
            .await
            .map_err(advise_verify);
    }
    // A destination may be read-only, so the pins do not wait for it.
    let pins = Pins::new(claim, &tasks.worker.repository);
    let work = async {
        // Only a catalog that is read after a pin was written lists files that the pin protects.
        pins.add(select::expected_backups(claim, &tasks.repository, spec).await?)
            .await;
        let mut selected = select::run(claim, &tasks.repository, spec).await?;
        if pins.add(selected.backup_ids()).await {
            // The job has recorded its choice, so this finds the same backups or fails.
            selected = select::run(claim, &tasks.repository, spec).await?;
        }
        restore(claim, tasks, spec, selected)
            .await
            .map_err(advise_verify)
    };
    let result = until(work, pins.keep()).await;
    // A job that has changed data needs its backups to resume, so it leaves the pins to expire.
    if result.is_ok() || claim.job().phase() == Phase::Starting {
        pins.release().await;
    }
    result
}

/// Adds the remedy for a file whose damage only its reading has shown.
fn advise_verify(error: Error) -> Error {
    match error {
        Error::Corrupt(problem) => Error::Corrupt(format!(
            "{problem}. Put the file back from a copy, or run `yadkv backup verify`, after which a restore with \
             --or-earlier takes the newest time without it"
        )),
        error => error,
    }
}

async fn restore(
    claim: &Claim,
    tasks: &TaskDispatcher,
    spec: &RestoreSpec,
    selected: Selected,
) -> Result<()> {
    let policy = policy::Decision::make(claim, spec, &selected).await?;
    let mut plan = Plan::new(claim, spec, selected).await?;
    // The checks protect the old keys. In a later phase, their deletion has already begun.
    if claim.job().phase() == Phase::Starting {
        checks::run(claim, tasks, spec, &plan).await?;
    }
    if spec.dry_run {
        claim.note_all(plan.describe());
        return Ok(());
    }
    keyspaces::create(&claim.client, &mut plan).await?;
    assert!(
        plan.keyspaces.iter().all(|one| one.id.is_some()),
        "the targets include every keyspace of the plan"
    );
    let targets: Vec<Target> = plan.targets().map(|(target, _)| target).collect();
    let token = ingest::begin(claim, &targets, spec.replace).await?;
    policy.apply(claim, &plan).await?;
    // The rules come before the rows, because an empty region is cheap to move.
    rules::apply(claim, spec, &plan).await?;
    let parts: Vec<Part> = plan
        .targets()
        .flat_map(|(target, state)| target.parts(state))
        .collect();
    let keeps_ttl = spec.remaining_ttl || planted::is(Planted::TtlExtended);
    ingest::write_parts(claim, tasks, &parts, token, keeps_ttl).await?;
    ingest::finish(claim).await
}
